//! Generates the reference pages in `docs/reference`. `KONTIKI_REWRITE=1`
//! rewrites them.

use std::path::{Path, PathBuf};

use kontiki_json::Value;
use serde::Deserialize;

use crate::json_schema;
use crate::machine::{self, MachineConfig};
use crate::sections::catalogue;
use crate::setting::{Effect, Scope, Setting};
use crate::settings::Settings;

/// The line before the generated part of a page.
const MARKER: &str = "<!-- The rest is generated from src/config. -->\n";

fn path_of(name: &str) -> PathBuf {
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    top.join("docs/reference").join(name)
}

fn assert_is_current(name: &str, generated: &str) {
    let old = std::fs::read_to_string(path_of(name)).unwrap_or_default();
    let manual = old
        .split_once(MARKER)
        .map(|(manual, _)| manual.to_owned() + MARKER);
    let new = manual.unwrap_or_default() + generated;
    if std::env::var_os("KONTIKI_REWRITE").is_some() {
        std::fs::write(path_of(name), &new).expect("written");
    } else {
        assert!(
            old == new,
            "docs/reference/{name} is out of date: KONTIKI_REWRITE=1 rewrites it"
        );
    }
}

fn cell(text: &str) -> String {
    text.replace('|', "\\|")
        .replace('*', "\\*")
        .replace('<', "&lt;")
}

/// The type of a field for the reader of the page.
fn type_name(schema: &Value) -> String {
    let quoted = |names: Vec<&str>| format!("`{}`", names.join("`, `"));
    if let Some(names) = schema["enum"].as_array() {
        return quoted(names.iter().filter_map(Value::as_str).collect());
    }
    match schema["type"].as_str() {
        Some("array") => format!("list of {}", type_name(&schema["items"])),
        Some("object") if schema["additionalProperties"].is_object() => {
            format!("map of {}", type_name(&schema["additionalProperties"]))
        }
        Some("object") if schema["properties"].is_object() => {
            let names = json_schema::fields(schema).map(|(name, _)| name.as_str());
            format!("{{{}}}", quoted(names.collect()))
        }
        Some("object") => "document".to_owned(),
        Some("integer") => match (schema["minimum"].as_i64(), schema["maximum"].as_i64()) {
            (Some(min), Some(max)) if max < i64::from(i32::MAX) => format!("{min} to {max}"),
            _ => "number".to_owned(),
        },
        Some(name) => name.to_owned(),
        None => "quantity".to_owned(),
    }
}

fn effect_name(effect: Effect) -> &'static str {
    match effect {
        Effect::FirstStart => "first start",
        Effect::Live => "live",
        Effect::Restart => "restart",
        Effect::Reboot => "reboot",
        Effect::Never => "never",
    }
}

fn setting_row(setting: &Setting) -> String {
    let scope = match setting.scope {
        Scope::Cluster => "cluster",
        Scope::Machine => "machine",
        Scope::OneMachine => "one machine",
        Scope::Local => "local",
    };
    let flag = setting.flag_name().map(|name| format!("<br>`--{name}`"));
    let image = if setting.is_set_by_image {
        ". Not in a machine config"
    } else {
        ""
    };
    format!(
        "| `{setting}`{} | {} | {} | {scope} | {} | {}{image} |\n",
        flag.unwrap_or_default(),
        type_name(&setting.schema()),
        cell(setting.default_text().unwrap_or_default()),
        effect_name(setting.effect),
        cell(setting.description()),
    )
}

#[test]
fn the_reference_of_settings_is_up_to_date() {
    let mut text = String::new();
    for (section, about) in &catalogue().sections {
        let settings = catalogue()
            .settings
            .iter()
            .filter(|s| s.section == *section);
        let rows: String = settings.map(setting_row).collect();
        match *section {
            _ if rows.is_empty() => continue,
            "" => text += "\n## General\n\n",
            _ => text += &format!("\n## {section}\n\n{about}\n\n"),
        }
        text += "| setting | type | default | scope | change | |\n|---|---|---|---|---|---|\n";
        text += &rows;
    }
    assert_is_current("settings.md", &text);
}

fn field_rows(path: &str, object: &Value, effect: Option<Effect>, rows: &mut String) {
    for (name, field) in json_schema::fields(object) {
        let path = format!("{path}{name}");
        let effect = Effect::deserialize(&field["x-effect"]).ok().or(effect);
        let (inner, suffix) = match (&field["items"], &field["additionalProperties"]) {
            (items, _) if items.is_object() => (items, "[]."),
            (_, values) if values.is_object() => (values, ".NAME."),
            _ => (field, "."),
        };
        let kind = match (inner["properties"].is_object(), suffix) {
            (true, "[].") => "list".to_owned(),
            (true, ".") => "object".to_owned(),
            (true, _) => "map".to_owned(),
            (false, _) => type_name(field),
        };
        let mut required = object["required"].as_array().into_iter().flatten();
        let required = if required.any(|n| n == name) {
            ", required"
        } else {
            ""
        };
        let change = effect_name(effect.unwrap_or_else(|| panic!("{path} has no `x-effect`")));
        let about = field["description"]
            .as_str()
            .expect("a comment")
            .replace('|', "\\|");
        *rows += &format!("| `{path}` | {kind}{required} | {change} | {about} |\n");
        field_rows(&format!("{path}{suffix}"), inner, effect, rows);
    }
}

#[test]
fn the_reference_of_the_machine_config_is_up_to_date() {
    let mut text = "\n| field | type | change | |\n|---|---|---|---|\n".to_owned();
    field_rows("", &json_schema::of::<MachineConfig>(), None, &mut text);
    assert_is_current("machine-config.md", &text);
}

#[test]
fn the_reference_of_renamed_flags_is_up_to_date() {
    let mut rows = Vec::new();
    for (flat, path) in kontiki_migrations::settings::flat_names() {
        let old = String::from_iter(flat.chars().map(|c| match c.is_uppercase() {
            true => format!("-{}", c.to_lowercase()),
            false => c.to_string(),
        }));
        let flag = catalogue().find(path).and_then(Setting::flag_name);
        let new = flag.filter(|new| *new != old);
        let new = new.map_or("the same".to_owned(), |new| format!("`--{new}`"));
        rows.push(format!("| `--{old}` | {new} | `{flat}` | `{path}` |\n"));
    }
    rows.sort();
    let head = "\n| Flag of 0.1 | Now | Field of 0.1 | Now |\n|---|---|---|---|\n";
    let text = head.to_owned() + &rows.concat();
    assert_is_current("../operate/upgrade-from-0.1.md", &text);
}

#[test]
fn the_examples_of_the_pages_are_valid() {
    let examples = |name: &str| {
        let text = std::fs::read_to_string(path_of(name)).expect("the page");
        let blocks = text.split("```yaml\n").skip(1);
        let all = Vec::from_iter(blocks.filter_map(|b| b.split("```").next().map(str::to_owned)));
        assert!(!all.is_empty(), "{name}");
        all
    };
    for example in examples("machine-config.md") {
        machine::parse(&example).unwrap_or_else(|e| panic!("{example}\n{e}"));
    }
    for example in examples("settings.md") {
        Settings::parse(&example).unwrap_or_else(|e| panic!("{example}\n{e}"));
    }
}
