//! Maintains the Endpoints and EndpointSlice of the Service `kubernetes` from the masters' identity
//! Leases in `kube-system`.
//!
//! Every master writes its address into a Lease (upstream's `apiserver.kubernetes.io/identity`) and
//! deletes it when it stops. The leader publishes the masters that have recently responded to it in
//! Raft. Because liveness comes from Raft, the Leases are rarely renewed, and a failed master is
//! still removed within seconds.

mod plan;
mod register;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::view;
use kontiki_api::{ObjectMeta, Resource};
use kontiki_base::{CancellationToken, Tasks, error_chain};
use kontiki_json::{Value, json};
use kontiki_model::core_v1::ConfigMap;
use kontiki_model::discovery_v1;
use kontiki_model::{metadata, metadata_mut};
use kontiki_pki::bootstrap::{CLUSTER_INFO_KUBECONFIG, CLUSTER_INFO_NAME, CLUSTER_INFO_NAMESPACE};
use kontiki_reconcile::sites::{LOCATIONS_ANNOTATION, Location};
use kontiki_reconcile::{
    Api, CallError, Client, DeleteOptions, Informer, PatchKind, Selection, SharedInformerFactory,
};
use tokio::sync::Notify;
use tokio::time::Instant;

pub use plan::MASTER_UNREACHABLE_AFTER;
use plan::{LeaderView, RegisteredMaster, plan_masters};
pub use register::{Master, MasterRegistration};

/// How often the endpoints are reconciled; changes of the Leases trigger it at once.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);
/// The namespace of the Leases.
const LEASE_NAMESPACE: &str = "kube-system";
/// The label of the Leases, and its value.
const IDENTITY_LABEL: (&str, &str) = ("apiserver.kubernetes.io/identity", "kube-apiserver");
/// The annotation with the address of the master.
const ADDRESS_ANNOTATION: &str = "kontiki.dev/address";
/// The annotation with the member id of the master, in hex.
const MEMBER_ID_ANNOTATION: &str = "kontiki.dev/member";
/// The namespace and name of the Service, its Endpoints and its EndpointSlice.
const NAMESPACE: &str = "default";
const NAME: &str = "kubernetes";
/// The field manager of these objects.
const MANAGER: &str = "kube-apiserver";

/// Reports the Raft leader's last contact with each master.
#[async_trait]
pub trait Members: Send + Sync + 'static {
    /// Returns, for each member ID, the time since its last response, or `None` if it has not
    /// responded to this leader yet. Returns `None` while contacts are unknown.
    async fn last_contacts(&self) -> Option<BTreeMap<u64, Option<Duration>>>;
}

/// An identity Lease.
#[view(of = coordination_v1::Lease)]
struct IdentityLease {
    metadata: ObjectMeta,
}

/// An EndpointSlice.
#[view(of = discovery_v1::EndpointSlice)]
struct Slice {
    metadata: ObjectMeta,
    endpoints: Vec<Value>,
    ports: Vec<Value>,
}

/// An Endpoints object.
#[view(of = core_v1::Endpoints)]
struct Endpoints {
    metadata: ObjectMeta,
    subsets: Vec<Value>,
}

kontiki_reconcile::impl_view!(IdentityLease);

kontiki_reconcile::impl_view!(Slice);

kontiki_reconcile::impl_view!(Endpoints);

struct MasterInformers {
    leases: Informer<IdentityLease>,
    slices: Informer<Slice>,
    endpoints: Informer<Endpoints>,
}

impl MasterInformers {
    fn new(informers: &SharedInformerFactory, stop: &CancellationToken) -> MasterInformers {
        let leases = Selection {
            namespace: LEASE_NAMESPACE.into(),
            label_selector: format!("{}={}", IDENTITY_LABEL.0, IDENTITY_LABEL.1),
            ..Selection::default()
        };
        let by_name = || Selection {
            namespace: NAMESPACE.into(),
            field_selector: format!("metadata.name={NAME}"),
            ..Selection::default()
        };
        MasterInformers {
            leases: informers.get(known::leases(), leases, stop),
            slices: informers.get(known::endpointslices(), by_name(), stop),
            endpoints: informers.get(known::endpoints(), by_name(), stop),
        }
    }
}

/// Starts the informers of [`start_endpoint_reconciler`], so that they are filled when this master
/// becomes the leader.
pub fn start_informers(informers: &SharedInformerFactory) {
    MasterInformers::new(informers, &CancellationToken::new());
}

/// Reconciles the endpoints of the Service `kubernetes` with the reachable masters. Runs on the
/// leader until the tasks are stopped.
pub fn start_endpoint_reconciler(
    informers: &SharedInformerFactory,
    api: &Arc<dyn Api>,
    members: Arc<dyn Members>,
    tasks: &Tasks,
) {
    let cached = MasterInformers::new(informers, tasks.token());
    let changed = Arc::new(Notify::new());
    let wake = changed.clone();
    cached.leases.add_event_handler(move |_| wake.notify_one());
    let client = Client::new(api.clone(), MANAGER);
    let leading_since = Instant::now();
    tasks.spawn_until_cancelled("masters", async move {
        tokio::join!(
            cached.leases.wait_for_sync(),
            cached.slices.wait_for_sync(),
            cached.endpoints.wait_for_sync()
        );
        loop {
            let view = LeaderView {
                last_contacts: members.last_contacts().await,
                time_as_leader: leading_since.elapsed(),
            };
            if let Err(e) = reconcile(&cached, &client, &view).await {
                tracing::debug!(
                    error = error_chain(&e),
                    "the endpoints of the Service kubernetes are not reconciled yet"
                );
            }
            tokio::select! {
                () = changed.notified() => {}
                () = tokio::time::sleep(RECONCILE_INTERVAL) => {}
            }
        }
    });
}

/// Publishes the reachable masters, and deletes the Leases of masters that have left the Raft
/// cluster.
async fn reconcile(
    cached: &MasterInformers,
    client: &Client,
    view: &LeaderView,
) -> Result<(), CallError> {
    let leases = cached.leases.list();
    let registered: Vec<RegisteredMaster> =
        leases.iter().filter_map(|l| master_from_lease(l)).collect();
    let slice = cached.slices.get(NAMESPACE, NAME);
    let published = slice.as_deref().map_or_default(slice_addresses);
    let plan = plan_masters(&registered, view, &published);
    for lease in leases
        .iter()
        .filter(|l| plan.stale_leases.contains(&l.metadata.name))
    {
        let metadata = &lease.metadata;
        let options =
            DeleteOptions::for_uid(&metadata.uid).with_resource_version(&metadata.resource_version);
        match client
            .delete(known::leases(), LEASE_NAMESPACE, &metadata.name, &options)
            .await
        {
            Err(e) if !e.is_not_found() && !e.is_conflict() => return Err(e),
            _ => {}
        }
    }
    let Some(first) = plan.reachable.first().copied() else {
        return Ok(());
    };
    // A slice has one family of addresses, and one list of ports for all of them.
    let fits_slice = |a: &&SocketAddr| a.is_ipv4() == first.is_ipv4() && a.port() == first.port();
    let addresses: Vec<SocketAddr> = plan.reachable.iter().filter(fits_slice).copied().collect();
    let published_locations = slice
        .as_ref()
        .and_then(|s| s.metadata.annotations.get(LOCATIONS_ANNOTATION));
    // The addresses of an earlier list stay while no master has a Lease.
    let locations = match registered.is_empty() {
        true => published_locations.cloned(),
        false => locations_annotation(&leases),
    };
    if addresses.iter().copied().collect::<BTreeSet<_>>() != published
        || locations.as_ref() != published_locations
    {
        // Done before the slice is written, because the old slice shows which addresses were
        // masters.
        let removed = published.iter().filter(|a| !addresses.contains(a));
        update_cluster_info(client, removed, first).await?;
        let existing = slice.as_deref().map(|s| &s.metadata);
        let mut body = kubernetes_endpoint_slice(&addresses);
        if let Some(text) = locations {
            metadata_mut(&mut body)
                .annotations()
                .insert(LOCATIONS_ANNOTATION, text);
        }
        let response = create_or_update(client, known::endpointslices(), existing, body).await?;
        cached.slices.cache_write_response(&response);
        let address_texts: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        tracing::info!(
            masters = address_texts.join(" "),
            "updated the endpoints of the Service kubernetes"
        );
    }
    let endpoints = cached.endpoints.get(NAMESPACE, NAME);
    let subsets = endpoint_subsets(&addresses);
    if endpoints
        .as_deref()
        .is_none_or(|e| json!(e.subsets) != subsets)
    {
        let existing = endpoints.as_deref().map(|e| &e.metadata);
        let labels = json!({"endpointslice.kubernetes.io/skip-mirror": "true"});
        let body = json!({"metadata": {"name": NAME, "labels": labels}, "subsets": subsets});
        let response = create_or_update(client, known::endpoints(), existing, body).await?;
        cached.endpoints.cache_write_response(&response);
    }
    Ok(())
}

/// Replaces the address of a removed master in the ConfigMap `cluster-info`, which machines read
/// before they join. Addresses that an administrator has set are kept.
async fn update_cluster_info(
    client: &Client,
    mut removed: impl Iterator<Item = &SocketAddr>,
    reachable: SocketAddr,
) -> Result<(), CallError> {
    let configmaps = known::configmaps();
    let info: Value = match client
        .get(configmaps, CLUSTER_INFO_NAMESPACE, CLUSTER_INFO_NAME)
        .await
    {
        Err(e) if e.is_not_found() => return Ok(()),
        answer => answer?,
    };
    let text = ConfigMap::of(&info)
        .data()
        .entry(CLUSTER_INFO_KUBECONFIG)
        .get();
    let server = |a: &SocketAddr| format!("\"https://{a}\"");
    let Some(old) = removed.find(|a| text.contains(&server(a))) else {
        return Ok(());
    };
    let text = text.replace(&server(old), &server(&reachable));
    let resource_version = metadata(&info).resource_version().get();
    let patch = json!({"metadata": {"resourceVersion": resource_version}, "data": {CLUSTER_INFO_KUBECONFIG: text}});
    let object_key = (CLUSTER_INFO_NAMESPACE, CLUSTER_INFO_NAME);
    client
        .patch(configmaps, object_key, "", PatchKind::Merge, &patch)
        .await
        .map(drop)
}

/// The master of a Lease; `None` if it has no address.
fn master_from_lease(lease: &IdentityLease) -> Option<RegisteredMaster> {
    let annotations = &lease.metadata.annotations;
    Some(RegisteredMaster {
        lease_name: lease.metadata.name.clone(),
        member_id: annotations
            .get(MEMBER_ID_ANNOTATION)
            .and_then(|id| u64::from_str_radix(id, 16).ok()),
        address: annotations.get(ADDRESS_ANNOTATION)?.parse().ok()?,
    })
}

/// The locations of the masters that have a site or an external address; `None` if there is none.
fn locations_annotation(leases: &[Arc<IdentityLease>]) -> Option<String> {
    let location = |lease: &Arc<IdentityLease>| {
        let address = master_from_lease(lease)?.address.ip();
        let location = Location::annotated(address, &lease.metadata.annotations);
        (location != Location::at(address)).then_some(location)
    };
    let mut locations = Vec::from_iter(leases.iter().filter_map(location));
    locations.sort_by_key(|location| location.address);
    (!locations.is_empty()).then(|| json!(locations).to_string())
}

/// The addresses in an EndpointSlice.
fn slice_addresses(slice: &Slice) -> BTreeSet<SocketAddr> {
    let port = slice
        .ports
        .iter()
        .find_map(|p| discovery_v1::EndpointPort::of(p).port().opt());
    let port = port.and_then(|p| u16::try_from(p).ok()).unwrap_or(0);
    let addresses = slice.endpoints.iter().filter_map(|e| {
        let ip = discovery_v1::Endpoint::of(e)
            .addresses()
            .item(0)
            .opt()?
            .parse()
            .ok()?;
        Some(SocketAddr::new(ip, port))
    });
    addresses.collect()
}

fn ports(addresses: &[SocketAddr]) -> Value {
    let port = addresses.first().map(SocketAddr::port);
    json!([{"name": "https", "port": port, "protocol": "TCP"}])
}

pub(crate) fn kubernetes_endpoint_slice(addresses: &[SocketAddr]) -> Value {
    let v4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let endpoint =
        |a: &SocketAddr| json!({"addresses": [a.ip().to_string()], "conditions": {"ready": true}});
    json!({
        "metadata": {"name": NAME, "labels": {"kubernetes.io/service-name": NAME}},
        "addressType": if v4 { "IPv4" } else { "IPv6" },
        "endpoints": addresses.iter().map(endpoint).collect::<Vec<_>>(),
        "ports": ports(addresses),
    })
}

pub(crate) fn endpoint_subsets(addresses: &[SocketAddr]) -> Value {
    let address = |a: &SocketAddr| json!({"ip": a.ip().to_string()});
    json!([{"addresses": addresses.iter().map(address).collect::<Vec<_>>(), "ports": ports(addresses)}])
}

/// Creates the object, or replaces it if it has not changed since it was read.
async fn create_or_update(
    client: &Client,
    resource: &'static Resource,
    existing: Option<&ObjectMeta>,
    mut body: Value,
) -> Result<Value, CallError> {
    body["apiVersion"] = resource.api_version().into();
    body["kind"] = resource.kind.into();
    match existing {
        None => client.create(resource, NAMESPACE, &body).await,
        Some(m) => {
            metadata_mut(&mut body)
                .resource_version()
                .set(&m.resource_version);
            client.update(resource, (NAMESPACE, NAME), "", &body).await
        }
    }
}
