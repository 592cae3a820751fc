//! Runs the gateway of a node: watches the API objects, sends the resulting configuration to the
//! proxy, and publishes the served ports on the Node.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::reserved_ports::{self, GATEWAY_PORTS_ANNOTATION};
use kontiki_base::{Clock, SystemClock, Tasks};
use kontiki_reconcile::SharedInformerFactory;
use kontiki_reconcile::{Api, Client, EventRecorder, NodeField, NodePatcher, ObjectRef};

use crate::certificates;
use crate::config::{ConfigUpdate, GatewayConfig, SocketPort};
use crate::observations::{ObservedProblem, ObservedProblems};
use crate::plan::PlanOptions;
use crate::plan_updater::{PlanObserver, PlanUpdate, PlanUpdater};

/// The addresses in the status of Ingresses are derived from this annotation.
const SERVED_PORTS: NodeField = NodeField::Annotation(GATEWAY_PORTS_ANNOTATION);

/// The configuration of a node's gateway.
#[derive(Clone, Debug)]
pub struct GatewayOptions {
    /// The name of the node.
    pub node_name: String,
    /// The port of Ingresses for HTTP.
    pub http_port: u16,
    /// The port of Ingresses for HTTPS.
    pub https_port: u16,
}

/// The receiver of the configuration: the proxy, or a fake in tests.
#[async_trait]
pub trait ConfigReceiver: Send + Sync + 'static {
    /// Serves this configuration from now on. Returns the ports that cannot be bound.
    async fn apply(&self, update: ConfigUpdate) -> BTreeSet<SocketPort>;

    /// Takes the problems that some Ingresses and routes have now, which may be none.
    fn set_problems(&self, _problems: ObservedProblems) {}
}

/// The gateway of a node.
#[derive(Debug)]
pub struct Gateway;

impl Gateway {
    /// Starts watching Ingresses and Gateways. While none of them exists, the proxy has an empty
    /// configuration.
    ///
    /// # Errors
    /// The default certificate cannot be created.
    pub fn start(
        options: &GatewayOptions,
        informers: &SharedInformerFactory,
        proxy: Arc<dyn ConfigReceiver>,
        tasks: &Tasks,
    ) -> Result<Gateway, kontiki_pki::Error> {
        let (api, clock): (_, Arc<dyn Clock>) = (informers.api(), Arc::new(SystemClock));
        let client = Client::new(api.clone(), "kontiki-gateway");
        let node = options.node_name.clone();
        let events = EventRecorder::start(tasks, client, "kontiki-gateway", node, clock.clone());
        let plan = PlanOptions {
            http_port: options.http_port,
            https_port: options.https_port,
            default_certificate: certificates::self_signed_default()?,
        };
        let ports_annotator = NodePatcher::start(SERVED_PORTS, api, &options.node_name, tasks);
        let observer = NodeObserver {
            node_name: options.node_name.clone(),
            proxy,
            events,
            ports_annotator,
            is_applied: false,
            unbound_ports: BTreeSet::new(),
        };
        let (informers, group) = (informers.clone(), tasks.clone());
        tasks.spawn_restarting("gateway", move || {
            let updater = PlanUpdater {
                roots: informers.clone(),
                informers: informers.clone(),
                tasks: group.child(),
                clock: clock.clone(),
                options: plan.clone(),
                node_name: Some(observer.node_name.clone()),
                changes: Arc::default(),
            };
            updater.run(observer.clone())
        });
        Ok(Gateway)
    }

    /// Removes the Node's ports annotation, which an earlier process with the gateway enabled has
    /// left.
    pub fn remove_ports_annotation(node_name: &str, api: &Arc<dyn Api>, tasks: &Tasks) {
        NodePatcher::start(SERVED_PORTS, api, node_name, tasks).set(None);
    }
}

#[derive(Clone)]
struct NodeObserver {
    node_name: String,
    proxy: Arc<dyn ConfigReceiver>,
    events: EventRecorder,
    ports_annotator: NodePatcher,
    /// Whether this observer has sent a configuration to the proxy yet.
    is_applied: bool,
    /// Ports that could not be bound. They are retried with the next change, and once a minute.
    unbound_ports: BTreeSet<SocketPort>,
}

#[async_trait]
impl PlanObserver for NodeObserver {
    async fn observe(&mut self, update: PlanUpdate<'_>) {
        let (plan, touched) = (update.plan, &update.touched);
        let of_ingresses = (touched.ingresses.iter()).map(|name| {
            (
                format!("Ingress {name}"),
                plan.problems(name, update.objects),
            )
        });
        let of_routes = (touched.routes.iter())
            .map(|id| (format!("{} {}", id.0.name(), id.1), plan.route_problems(id)));
        let problems = of_ingresses.chain(of_routes).map(|(source, problems)| {
            let problems = problems.into_iter().map(|problem| ObservedProblem {
                reason: problem.reason.to_owned(),
                message: problem.message,
            });
            (source, problems.collect())
        });
        self.proxy.set_problems(problems.collect());
        if !update.may_change_proxy_config && self.is_applied && self.unbound_ports.is_empty() {
            return;
        }
        let started = tokio::time::Instant::now();
        let config = update.plan.config();
        let ports: Vec<SocketPort> = config.listeners.keys().copied().collect();
        let keys = self.is_applied.then_some(update.touched.config);
        let part = keys
            .as_ref()
            .map_or_else(|| config.clone(), |keys| config.part(keys));
        let unbound_ports = self.proxy.apply(ConfigUpdate { config: part, keys }).await;
        tracing::debug!(hosts = config.hosts.len(), took = ?started.elapsed(), "the gateway configuration is applied");
        for port in unbound_ports.difference(&self.unbound_ports) {
            self.report_port_in_use(*port);
        }
        let served = ports
            .into_iter()
            .filter(|port| !unbound_ports.contains(port));
        let served: Vec<SocketPort> = served.collect();
        let served = (!served.is_empty()).then(|| reserved_ports::format(served));
        self.ports_annotator.set(served);
        self.unbound_ports = unbound_ports;
        self.is_applied = true;
    }

    async fn observe_nothing_to_serve(&mut self) {
        // The proxy process and the annotation from before a restart of this process may remain.
        if !self.is_applied {
            self.proxy.apply(GatewayConfig::default().into()).await;
            self.ports_annotator.set(None);
            self.is_applied = true;
        }
    }
}

impl NodeObserver {
    fn report_port_in_use(&self, port: SocketPort) {
        tracing::warn!(%port, "a gateway port is in use by another process");
        let node_ref = ObjectRef::node(&self.node_name);
        let message =
            format!("the gateway cannot listen on port {port}, which is in use by another process");
        self.events.warning(node_ref, "GatewayPortInUse", message);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::well_known::GATEWAY_CONTROLLER_NAME;
    use kontiki_json::{Value, json};
    use kontiki_reconcile::fake::FakeApi;
    use tokio::sync::watch;

    use kontiki_api::catalogue::known;

    use super::*;
    use crate::config::{HostKey, TlsMode};
    use crate::plan::fake::{service_with_slice, tls_secret};
    use crate::plan_updater::{ingress_class_resource, ingresses};
    use kontiki_api::reserved_ports::GATEWAY_PORTS_ANNOTATION;

    /// A proxy that records the last configuration, and reports port 443 as in use.
    struct FakeProxy(watch::Sender<Option<GatewayConfig>>);

    #[async_trait]
    impl ConfigReceiver for FakeProxy {
        async fn apply(&self, update: ConfigUpdate) -> BTreeSet<SocketPort> {
            let mut config = self.0.borrow().clone().unwrap_or_default();
            config.replace(update);
            let unbound_ports = config
                .listeners
                .keys()
                .copied()
                .filter(|port| port.number == 443);
            let unbound_ports = unbound_ports.collect();
            self.0.send_replace(Some(config));
            unbound_ports
        }
    }

    fn in_shop_namespace(mut object: Value) -> Value {
        object["metadata"]["namespace"] = "shop".into();
        object
    }

    #[tokio::test]
    async fn a_start_with_nothing_to_serve_clears_the_proxy_and_the_annotation() {
        let (api, tasks) = (FakeApi::default(), Tasks::default());
        let options = GatewayOptions {
            node_name: "n1".into(),
            http_port: 80,
            https_port: 443,
        };
        let metadata = json!({"name": "n1", "annotations": {GATEWAY_PORTS_ANNOTATION: "80,443"}});
        api.put(known::nodes(), json!({"metadata": metadata}));
        let proxy = Arc::new(FakeProxy(watch::Sender::new(None)));
        Gateway::start(&options, &api.informers(&tasks), proxy.clone(), &tasks).expect("it starts");
        let is_cleared = |nodes: &[Value]| {
            nodes[0]["metadata"]["annotations"][GATEWAY_PORTS_ANNOTATION].is_null()
        };
        api.wait_for(known::nodes(), "cleared", is_cleared).await;
        assert_eq!(*proxy.0.borrow(), Some(GatewayConfig::default()));
        tasks.stop().await;
    }

    #[tokio::test]
    async fn a_class_with_a_role_is_served_by_the_nodes_that_have_it() {
        let (api, tasks) = (FakeApi::default(), Tasks::default());
        let options = GatewayOptions {
            node_name: "n1".into(),
            http_port: 80,
            https_port: 443,
        };
        api.put(known::nodes(), json!({"metadata": {"name": "n1"}}));
        let metadata = json!({"name": "kontiki", "annotations": {"kontiki.dev/node-role": "edge"}});
        api.put(
            ingress_class_resource(),
            json!({"metadata": metadata, "spec": {"controller": GATEWAY_CONTROLLER_NAME}}),
        );
        api.put(
            ingresses(),
            in_shop_namespace(
                json!({"metadata": {"name": "web"}, "spec": {"ingressClassName": "kontiki"}}),
            ),
        );
        let proxy = Arc::new(FakeProxy(watch::Sender::new(None)));
        let mut applied = proxy.0.subscribe();
        Gateway::start(&options, &api.informers(&tasks), proxy, &tasks).expect("it starts");
        for (labels, ports) in [
            (json!({}), 0),
            (json!({"node-role.kubernetes.io/edge": ""}), 2),
            (json!({}), 0),
        ] {
            api.put(
                known::nodes(),
                json!({"metadata": {"name": "n1", "labels": labels}}),
            );
            let served =
                applied.wait_for(|c| c.as_ref().is_some_and(|c| c.listeners.len() == ports));
            let served = tokio::time::timeout(std::time::Duration::from_secs(10), served).await;
            drop(served.expect("in time").expect("the sender lives"));
        }
        tasks.stop().await;
    }

    #[tokio::test]
    async fn the_proxy_follows_the_objects() {
        let (api, tasks) = (FakeApi::default(), Tasks::default());
        let configs = watch::Sender::new(None);
        let mut applied = configs.subscribe();
        let options = GatewayOptions {
            node_name: "n1".into(),
            http_port: 80,
            https_port: 443,
        };
        api.put(known::nodes(), json!({"metadata": {"name": "n1"}}));
        let class = json!({"metadata": {"name": "kontiki"}, "spec": {"controller": GATEWAY_CONTROLLER_NAME}});
        api.put(ingress_class_resource(), class);
        let proxy = Arc::new(FakeProxy(configs));
        Gateway::start(&options, &api.informers(&tasks), proxy, &tasks).expect("it starts");

        let [(_, web), (_, slice)] = service_with_slice("web", "10.244.0.5");
        api.put(known::services(), in_shop_namespace(web));
        api.put(known::endpointslices(), in_shop_namespace(slice.clone()));
        let (_, secret) = tls_secret("tls", "a.example.com");
        api.put(known::secrets(), in_shop_namespace(secret));
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
        let spec = json!({
            "ingressClassName": "kontiki",
            "rules": [{"host": "a.example.com", "http": {"paths": paths}}],
            "tls": [{"hosts": ["a.example.com"], "secretName": "tls"}],
        });
        let ingress = in_shop_namespace(json!({"metadata": {"name": "web"}, "spec": spec}));
        api.put(ingresses(), ingress);

        let key = HostKey {
            port: 443,
            hostname: "a.example.com".into(),
        };
        let is_complete = |config: &Option<GatewayConfig>| {
            let config = config.as_ref();
            let host = config.and_then(|c| c.hosts.get(&key));
            let has_tls = host.is_some_and(|h| matches!(h.tls, Some(TlsMode::Terminate(_))));
            has_tls && config.is_some_and(|c| c.backends["shop/web:80"].endpoints.len() == 1)
        };
        let limit = std::time::Duration::from_secs(10);
        let complete = tokio::time::timeout(limit, applied.wait_for(is_complete)).await;
        drop(complete.expect("in time").expect("the sender lives"));
        // Only ports that are bound are announced.
        let is_announced =
            |nodes: &[Value]| nodes[0]["metadata"]["annotations"][GATEWAY_PORTS_ANNOTATION] == "80";
        api.wait_for(known::nodes(), "announced", is_announced)
            .await;
        let is_reported =
            |events: &[Value]| events.iter().any(|e| e["reason"] == "GatewayPortInUse");
        api.wait_for(known::events(), "written", is_reported).await;

        let mut relabelled = in_shop_namespace(slice);
        relabelled["metadata"]["labels"]["kubernetes.io/service-name"] = "other".into();
        api.put(known::endpointslices(), relabelled);
        let has_no_endpoints = |config: &Option<GatewayConfig>| {
            let config = config.as_ref();
            config.is_some_and(|c| c.backends["shop/web:80"].endpoints.is_empty())
        };
        let removed = tokio::time::timeout(limit, applied.wait_for(has_no_endpoints)).await;
        drop(removed.expect("in time").expect("the sender lives"));

        api.remove(ingresses(), "shop", "web");
        let is_empty = |config: &Option<GatewayConfig>| *config == Some(GatewayConfig::default());
        let emptied = tokio::time::timeout(limit, applied.wait_for(is_empty)).await;
        drop(emptied.expect("in time").expect("the sender lives"));
        tasks.stop().await;
    }
}
