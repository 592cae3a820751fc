//! The `scale` subresource: reads and updates the replicas of a workload or custom resource through
//! a `Scale` object.

use kontiki_api::field::{Error, Path};
use kontiki_api::{ApiError, labels, object};
use kontiki_apiextensions::ScalePaths;
use kontiki_json::{Map, Value, json};
use kontiki_model::autoscaling_v1::{Scale, ScaleSpec, ScaleStatus};
use kontiki_schema::Strictness;
use kontiki_schema::managed::{self, WriteContext};

use crate::admission::AdmissionRequest;
use crate::engine::create::ensure_request_namespace;
use crate::engine::patches::{self, Patch};
use crate::engine::update::{UpdateSource, check_name};
use crate::engine::write::ExtraTxnParts;
use crate::engine::{Engine, RequestContext, TargetObject, WritablePart, managed_fields, metadata};
use crate::kinds::kind::Kind;
use crate::kinds::schemas;

/// The replicas in the `Scale` of a custom resource that has none, until a write sets them.
const UNSET_REPLICAS: i64 = i32::MIN as i64;

/// Computes the `Scale` to write, with its managed fields, from the present one.
type MakeScale<'a> = &'a (dyn Fn(&Value, &WriteContext<'_>) -> Result<Value, ApiError> + Sync);

impl Engine {
    /// The scale of a workload.
    pub(crate) async fn get_scale(&self, target: TargetObject<'_>) -> Result<Value, ApiError> {
        let workload = self.get(target, None).await?.read()?;
        let scale = scale_of(target.kind, &workload);
        if let (Some(paths), None) = (custom_scale_paths(target.kind), replicas_of(&scale)) {
            let path = &paths.spec_replicas.text;
            return Err(ApiError::internal(format!(
                "the spec replicas field {path:?} does not exist"
            )));
        }
        Ok(omit_zero_replicas(scale))
    }

    /// Sets the replicas of a workload from a `Scale`.
    pub(crate) async fn update_scale(
        &self,
        target: TargetObject<'_>,
        scale: Value,
        call: &RequestContext<'_>,
    ) -> Result<Value, ApiError> {
        check_name(&scale, target)?;
        let mut scale = scale;
        ensure_request_namespace(&mut scale, target.kind, target.namespace)?;
        let replace =
            |old: &Value, write: &WriteContext<'_>| Ok(updated(old, scale.clone(), write));
        self.modify_scale(target, call, &replace).await
    }

    /// Patches the scale of a workload.
    pub(crate) async fn patch_scale(
        &self,
        target: TargetObject<'_>,
        patch: &Patch,
        call: &RequestContext<'_>,
    ) -> Result<Value, ApiError> {
        let patched = |old: &Value, write: &WriteContext<'_>| {
            if let Patch::Apply(config) = patch {
                return applied(old, config, write, call.options.force);
            }
            let validation = call.options.field_validation;
            let (new, warnings) = patches::apply_to_virtual_object(
                scale_schema(),
                SCALE_KIND,
                old,
                patch,
                validation,
            )?;
            call.warn(warnings);
            Ok(updated(old, new, write))
        };
        self.modify_scale(target, call, &patched).await
    }

    async fn modify_scale(
        &self,
        target: TargetObject<'_>,
        call: &RequestContext<'_>,
        make_scale: MakeScale<'_>,
    ) -> Result<Value, ApiError> {
        let kind = target.kind;
        let write = WriteContext {
            manager: &call.options.field_manager,
            api_version: "autoscaling/v1",
            subresource: "scale",
            now: "",
            ignored_fields: None,
        };
        let mut make_workload = |old: &Value| {
            let path = |api_version: &str| replicas_path(kind, api_version);
            let mut old_scale = scale_of(kind, old);
            if kind.custom_resource().is_some() && replicas_of(&old_scale).is_none() {
                Scale::of_mut(&mut old_scale)
                    .spec()
                    .replicas()
                    .set(UNSET_REPLICAS);
            }
            managed::copy_managers_to_scale(old, &mut old_scale, &path);
            let mut scale = make_scale(&omit_zero_replicas(old_scale), &write)?;
            ensure_request_namespace(&mut scale, kind, target.namespace)?;
            check_name(&scale, target)?;
            validate(&scale, target)?;
            let mut new = old.clone();
            for key in ["resourceVersion", "uid"] {
                let sent = object::text(&scale, &["metadata", key]);
                if !sent.is_empty() {
                    metadata::get_mut(&mut new).insert(key.into(), sent.into());
                }
            }
            set_replicas(kind, &mut new, replicas_of(&scale).unwrap_or(0));
            managed::copy_managers_from_scale(
                &scale,
                &mut new,
                &kind.resource.api_version(),
                &path,
            );
            Ok(new)
        };
        let written = self
            .guaranteed_update(
                target,
                WritablePart::Object,
                call,
                UpdateSource::Scale,
                &mut make_workload,
            )
            .await?;
        let workload = kontiki_storage::stored::parse(&written.object);
        Ok(omit_zero_replicas(scale_of(target.kind, &workload)))
    }

    /// Runs both admission phases on the `Scale` of a workload that is updated. Plugins see only
    /// the `Scale`, not the workload. Returns the preconditions, operations and locks that the
    /// plugins add to the workload's transaction.
    pub(in crate::engine) async fn admit_scale(
        &self,
        kind: &Kind,
        workload: &mut AdmissionRequest<'_>,
        call: &RequestContext<'_>,
    ) -> Result<ExtraTxnParts, ApiError> {
        let old = workload.old_object.map(|w| scale_of(kind, w));
        let mut request = AdmissionRequest {
            subresource: "scale",
            name: workload.name,
            object: workload.object.as_ref().map(|w| scale_of(kind, w)),
            old_object: old.as_ref(),
            ..AdmissionRequest::new(
                workload.operation,
                workload.resource,
                workload.namespace,
                workload.user,
                workload.options,
            )
        };
        let admitted = self.admit(&mut request, call).await?;
        if let (true, Some(scale), Some(new)) = (
            admitted.is_mutated_by_admission,
            &request.object,
            &mut workload.object,
        ) {
            set_replicas(kind, new, replicas_of(scale).unwrap_or(0));
        }
        self.validate(&request, call).await
    }
}

fn set_replicas(kind: &Kind, workload: &mut Value, replicas: i64) {
    match custom_scale_paths(kind) {
        None => {
            let spec = object::map_mut(workload, &["spec"]);
            spec.insert("replicas".into(), replicas.into());
        }
        Some(paths) => {
            if let Some((name, parents)) = paths.spec_replicas.names().split_last() {
                object::map_mut(workload, parents).insert((*name).into(), replicas.into());
            }
            // The objects on the path may be new.
            kind.strategy.default(workload);
        }
    }
}

fn scale_schema() -> &'static kontiki_schema::Schema {
    schemas::for_kind(SCALE_KIND, kontiki_api::KubernetesVersion::newest())
}

/// A replaced or patched `Scale` with its managed fields. Zero replicas are an absent field, so
/// they have no manager afterwards.
fn updated(old: &Value, mut new: Value, write: &WriteContext<'_>) -> Value {
    managed::update_managed_fields(scale_schema(), Some(old), &mut new, write, &[]);
    new
}

fn applied(
    old: &Value,
    config: &Value,
    write: &WriteContext<'_>,
    force: bool,
) -> Result<Value, ApiError> {
    managed_fields::check_applied_kind(config, SCALE_KIND.kind)?;
    let mut new = managed::apply(scale_schema(), Some(old), config, write, force)
        .map_err(|e| managed_fields::to_api_error(&e))?;
    kontiki_schema::check(scale_schema(), &mut new, Strictness::Ignore)
        .map_err(|e| ApiError::bad_request(e.to_string()))?;
    Ok(new)
}

fn validate(scale: &Value, target: TargetObject<'_>) -> Result<(), ApiError> {
    let replicas = replicas_of(scale).unwrap_or(0);
    // The replicas of a custom resource are validated with the rest of the object.
    if let Some(paths) = custom_scale_paths(target.kind) {
        let path = &paths.spec_replicas.text;
        return match replicas {
            UNSET_REPLICAS => Err(ApiError::bad_request(format!(
                "the spec replicas field {path:?} cannot be empty"
            ))),
            _ => Ok(()),
        };
    }
    let mut errors = Vec::new();
    metadata::validate_common_fields(kontiki_model::metadata(scale), target.kind, &mut errors);
    if replicas < 0 {
        let path = Path::new("spec").child("replicas");
        errors.push(Error::invalid(
            &path,
            replicas,
            "must be greater than or equal to 0",
        ));
    }
    if errors.is_empty() {
        return Ok(());
    }
    Err(ApiError::invalid(
        "autoscaling",
        "Scale",
        target.name,
        &errors,
    ))
}

/// The path of the replicas in an API version of the kind, if that version has a scale.
fn replicas_path<'a>(kind: &'a Kind, api_version: &str) -> Option<&'a str> {
    let Some(custom) = kind.custom_resource() else {
        return Some(".spec.replicas");
    };
    let (_, name) = api_version.split_once('/')?;
    let version = custom
        .definition()
        .versions
        .iter()
        .find(|v| v.name == name)?;
    Some(&version.scale.as_ref()?.spec_replicas.text)
}

/// The kind of the subresource.
pub(crate) const SCALE_KIND: kontiki_schema::ExpectedKind<'static> = kontiki_schema::ExpectedKind {
    group: "autoscaling",
    version: "v1",
    kind: "Scale",
};

/// The paths of the scale fields in a custom resource.
fn custom_scale_paths(kind: &Kind) -> Option<&ScalePaths> {
    kind.custom_resource()?.version().scale.as_ref()
}

/// The scale as it is encoded, without replicas if they are 0.
fn omit_zero_replicas(mut scale: Value) -> Value {
    if replicas_of(&scale) == Some(0) {
        Scale::of_mut(&mut scale).spec().replicas().remove();
    }
    scale
}

/// The desired replicas of a `Scale`.
fn replicas_of(scale: &Value) -> Option<i64> {
    Scale::of(scale).spec().replicas().opt()
}

/// Builds the `Scale` of a workload. For a custom resource it may lack the replicas.
fn scale_of(kind: &Kind, value: &Value) -> Value {
    let (replicas, observed, selector) = match custom_scale_paths(kind) {
        None => (
            object::int(value, &["spec", "replicas"]),
            object::int(value, &["status", "replicas"]),
            selector_text(value.pointer("/spec/selector")),
        ),
        Some(paths) => {
            let selector = paths.label_selector.as_ref();
            let selector = selector.map_or("", |path| object::text(value, &path.names()));
            let replicas = object::int(value, &paths.spec_replicas.names());
            let observed = object::int(value, &paths.status_replicas.names());
            (replicas, observed, selector.to_owned())
        }
    };
    let mut meta = Map::new();
    for key in [
        "name",
        "namespace",
        "uid",
        "resourceVersion",
        "creationTimestamp",
    ] {
        if let Some(x) = object::get(value, &["metadata", key]) {
            meta.insert(key.into(), x.clone());
        }
    }
    let mut spec = json!({});
    if let Some(n) = replicas {
        ScaleSpec::of_mut(&mut spec).replicas().set(n);
    }
    let mut status = json!({"replicas": observed.unwrap_or(0)});
    if !selector.is_empty() {
        ScaleStatus::of_mut(&mut status).selector().set(&selector);
    }
    json!({"kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": meta, "spec": spec, "status": status})
}

/// The selector as text, sorted by key.
fn selector_text(v: Option<&Value>) -> String {
    let Some(v) = v else { return String::new() };
    let is_label_map = v.get("matchLabels").is_none() && v.get("matchExpressions").is_none();
    let parsed = if is_label_map {
        kontiki_json::from_value(v.clone())
            .ok()
            .map(|m| labels::Selector::from_map(&m))
    } else {
        kontiki_json::from_value::<labels::LabelSelector>(v.clone())
            .ok()
            .and_then(|s| s.to_selector().ok())
    };
    parsed.map_or_default(|s| s.to_string())
}
