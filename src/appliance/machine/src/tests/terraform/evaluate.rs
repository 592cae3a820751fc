//! Evaluates terraform modules far enough to render the machine configs: variables, locals and
//! module calls. Attributes of cloud resources have placeholder values.

#![allow(
    clippy::needless_pass_by_value,
    reason = "hcl defines the signature of functions"
)]

use std::collections::BTreeMap;
use std::path::Path;

use hcl::eval::{Context, Evaluate, FuncArgs, FuncDef, ParamType};
use hcl::{Expression, Map, Value};
use ipnet::IpNet;

use crate::tests::terraform::module::{Module, ModuleCall};

/// A rendered machine config.
pub(crate) struct RenderedConfig {
    pub(crate) text: String,
}

/// The machine configs of all machines in this module and the modules that it calls.
pub(crate) fn render_machine_configs(
    path: &Path,
    variables: &Map<String, Value>,
) -> Vec<RenderedConfig> {
    let mut found = Vec::new();
    evaluate_module(path, variables, &mut found);
    found
}

/// The outputs of a module.
pub(crate) fn outputs(path: &Path, variables: &Map<String, Value>) -> Map<String, Value> {
    evaluate_module(path, variables, &mut Vec::new())
}

/// The value of an expression that refers only to variables.
pub(crate) fn with_variables(expression: &Expression, variables: Value) -> Value {
    let scope = BTreeMap::from([("var".to_owned(), variables)]);
    expression.evaluate(&context(&scope)).expect("a value")
}

/// A value that can be evaluated once everything that it refers to has a value.
enum Pending<'a> {
    Local(&'a Expression),
    Call(&'a ModuleCall),
}

fn evaluate_module(
    path: &Path,
    variables: &Map<String, Value>,
    rendered: &mut Vec<RenderedConfig>,
) -> Map<String, Value> {
    let module = Module::read(path);
    let mut scope = placeholders(&module);
    let mut values = Map::new();
    for (name, default) in &module.variables {
        let value = variables.get(name).cloned().or_else(|| {
            let default = default.as_ref()?;
            Some(default.evaluate(&context(&scope)).expect("a default"))
        });
        let value = value.unwrap_or_else(|| panic!("{} needs the variable {name}", path.display()));
        values.insert(name.clone(), value);
    }
    scope.insert("var".into(), Value::Object(values));
    let locals = module
        .locals
        .iter()
        .map(|(n, e)| (("local", n), Pending::Local(e)));
    let calls = module
        .calls
        .iter()
        .map(|(n, c)| (("module", n), Pending::Call(c)));
    let mut pending: BTreeMap<(&str, &String), Pending<'_>> = locals.chain(calls).collect();
    while !pending.is_empty() {
        let (mut done, mut errors) = (Vec::new(), Vec::new());
        for ((kind, name), p) in &pending {
            let result = match p {
                Pending::Local(e) => e.evaluate(&context(&scope)).map_err(|e| e.to_string()),
                Pending::Call(c) => evaluate_call(c, &scope, rendered),
            };
            match result {
                Ok(value) => {
                    let all = scope
                        .entry((*kind).into())
                        .or_insert_with(|| Value::Object(Map::new()));
                    all.as_object_mut()
                        .expect("an object")
                        .insert((*name).clone(), value);
                    done.push((*kind, *name));
                }
                Err(e) => errors.push(format!("{kind}.{name}: {e}")),
            }
        }
        assert!(
            !done.is_empty(),
            "{}: {}",
            path.display(),
            errors.join("\n")
        );
        pending.retain(|key, _| !done.contains(key));
    }
    let outputs = module.outputs.iter();
    let outputs = outputs.map(|(name, e)| {
        let value = e.evaluate(&context(&scope));
        (
            name.clone(),
            value.unwrap_or_else(|e| panic!("{}: output {name}: {e}", path.display())),
        )
    });
    outputs.collect()
}

/// Evaluates a module call, once for each instance of its `count`.
fn evaluate_call(
    call: &ModuleCall,
    scope: &BTreeMap<String, Value>,
    rendered: &mut Vec<RenderedConfig>,
) -> Result<Value, String> {
    let evaluate = |e: &Expression, scope: &BTreeMap<String, Value>| {
        e.evaluate(&context(scope)).map_err(|e| e.to_string())
    };
    let count = call
        .count
        .as_ref()
        .map(|c| evaluate(c, scope))
        .transpose()?;
    let times = count.as_ref().map_or(1, |c| c.as_u64().expect("a number"));
    let mut all = Vec::new();
    for index in 0..times {
        let mut scope = scope.clone();
        scope.insert("count".into(), hcl::value!({ index = index }));
        let arguments = call.arguments.iter();
        let given = arguments.map(|(name, e)| Ok((name.clone(), evaluate(e, &scope)?)));
        all.push(given.collect::<Result<Map<String, Value>, String>>()?);
    }
    let outputs = all.iter().map(|given| {
        let outputs = evaluate_module(&call.source, given, rendered);
        if let Some(text) = outputs.get("user_data").and_then(Value::as_str) {
            rendered.push(RenderedConfig {
                text: text.to_owned(),
            });
        }
        Value::Object(outputs)
    });
    let mut outputs: Vec<Value> = outputs.collect();
    Ok(match count {
        Some(_) => Value::Array(outputs),
        None => outputs.remove(0),
    })
}

/// Placeholder values for all attributes of resources and data sources that are referred to.
fn placeholders(module: &Module) -> BTreeMap<String, Value> {
    let mut out = BTreeMap::new();
    for path in &module.references {
        if ["var", "local", "module"].contains(&path[0].as_str()) {
            continue;
        }
        let text = path.join("-").replace('_', "-");
        let mut current = out
            .entry(path[0].clone())
            .or_insert_with(|| Value::Object(Map::new()));
        for name in &path[1..] {
            if !current.is_object() {
                *current = Value::Object(Map::new());
            }
            let fields = current.as_object_mut().expect("an object");
            current = fields.entry(name.clone()).or_insert(Value::Null);
        }
        if current.is_null() {
            *current = Value::from(text);
        }
    }
    out
}

/// A function of the language.
type Function = fn(FuncArgs) -> Result<Value, String>;

fn context(scope: &BTreeMap<String, Value>) -> Context<'static> {
    let mut context = Context::new();
    for (name, value) in scope {
        context.declare_var(name.as_str(), value.clone());
    }
    let functions: [(&str, Function); 14] = [
        ("cidrhost", cidr_host),
        ("cidrsubnet", cidr_subnet),
        ("range", |a| Ok((0..number(&a[0])?).collect())),
        ("length", length),
        ("concat", concat),
        ("merge", merge),
        // Only placeholders are flattened.
        ("flatten", |a| Ok(a[0].clone())),
        ("lookup", |a| {
            let fields = a[0].as_object().ok_or("not an object")?;
            Ok(fields.get(text(&a[1])?).unwrap_or(&a[2]).clone())
        }),
        ("contains", |a| {
            Ok(a[0].as_array().ok_or("not a list")?.contains(&a[1]).into())
        }),
        ("tostring", |a| Ok(a[0].to_string().into())),
        ("yamlencode", |a| {
            Ok(kontiki_schema::yaml::encode(&a[0]).into())
        }),
        ("base64encode", |a| Ok(a[0].clone())),
        ("abspath", |a| Ok(a[0].clone())),
        ("one", |a| Ok(a[0].clone())),
    ];
    for (name, function) in functions {
        let function = FuncDef::builder()
            .variadic_param(ParamType::Any)
            .build(function);
        context.declare_func(name, function);
    }
    context
}

fn number(v: &Value) -> Result<u64, String> {
    v.as_u64().ok_or_else(|| format!("{v} is not a number"))
}

fn text(v: &Value) -> Result<&str, String> {
    v.as_str().ok_or_else(|| format!("{v} is not a string"))
}

fn net(v: &Value) -> Result<IpNet, String> {
    text(v)?
        .parse()
        .map_err(|_| format!("{v} is not an address range"))
}

fn cidr_host(args: FuncArgs) -> Result<Value, String> {
    let (net, n) = (net(&args[0])?, number(&args[1])?);
    let n = usize::try_from(n).expect("it fits");
    // Counted from the network address, which `hosts` omits.
    let host = net.hosts().nth(n - 1).ok_or("no such host")?;
    Ok(host.to_string().into())
}

fn cidr_subnet(args: FuncArgs) -> Result<Value, String> {
    let (net, bits, n) = (net(&args[0])?, number(&args[1])?, number(&args[2])?);
    let prefix = net.prefix_len() + u8::try_from(bits).expect("it fits");
    let mut subnets = net.subnets(prefix).map_err(|e| e.to_string())?;
    let subnet = subnets.nth(usize::try_from(n).expect("it fits"));
    Ok(subnet.ok_or("no such subnet")?.to_string().into())
}

fn length(args: FuncArgs) -> Result<Value, String> {
    match &args[0] {
        Value::Array(items) => Ok(items.len().into()),
        Value::Object(fields) => Ok(fields.len().into()),
        other => Err(format!("{other} has no length")),
    }
}

fn concat(args: FuncArgs) -> Result<Value, String> {
    let lists = args.iter().map(|l| l.as_array().ok_or("not a list"));
    let lists: Vec<_> = lists.collect::<Result<_, _>>()?;
    Ok(Value::Array(lists.into_iter().flatten().cloned().collect()))
}

fn merge(args: FuncArgs) -> Result<Value, String> {
    let mut all = Map::new();
    for fields in args.iter() {
        let fields = fields.as_object().ok_or("not an object")?;
        all.extend(fields.clone());
    }
    Ok(Value::Object(all))
}
