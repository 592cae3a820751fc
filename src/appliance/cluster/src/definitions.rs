//! The CustomResourceDefinitions of the kinds. The schemas of settings come from their
//! declarations, so `kubectl explain` and `--help` have the same texts.

use kontiki_api::own_kinds::GROUP;
use kontiki_config::schema;
use kontiki_cost::Lazy;
use kontiki_machine::release::program_version;
use kontiki_reconcile::builtin_crds::DefinitionBundle;
use sha2::{Digest, Sha256};

/// The definitions of this release.
pub fn bundle() -> &'static DefinitionBundle {
    static BUNDLE: Lazy<DefinitionBundle> = Lazy::new(|| {
        let source = format!(
            "group cluster-settings\n  with properties {}\ngroup machine-settings\n  with properties {}\n{}",
            schema::cluster_spec(),
            schema::machine_spec(),
            include_str!("../definitions.txt")
        );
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_have_the_types_and_texts_of_their_declarations() {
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
            ("spec.kubelet.failSwapOn", "boolean"),
            ("spec.rollout.ignoredChecks", "array"),
            ("spec.version", "string"),
        ] {
            assert_eq!(field(path)["type"], kind, "{path}");
            assert!(field(path)["description"].is_string(), "{path}");
        }
    }
}
