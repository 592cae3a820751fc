//! The service load balancer controller: assigns addresses to Services of type `LoadBalancer` when
//! there is no cloud provider. Writes `status.loadBalancer` and one annotation of Services.
//!
//! Without an address pool, a Service gets the addresses of the nodes, whose service proxies serve
//! it already. With a pool, it gets a virtual address. The controller names a node in an
//! annotation, and the service proxy of that node announces the address: it answers ARP requests or
//! neighbour solicitations for it.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use async_trait::async_trait;
use ipnet::IpNet;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::ServiceType;
use kontiki_api::model;
use kontiki_api::reserved_ports::{self, NODE_PORTS_ANNOTATIONS};
use kontiki_api::well_known::ANNOUNCED_BY_ANNOTATION;
use kontiki_base::{DualStack, IpFamily};
use kontiki_json::Value;
use kontiki_model::meta_v1;
use kontiki_reconcile::{
    Action, CallError, EventRecorder, Informer, InformerEvent, NO_SUBRESOURCE, ObjectRef,
    Reconciler, WorkQueue,
};
use parking_lot::Mutex;

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of};
use crate::discovery::endpointslice::plan::MANAGED_BY_VALUE;
use crate::discovery::managed_endpointslices::ManagedEndpointSlices;
use crate::views::{NodeView, Service};
use crate::writes::uid_and_version_precondition;

mod claims;
pub mod plan;

use claims::Claims;
use plan::{IngressNode, LoadBalancerCluster, LoadBalancerPlan};

/// One worker, so that no address is assigned twice.
const WORKERS: usize = 1;
/// The name of the controller.
pub(crate) const NAME: &str = "service-lb-controller";

/// The source of load balancer addresses.
#[derive(Clone, Debug, Default)]
pub struct LoadBalancerConfig {
    /// The pools of addresses. Without them, Services have the addresses of the nodes.
    pub pool: Option<DualStack<IpNet>>,
    /// TCP ports that host processes listen on. No Service can use them on node addresses.
    pub host_ports: Vec<u16>,
    /// The first and the last node port.
    pub node_ports: (u16, u16),
}

struct ServiceLbController {
    services: CachedClient<Service>,
    claims: Claims,
    nodes: Informer<NodeView>,
    /// All slices. The first part has the informer of the EndpointSlice controller.
    slices: [ManagedEndpointSlices; 2],
    recorder: EventRecorder,
    config: LoadBalancerConfig,
    /// The addresses that this controller has last given each Service.
    assigned: Mutex<HashMap<ControllerKey, Vec<IpAddr>>>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext, config: LoadBalancerConfig) {
    let services = context.cached_client::<Service>(known::services(), NAME);
    let nodes = context.informer::<NodeView>(known::nodes());
    let slices = [
        ManagedEndpointSlices::managed_by(context, MANAGED_BY_VALUE, NAME),
        ManagedEndpointSlices::not_managed_by(context, MANAGED_BY_VALUE, NAME),
    ];
    let queue: WorkQueue<ControllerKey> = WorkQueue::default();
    let claims = Claims::index(&services, config.pool.is_some());
    let (q, c) = (queue.clone(), claims.clone());
    services.add_event_handler(move |e| {
        for service in c.affected_by(e).iter().chain([e.object()]) {
            q.add(key_of(&service.metadata));
        }
    });
    let (q, s, has_pool) = (
        queue.clone(),
        services.informer.clone(),
        config.pool.is_some(),
    );
    nodes.add_event_handler(move |e| {
        let is_update = matches!(e, InformerEvent::Updated { .. });
        if !is_update || e.changes(ingress_node) {
            enqueue(&q, &s, |_| true);
        } else if !has_pool && e.changes(used_ports) {
            // A port that a node uses is kept only from Services that have no address yet.
            enqueue(&q, &s, plan::is_pending);
        }
    });
    for part in &slices {
        let (q, s) = (queue.clone(), services.informer.clone());
        part.add_slice_change_handler(move |key| {
            let service = s.get(&key.0, &key.1);
            if service.is_some_and(|s| plan::is_managed_load_balancer(&s)) {
                q.add(key);
            }
        });
    }
    let controller = ServiceLbController {
        services,
        claims,
        nodes,
        slices,
        recorder: context.recorder(NAME),
        config,
        assigned: Mutex::default(),
    };
    context.run(&queue, WORKERS, controller);
}

/// Ends the announcements of a cluster in which this controller is disabled. A node would otherwise
/// also answer for the address that another load balancer gives the Service.
pub(crate) fn start_withdrawal(context: &ControllerContext) {
    let services = context.cached_client::<Service>(known::services(), NAME);
    let queue: WorkQueue<ControllerKey> = WorkQueue::default();
    let q = queue.clone();
    services.add_event_handler(move |e| q.add(key_of(&e.object().metadata)));
    context.run(&queue, WORKERS, Withdrawal(services));
}

struct Withdrawal(CachedClient<Service>);

#[async_trait]
impl Reconciler<ControllerKey> for Withdrawal {
    fn name(&self) -> &'static str {
        "service-lb-withdrawal"
    }

    async fn reconcile(&self, (namespace, name): &ControllerKey) -> Result<Action, CallError> {
        let service = self.0.get(namespace, name);
        if service.is_some_and(|s| s.metadata.annotations.contains_key(ANNOUNCED_BY_ANNOTATION)) {
            let patch = model!(core_v1::Service, {
                "metadata": {"annotations": {ANNOUNCED_BY_ANNOTATION: null}},
            });
            self.0
                .patch_by_name((namespace, name), NO_SUBRESOURCE, &patch)
                .await?;
        }
        Ok(Action::AwaitChange)
    }
}

fn enqueue(
    queue: &WorkQueue<ControllerKey>,
    services: &Informer<Service>,
    is_due: fn(&Service) -> bool,
) {
    for service in services
        .list()
        .iter()
        .filter(|s| plan::is_managed_load_balancer(s) && is_due(s))
    {
        queue.add(key_of(&service.metadata));
    }
}

fn used_ports(node: &NodeView) -> BTreeSet<u16> {
    let ports =
        NODE_PORTS_ANNOTATIONS.map(|key| reserved_ports::in_annotation(&node.metadata, key));
    ports.into_iter().flatten().collect()
}

/// Returns the node with its external (or else internal) address in each family, if it can accept
/// external traffic.
fn ingress_node(node: &NodeView) -> Option<IngressNode> {
    if !node.is_ready() || node.is_excluded_from_load_balancers() || node.metadata.is_deleting() {
        return None;
    }
    let address = |family| node.client_address(family);
    Some(IngressNode {
        name: node.metadata.name.clone(),
        addresses: DualStack::first_of_each_family(IpFamily::ALL.into_iter().filter_map(address))?,
    })
}

#[async_trait]
impl Reconciler<ControllerKey> for ServiceLbController {
    fn name(&self) -> &'static str {
        "service-lb"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(
            self.services.wait_for_sync(),
            self.nodes.wait_for_sync(),
            self.slices[0].wait_for_sync(),
            self.slices[1].wait_for_sync()
        );
        let service = self.services.get(&key.0, &key.1);
        let assigned = self.assigned.lock().remove(key);
        let Some(service) = service.filter(|s| !s.metadata.is_deleting()) else {
            return Ok(Action::AwaitChange);
        };
        let plan = if plan::is_managed_load_balancer(&service) {
            let nodes = self.nodes.list();
            let mut cluster = LoadBalancerCluster {
                services: self.claims.competitors(&service),
                nodes: nodes.iter().filter_map(|n| ingress_node(n)).collect(),
                pool: self.config.pool,
                host_ports: self.config.host_ports.clone(),
                node_ports: self.config.node_ports,
                used_ports: match self.config.pool {
                    Some(_) => BTreeSet::new(),
                    None => nodes.iter().flat_map(|n| used_ports(n)).collect(),
                },
            };
            let endpoint_nodes = self.nodes_with_endpoints(key);
            let mut plan = plan::plan(&service, &endpoint_nodes, &cluster);
            // Only a new address of the pool, or a new node for it, depends on all Services.
            if self.config.pool.is_some() && !plan.is_applied_to(&service) {
                cluster.services = self.services.list();
                plan = plan::plan(&service, &endpoint_nodes, &cluster);
            }
            if self.config.pool.is_none() {
                let is_listed = |node: &&NodeView| {
                    ingress_node(node).is_some_and(|n| {
                        n.addresses.into_iter().any(|ip| plan.ingress.contains(&ip))
                    })
                };
                let listed = Vec::from_iter(nodes.iter().map(|node| &**node).filter(is_listed));
                let is_published = kontiki_reconcile::sites::is_published(listed.into_iter());
                plan.ingress.retain(|ip| is_published(*ip));
            }
            plan
        } else if service.spec.kind == ServiceType::LoadBalancer {
            // The `loadBalancerClass` belongs to another controller.
            return Ok(Action::AwaitChange);
        } else {
            LoadBalancerPlan::default()
        };
        let warn = |reason, message| {
            let service_ref = ObjectRef::new(known::services(), &service.metadata);
            self.recorder.warning(service_ref, reason, message);
        };
        if let Some(error) = &plan.error {
            warn("SyncLoadBalancerFailed", error.clone());
        }
        let mut present = plan::ingress_addresses(&service).into_iter();
        if let Some(foreign) = assigned.and_then(|own| present.find(|ip| !own.contains(ip))) {
            let message = format!(
                "another load balancer has written the address {foreign}, which the built-in one replaces. Give the Service the other's loadBalancerClass, or start the masters with --controllers '*,-{NAME}'"
            );
            warn("LoadBalancerConflict", message);
        }
        self.execute(&service, &plan).await?;
        if service.spec.kind == ServiceType::LoadBalancer {
            self.assigned.lock().insert(key.clone(), plan.ingress);
        }
        Ok(Action::AwaitChange)
    }
}

impl ServiceLbController {
    /// The nodes that have a ready endpoint of a Service.
    fn nodes_with_endpoints(&self, key: &ControllerKey) -> BTreeSet<String> {
        let slices = Vec::from_iter(self.slices.iter().flat_map(|part| part.for_service(key)));
        let endpoints = slices.iter().flat_map(|s| &s.endpoints);
        let ready = endpoints.filter(|e| e.conditions.ready != Some(false));
        ready.filter_map(|e| e.node_name.clone()).collect()
    }

    async fn execute(&self, service: &Service, plan: &LoadBalancerPlan) -> Result<(), CallError> {
        let service_meta = &service.metadata;
        let service_key = (service_meta.namespace.as_str(), service_meta.name.as_str());
        let mut metadata = uid_and_version_precondition(service_meta);
        // The annotation is written first, so that the node announces the address before clients
        // see it.
        let announced_by = service_meta.annotations.get(ANNOUNCED_BY_ANNOTATION);
        if announced_by != plan.announced_by.as_ref() {
            let mut patch = model!(core_v1::Service, {"metadata": metadata});
            kontiki_model::metadata_mut(&mut patch)
                .annotations()
                .insert(ANNOUNCED_BY_ANNOTATION, plan.announced_by.as_deref());
            let written = self
                .services
                .patch_by_name(service_key, NO_SUBRESOURCE, &patch)
                .await?;
            let version = kontiki_model::metadata(&written).resource_version();
            meta_v1::ObjectMeta::of_mut(&mut metadata)
                .resource_version()
                .copy_from(version);
        }
        if plan::ingress_addresses(service) == plan.ingress {
            return Ok(());
        }
        let ingress: Vec<Value> = plan
            .ingress
            .iter()
            .map(|ip| model!(core_v1::LoadBalancerIngress, {"ip": ip.to_string(), "ipMode": "VIP"}))
            .collect();
        let status = model!(core_v1::LoadBalancerStatus, {
            "ingress": Some(ingress).filter(|i| !i.is_empty()),
        });
        let patch =
            model!(core_v1::Service, {"metadata": metadata, "status": {"loadBalancer": status}});
        self.services
            .patch_by_name(service_key, "status", &patch)
            .await?;
        Ok(())
    }
}
