//! Converts objects from upstream's storage versions. An object keeps the version of its last
//! write, which can be older than the cluster's.

use kontiki_api::{Resource, catalogue};
use kontiki_json::{Map, Value};
use kontiki_schema::protobuf::{self, ProtobufError};
use prost::Message;

use super::{api_version, check, kind};
use crate::findings::RefusalReason;

/// The versions outside of the catalogue whose kinds have the fields and field numbers of `v1`.
const SAME_AS_V1: [(&str, &[&str]); 10] = [
    (
        "admissionregistration.k8s.io/v1beta1",
        &[
            "ValidatingAdmissionPolicy",
            "ValidatingAdmissionPolicyBinding",
        ],
    ),
    ("apiregistration.k8s.io/v1beta1", &["APIService"]),
    ("batch/v1beta1", &["CronJob"]),
    ("coordination.k8s.io/v1beta1", &["Lease"]),
    ("flowcontrol.apiserver.k8s.io/v1beta1", FLOW_CONTROL_KINDS),
    ("flowcontrol.apiserver.k8s.io/v1beta2", FLOW_CONTROL_KINDS),
    ("flowcontrol.apiserver.k8s.io/v1beta3", FLOW_CONTROL_KINDS),
    (
        "networking.k8s.io/v1beta1",
        &["IPAddress", "IngressClass", "ServiceCIDR"],
    ),
    ("node.k8s.io/v1beta1", &["RuntimeClass"]),
    (
        "storage.k8s.io/v1beta1",
        &[
            "CSIDriver",
            "CSINode",
            "CSIStorageCapacity",
            "StorageClass",
            "VolumeAttachment",
            "VolumeAttributesClass",
        ],
    ),
];
const FLOW_CONTROL_KINDS: &[&str] = &["FlowSchema", "PriorityLevelConfiguration"];

/// `runtime.Unknown`.
#[derive(Message)]
struct Envelope {
    #[prost(bytes = "vec", tag = "2")]
    raw: Vec<u8>,
}

fn is_same_as_v1(api_version: &str, kind: &str) -> bool {
    let mut versions = SAME_AS_V1.iter();
    versions.any(|(version, kinds)| *version == api_version && kinds.contains(&kind))
}

pub(super) fn decode_protobuf(value: &[u8]) -> Result<Value, RefusalReason> {
    let decoded = match protobuf::decode(value) {
        Err(ProtobufError::NoSuchMessage { api_version, kind }) => {
            if !is_same_as_v1(&api_version, &kind) {
                return Err(RefusalReason::StorageVersion(api_version));
            }
            let envelope = Envelope::decode(&value[protobuf::MAGIC.len()..]);
            let raw = envelope.map_err(|_| RefusalReason::Malformed)?.raw;
            let group = api_version.split('/').next().unwrap_or_default();
            protobuf::decode(&protobuf::envelope(&format!("{group}/v1"), &kind, &raw))
        }
        other => other,
    };
    Ok(decoded.map_err(RefusalReason::Protobuf)?.object)
}

/// Converts an object to the version in which Kontiki stores its kind.
pub(super) fn convert(object: &mut Value, to: &'static Resource) -> Result<(), RefusalReason> {
    let from = api_version(object).to_owned();
    if from == to.api_version() {
        return Ok(());
    }
    let known = catalogue::by_api_version(&from, kind(object));
    if let Some(resource) = known {
        // Drops the zero values of protobuf, which can mean something in another version.
        check(object, resource)?;
    }
    match (from.as_str(), known) {
        ("apiextensions.k8s.io/v1beta1", _) => change(object, &["spec"], definition_to_v1),
        ("resource.k8s.io/v1beta1", _) => devices_to_v1(object, to.kind),
        (_, Some(served)) if std::ptr::eq(kontiki_registry::storage_resource(served), to) => {
            kontiki_registry::convert(object, served, to);
        }
        // A field that has not become stable is found by the check against the schema.
        (_, Some(prerelease)) if prerelease.group == to.group => {}
        _ if is_same_as_v1(&from, to.kind) => {}
        _ => return Err(RefusalReason::StorageVersion(from)),
    }
    change(object, &[], |fields| {
        fields.insert("apiVersion".into(), to.api_version().into());
    });
    Ok(())
}

/// Changes the object at a path, or each object of the list there. The model has no types for the
/// versions that are converted.
fn change(value: &mut Value, path: &[&str], mut change: impl FnMut(&mut Map)) {
    match path.iter().try_fold(value, |v, field| v.get_mut(*field)) {
        Some(Value::Object(fields)) => change(fields),
        Some(Value::Array(items)) => items
            .iter_mut()
            .filter_map(Value::as_object_mut)
            .for_each(change),
        _ => {}
    }
}

fn move_field(from: &mut Map, old_name: &str, to: &mut Map, new_name: &str) {
    if let Some(value) = from.remove(old_name) {
        to.insert(new_name.to_owned(), value);
    }
}

/// `v1beta1` has at the top what all versions of a definition have in common.
fn definition_to_v1(spec: &mut Map) {
    let mut common = Map::new();
    move_field(spec, "validation", &mut common, "schema");
    for field in [
        "additionalPrinterColumns",
        "selectableFields",
        "subresources",
    ] {
        move_field(spec, field, &mut common, field);
    }
    spec.remove("version");
    // Its default is false in `v1`.
    spec.entry("preserveUnknownFields").or_insert(true.into());
    let convert_version = |version: &mut Map| {
        for (field, value) in &common {
            version.insert(field.clone(), value.clone());
        }
        if let Some(columns) = version.get_mut("additionalPrinterColumns") {
            change(columns, &[], |column| {
                if let Some(path) = column.remove("JSONPath") {
                    column.insert("jsonPath".into(), path);
                }
            });
        }
    };
    if let Some(versions) = spec.get_mut("versions") {
        change(versions, &[], convert_version);
    }
    if let Some(conversion) = spec.get_mut("conversion").and_then(Value::as_object_mut) {
        let mut webhook = Map::new();
        move_field(
            conversion,
            "webhookClientConfig",
            &mut webhook,
            "clientConfig",
        );
        let versions = "conversionReviewVersions";
        move_field(conversion, versions, &mut webhook, versions);
        if !webhook.is_empty() {
            conversion.insert("webhook".into(), Value::Object(webhook));
        }
    }
}

/// `v1` has the fields of a device without `basic`, and those of a request in `exactly`.
fn devices_to_v1(object: &mut Value, kind: &str) {
    let convert_device = |device: &mut Map| {
        if let Some(Value::Object(basic)) = device.remove("basic") {
            for (field, value) in &basic {
                device.insert(field.clone(), value.clone());
            }
        }
    };
    let convert_request = |request: &mut Map| {
        let mut exactly = std::mem::take(request);
        for field in ["name", "firstAvailable"] {
            move_field(&mut exactly, field, request, field);
        }
        if !request.contains_key("firstAvailable") {
            request.insert("exactly".into(), Value::Object(exactly));
        }
    };
    match kind {
        "ResourceSlice" => change(object, &["spec", "devices"], convert_device),
        "ResourceClaim" => change(object, &["spec", "devices", "requests"], convert_request),
        "ResourceClaimTemplate" => {
            change(
                object,
                &["spec", "spec", "devices", "requests"],
                convert_request,
            );
        }
        _ => {}
    }
}
