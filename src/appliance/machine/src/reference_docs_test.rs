//! Generates the reference in docs/reference/machine-config.md from the types and their comments.
//! `KONTIKI_REWRITE=1` rewrites it.

use std::fmt::Write as _;
use std::path::Path;

use schemars::{JsonSchema, schema_for};
use serde::Deserialize;
use serde::de::value::Error;
use serde::de::{Deserializer, Error as _, Visitor};
use serde_json::Value;

use crate::config::{
    ApiConfig, BondConfig, ClusterConfig, DisksConfig, FileConfig, InitConfig, IscsiConfig,
    KernelConfig, KeyPair, LinkConfig, MachineConfig, NetworkConfig, NodeConfig, ProxyConfig,
    RegistryConfig, RouteConfig, Taint, TimeConfig, VlanConfig,
};
use crate::options::Options;
use crate::validation::RESERVED_OPTIONS;

/// The line before the generated part.
const MARKER: &str = "<!-- Generated from src/appliance/machine/src/config.rs. -->\n";

/// A deserializer that records the field names of a struct in their order, which a JSON schema does
/// not keep.
struct FieldNames<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for FieldNames<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("only the field names are recorded"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct newtype_struct seq
        tuple tuple_struct map enum identifier ignored_any
    }
}

fn section<T: JsonSchema + for<'de> Deserialize<'de>>(title: &str, excluded: &[&str]) -> String {
    let mut names: &[&str] = &[];
    let _error = T::deserialize(FieldNames(&mut names));
    assert!(!names.is_empty(), "{title} has no fields");
    let schema = schema_for!(T).to_value();
    let mut out = format!("\n### {title}\n\n{}\n\n", description(&schema));
    out += "| field | type | |\n|---|---|---|\n";
    for name in names.iter().filter(|n| !excluded.contains(n)) {
        let field = &schema["properties"][name];
        let required = schema["required"].as_array();
        let required = required.is_some_and(|r| r.iter().any(|n| n == name));
        let required = if required { ", required" } else { "" };
        let type_name = type_name(field, &schema["$defs"]);
        writeln!(
            out,
            "| `{name}` | {type_name}{required} | {} |",
            description(field)
        )
        .expect("text");
    }
    out
}

fn description(schema: &Value) -> String {
    let text = schema["description"].as_str().expect("a comment");
    text.replace('\n', " ").replace('|', "\\|")
}

/// The type of a field for the reader of the page.
fn type_name(schema: &Value, types: &Value) -> String {
    if let Some(name) = schema["$ref"]
        .as_str()
        .and_then(|r| r.strip_prefix("#/$defs/"))
    {
        let named = &types[name];
        return match named["type"].as_str() {
            Some("object") => format!("[{name}](#{})", name.to_lowercase()),
            _ if named.get("oneOf").is_some() || named.get("enum").is_some() => "enum".to_owned(),
            _ => type_name(named, types),
        };
    }
    if let Some(any) = schema["anyOf"].as_array() {
        return type_name(&any[0], types);
    }
    let name = match &schema["type"] {
        Value::Array(any) => any[0].as_str(),
        one => one.as_str(),
    };
    match name {
        Some("array") => format!("list of {}", type_name(&schema["items"], types)),
        Some("object") => format!(
            "map of {}",
            type_name(&schema["additionalProperties"], types)
        ),
        Some("string") if schema["format"] == "ip" => "IP address".to_owned(),
        Some("string") => "string".to_owned(),
        Some("integer") => "number".to_owned(),
        Some("boolean") => "boolean".to_owned(),
        other => panic!("{other:?} has no type name: {schema}"),
    }
}

fn reference() -> String {
    let reserved = RESERVED_OPTIONS.map(|(name, _)| name);
    [
        section::<MachineConfig>("MachineConfig", &[]),
        section::<ClusterConfig>("ClusterConfig", &[]),
        section::<InitConfig>("InitConfig", &[]),
        section::<KeyPair>("KeyPair", &[]),
        section::<NodeConfig>("NodeConfig", &[]),
        section::<Taint>("Taint", &[]),
        section::<NetworkConfig>("NetworkConfig", &[]),
        section::<ProxyConfig>("ProxyConfig", &[]),
        section::<LinkConfig>("LinkConfig", &[]),
        section::<BondConfig>("BondConfig", &[]),
        section::<VlanConfig>("VlanConfig", &[]),
        section::<RouteConfig>("RouteConfig", &[]),
        section::<DisksConfig>("DisksConfig", &[]),
        section::<IscsiConfig>("IscsiConfig", &[]),
        section::<RegistryConfig>("RegistryConfig", &[]),
        section::<TimeConfig>("TimeConfig", &[]),
        section::<KernelConfig>("KernelConfig", &[]),
        section::<FileConfig>("FileConfig", &[]),
        section::<ApiConfig>("ApiConfig", &[]),
        section::<Options>("Options", &reserved),
    ]
    .concat()
}

#[test]
fn the_reference_page_is_up_to_date() {
    let page =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/machine-config.md");
    let old = std::fs::read_to_string(&page).expect("the page");
    let (manual, _) = old.split_once(MARKER).expect("the marker");
    let new = format!("{manual}{MARKER}{}", reference());
    if std::env::var_os("KONTIKI_REWRITE").is_some() {
        std::fs::write(&page, &new).expect("written");
    } else {
        assert!(
            old == new,
            "docs/reference/machine-config.md is out of date: KONTIKI_REWRITE=1 rewrites it"
        );
    }
}

#[test]
fn the_examples_of_the_page_are_valid() {
    let page =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/machine-config.md");
    let text = std::fs::read_to_string(page).expect("the page");
    let mut examples = text.split("```yaml\n").skip(1).peekable();
    assert!(examples.peek().is_some());
    for example in examples {
        let example = example.split("```").next().expect("a closing fence");
        crate::parse(example).unwrap_or_else(|e| panic!("{example}\n{e}"));
    }
}
