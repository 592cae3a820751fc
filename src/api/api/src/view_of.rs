//! [`ViewOf`]: which Rust types can hold a field, by the type that the field has in the model.
//!
//! The types here have no values. They stand for the types of the model that are not generated, and
//! `str`, `i64`, `bool` and [`Quantity`] for themselves.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::marker::PhantomData;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use kontiki_json::Value;
use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::enums::{
    Constants, OpenEnum, apiextensions_v1, apps_v1, autoscaling_v2, batch_v1, certificates_v1,
    core_v1, meta_v1, resource_v1,
};
use crate::quantity::Quantity;

/// A JSON array.
pub struct List<T: ?Sized>(PhantomData<T>);
/// A JSON object with arbitrary keys.
pub struct Map<T: ?Sized>(PhantomData<T>);
/// Bytes in base64.
pub enum Bytes {}
/// A time in RFC 3339.
pub enum Time {}
/// A number, or text such as a percentage or the name of a port.
pub enum IntOrString {}
/// Any JSON value.
pub enum Json {}

/// A type that a field of the model's type `M` is decoded into or written from. `#[view(of = M)]`
/// implements it, and requires it of each field, as `model!` does of each expression. A type with
/// its own `Deserialize` or `Serialize` implements it by hand.
///
/// ```
/// use kontiki_api::core_v1::PodPhase;
/// use kontiki_api::{ObjectMeta, OpenEnum, view};
///
/// #[view(of = core_v1::Pod)]
/// struct Pod { metadata: ObjectMeta, status: Status }
///
/// #[view(of = core_v1::PodStatus)]
/// struct Status { phase: OpenEnum<PodPhase>, nominated_node_name: String }
/// ```
///
/// A misspelt field does not compile:
///
/// ```compile_fail
/// #[kontiki_api::view(of = core_v1::PodStatus)]
/// struct Status { nominated_node: String }
/// ```
///
/// Nor does a wrong type:
///
/// ```compile_fail,E0277
/// #[kontiki_api::view(of = core_v1::PodStatus)]
/// struct Status { nominated_node_name: Vec<String> }
/// ```
///
/// Nor text in place of an enum:
///
/// ```compile_fail,E0277
/// #[kontiki_api::view(of = core_v1::PodStatus)]
/// struct Status { phase: String }
/// ```
///
/// Nor a view of another struct:
///
/// ```compile_fail,E0277
/// #[kontiki_api::view(of = core_v1::Pod)]
/// struct Pod { status: kontiki_api::ObjectMeta }
/// ```
///
/// Nor a view that does not say what it is a view of:
///
/// ```compile_fail
/// #[kontiki_api::view]
/// struct Status { nominated_node_name: String }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot hold a field that has the type `{M}` in the model",
    label = "no view of `{M}`",
    note = "a struct needs `#[view(of = …)]`, and an enum `OpenEnum<…>`"
)]
pub trait ViewOf<M: ?Sized> {}

/// The code that `#[view]` generates names this for each field.
#[doc(hidden)]
pub fn check<T: ViewOf<M>, M: ?Sized>() {}

/// The code that `model!` generates calls this for each expression.
#[doc(hidden)]
#[inline(always)]
pub fn write<T: ViewOf<M> + Serialize + ?Sized, M: ?Sized>(value: &T) -> Value {
    Value::serialized(value)
}

/// The code that `model!` generates calls this for each field with a question mark.
#[doc(hidden)]
pub fn insert_some(object: &mut kontiki_json::Map, key: &str, value: Value) {
    if !value.is_null() {
        object.insert(key.into(), value);
    }
}

impl<M: ?Sized> ViewOf<M> for Value {}
impl<M: ?Sized> ViewOf<M> for kontiki_json::Map {}
impl<M: ?Sized> ViewOf<M> for RawValue {}
impl<M: ?Sized> ViewOf<M> for IgnoredAny {}
impl<M: ?Sized, T: ViewOf<M>> ViewOf<M> for Option<T> {}
impl<M: ?Sized, T: ViewOf<M> + ?Sized> ViewOf<M> for &T {}
impl<M: ?Sized, T: ViewOf<M> + ?Sized> ViewOf<M> for &mut T {}
impl<M: ?Sized, T: ViewOf<M> + ?Sized> ViewOf<M> for Box<T> {}
impl<M: ?Sized, T: ViewOf<M> + ?Sized> ViewOf<M> for Arc<T> {}
impl<M: ?Sized, T: ViewOf<M> + ToOwned + ?Sized> ViewOf<M> for Cow<'_, T> {}
impl<M: ?Sized, T: ViewOf<M>> ViewOf<List<M>> for Vec<T> {}
impl<M: ?Sized, T: ViewOf<M>> ViewOf<List<M>> for [T] {}
impl<M: ?Sized, T: ViewOf<M>, const N: usize> ViewOf<List<M>> for [T; N] {}
impl<M: ?Sized, T: ViewOf<M>> ViewOf<List<M>> for BTreeSet<T> {}
impl<M: ?Sized, K, T: ViewOf<M>> ViewOf<Map<M>> for BTreeMap<K, T> {}
impl<M: ?Sized, K, T: ViewOf<M>> ViewOf<Map<M>> for HashMap<K, T> {}
impl<M: ?Sized> ViewOf<M> for str where String: ViewOf<M> {}
impl<E: Constants> ViewOf<E> for OpenEnum<E> {}

macro_rules! holds {
    ($($view:ty: $($model:ty),+;)*) => { $($(impl ViewOf<$model> for $view {})+)* };
}

holds! {
    bool: bool;
    i32: i64;
    i64: i64;
    String: str, Bytes, Time, Quantity;
    PathBuf: str;

    // These refuse some values of the model's type, and so need a field that the API validates.
    u16: i64;
    u32: i64;
    u64: i64;
    usize: i64;
    IpAddr: str;
    std::net::Ipv4Addr: str;
    ipnet::IpNet: str;
    jiff::Timestamp: Time;

    // Most values of these are not upstream's.
    String: core_v1::FinalizerName, core_v1::ResourceName;

    // Some views serve several structs, such as the conditions of all kinds.
    String: apiextensions_v1::CustomResourceDefinitionConditionType,
        apps_v1::DeploymentConditionType, apps_v1::ReplicaSetConditionType,
        autoscaling_v2::HorizontalPodAutoscalerConditionType,
        batch_v1::JobConditionType, certificates_v1::RequestConditionType,
        core_v1::NamespaceConditionType, core_v1::NodeConditionType,
        core_v1::PersistentVolumeClaimConditionType, core_v1::PodConditionType;
    OpenEnum<core_v1::ConditionStatus>: apiextensions_v1::ConditionStatus, meta_v1::ConditionStatus;
    OpenEnum<core_v1::SeccompProfileType>: core_v1::AppArmorProfileType;
    OpenEnum<core_v1::TaintEffect>: resource_v1::DeviceTaintEffect;
    OpenEnum<core_v1::TolerationOperator>: resource_v1::DeviceTolerationOperator;
}
