//! Looks up the schemas of built-in kinds, and encodes objects as protobuf with them. No I/O.

use std::sync::OnceLock;

use kontiki_api::{ApiError, KubernetesVersion, Reason, Resource, catalogue};
use kontiki_cost::Lazy;
use kontiki_json::Value;
use kontiki_schema::{ExpectedKind, Schema, Schemas, Strictness};
use rustc_hash::FxHashMap;

use crate::engine::options::FieldValidation;

/// The schema of a resource's kind in a version of Kubernetes.
pub(crate) fn for_resource(resource: &Resource, version: KubernetesVersion) -> &'static Schema {
    // A write asks several times, and [`for_kind`] has to build the name of the definition.
    type Found = FxHashMap<([&'static str; 3], KubernetesVersion), OnceLock<&'static Schema>>;
    static FOUND: Lazy<Found> = Lazy::new(|| {
        let kinds = catalogue::all()
            .iter()
            .map(|r| [r.group, r.version, r.kind]);
        let keys = kinds.flat_map(|kind| KubernetesVersion::all().map(move |v| (kind, v)));
        keys.map(|key| (key, OnceLock::new())).collect()
    });
    let find = || for_kind(expected_gvk(resource), version);
    let found = FOUND.get(&([resource.group, resource.version, resource.kind], version));
    found.map_or_else(find, |schema| schema.get_or_init(find))
}

/// The schema of a built-in kind.
pub(crate) fn for_kind(kind: ExpectedKind<'_>, version: KubernetesVersion) -> &'static Schema {
    Schemas::of(version)
        .get(kind.group, kind.version, kind.kind)
        .unwrap_or_else(|| panic!("there is no schema of {kind:?}"))
}

pub(crate) fn expected_gvk(resource: &Resource) -> ExpectedKind<'static> {
    ExpectedKind {
        group: resource.group,
        version: resource.version,
        kind: resource.kind,
    }
}

impl From<FieldValidation> for Strictness {
    fn from(v: FieldValidation) -> Strictness {
        match v {
            FieldValidation::Ignore => Strictness::Ignore,
            FieldValidation::Warn => Strictness::Warn,
            FieldValidation::Strict => Strictness::Strict,
        }
    }
}

/// The schema of `DeleteOptions`.
pub(crate) fn delete_options() -> &'static Schema {
    let name = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions";
    Schemas::builtin()
        .definition(name)
        .expect("every group and version has DeleteOptions")
        .schema()
}

/// Encodes an object as protobuf; 406 if its kind has no such form.
pub(crate) fn encode_protobuf(value: &Value) -> Result<Vec<u8>, ApiError> {
    let text = |k: &str| value.get(k).and_then(Value::as_str).unwrap_or_default();
    kontiki_schema::protobuf::encode(text("apiVersion"), text("kind"), value)
        .map_err(|e| ApiError::new(Reason::NotAcceptable, e.to_string()))
}
