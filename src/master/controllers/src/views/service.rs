//! Typed views of [`EndpointSlice`] and [`Endpoints`] objects: the fields that the
//! controllers read. No I/O.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use kontiki_api::core_v1::Protocol;
use kontiki_api::discovery_v1::AddressType;
use kontiki_api::{ObjectMeta, OpenEnum, view};
use kontiki_json::Value;
use kontiki_reconcile::views::{EndpointConditions, EndpointHints};
use serde::Serialize;

/// An EndpointSlice.
#[view(of = discovery_v1::EndpointSlice)]
pub struct EndpointSlice {
    pub metadata: ObjectMeta,
    pub address_type: OpenEnum<AddressType>,
    pub endpoints: Vec<Endpoint>,
    pub ports: Vec<EndpointPort>,
}

/// An endpoint of a slice.
#[view(of = discovery_v1::Endpoint, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Endpoint {
    pub addresses: Vec<String>,
    pub conditions: EndpointConditions,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target_ref: Option<TargetRef>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hints: Option<EndpointHints>,
}

/// The pod that an endpoint refers to.
#[view(of = core_v1::ObjectReference, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct TargetRef {
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

/// A port of a slice.
#[view(of = discovery_v1::EndpointPort, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct EndpointPort {
    pub name: Option<String>,
    pub protocol: Option<OpenEnum<Protocol>>,
    pub port: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app_protocol: Option<String>,
}

/// An Endpoints object, with its subsets as JSON.
#[view(of = core_v1::Endpoints)]
pub struct Endpoints {
    pub metadata: ObjectMeta,
    #[serde(deserialize_with = "kontiki_json::objects_on_demand")]
    pub subsets: Vec<Value>,
}
