//! The CustomResourceDefinitions of the kinds. The schemas of settings are generated from the
//! program's options, so `kubectl explain` and `--help` have the same texts.

use std::collections::BTreeMap;

use kontiki_api::own_kinds::GROUP;
use kontiki_cost::Lazy;
use kontiki_json::json;
use kontiki_machine::Options;
use kontiki_machine::options::OptionHelp;
use kontiki_machine::release::program_version;
use kontiki_reconcile::builtin_crds::DefinitionBundle;
use sha2::{Digest, Sha256};

use crate::settings::{self, FIELDS, FieldForm};

/// The objects of the spec that group settings.
const SECTIONS: [(&str, &str); 9] = [
    ("api", "How clients reach the API."),
    (
        "authentication",
        "Who can log in, and the tokens and certificates that the cluster issues.",
    ),
    (
        "audit",
        "The audit log, which each master writes to its own disk.",
    ),
    ("admission", "The defaults of admission."),
    ("scheduler", "The scheduler."),
    ("store", "The replicated store."),
    (
        "network",
        "Pods, Services, DNS and Ingresses. The ranges and the domain are fixed, except that a second family can be added.",
    ),
    ("backups", "Scheduled snapshots."),
    ("cloud", "The cloud of the machines."),
];

/// The definitions of this release.
pub fn bundle() -> &'static DefinitionBundle {
    static BUNDLE: Lazy<DefinitionBundle> = Lazy::new(|| {
        let source = generated_groups() + include_str!("definitions.txt");
        let hash = Sha256::digest(&source);
        let number = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]);
        DefinitionBundle {
            group: GROUP,
            categories: &["kontiki"],
            api_approval_url: "",
            version_annotation: "kontiki.dev/version",
            version: format!("{}+kontiki.{number}", program_version()).leak(),
            definition_source: source.leak(),
        }
    });
    &BUNDLE
}

fn generated_groups() -> String {
    let mut sections: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for field in &FIELDS {
        let (section, name) = field.path.split_once('.').unwrap_or(("", field.path));
        let option = OptionHelp::find(field.option).expect("the table names options");
        sections.entry(section).or_default().push(match field.form {
            FieldForm::Value => option_line(name, option),
            FieldForm::Document(text) | FieldForm::PodSecurity(text) => {
                format!("{name} document # {text}")
            }
            FieldForm::Secret(text) => format!("{name} subdomain # {text}"),
        });
    }
    let mut text = "group settings\n".to_owned();
    for (section, lines) in sections {
        let head = SECTIONS.iter().find(|(name, _)| *name == section);
        text.extend(head.map(|(name, description)| format!("  {name} # {description}\n")));
        let indent = if head.is_some() { "    " } else { "  " };
        text.extend(lines.iter().map(|line| format!("{indent}{line}\n")));
    }
    for (group, is_own) in [("default-options", false), ("own-options", true)] {
        text += &format!("group {group}\n");
        let options = settings::machine_options(is_own);
        text.extend(options.map(|option| format!("  {}\n", option_line(&option.key, option))));
    }
    text
}

/// The type of an option is that of the first value which it accepts.
fn option_line(name: &str, option: &OptionHelp) -> String {
    let accepts = |value| kontiki_json::from_value::<Options>(json!({&option.key: value})).is_ok();
    let declaration = if accepts(json!([])) {
        "[] string"
    } else if accepts(json!(true)) {
        " bool"
    } else if accepts(json!(1)) {
        " int64"
    } else {
        " string"
    };
    format!(
        "{name}{declaration} # {}",
        settings::with_field_names(&option.text)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_have_the_types_and_texts_of_their_options() {
        let definitions = bundle().definitions();
        let field = |path: &str| {
            let mut schema = &definitions[0]["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
            for name in path.split('.') {
                schema = &schema["properties"][name];
            }
            schema
        };
        for (path, kind) in [
            ("spec.api.names", "array"),
            ("spec.network.podCIDR", "string"),
            ("spec.network.ingressHTTPPort", "integer"),
            ("spec.audit.policy", "object"),
            ("spec.profile", "string"),
            ("spec.machineDefaults.failSwapOn", "boolean"),
            ("spec.machineDefaults.evictionHard", "array"),
        ] {
            assert_eq!(field(path)["type"], kind, "{path}");
            assert!(field(path)["description"].is_string(), "{path}");
        }
        for local in [
            "nodeIp",
            "dataDir",
            "containerd",
            "initialServerToken",
            "auditPolicyFile",
        ] {
            assert!(
                field(&format!("spec.machineDefaults.{local}")).is_null(),
                "{local}"
            );
        }
    }
}
