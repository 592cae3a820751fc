//! Replays the list of upstream's validation rules in `tests/rules`, whose README.md describes the
//! format.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_schema::patch::merge;
use kontiki_schema::yaml;

use super::requests::{JSON, MERGE};
use super::*;

type Connection = hyper::client::conn::http1::SendRequest<Full<Bytes>>;

/// The object of a case.
struct Case<'a> {
    name: String,
    collection: &'a str,
    object: Value,
    /// The place to which patches and causes are relative.
    pointer: Vec<String>,
}

impl<'a> Case<'a> {
    fn new(bases: &BTreeMap<&str, &'a str>, base: &'a str, name: String) -> Case<'a> {
        let Some(definition) = bases.get(base) else {
            return Case {
                object: json!({"metadata": {"name": name}}),
                name,
                collection: base,
                pointer: Vec::new(),
            };
        };
        let (parent, rest) = first_word(definition);
        let (pointer, patch) = first_word(rest);
        let mut case = Case::new(bases, parent, name);
        case.pointer = case.resolve(pointer);
        case.patch(patch);
        case
    }

    fn resolve(&self, pointer: &str) -> Vec<String> {
        let start = self.pointer.iter().filter(|_| !pointer.starts_with('/'));
        let steps = pointer.split('/').filter(|s| !matches!(*s, "" | "."));
        start.cloned().chain(steps.map(str::to_owned)).collect()
    }

    fn patch(&mut self, patch: &str) {
        let text = format!("{{{}}}", expand(&patch.replace("NAME", &self.name)));
        let parsed = yaml::parse(text.as_bytes()).expect(patch);
        let changes: BTreeMap<String, Value> = kontiki_json::from_value(parsed).expect(patch);
        for (pointer, change) in changes {
            let steps = self.resolve(&pointer);
            let steps = steps.iter().map(String::as_str);
            merge::apply(steps.fold(&mut self.object, child), change);
        }
    }

    /// Creates the object, sends the other steps, and describes the last response.
    async fn run(mut self, connection: &mut Connection, steps: &[(&str, &str)]) -> String {
        self.patch(steps[0].1);
        let name = self.object["metadata"]["name"].as_str().unwrap_or_default();
        let path = format!("{}/{name}", self.collection);
        let mut object = Value::Null;
        // Removes the nulls.
        merge::apply(&mut object, self.object.take());
        let (mut code, mut body) = send(connection, Method::POST, self.collection, object).await;
        for &(verb, patch) in &steps[1..] {
            if code >= 300 {
                return format!("before {verb}: {}", body["message"]);
            }
            self.object = body.clone();
            self.patch(patch);
            let patch = merge::diff(&body, &self.object);
            let subresource = format!("{path}/{verb}");
            (code, body) = match verb {
                "update" => send(connection, Method::PATCH, &path, patch).await,
                "delete" => send(connection, Method::DELETE, &path, patch).await,
                "established" => {
                    let get = async || {
                        let (code, body) = send(connection, Method::GET, &path, json!({})).await;
                        kontiki_apiextensions::names::is_condition_true(&body, "Established")
                            .then_some((code, body))
                    };
                    WAIT.until("the definition is established", get).await
                }
                _ if verb.contains('?') => send(connection, Method::GET, &subresource, patch).await,
                _ => send(connection, Method::PATCH, &subresource, patch).await,
            };
        }
        match code {
            200..300 => "accepted".to_owned(),
            422 => self.causes(&body),
            _ => code.to_string(),
        }
    }

    fn causes(&self, status: &Value) -> String {
        let root = kontiki_api::field::Path::root();
        let prefix = (self.pointer.iter()).fold(root, |path, step| match step.parse() {
            Ok(index) => path.index(index),
            Err(_) => path.child(step),
        });
        let causes = status["details"]["causes"].as_array().into_iter().flatten();
        let causes = BTreeSet::from_iter(causes.map(|cause| {
            let [field, reason] = ["field", "reason"].map(|k| cause[k].as_str().unwrap_or(""));
            let reason = reason.trim_start_matches("FieldValue");
            match field.strip_prefix(prefix.as_str()) {
                Some(rest) if !self.pointer.is_empty() => format!("~{rest} {reason}"),
                _ => format!("{field} {reason}"),
            }
        }));
        Vec::from_iter(causes).join(", ")
    }
}

/// The field or item, which is added if it is missing.
fn child<'a>(parent: &'a mut Value, step: &str) -> &'a mut Value {
    let Ok(index) = step.parse::<usize>() else {
        return &mut parent[step];
    };
    let mut items = parent.as_array().cloned().unwrap_or_default();
    items.resize(items.len().max(index + 1), Value::Null);
    *parent = items.into();
    &mut parent[index]
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

/// Replaces each `<COUNT*TEXT>` by the repeated text, in which `#` counts from 0.
fn expand(text: &str) -> String {
    let Some((before, rest)) = text.split_once('<') else {
        return text.to_owned();
    };
    let (count, rest) = rest.split_once('*').expect("a count");
    let (unit, after) = rest.split_once('>').expect("the end of a repetition");
    let count = count.parse().expect("a number");
    let repeated = if unit.contains('#') {
        String::from_iter((0..count).map(|i| unit.replace('#', &i.to_string())))
    } else {
        unit.repeat(count)
    };
    [before, &repeated, &expand(after)].concat()
}

/// All requests share one connection, because handshakes would take most of the time.
async fn send(to: &mut Connection, method: Method, path: &str, body: Value) -> (u16, Value) {
    let content_type = if method == Method::PATCH { MERGE } else { JSON };
    let body = match method {
        Method::GET => String::new(),
        _ => body.to_string(),
    };
    let request = Request::builder().method(method).uri(path);
    let request = request
        .header("host", "localhost")
        .header("content-type", content_type)
        .body(Full::new(body.into()));
    to.ready().await.expect("an open connection");
    let response = to.send_request(request.expect("a request")).await;
    let (head, body) = response.expect("an answer").into_parts();
    let body = body.collect().await.expect("a body").to_bytes();
    let body = serde_json::from_slice(&body).unwrap_or_default();
    (head.status.as_u16(), body)
}

#[tokio::test]
async fn each_validation_rule_gives_the_causes_of_kube_apiserver() {
    let c = start_configured(Arc::new(kontiki_raft::memory()), |config| {
        config.service_cidr = "10.96.0.0/12,fd00:10:96::/112".parse().expect("ranges");
    })
    .await;
    let mut connection = c.connect(Some(&c.admin_identity())).await;
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let account = json!({"metadata": {"name": "default"}});
    send(&mut connection, Method::POST, accounts, account).await;

    let (mut count, mut failures) = (0, Vec::new());
    let files = std::fs::read_dir("tests/rules").expect("the list");
    let files = BTreeSet::from_iter(files.map(|file| file.expect("a file").path()));
    for file in files.iter().filter(|f| !f.ends_with("README.md")) {
        let text = std::fs::read_to_string(file).expect("text");
        let mut bases = BTreeMap::new();
        for (number, line) in (1..).zip(text.lines()) {
            if line.is_empty() || line.starts_with(['#', '[', '-', '?']) {
                continue;
            }
            let Some((steps, expected)) = line.trim_start_matches("+ ").split_once(" => ") else {
                let (name, definition) = line.split_once(" = ").expect(line);
                bases.insert(name, definition);
                continue;
            };
            count += 1;
            let steps = Vec::from_iter(steps.split(" | ").map(first_word));
            let case = Case::new(&bases, steps[0].0, format!("case-{count}"));
            let found = case.run(&mut connection, &steps).await;
            if found != expected {
                let file = file.display();
                failures.push(format!("{file}:{number}: {line}\n  but found {found}"));
            }
        }
    }
    assert!(count > 0, "the list is empty");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    c.tasks.stop().await;
}
