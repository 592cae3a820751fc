//! Validation of the volumes that the kubelet fills with files: Secrets, ConfigMaps, the downward
//! API, and projections of these.

use kontiki_model::core_v1::{
    ClusterTrustBundleProjection, DownwardAPIVolumeFile, DownwardAPIVolumeSource, KeyToPath,
    PodCertificateProjection, ProjectedVolumeSource,
};
use kontiki_model::{Field, List, Report};

use crate::pod_spec::env::{validate_field_ref, validate_resource_field_ref};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::labels::validate_label_selector;
use crate::validation::seen::Seen;
use crate::validation::signers::{
    POD_CERTIFICATE_SECONDS_MIN, pod_certificate_seconds_max, trust_bundle_name_errors,
    validate_signer_name, validate_user_annotations,
};
use crate::validation::values::validate_local_descending_path;

/// The fields of a pod that downward API volumes can project.
const DOWNWARD_API_FIELDS: [&str; 5] = [
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
];
const KEY_TYPES: [&str; 6] = [
    "RSA3072",
    "RSA4096",
    "ECDSAP256",
    "ECDSAP384",
    "ECDSAP521",
    "ED25519",
];
const TOKEN_SECONDS_MIN: i64 = 600;
const TOKEN_SECONDS_MAX: i64 = 1 << 32;

fn validate_mode(errors: &mut Errors, mode: Field<'_, i64>) {
    if !(0..=0o777).contains(&mode.get()) {
        errors.invalid(
            mode,
            "must be a number between 0 and 0777 (octal), both inclusive",
        );
    }
}

fn validate_path(errors: &mut Errors, path: Field<'_, str>) {
    errors.check_not_empty(path);
    validate_local_descending_path(errors, path);
    // The kubelet keeps the files in directories with such names.
    if path.get().starts_with("..") && !path.get().starts_with("../") {
        errors.invalid(path, "must not start with '..'");
    }
}

/// Validates the mapping of keys of a ConfigMap or Secret to files.
pub(super) fn validate_keys(
    errors: &mut Errors,
    default_mode: Field<'_, i64>,
    items: Field<'_, List<KeyToPath>>,
) {
    validate_mode(errors, default_mode);
    for item in items.iter() {
        errors.check_not_empty(item.key());
        validate_path(errors, item.path());
        validate_mode(errors, item.mode());
    }
}

pub(super) fn validate_downward_api(
    errors: &mut Errors,
    source: Field<'_, DownwardAPIVolumeSource>,
) {
    validate_mode(errors, source.default_mode());
    for file in source.items().iter() {
        validate_downward_api_file(errors, file.reported_as(source));
    }
}

fn validate_downward_api_file(errors: &mut Errors, file: Field<'_, DownwardAPIVolumeFile>) {
    validate_path(errors, file.path());
    match (
        file.field_ref().present(),
        file.resource_field_ref().present(),
    ) {
        (Some(field), resource) => {
            validate_field_ref(errors, field, &DOWNWARD_API_FIELDS);
            if resource.is_some() {
                let why = "fieldRef and resourceFieldRef can not be specified simultaneously";
                errors.invalid_showing(file, "resource", why);
            }
        }
        (None, Some(resource)) => validate_resource_field_ref(errors, resource, true),
        (None, None) => errors.required(file, "one of fieldRef and resourceFieldRef is required"),
    }
    validate_mode(errors, file.mode());
}

/// Validates a projected volume. A source without a type is valid, and projects nothing.
pub(super) fn validate_projected<'a>(
    errors: &mut Errors,
    volume: Field<'a, ProjectedVolumeSource>,
) {
    validate_mode(errors, volume.default_mode());
    // As in upstream, the paths of tokens are not compared.
    let mut paths = Seen::new();
    let mut check_unique = |errors: &mut Errors, path: Field<'a, str>, shown: &str| {
        if !path.is_empty() && !paths.insert(path.get()) {
            errors.invalid_showing(volume, shown, "conflicting duplicate paths");
        }
    };
    for source in volume.sources().iter() {
        let objects = [source.secret(), source.config_map().cast()];
        for object in objects.iter().filter(|object| object.is_set()) {
            errors.check_not_empty(object.name());
            validate_keys(errors, Field::unset(), object.items());
            for item in object.items().iter() {
                check_unique(errors, item.path(), object.name().get());
            }
        }
        let downward = source.downward_api();
        for file in downward.items().iter() {
            validate_downward_api_file(errors, file.reported_as(downward));
            check_unique(errors, file.path(), file.path().get());
        }
        let token = source.service_account_token();
        if token.is_set() {
            validate_token_lifetime(errors, token.expiration_seconds());
            validate_path(errors, token.reported_as(volume).path());
        }
        let bundle = source.cluster_trust_bundle();
        if bundle.is_set() {
            validate_trust_bundle(errors, bundle);
            validate_path(errors, bundle.path());
            check_unique(errors, bundle.path(), bundle.path().get());
        }
        let certificate = source.pod_certificate();
        if certificate.is_set() {
            validate_pod_certificate(errors, certificate);
            let paths = [
                certificate.credential_bundle_path(),
                certificate.key_path(),
                certificate.certificate_chain_path(),
            ];
            for path in paths.into_iter().filter(|path| !path.is_empty()) {
                validate_path(errors, path);
                check_unique(errors, path, path.get());
            }
            if paths.iter().all(|path| path.get().is_empty()) {
                let why = "specify at least one of credentialBundlePath, keyPath, and \
                    certificateChainPath";
                errors.required(certificate, why);
            }
        }
        let types = [
            objects[0].is_set(),
            objects[1].is_set(),
            downward.is_set(),
            token.is_set(),
            bundle.is_set(),
            certificate.is_set(),
        ];
        if types.into_iter().filter(|is_set| *is_set).count() > 1 {
            errors.forbidden(source, "may not specify more than 1 volume type per source");
        }
    }
}

fn validate_trust_bundle(errors: &mut Errors, source: Field<'_, ClusterTrustBundleProjection>) {
    let (name, signer, selector) = (source.name(), source.signer_name(), source.label_selector());
    match (name.opt(), signer.opt()) {
        (Some(_), Some(_)) => errors.invalid(source, "only one of name and signerName may be used"),
        (Some(text), None) => {
            errors.check_has_text(name, "must be a valid object name");
            let signer = text.rsplit_once(':').map_or("", |(signer, _)| signer);
            for why in trust_bundle_name_errors(&signer.replace(':', "/"), text, false) {
                errors.invalid(name, format!("not a valid clustertrustbundlename: {why}"));
            }
            if selector.is_set() {
                errors.invalid(selector, "labelSelector must be unset if name is specified");
            }
        }
        (None, Some(_)) => {
            errors.check_has_text(signer, "must be a valid signer name");
            validate_signer_name(errors, signer);
            validate_label_selector(errors, selector);
        }
        (None, None) => errors.required(source, "either name or signerName must be specified"),
    }
}

fn validate_pod_certificate(errors: &mut Errors, source: Field<'_, PodCertificateProjection>) {
    validate_signer_name(errors, source.signer_name());
    validate_user_annotations(errors, source.user_annotations());
    errors.check_text_in(source.key_type(), &KEY_TYPES);
    let seconds = source.max_expiration_seconds();
    let why = format!("if provided, maxExpirationSeconds must be >= {POD_CERTIFICATE_SECONDS_MIN}");
    errors.check_minimum(seconds, POD_CERTIFICATE_SECONDS_MIN, &why);
    let max = pod_certificate_seconds_max(source.signer_name().get());
    if seconds.get() > max {
        errors.invalid(
            seconds,
            format!("if provided, maxExpirationSeconds must be <= {max}"),
        );
    }
}

/// Validates the `expirationSeconds` of a projected token, or of a CSI driver's token request.
pub(crate) fn validate_token_lifetime(errors: &mut Errors, seconds: Field<'_, i64>) {
    let why = "may not specify a duration less than 10 minutes";
    errors.check_minimum(seconds, TOKEN_SECONDS_MIN, why);
    if seconds.get() > TOKEN_SECONDS_MAX {
        errors.invalid(
            seconds,
            "may not specify a duration larger than 2^32 seconds",
        );
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::errors_at;
    use crate::testing::error_paths;
    use kontiki_json::Value;

    fn errors_of(sources: &Value) -> Errors {
        errors_at("p", &json!({"sources": sources}), validate_projected)
    }

    #[test]
    fn items_cannot_share_a_path() {
        let keys = |path: &str| json!({"name": "n", "items": [{"key": "k", "path": path}]});
        let name = json!({"apiVersion": "v1", "fieldPath": "metadata.name"});
        let downward = json!({"items": [{"path": "a", "fieldRef": name}]});
        let token = json!({"serviceAccountToken": {"path": "a"}});
        let distinct = json!([{"secret": keys("a")}, {"configMap": keys("b")}, token]);
        assert!(errors_of(&distinct).is_empty());
        let same =
            json!([{"secret": keys("a")}, {"configMap": keys("a")}, {"downwardAPI": downward}]);
        let errors = errors_of(&same);
        assert_eq!(error_paths(&errors), ["p", "p"]);
        assert_eq!(errors[0].detail, "conflicting duplicate paths");
    }

    #[test]
    fn a_trust_bundle_is_selected_by_name_or_by_signer() {
        for (mut source, field) in [
            (json!({"name": "a.b:c:d"}), None),
            (json!({"signerName": "a.b/c", "labelSelector": {}}), None),
            (json!({}), Some("")),
            (json!({"name": "a", "signerName": "a.b/c"}), Some("")),
            (json!({"name": "a.b:c:D"}), Some(".name")),
            (
                json!({"name": "a", "labelSelector": {}}),
                Some(".labelSelector"),
            ),
            (json!({"signerName": "a"}), Some(".signerName")),
        ] {
            source["path"] = "ca".into();
            let errors = errors_of(&json!([{"clusterTrustBundle": source}]));
            let expected = field.map(|field| format!("p.sources[0].clusterTrustBundle{field}"));
            assert_eq!(error_paths(&errors), Vec::from_iter(expected));
        }
    }

    #[test]
    fn each_field_of_a_pod_certificate_is_validated() {
        for (key, value, why) in [
            ("maxExpirationSeconds", json!(3599), "must be >= 3600"),
            (
                "maxExpirationSeconds",
                json!(7_862_401),
                "must be <= 7862400",
            ),
            ("signerName", json!("kubernetes.io/a"), "must be <= 86400"),
            ("keyType", json!("RSA1024"), "supported values"),
            ("keyPath", json!(""), "specify at least one"),
            ("keyPath", json!("../k"), "must not contain '..'"),
            (
                "certificateChainPath",
                json!("k"),
                "conflicting duplicate paths",
            ),
            ("userAnnotations", json!({"a": ""}), "domain-prefixed"),
        ] {
            let mut source = json!({"signerName": "a.b/c", "keyType": "ED25519", "keyPath": "k",
                "maxExpirationSeconds": 7_862_400});
            source[key] = value;
            let errors = errors_of(&json!([{"podCertificate": source}]));
            assert!(
                matches!(&errors[..], [e] if e.detail.contains(why)),
                "{errors:?}"
            );
        }
    }

    #[test]
    fn an_empty_source_is_valid() {
        assert!(errors_of(&json!([{}])).is_empty());
    }

    #[test]
    fn a_token_cannot_have_a_reserved_path() {
        let errors = errors_of(&json!([{"serviceAccountToken": {"path": "..data"}}]));
        assert_eq!(error_paths(&errors), ["p.path"]);
    }
}
