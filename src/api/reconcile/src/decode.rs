//! Decodes objects of the API. Objects that cannot be decoded, such as those of a newer master, are
//! logged, counted and left out.

use kontiki_api::{Resource, view};
use kontiki_base::Metrics;
use kontiki_cost::Lazy;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use serde::Deserialize;
use serde::de::DeserializeOwned;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResourceLabels {
    group: &'static str,
    resource: &'static str,
}

/// One counter for the whole process, as informers of all components decode objects.
static UNDECODABLE: Lazy<Family<ResourceLabels, Counter>> = Lazy::new(Family::default);

/// Registers the metric `kontiki_undecodable_objects`.
pub(crate) fn register_metrics(m: &Metrics) {
    m.register(
        "kontiki_undecodable_objects",
        "Objects of the API that this process could not decode and left out, counted each time they were read",
        UNDECODABLE.clone(),
    );
}

/// The metadata that identifies an object.
#[view(of = meta_v1::ObjectMeta)]
pub(crate) struct ObjectIdentity {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) resource_version: String,
}

impl ObjectIdentity {
    pub(crate) fn from_json(object: &[u8]) -> ObjectIdentity {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Object {
            metadata: ObjectIdentity,
        }
        let object: Object = serde_json::from_slice(object).unwrap_or_default();
        object.metadata
    }
}

/// Decodes an object of a list or watch.
///
/// # Errors
/// The identity of an object that cannot be decoded. It has been logged and counted.
pub(crate) fn decode<T: DeserializeOwned>(
    resource: &'static Resource,
    object: &[u8],
) -> Result<T, ObjectIdentity> {
    serde_json::from_slice(object).map_err(|error| report_undecodable(resource, object, &error))
}

fn report_undecodable(
    resource: &'static Resource,
    object: &[u8],
    error: &serde_json::Error,
) -> ObjectIdentity {
    let identity = ObjectIdentity::from_json(object);
    tracing::warn!(
        resource = resource.plural,
        namespace = identity.namespace,
        name = identity.name,
        %error,
        "skipping an object that cannot be decoded"
    );
    let labels = ResourceLabels {
        group: resource.group,
        resource: resource.plural,
    };
    UNDECODABLE.get_or_create(&labels).inc();
    identity
}
