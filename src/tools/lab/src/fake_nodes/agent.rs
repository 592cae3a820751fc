//! What an agent sends beside the requests of its kubelet: the watches of the service proxy, the
//! DNS, the pod network, the gateway and the updater, and a tunnel to each master.

use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::ready;
use kontiki_api::{Resource, catalogue, interned};
use kontiki_base::Tasks;
use kontiki_client::RestClient;
use kontiki_reconcile::sites::Location;
use kontiki_reconcile::{
    Api, CallError, Informer, ListPage, ListParams, OwnershipView, Request, Selection, WatchEvent,
    WatchParams, WatchStream,
};

/// An API whose lists and watches are received, and then seem empty. One process could not keep
/// all Nodes and Services for each of thousands of nodes.
pub(super) struct Discarding(pub(super) Arc<dyn Api>);

#[async_trait]
impl Api for Discarding {
    async fn call(&self, request: Request) -> Result<Bytes, CallError> {
        self.0.call(request).await
    }

    async fn list(
        &self,
        resource: &'static Resource,
        params: ListParams,
    ) -> Result<ListPage, CallError> {
        let mut page = self.0.list(resource, params).await?;
        page.items.clear();
        Ok(page)
    }

    /// The watch resumes from its last bookmark.
    async fn watch(
        &self,
        resource: &'static Resource,
        params: WatchParams,
    ) -> Result<WatchStream, CallError> {
        let is_kept = |e: &WatchEvent| matches!(e, WatchEvent::Bookmark(_) | WatchEvent::Error(_));
        let events = self.0.watch(resource, params).await?;
        Ok(events.filter(move |e| ready(is_kept(e))).boxed())
    }
}

/// The watches of an agent in a cluster without Ingresses, Gateways and NetworkPolicies.
fn watches(node: &str) -> Vec<(&'static Resource, Selection)> {
    let built_in =
        |group, plural| catalogue::by_name(group, "v1", plural).expect("it is in the catalogue");
    let custom = interned::custom_resource;
    let named = |namespace: &str, name: &str| Selection {
        namespace: namespace.into(),
        field_selector: format!("metadata.name={name}"),
        ..Selection::default()
    };
    let reduced = Selection {
        is_reduced: true,
        ..Selection::default()
    };
    let (gateway_api, own_api) = ("gateway.networking.k8s.io/v1", "kontiki.dev/v1");
    let slices = built_in("discovery.k8s.io", "endpointslices");
    let whole = [
        slices,
        built_in("", "namespaces"),
        built_in("networking.k8s.io", "networkpolicies"),
        built_in("networking.k8s.io", "ingresses"),
        built_in("networking.k8s.io", "ingressclasses"),
        custom(gateway_api, "gatewayclasses", "GatewayClass", false),
        custom(gateway_api, "gateways", "Gateway", true),
        custom(own_api, "revocations", "Revocation", false),
    ];
    let mut all = vec![
        (built_in("", "nodes"), reduced),
        (slices, named("default", "kubernetes")),
        (built_in("", "configmaps"), named("kube-system", "kube-dns")),
        (
            custom(own_api, "machines", "Machine", false),
            named("", node),
        ),
    ];
    all.extend(whole.map(|resource| (resource, Selection::default())));
    all
}

/// Starts the watches and tunnels of a node, and returns once all Nodes are listed.
pub(super) async fn start(node: &str, address: IpAddr, client: RestClient, tasks: &Tasks) {
    let location = Location {
        address,
        external_address: None,
        site: None,
    };
    let api: Arc<dyn Api> = Arc::new(client.clone());
    client.watch_masters(&api, location.clone(), tasks, drop);
    client.maintain_tunnels(&api, location, Arc::new(|_| false), tasks);
    let api: Arc<dyn Api> = Arc::new(Discarding(api));
    let start =
        |(resource, selection)| Informer::<OwnershipView>::start(tasks, &api, resource, selection);
    let informers = Vec::from_iter(watches(node).into_iter().map(start));
    informers[0].wait_for_sync().await;
}
