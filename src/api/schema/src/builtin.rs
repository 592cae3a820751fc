//! The schemas of the built-in kinds, from a table that is generated at build time. Definitions are
//! parsed on first use.
//!
//! The columns of the table, and its letters for types, are described in `build/table.rs`.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::OnceLock;

use kontiki_api::{Feature, KubernetesVersion};
use kontiki_cost::Lazy;
use kontiki_json::Value;

use crate::schema::{
    Gating, ListType, MapType, Omit, PatchStrategy, Property, Schema, SchemaDefinition, SchemaRef,
    SchemaText, SchemaType,
};

static INDEX: &str = include_str!(concat!(env!("OUT_DIR"), "/index.tsv"));
static SCHEMAS: &str = include_str!(concat!(env!("OUT_DIR"), "/schemas.tsv"));
static DESCRIPTIONS: &str = include_str!(concat!(env!("OUT_DIR"), "/descriptions.txt"));

/// For each version of Kubernetes, the oldest first.
static BUILTIN: Lazy<Vec<OnceLock<Schemas>>> =
    Lazy::new(|| KubernetesVersion::all().map(|_| OnceLock::new()).collect());

/// The schemas of all built-in kinds in one version of Kubernetes.
#[derive(Debug)]
pub struct Schemas {
    definitions: Vec<SchemaDefinition>,
}

impl Schemas {
    /// The schemas of the newest version, which has all fields that can be stored.
    pub fn builtin() -> &'static Schemas {
        Schemas::of(KubernetesVersion::newest())
    }

    /// The schemas as this version has them. The first call parses the index; each
    /// definition is parsed on first use.
    pub fn of(version: KubernetesVersion) -> &'static Schemas {
        let definition = |line: &'static str| {
            let mut f = line.split('\t');
            let name = next_column(&mut f);
            if version == KubernetesVersion::newest() {
                f.nth(1);
            }
            let (from, to) = (number(next_column(&mut f)), number(next_column(&mut f)));
            SchemaDefinition::new(name, &SCHEMAS[from..to], version, parse)
        };
        BUILTIN[version.index()].get_or_init(|| Schemas {
            definitions: INDEX.lines().map(definition).collect(),
        })
    }

    /// Every definition, sorted by name.
    pub fn definitions(&self) -> &[SchemaDefinition] {
        &self.definitions
    }

    /// The definition of this upstream name.
    pub fn definition(&'static self, name: &str) -> Option<&'static SchemaDefinition> {
        self.definitions
            .binary_search_by(|d| d.name.cmp(name))
            .ok()
            .map(|i| &self.definitions[i])
    }

    /// The schema of a kind.
    pub fn get(&'static self, group: &str, version: &str, kind: &str) -> Option<&'static Schema> {
        self.definition(&definition_name(group, version, kind))
            .map(SchemaDefinition::schema)
    }
}

/// The built-in API groups. All other groups belong to custom resources.
static GROUPS: Lazy<HashSet<&str>> = Lazy::new(|| {
    let groups = kontiki_api::catalogue::all().iter().map(|r| r.group);
    groups.chain(["meta.k8s.io"]).collect()
});

/// Whether the group is a built-in API group.
pub(crate) fn is_built_in_group(group: &str) -> bool {
    GROUPS.contains(group)
}

/// The upstream name of a kind's definition: the name of its Go type or, for a custom resource, a
/// name that begins with the reversed group.
pub fn definition_name(group: &str, version: &str, kind: &str) -> String {
    if !is_built_in_group(group) {
        let reversed: Vec<&str> = group.rsplit('.').collect();
        return format!("{}.{version}.{kind}", reversed.join("."));
    }
    let (prefix, short) = match group {
        "" => ("io.k8s.api", "core"),
        "apiextensions.k8s.io" => ("io.k8s.apiextensions-apiserver.pkg.apis", "apiextensions"),
        "apiregistration.k8s.io" => ("io.k8s.kube-aggregator.pkg.apis", "apiregistration"),
        "internal.apiserver.k8s.io" => ("io.k8s.api", "apiserverinternal"),
        "meta.k8s.io" => ("io.k8s.apimachinery.pkg.apis", "meta"),
        g => ("io.k8s.api", g.split('.').next().unwrap_or(g)),
    };
    format!("{prefix}.{short}.{version}.{kind}")
}

fn next_column(fields: &mut std::str::Split<'static, char>) -> &'static str {
    fields
        .next()
        .expect("the table is made by the build script, with every column")
}

fn number(text: &str) -> usize {
    text.parse()
        .expect("the table is made by the build script, with numbers where they belong")
}

fn description(range: &'static str) -> SchemaText {
    match range.split_once(':') {
        Some((at, len)) => Cow::Borrowed(&DESCRIPTIONS[number(at)..number(at) + number(len)]),
        None => Cow::Borrowed(""),
    }
}

fn json(text: &str) -> Option<Value> {
    if text.is_empty() {
        return None;
    }
    Some(
        serde_json::from_str(text).expect("the table is made by the build script, with valid JSON"),
    )
}

fn parse(name: &'static str, text: &'static str, version: KubernetesVersion) -> Schema {
    let mut lines = text.lines();
    let mut columns = lines
        .next()
        .expect("a definition has a first line")
        .split('\t');
    let mut schema = parse_type(next_column(&mut columns), version);
    schema.map_type = map_type(next_column(&mut columns));
    // The discriminator and the mutually exclusive fields, if the type is a union.
    schema.union = Cow::Borrowed(next_column(&mut columns));
    schema.description = description(next_column(&mut columns));
    schema.name = Cow::Borrowed(name);
    if schema.ty == SchemaType::JsonSchemaUnion {
        let props = name.split("JSONSchemaPropsOr").next().unwrap_or(name);
        schema.additional_properties = Schemas::of(version)
            .definition(&format!("{props}JSONSchemaProps"))
            .map(SchemaRef::Named);
    }
    let properties = lines.filter_map(|line| property(line, version));
    schema.with_properties(properties.collect())
}

/// `None` for a property of a later version.
fn property(line: &'static str, version: KubernetesVersion) -> Option<Property> {
    let mut columns = line.split('\t');
    if !version.has_row(next_column(&mut columns)) {
        return None;
    }
    let name = Cow::Borrowed(next_column(&mut columns));
    let schema = schema_ref(next_column(&mut columns), version);
    // The flags say when Go omits the property (`a`, `v`); `rN` is its position in the schema's
    // list `required`.
    let flags = next_column(&mut columns);
    let omit = match flags.as_bytes().first() {
        Some(b'a') => Omit::Never,
        Some(b'v') => Omit::IfZero,
        _ => Omit::IfNull,
    };
    let required = flags.split_once('r').and_then(|(_, n)| n.parse().ok());
    let (default, empty) = (
        json(next_column(&mut columns)),
        json(next_column(&mut columns)),
    );
    let values = next_column(&mut columns);
    // The empty string can be one of several enum values, as in `HostPathType`.
    let values = if values.is_empty() {
        Vec::new()
    } else {
        values.split('|').map(Cow::Borrowed).collect()
    };
    let map_type = map_type(next_column(&mut columns));
    let strategy = next_column(&mut columns);
    let has_strategy = |s: &str| strategy.split(',').any(|x| x == s);
    let patch_strategy = PatchStrategy {
        merge: has_strategy("merge"),
        retain_keys: has_strategy("retainKeys"),
        replace: has_strategy("replace"),
    };
    let patch_merge_key = Cow::Borrowed(next_column(&mut columns));
    let description = description(next_column(&mut columns));
    let are_on = |gates: &str, version: KubernetesVersion| {
        gates.split(',').all(|g| version.has(Feature::named(g)))
    };
    let gating = match next_column(&mut columns) {
        "" => Gating::None,
        "*" => Gating::Within,
        "-" => Gating::Disabled { is_on_later: false },
        gates if are_on(gates, version) => Gating::Within,
        gates => Gating::Disabled {
            is_on_later: are_on(gates, KubernetesVersion::newest()),
        },
    };
    Some(Property {
        name,
        schema,
        index_in_required_list: required,
        omit,
        json_when_empty: empty,
        default,
        enum_values: values,
        map_type,
        patch_strategy,
        patch_merge_key,
        gating,
        description,
    })
}

fn map_type(text: &str) -> MapType {
    match text {
        "atomic" => MapType::Atomic,
        "granular" => MapType::Granular,
        _ => MapType::Unset,
    }
}

fn schema_ref(s: &'static str, version: KubernetesVersion) -> SchemaRef {
    match s.strip_prefix('R') {
        Some(n) if n.bytes().all(|b| b.is_ascii_digit()) => {
            SchemaRef::Named(&Schemas::of(version).definitions[number(n)])
        }
        _ => SchemaRef::from(parse_type(s, version)),
    }
}

fn parse_type(s: &'static str, version: KubernetesVersion) -> Schema {
    if let Some(rest) = s.strip_prefix("{}") {
        return Schema {
            ty: SchemaType::Map,
            additional_properties: Some(schema_ref(rest, version)),
            ..Schema::default()
        };
    }
    if let Some(rest) = s.strip_prefix('[') {
        let (list, item) = rest
            .split_once(']')
            .expect("a list type ends with a bracket");
        let (kind, keys) = list
            .split_once('=')
            .expect("a list type has an equals sign");
        let list_type = match kind {
            "atomic" => ListType::Atomic,
            "set" => ListType::Set,
            "map" => ListType::Map,
            _ => ListType::Unset,
        };
        let list_map_keys = keys
            .split(',')
            .filter(|k| !k.is_empty())
            .map(Cow::Borrowed)
            .collect();
        return Schema {
            ty: SchemaType::Array,
            items: Some(schema_ref(item, version)),
            list_type,
            list_map_keys,
            ..Schema::default()
        };
    }
    let list_type = if s == "ya" {
        ListType::Atomic
    } else {
        ListType::Unset
    };
    let ty = match s {
        "o" => SchemaType::Struct,
        "s" => SchemaType::String,
        "y" | "ya" => SchemaType::Bytes,
        "i" => SchemaType::Int32,
        "l" => SchemaType::Int64,
        "d" => SchemaType::Number,
        "b" => SchemaType::Boolean,
        "?" => SchemaType::Any,
        "Time" => SchemaType::Time,
        "MicroTime" => SchemaType::MicroTime,
        "Quantity" => SchemaType::Quantity,
        "IntOrString" => SchemaType::IntOrString,
        "RawObject" => SchemaType::RawObject,
        "Json" => SchemaType::Json,
        "PropsOr" => SchemaType::JsonSchemaUnion,
        other => unreachable!("the build script writes no type {other}"),
    };
    Schema {
        ty,
        list_type,
        ..Schema::default()
    }
}

#[cfg(test)]
mod tests;
