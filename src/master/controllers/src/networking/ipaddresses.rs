//! The IPAddress controller: keeps an IPAddress object for each cluster IP, which refers to the
//! Service with that IP.
//!
//! The store itself guarantees that each address is allocated once; these objects only publish the
//! allocation. IPAddresses that other clients create reserve their addresses.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::{ObjectMeta, model, view};
use kontiki_json::Value;
use kontiki_reconcile::{Action, CallError, Informer, Reconciler, WorkQueue};

use crate::cached_client::CachedClient;
use crate::context::ControllerContext;
use crate::monitored_resources::builtin_resource;
use crate::views::Service;

const WORKERS: usize = 4;
/// The label of the IPAddresses that belong to this controller, and its value.
const MANAGED_BY: (&str, &str) = ("ipaddress.kubernetes.io/managed-by", "ipallocator.k8s.io");
const IP_FAMILY_LABEL: &str = "ipaddress.kubernetes.io/ip-family";
/// The index of Services by cluster IP.
const BY_ADDRESS: &str = "clusterIP";

/// An IPAddress.
#[view(of = networking_v1::IPAddress)]
pub struct IpAddress {
    pub metadata: ObjectMeta,
    pub spec: IpAddressSpec,
}

/// The spec of an IPAddress.
#[view(of = networking_v1::IPAddressSpec)]
pub struct IpAddressSpec {
    pub parent_ref: ParentReference,
}

/// The object that an IPAddress belongs to.
#[view(of = networking_v1::ParentReference)]
pub struct ParentReference {
    pub group: String,
    pub resource: String,
    pub namespace: String,
    pub name: String,
}

kontiki_reconcile::impl_view!(IpAddress);

struct IpAddressController {
    services: Informer<Service>,
    addresses: CachedClient<IpAddress>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let resource = builtin_resource("networking.k8s.io", "v1", "ipaddresses");
    let services = context.informer::<Service>(known::services());
    services.add_indexer(BY_ADDRESS, cluster_ips);
    let addresses = context.cached_client::<IpAddress>(resource, "ipallocator-repair-controller");
    let queue: WorkQueue<String> = WorkQueue::default();
    let q = queue.clone();
    services.add_event_handler(move |e| {
        let old = match e {
            kontiki_reconcile::InformerEvent::Updated { old, .. } => cluster_ips(old),
            _ => Vec::new(),
        };
        let new = cluster_ips(e.object());
        old.into_iter().chain(new).for_each(|ip| q.add(ip));
    });
    let q = queue.clone();
    addresses.add_event_handler(move |e| q.add(e.object().metadata.name.clone()));
    let controller = IpAddressController {
        services,
        addresses,
    };
    context.run(&queue, WORKERS, controller);
}

/// The names of the IPAddresses of a Service.
fn cluster_ips(service: &Service) -> Vec<String> {
    service.cluster_ips().map(|ip| ip.to_string()).collect()
}

/// The write for one address.
#[derive(Debug, PartialEq)]
pub enum IpAddressCommand {
    /// Create this IPAddress.
    Create(Value),
    /// Delete the IPAddress, because its Service no longer has the address and `parentRef` is
    /// immutable.
    Delete,
}

/// Plans the next step for an address, given the Service that has the address and the existing
/// IPAddress.
pub fn plan(
    ip: &str,
    service: Option<&Service>,
    object: Option<&IpAddress>,
) -> Option<IpAddressCommand> {
    let Some(object) = object else {
        let m = &service?.metadata;
        let parent = model!(networking_v1::ParentReference, {
            "group": "", "resource": "services", "namespace": m.namespace, "name": m.name,
        });
        let family = if ip.contains(':') { "IPv6" } else { "IPv4" };
        return Some(IpAddressCommand::Create(model!(networking_v1::IPAddress, {
            "apiVersion": "networking.k8s.io/v1", "kind": "IPAddress",
            "metadata": {
                "name": ip,
                "labels": {IP_FAMILY_LABEL: family, MANAGED_BY.0: MANAGED_BY.1},
            },
            "spec": {"parentRef": parent},
        })));
    };
    let managed_by = object.metadata.labels.get(MANAGED_BY.0);
    let is_managed = managed_by.is_some_and(|v| v == MANAGED_BY.1);
    let parent = &object.spec.parent_ref;
    let refers_to_service = service.is_some_and(|s| {
        (&*parent.group, &*parent.resource) == ("", "services")
            && (&parent.namespace, &parent.name) == (&s.metadata.namespace, &s.metadata.name)
    });
    let is_deletable = !object.metadata.is_deleting();
    // An IPAddress of another owner can only conflict with a Service if it was created after the
    // Service.
    ((is_managed || service.is_some()) && !refers_to_service && is_deletable)
        .then_some(IpAddressCommand::Delete)
}

#[async_trait]
impl Reconciler<String> for IpAddressController {
    fn name(&self) -> &'static str {
        "ipallocator-repair"
    }

    async fn reconcile(&self, ip: &String) -> Result<Action, CallError> {
        tokio::join!(
            self.services.wait_for_sync(),
            self.addresses.wait_for_sync()
        );
        let services = self.services.by_index(BY_ADDRESS, ip);
        let object = self.addresses.get("", ip);
        match plan(ip, services.first().map(|s| &**s), object.as_deref()) {
            None => {}
            Some(IpAddressCommand::Create(body)) => self.addresses.ensure("", &body).await?,
            Some(IpAddressCommand::Delete) => {
                let object = object.expect("a deletion is planned only for an existing IPAddress");
                self.addresses.delete_if_same_uid(&object).await?;
            }
        }
        Ok(Action::AwaitChange)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn addresses_follow_their_services() {
        let service = |name: &str| -> Service {
            let object = json!({"metadata": {"namespace": "ns", "name": name}, "spec": {"clusterIP": "10.0.0.7"}});
            kontiki_json::from_value(object).expect("a Service")
        };
        let to_view = |body: &Value| -> IpAddress {
            kontiki_json::from_value(body.clone()).expect("an IPAddress")
        };
        let ip = "10.0.0.7";
        let Some(IpAddressCommand::Create(body)) = plan(ip, Some(&service("a")), None) else {
            panic!("it is missing");
        };
        assert_eq!(plan(ip, Some(&service("a")), Some(&to_view(&body))), None);
        for other in [None, Some(service("b"))] {
            let next = plan(ip, other.as_ref(), Some(&to_view(&body)));
            assert_eq!(next, Some(IpAddressCommand::Delete));
        }
        let mut foreign = body;
        foreign["metadata"]["labels"] = json!({});
        assert_eq!(plan(ip, None, Some(&to_view(&foreign))), None);
        assert_eq!(plan(ip, None, None), None);
    }
}
