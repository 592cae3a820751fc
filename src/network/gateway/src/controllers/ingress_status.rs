//! Writes `status.loadBalancer` of Ingresses: the addresses and ports of the nodes whose gateways
//! serve them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::model;
use kontiki_api::well_known::missing_class_warning;
use kontiki_base::Tasks;
use kontiki_json::Value;
use kontiki_reconcile::{
    Action, CallError, Client, EventRecorder, Informer, InformerEvent, ObjectRef, Reconciler,
    Selection, SharedInformerFactory, WorkQueue, if_exists, run,
};
use parking_lot::Mutex;

use super::addresses::GatewayAddresses;
use super::{COMPONENT, patch_status};
use crate::ingress::class::{ServedClasses, named_class};
use crate::node::NodeGatewayAddress;
use crate::plan::GatewayPlan;
use crate::plan_updater::{ingress_class_resource, ingresses};
use crate::views::{IngressClassView, IngressView, ObjectName};

const WORKERS: usize = 4;
/// The maximum number of addresses in a status. All nodes serve all Ingresses, so a client needs
/// only a few.
const ADDRESSES_MAX: usize = 32;

/// Whether each Ingress is served, according to the leader's plan. Clones share the state.
#[derive(Clone, Default)]
pub(super) struct ServedIngresses {
    by_name: Arc<Mutex<BTreeMap<ObjectName, bool>>>,
    queue: WorkQueue<ObjectName>,
}

impl ServedIngresses {
    /// Records the state of the plan, and has the status of changed Ingresses written.
    pub(super) fn update(&self, plan: &GatewayPlan, touched: &BTreeSet<ObjectName>) {
        let mut by_name = self.by_name.lock();
        for name in touched {
            let Some(is_served) = plan.has_ingress(name).then(|| plan.serves(name)) else {
                by_name.remove(name);
                continue;
            };
            if by_name.insert(name.clone(), is_served) != Some(is_served) {
                self.queue.add(name.clone());
            }
        }
    }
}

struct StatusController {
    served: ServedIngresses,
    classes: Informer<IngressClassView>,
    ingresses: Informer<IngressView>,
    addresses: GatewayAddresses,
    recorder: EventRecorder,
    ports: Option<[u16; 2]>,
    client: Client,
}

/// Starts the controller. `ports` are the HTTP and HTTPS ports for Ingresses; `None` if the gateway
/// is disabled. Otherwise an Ingress gets its status once the result has been updated with it.
pub(super) fn start(
    informers: &SharedInformerFactory,
    addresses: &GatewayAddresses,
    recorder: &EventRecorder,
    ports: Option<[u16; 2]>,
    tasks: &Tasks,
) -> ServedIngresses {
    let served = ServedIngresses::default();
    let queue = served.queue.clone();
    let informer = informers.get::<IngressView>(ingresses(), Selection::default(), tasks.token());
    let q = queue.clone();
    informer.add_event_handler(move |e| {
        if !matches!(e, InformerEvent::Deleted(_)) {
            q.add(ObjectName::of(&e.object().metadata));
        }
    });
    let enqueue_all = {
        let (q, informer) = (queue.clone(), informer.clone());
        move || {
            for ingress in informer.list() {
                q.add(ObjectName::of(&ingress.metadata));
            }
        }
    };
    let classes = informers.get::<IngressClassView>(
        ingress_class_resource(),
        Selection::default(),
        tasks.token(),
    );
    let enqueue = enqueue_all.clone();
    classes.add_event_handler(move |_| enqueue());
    addresses.add_change_handler(enqueue_all);
    let controller = StatusController {
        served: served.clone(),
        classes,
        ingresses: informer,
        addresses: addresses.clone(),
        recorder: recorder.clone(),
        ports,
        client: Client::new(informers.api().clone(), COMPONENT),
    };
    run(tasks, &queue, WORKERS, Arc::new(controller));
    served
}

/// The value of `status.loadBalancer`.
fn load_balancer_status(served: Vec<NodeGatewayAddress>, ingress_ports: [u16; 2]) -> Value {
    let served = served.into_iter().filter_map(|mut address| {
        address
            .ports
            .retain(|port| !port.is_udp && ingress_ports.contains(&port.number));
        (!address.ports.is_empty()).then_some(address)
    });
    let served: BTreeSet<NodeGatewayAddress> = served.collect();
    let addresses = served.into_iter().take(ADDRESSES_MAX).map(|address| {
        let ports = address.ports.iter().map(|port| {
            model!(networking_v1::IngressPortStatus, {"port": port.number, "protocol": "TCP"})
        });
        model!(networking_v1::IngressLoadBalancerIngress, {
            "ip": address.ip, "ports": Value::from_iter(ports),
        })
    });
    let addresses: Vec<Value> = addresses.collect();
    if addresses.is_empty() {
        return model!(networking_v1::IngressLoadBalancerStatus, {});
    }
    model!(networking_v1::IngressLoadBalancerStatus, {"ingress": addresses})
}

#[async_trait]
impl Reconciler<ObjectName> for StatusController {
    fn name(&self) -> &'static str {
        "gateway-ingress-status"
    }

    async fn reconcile(&self, name: &ObjectName) -> Result<Action, CallError> {
        tokio::join!(self.classes.wait_for_sync(), self.ingresses.wait_for_sync());
        let Some(ingress) = self.ingresses.get(&name.namespace, &name.name) else {
            return Ok(Action::AwaitChange);
        };
        let metadata = &ingress.metadata;
        let classes = self.classes.list();
        // Some controllers serve the class in the deprecated annotation without an IngressClass.
        if let Some(name) = named_class(&ingress)
            && !classes.iter().any(|class| class.metadata.name == *name)
            && ingress.status.load_balancer.get("ingress").is_none()
        {
            let message = missing_class_warning(name, self.ports.is_some());
            let about = ObjectRef::new(ingresses(), metadata);
            self.recorder
                .warning(about, "IngressClassNotFound", message);
        }
        // The status of an Ingress of another class belongs to that class's controller.
        let classes = ServedClasses::from_classes(&classes);
        let class = classes
            .class_of(&ingress)
            .and_then(|name| self.classes.get("", name));
        let Some(class) = class.filter(|_| !metadata.is_deleting()) else {
            return Ok(Action::AwaitChange);
        };
        let is_served = self.served.by_name.lock().get(name).copied();
        let (desired, obstacle) = match (self.ports, is_served) {
            (Some(_), None) => return Ok(Action::AwaitChange),
            // The Event about the plan's problem has the reason.
            (Some(_), Some(false)) => (model!(networking_v1::IngressLoadBalancerStatus, {}), None),
            (Some(ports), Some(true)) => {
                self.addresses.wait_for_sync().await;
                let addresses = self.addresses.of_class(&class.metadata);
                (
                    load_balancer_status(addresses, ports),
                    self.addresses.obstacle(&class.metadata, ports),
                )
            }
            (None, _) => (
                model!(networking_v1::IngressLoadBalancerStatus, {}),
                Some("the built-in gateway is disabled".to_owned()),
            ),
        };
        if let Some(obstacle) = obstacle {
            let message = format!("requests do not reach this Ingress: {obstacle}");
            self.recorder
                .warning(ObjectRef::new(ingresses(), metadata), "NoAddress", message);
        }
        let current = &ingress.status.load_balancer;
        if current.get("ingress") == desired.get("ingress") {
            return Ok(Action::AwaitChange);
        }
        // A merge patch with `null` removes the addresses.
        let status = model!(networking_v1::IngressStatus, {
            "loadBalancer": {"ingress": desired.get("ingress")},
        });
        let written = patch_status(&self.client, ingresses(), metadata, status).await;
        if let Some(written) = if_exists(written)? {
            self.ingresses.cache_write_response(&written);
        }
        Ok(Action::AwaitChange)
    }
}
