//! Parses and validates the options of writes and deletions (`dryRun`, `fieldManager`,
//! `DeleteOptions` and so on) from the query or the body. No I/O.

use kontiki_api::field::{Error, Path};
use kontiki_api::{ApiError, Feature, KubernetesVersion, object};
use kontiki_json::{Value, json};
use kontiki_model::object_meta::{FIELD_MANAGER_BYTES_MAX, field_manager_errors};

use crate::engine::request::RequestQuery;

/// The `fieldValidation` of a write: what happens to unknown fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FieldValidation {
    /// Unknown fields are dropped.
    Ignore,
    /// Unknown fields are dropped, with a warning for each.
    #[default]
    Warn,
    /// The request is refused.
    Strict,
}

/// The options of a create, update or patch.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteOptions {
    /// Whether nothing is stored.
    pub(crate) dry_run: bool,
    /// `None` for a deletion, and for a write that the server makes itself.
    pub(crate) verb: Option<WriteVerb>,
    /// The owner of the written fields.
    pub(crate) field_manager: String,
    /// What happens to unknown fields.
    pub(crate) field_validation: FieldValidation,
    /// Whether an apply takes fields from other managers.
    pub(crate) force: bool,
    /// Whether no webhook is called. A master needs its bootstrap objects before it can reach the
    /// webhooks of the cluster.
    pub(crate) skips_webhooks: bool,
}

/// The write that the options are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteVerb {
    Create,
    Update,
    Patch,
    Apply,
}

impl WriteVerb {
    fn options_kind(self) -> &'static str {
        match self {
            WriteVerb::Create => "CreateOptions",
            WriteVerb::Update => "UpdateOptions",
            WriteVerb::Patch | WriteVerb::Apply => "PatchOptions",
        }
    }
}

impl WriteOptions {
    /// Parses the options. Without a `fieldManager` the User-Agent names it.
    pub(crate) fn from_query(
        query: &RequestQuery,
        verb: WriteVerb,
        user_agent: &str,
    ) -> Result<WriteOptions, ApiError> {
        let mut errors = Vec::new();
        let dry_run = check_dry_run(query.all("dryRun"), &mut errors);
        let given_manager = query.get("fieldManager");
        let path = Path::new("fieldManager");
        if verb == WriteVerb::Apply && given_manager.is_empty() {
            errors.push(Error::required(&path, "is required for apply patch"));
        }
        errors.extend(field_manager_errors(given_manager, || path.clone()));
        let field_validation = match query.get("fieldValidation") {
            "Ignore" => FieldValidation::Ignore,
            "" | "Warn" => FieldValidation::Warn,
            "Strict" => FieldValidation::Strict,
            other => {
                let path = Path::new("fieldValidation");
                errors.push(Error::not_supported(
                    &path,
                    other,
                    &["", "Ignore", "Strict", "Warn"],
                ));
                FieldValidation::Strict
            }
        };
        if query.has("force") && verb == WriteVerb::Patch {
            errors.push(Error::forbidden(
                &Path::new("force"),
                "may not be specified for non-apply patch",
            ));
        }
        refuse_if_invalid(verb.options_kind(), &errors)?;
        let field_manager = if given_manager.is_empty() {
            field_manager_from_user_agent(user_agent)
        } else {
            given_manager.to_owned()
        };
        Ok(WriteOptions {
            dry_run,
            verb: Some(verb),
            field_manager,
            field_validation,
            force: query.flag("force"),
            skips_webhooks: false,
        })
    }
}

/// Refuses options of this kind, such as `ListOptions`, if they have errors.
pub(super) fn refuse_if_invalid(options_kind: &str, errors: &[Error]) -> Result<(), ApiError> {
    if errors.is_empty() {
        return Ok(());
    }
    Err(ApiError::invalid("meta.k8s.io", options_kind, "", errors))
}

/// The part of the User-Agent before the first slash.
fn field_manager_from_user_agent(user_agent: &str) -> String {
    let first = user_agent.split('/').next().unwrap_or_default();
    let mut name = first.replace(char::is_control, "");
    name.truncate(name.floor_char_boundary(FIELD_MANAGER_BYTES_MAX));
    name
}

fn check_dry_run<'a>(values: impl Iterator<Item = &'a str>, errors: &mut Vec<Error>) -> bool {
    let values: Vec<&str> = values.collect();
    if values.iter().any(|v| *v != "All") {
        let invalid_value = Value::from(values.clone());
        let mut e = Error::not_supported(&Path::new("dryRun"), "", &["All"]);
        e.value = Some(invalid_value.to_string());
        errors.push(e);
    }
    !values.is_empty()
}

/// What happens to the dependents of a deleted object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Propagation {
    Orphan,
    Background,
    Foreground,
}

/// `metav1.DeleteOptions`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeleteOptions {
    pub(crate) dry_run: bool,
    pub(crate) grace_period_seconds: Option<i64>,
    pub(crate) propagation: Option<Propagation>,
    pub(crate) orphan_dependents: Option<bool>,
    pub(crate) uid: Option<String>,
    pub(crate) resource_version: Option<String>,
    /// Whether the client asks for the deletion of an object that cannot be read.
    pub(crate) ignores_read_errors: bool,
}

const IGNORE_READ_ERRORS: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";

impl DeleteOptions {
    /// Options from the query, used where there is no body.
    pub(crate) fn from_query(query: &RequestQuery) -> Result<DeleteOptions, ApiError> {
        let grace_seconds = query.integer("gracePeriodSeconds")?;
        let non_empty = |name: &str| query.first(name).filter(|value| !value.is_empty());
        DeleteOptions::from_value(&json!({
            "gracePeriodSeconds": grace_seconds,
            "orphanDependents": query.has("orphanDependents").then(|| query.flag("orphanDependents")),
            "propagationPolicy": query.first("propagationPolicy"),
            "dryRun": Vec::from_iter(query.all("dryRun")),
            IGNORE_READ_ERRORS: query.flag(IGNORE_READ_ERRORS),
            "preconditions": {"uid": non_empty("uid"), "resourceVersion": non_empty("resourceVersion")},
        }))
    }

    /// Options from a body.
    pub(crate) fn from_value(value: &Value) -> Result<DeleteOptions, ApiError> {
        let mut errors = Vec::new();
        let policy = value.get("propagationPolicy").and_then(Value::as_str);
        let orphan_dependents = value.get("orphanDependents").and_then(Value::as_bool);
        let path = Path::new("propagationPolicy");
        if policy.is_some() && orphan_dependents.is_some() {
            let detail = "orphanDependents and deletionPropagation cannot be both set";
            errors.push(Error::invalid(&path, policy.unwrap_or_default(), detail));
        }
        let propagation = match policy {
            Some("Orphan") => Some(Propagation::Orphan),
            Some("Background") => Some(Propagation::Background),
            Some("Foreground") => Some(Propagation::Foreground),
            None => None,
            Some(other) => {
                errors.push(Error::not_supported(
                    &path,
                    other,
                    &["Foreground", "Background", "Orphan", "nil"],
                ));
                None
            }
        };
        let dry = object::list(value, &["dryRun"])
            .iter()
            .filter_map(Value::as_str);
        let dry_run = check_dry_run(dry, &mut errors);
        refuse_if_invalid("DeleteOptions", &errors)?;
        let text = |k: &str| {
            object::get(value, &["preconditions", k])
                .and_then(Value::as_str)
                .map(str::to_owned)
        };
        Ok(DeleteOptions {
            dry_run,
            grace_period_seconds: object::int(value, &["gracePeriodSeconds"]),
            propagation,
            orphan_dependents,
            uid: text("uid"),
            resource_version: text("resourceVersion"),
            ignores_read_errors: value[IGNORE_READ_ERRORS] == true,
        })
    }

    /// Refuses the option that is not implemented, in the versions that do not ignore it.
    pub(crate) fn check_supported(&self, version: KubernetesVersion) -> Result<(), ApiError> {
        const UNSAFE_DELETION: Feature = Feature::named("AllowUnsafeMalformedObjectDeletion");
        if !self.ignores_read_errors || !version.has(UNSAFE_DELETION) {
            return Ok(());
        }
        let why = "is not supported by Kontiki";
        let error = Error::invalid(&Path::new(IGNORE_READ_ERRORS), true, why);
        refuse_if_invalid("DeleteOptions", &[error])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_field_manager_defaults_to_the_user_agent() {
        let q = RequestQuery::parse(None);
        let o = WriteOptions::from_query(&q, WriteVerb::Create, "kubectl/v1.36 (linux)")
            .expect("valid");
        assert_eq!(o.field_manager, "kubectl");
        let e =
            WriteOptions::from_query(&q, WriteVerb::Apply, "x").expect_err("apply needs a manager");
        assert_eq!(e.code(), 422);
    }

    #[test]
    fn invalid_options_are_refused() {
        for (query, verb) in [
            ("dryRun=Nope", WriteVerb::Create),
            ("fieldValidation=x", WriteVerb::Update),
            ("force=true", WriteVerb::Patch),
        ] {
            let q = RequestQuery::parse(Some(query));
            assert_eq!(
                WriteOptions::from_query(&q, verb, "")
                    .expect_err(query)
                    .code(),
                422
            );
        }
        let q = RequestQuery::parse(Some("gracePeriodSeconds=x"));
        assert_eq!(
            DeleteOptions::from_query(&q)
                .expect_err("not a number")
                .code(),
            400
        );
        let both = json!({"propagationPolicy": "Orphan", "orphanDependents": true});
        assert_eq!(
            DeleteOptions::from_value(&both).expect_err("both").code(),
            422
        );
    }
}
