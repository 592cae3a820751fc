//! Validation of the environment variables of containers (`env` and `envFrom`), and of their
//! references to fields and resources.

use kontiki_api::names::{dns1123_label_errors, dns1123_subdomain_errors, qualified_name_errors};
use kontiki_model::core_v1::{
    EnvFromSource, EnvVar, ObjectFieldSelector, PodSpec, ResourceFieldSelector,
};
use kontiki_model::{Field, List, Report};

use crate::validation::checks::Checks;
use crate::validation::seen::Seen;
use crate::validation::values::validate_path_no_backsteps;
use crate::validation::{Errors, config_key_errors};

/// The fields of a pod that variables can refer to.
const ENV_FIELD_PATHS: [&str; 9] = [
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
/// The field paths that exist besides [`ENV_FIELD_PATHS`].
const OTHER_FIELD_PATHS: [&str; 5] = [
    "metadata.annotations",
    "metadata.labels",
    "spec.restartPolicy",
    "spec.schedulerName",
    "status.phase",
];
/// The container resources that variables and files can refer to.
const RESOURCES: [&str; 6] = [
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];
const BYTE_DIVISORS: &str = "1, 1k, 1M, 1G, 1T, 1P, 1E, 1Ki, 1Mi, 1Gi, 1Ti, 1Pi, 1Ei";
const MORE_THAN_ONE_MESSAGE: &str = "may not have more than one field specified at a time";

pub(super) fn validate_env(errors: &mut Errors, variables: Field<'_, List<EnvVar>>) {
    for variable in variables.iter() {
        errors.check_required_text(variable.name(), variable_name_errors);
        if variable.value_from().is_set() {
            validate_value_from(errors, variable);
        }
    }
}

pub(super) fn validate_env_from(errors: &mut Errors, sources: Field<'_, List<EnvFromSource>>) {
    for source in sources.iter() {
        errors.check_text_unless_empty(source.prefix(), variable_name_errors);
        let references = [
            source.config_map_ref().local_object_reference(),
            source.secret_ref().local_object_reference(),
        ];
        for reference in references.iter().filter(|r| r.is_set()) {
            errors.check_required_text(reference.name(), name_prefix_errors);
        }
        let why = match references.map(|r| r.is_set()) {
            [false, false] => "must specify one of: `configMapRef` or `secretRef`",
            [true, true] => MORE_THAN_ONE_MESSAGE,
            _ => continue,
        };
        errors.invalid_showing(sources, "", why);
    }
}

/// Upstream checks these names like a `generateName`, which may end with a dash.
fn name_prefix_errors(name: &str) -> Vec<String> {
    match name.strip_suffix('-').filter(|rest| !rest.is_empty()) {
        Some(rest) => dns1123_subdomain_errors(&format!("{rest}a")),
        None => dns1123_subdomain_errors(name),
    }
}

fn variable_name_errors(name: &str) -> Vec<String> {
    if name.bytes().all(|c| matches!(c, b' '..=b'~') && c != b'=') {
        return Vec::new();
    }
    let why = "a valid environment variable name must consist only of printable ASCII characters \
               other than '='";
    vec![why.into()]
}

fn validate_value_from(errors: &mut Errors, variable: Field<'_, EnvVar>) {
    let from = variable.value_from();
    let mut sources = 0;
    if let Some(reference) = from.field_ref().present() {
        sources += 1;
        validate_field_ref(errors, reference, &ENV_FIELD_PATHS);
    }
    if let Some(reference) = from.resource_field_ref().present() {
        sources += 1;
        validate_resource_field_ref(errors, reference, false);
    }
    for reference in [from.config_map_key_ref(), from.secret_key_ref().cast()] {
        if reference.is_set() {
            sources += 1;
            errors.check_text(reference.name(), dns1123_subdomain_errors);
            errors.check_required_text(reference.key(), config_key_errors);
        }
    }
    if let Some(reference) = from.file_key_ref().present() {
        sources += 1;
        errors.check_required_text(reference.key(), variable_name_errors);
        errors.check_required_text(reference.volume_name(), dns1123_label_errors);
        errors.check_not_empty(reference.path());
        validate_path_no_backsteps(errors, reference.path());
    }
    let why = match sources {
        0 => {
            "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, \
              `secretKeyRef` or `fileKeyRef`"
        }
        _ if !variable.value().is_empty() => "may not be specified when `value` is not empty",
        1 => return,
        _ => MORE_THAN_ONE_MESSAGE,
    };
    errors.invalid_showing(from, "", why);
}

/// Validates that each `fileKeyRef` refers to an `emptyDir` volume of the pod.
pub(super) fn validate_file_key_ref_volumes(errors: &mut Errors, spec: Field<'_, PodSpec>) {
    let variables = spec
        .all_containers()
        .flat_map(|container| container.env().iter());
    let mut references = variables
        .filter_map(|v| v.value_from().file_key_ref().present())
        .peekable();
    if references.peek().is_none() {
        return;
    }
    let volumes = Seen::from_iter(
        spec.volumes()
            .iter()
            .map(|v| (v.name().get(), v.empty_dir().is_set())),
    );
    for name in references.map(|reference| reference.volume_name()) {
        if volumes.contains((name.get(), false)) {
            errors.invalid(name, "referenced volume must be of type emptyDir");
        } else if !volumes.contains((name.get(), true)) {
            errors.not_found(name);
        }
    }
}

/// Validates a `fieldRef`. `allowed` are the field paths that can be used in this place.
pub(super) fn validate_field_ref(
    errors: &mut Errors,
    reference: Field<'_, ObjectFieldSelector>,
    allowed: &[&str],
) {
    let field = reference.field_path();
    if !errors.check_not_empty(reference.api_version()) || !errors.check_not_empty(field) {
        return;
    }
    let version = reference.api_version().get();
    // Upstream still accepts the former name of `spec.nodeName`.
    let path = Some(field.get())
        .filter(|path| *path != "spec.host")
        .unwrap_or("spec.nodeName");
    let subscripted = path.strip_suffix("']").and_then(|p| p.split_once("['"));
    let why = match subscripted {
        _ if version != "v1" => format!("unsupported pod version: {version}"),
        Some(("metadata.annotations" | "metadata.labels", key)) => {
            let is_label = path.starts_with("metadata.labels");
            let key = if is_label {
                key.to_owned()
            } else {
                key.to_lowercase()
            };
            return errors.invalid_each_showing(reference, &key, qualified_name_errors(&key));
        }
        Some(_) => format!("field label does not support subscript: {path}"),
        None if allowed.contains(&path) => return,
        None if ENV_FIELD_PATHS.contains(&path) || OTHER_FIELD_PATHS.contains(&path) => {
            return errors.not_supported(field, allowed);
        }
        None => format!("field label not supported: {path}"),
    };
    errors.invalid(field, format!("error converting fieldPath: {why}"));
}

/// Validates a `resourceFieldRef`. In a volume, it has to name the container.
pub(super) fn validate_resource_field_ref(
    errors: &mut Errors,
    reference: Field<'_, ResourceFieldSelector>,
    is_in_volume: bool,
) {
    let resource = reference.resource();
    let known = match resource.get().split_once('.') {
        Some(("limits" | "requests", name)) => match name {
            "cpu" => Some(("cpu", "1m and 1")),
            "memory" => Some(("memory", BYTE_DIVISORS)),
            "ephemeral-storage" => Some(("local ephemeral storage", BYTE_DIVISORS)),
            _ => name
                .starts_with("hugepages-")
                .then_some(("hugepages", BYTE_DIVISORS)),
        },
        _ => None,
    };
    if is_in_volume && reference.container_name().is_empty() {
        errors.required(reference.container_name(), "");
    } else if errors.check_not_empty(resource) && known.is_none() {
        errors.not_supported(resource, &RESOURCES);
    }
    let divisor = reference.divisor().get();
    if let Some((noun, divisors)) = known.filter(|_| !divisor.is_zero()) {
        let divisor = divisor.to_string();
        if !divisors.split([',', ' ']).any(|unit| unit == divisor) {
            let why =
                format!("only divisor's values {divisors} are supported with the {noun} resource");
            errors.invalid_showing(reference.divisor(), resource.get(), why);
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::errors_at;
    use crate::testing::error_paths;
    use kontiki_json::Value;

    fn error_fields(e: Value) -> Vec<String> {
        error_paths(&errors_at("env", &json!([e]), validate_env))
    }

    #[test]
    fn variable_names_are_printable_without_equals_sign() {
        assert_eq!(error_fields(json!({"name": "a=b"})), ["env[0].name"]);
        assert_eq!(error_fields(json!({})), ["env[0].name"]);
        assert!(error_fields(json!({"name": "a.b-c 1"})).is_empty());
    }

    #[test]
    fn variables_have_one_source() {
        let field = json!({"apiVersion": "v1", "fieldPath": "metadata.name"});
        assert!(error_fields(json!({"name": "a", "valueFrom": {"fieldRef": field}})).is_empty());
        assert_eq!(
            error_fields(json!({"name": "a", "value": "x", "valueFrom": {"fieldRef": field}})),
            ["env[0].valueFrom"]
        );
        assert_eq!(
            error_fields(json!({"name": "a", "valueFrom": {}})),
            ["env[0].valueFrom"]
        );
        let both = json!({"fieldRef": field, "secretKeyRef": {"name": "s", "key": "k"}});
        assert_eq!(
            error_fields(json!({"name": "a", "valueFrom": both})),
            ["env[0].valueFrom"]
        );
    }

    #[test]
    fn field_paths_are_validated() {
        let with = |p: &str| {
            error_fields(
                json!({"name": "a", "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": p}}}),
            )
        };
        assert!(with("metadata.labels['a']").is_empty());
        for bad in ["spec.nope", "metadata.labels", "spec.nodeName['x']", ""] {
            assert_eq!(with(bad), ["env[0].valueFrom.fieldRef.fieldPath"], "{bad}");
        }
    }

    #[test]
    fn divisors_match_the_resource() {
        let with = |r: &str, d: &str| {
            error_fields(json!({"name": "a", "valueFrom": {"resourceFieldRef": {"resource": r, "divisor": d}}})).len()
        };
        assert_eq!(with("limits.cpu", "1m"), 0);
        assert_eq!(with("limits.cpu", "10m"), 1);
        assert_eq!(with("requests.memory", "1Mi"), 0);
        assert_eq!(with("limits.nope", "0"), 1);
    }
}
