//! Starts the controllers of the gateway, the built-in implementation of Ingress and the Gateway
//! API. They run on the leading master, install the Gateway API CRDs and the default classes, write
//! the status of Ingresses, Gateways and routes, give Gateways their Services, and record Events
//! for settings that have no effect.

mod addresses;
// Creates the Gateway API CRDs and the GatewayClass `kontiki`.
mod definitions;
mod events;
mod gateway_class;
mod gateway_services;
mod gateway_status;
mod ingress_class;
mod ingress_status;

use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::{ObjectMeta, Resource, model};
use kontiki_base::{Clock, SystemClock, Tasks};
use kontiki_json::Value;
use kontiki_reconcile::SharedInformerFactory;
use kontiki_reconcile::{Api, CallError, ChangeTracker, Client, EventRecorder, PatchKind};

use crate::certificates;
use crate::change::GatewayObjectChange;
use crate::plan::PlanOptions;
use crate::plan_updater::{PlanObserver, PlanUpdate, PlanUpdater};

use addresses::GatewayAddresses;
use events::ProblemEventReporter;
use gateway_status::GatewayStatusWriter;
use ingress_status::ServedIngresses;

/// The field manager of the writes, and the source of the events.
const COMPONENT: &str = "kontiki-gateway";

/// The controllers of the gateway.
#[derive(Debug)]
pub struct GatewayControllers;

impl GatewayControllers {
    /// Starts the controllers, which run until the task group stops. The ports are the proxies'
    /// HTTP and HTTPS ports for Ingresses. `has_pool` says whether Services of type LoadBalancer
    /// get addresses of their own.
    ///
    /// # Errors
    /// The default certificate cannot be created.
    pub fn start(
        (http_port, https_port): (u16, u16),
        has_pool: bool,
        api: &Arc<dyn Api>,
        informers: &SharedInformerFactory,
        clock: &Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> Result<GatewayControllers, kontiki_pki::Error> {
        definitions::start(api, tasks);
        // These end with the term, so that a missing CRD cannot delay the start of the next one.
        let roots = SharedInformerFactory::new(api.clone(), tasks.clone());
        let is_gateway_enabled = true;
        ingress_class::start(&roots, is_gateway_enabled, tasks);
        gateway_class::start(has_pool, &roots, clock, tasks);
        let addresses = GatewayAddresses::watch(informers, tasks);
        let recorder = start_recorder(api, clock, tasks);
        let served_ingresses = ingress_status::start(
            &roots,
            &addresses,
            &recorder,
            Some([http_port, https_port]),
            tasks,
        );
        let changes: Arc<ChangeTracker<GatewayObjectChange>> = Arc::default();
        let tracker = changes.clone();
        addresses.add_change_handler(move || {
            tracker.add(GatewayObjectChange::Nodes);
        });

        let client = Client::new(api.clone(), COMPONENT);
        let options = PlanOptions {
            http_port,
            https_port,
            default_certificate: certificates::self_signed_default()?,
        };
        let (informers, group, clock) = (informers.clone(), tasks.clone(), clock.clone());
        tasks.spawn_restarting("gateway-status", move || {
            let updater = PlanUpdater {
                informers: informers.clone(),
                roots: roots.clone(),
                tasks: group.child(),
                clock: clock.clone(),
                options: options.clone(),
                node_name: None,
                changes: changes.clone(),
            };
            let observer = LeaderObserver {
                served_ingresses: served_ingresses.clone(),
                events: ProblemEventReporter::new(recorder.clone()),
                status: GatewayStatusWriter::new(client.clone(), addresses.clone(), clock.clone()),
            };
            updater.run(observer)
        });
        Ok(GatewayControllers)
    }

    /// Starts the cleanup controllers for a disabled gateway: they unset its IngressClass as the
    /// default, and remove the addresses of its Ingresses.
    pub fn start_cleanup_of_disabled_gateway(api: &Arc<dyn Api>, tasks: &Tasks) {
        let roots = SharedInformerFactory::new(api.clone(), tasks.clone());
        let is_gateway_enabled = false;
        ingress_class::start(&roots, is_gateway_enabled, tasks);
        let recorder = start_recorder(api, &(Arc::new(SystemClock) as Arc<dyn Clock>), tasks);
        ingress_status::start(&roots, &GatewayAddresses::default(), &recorder, None, tasks);
    }
}

fn start_recorder(api: &Arc<dyn Api>, clock: &Arc<dyn Clock>, tasks: &Tasks) -> EventRecorder {
    let client = Client::new(api.clone(), COMPONENT);
    // The empty string is `source.host` of the Events, which these controllers do not set.
    EventRecorder::start(tasks, client, COMPONENT, "", clock.clone())
}

/// Merges `status` into the status of an object, if the object has not changed since it was read.
async fn patch_status(
    client: &Client,
    resource: &'static Resource,
    object: &ObjectMeta,
    status: Value,
) -> Result<Value, CallError> {
    let metadata = model!(meta_v1::ObjectMeta, {
        "uid": object.uid, "resourceVersion": object.resource_version,
    });
    let patch = Value::from_iter([("metadata", metadata), ("status", status)]);
    let name = (object.namespace.as_str(), object.name.as_str());
    let written = client.patch(resource, name, "status", PatchKind::Merge, &patch);
    written.await
}

struct LeaderObserver {
    served_ingresses: ServedIngresses,
    events: ProblemEventReporter,
    status: GatewayStatusWriter,
}

#[async_trait]
impl PlanObserver for LeaderObserver {
    async fn observe(&mut self, update: PlanUpdate<'_>) {
        self.served_ingresses
            .update(update.plan, &update.touched.ingresses);
        self.events.report(&update);
        self.status.write(&update).await;
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use kontiki_api::catalogue::known;
    use kontiki_api::well_known::GATEWAY_CONTROLLER_NAME;
    use kontiki_reconcile::fake::FakeApi;

    use super::*;
    use crate::gateway_api::{gateway_classes, gateways};
    use crate::plan::fake::{secret, tls_secret};
    use crate::plan_updater::{ingress_class_resource, ingresses};
    use kontiki_api::reserved_ports::GATEWAY_PORTS_ANNOTATION;

    fn node(name: &str, ip: &str, is_ready: bool) -> Value {
        let status = if is_ready { "True" } else { "False" };
        json!({
            "metadata": {"name": name, "annotations": {GATEWAY_PORTS_ANNOTATION: "80,443,5432"}},
            "status": {
                "addresses": [{"type": "InternalIP", "address": ip}],
                "conditions": [{"type": "Ready", "status": status}],
            },
        })
    }

    #[tokio::test]
    async fn mismatched_and_expired_certificates_are_reported() {
        let (api, tasks) = (FakeApi::default(), Tasks::default());
        let put = |resource, mut object: Value| {
            object["metadata"]["namespace"] = "shop".into();
            api.put(resource, object);
        };
        let (_, mut mismatched) = tls_secret("mismatched", "a.example.com");
        mismatched["data"]["tls.key"] =
            tls_secret("other", "a.example.com").1["data"]["tls.key"].take();
        put(known::secrets(), mismatched);
        let mut params =
            rcgen::CertificateParams::new(["a.example.com".to_owned()]).expect("valid");
        params.not_after = rcgen::date_time_ymd(2020, 1, 1);
        let key = rcgen::KeyPair::generate().expect("a key");
        let expired = params.self_signed(&key).expect("signed").pem();
        put(
            known::secrets(),
            secret(
                "expired",
                &[("tls.crt", &expired), ("tls.key", &key.serialize_pem())],
            )
            .1,
        );

        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let rules = json!([{"host": "a.example.com", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}}]);
        for (name, port) in [("mismatched", 8443), ("expired", 9443)] {
            let tls = json!([{"hosts": ["a.example.com"], "secretName": name}]);
            put(
                ingresses(),
                json!({"metadata": {"name": name}, "spec": {"ingressClassName": "kontiki", "rules": rules, "tls": tls}}),
            );
            let listener = json!({"name": "https", "protocol": "HTTPS", "port": port, "tls": {"certificateRefs": [{"name": name}]}});
            put(
                gateways(),
                json!({"metadata": {"name": name}, "spec": {"gatewayClassName": "kontiki", "listeners": [listener]}}),
            );
        }
        api.put(
            gateway_classes(),
            json!({"metadata": {"name": "kontiki"}, "spec": {"controllerName": GATEWAY_CONTROLLER_NAME}}),
        );
        let listed = Arc::<parking_lot::Mutex<Vec<&str>>>::default();
        let record = listed.clone();
        api.fail_list_when(move |resource, _| {
            record.lock().push(resource.plural);
            None
        });
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        GatewayControllers::start(
            (80, 443),
            false,
            &api.api(),
            &api.informers(&tasks),
            &clock,
            &tasks,
        )
        .expect("they start");
        for kind in ["Ingress", "Gateway"] {
            for (name, text) in [
                ("mismatched", "does not match"),
                ("expired", "has an expired"),
            ] {
                let is_expected = |event: &Value| {
                    let involved = &event["involvedObject"];
                    involved["kind"] == kind
                        && involved["name"] == name
                        && event["message"].to_string().contains(text)
                };
                api.wait_for(known::events(), "written", |events| {
                    events.iter().any(is_expected)
                })
                .await;
            }
        }
        for shared in ["ingresses", "ingressclasses", "gatewayclasses"] {
            let lists = listed.lock().iter().filter(|r| **r == shared).count();
            assert_eq!(lists, 1, "the controllers share one informer of {shared}");
        }
        tasks.stop().await;
    }

    #[tokio::test]
    async fn an_ingress_has_an_address_only_while_it_is_served() {
        let (api, tasks) = (FakeApi::default(), Tasks::default());
        api.put(known::nodes(), node("n1", "192.0.2.1", true));
        let put = |namespace: &str, year: u32| {
            let created = format!("{year}-01-01T00:00:00Z");
            let metadata =
                json!({"name": "web", "namespace": namespace, "creationTimestamp": created});
            let spec = json!({"ingressClassName": "kontiki", "rules": [{"host": "shop.example"}]});
            api.put(ingresses(), json!({"metadata": metadata, "spec": spec}));
        };
        let only_in = |namespace: &'static str| {
            move |all: &[Value]| {
                all.iter().all(|ingress| {
                    let has_address = ingress["status"]["loadBalancer"]["ingress"].is_array();
                    has_address == (ingress["metadata"]["namespace"] == namespace)
                })
            }
        };
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        GatewayControllers::start(
            (80, 443),
            false,
            &api.api(),
            &api.informers(&tasks),
            &clock,
            &tasks,
        )
        .expect("they start");
        put("evil", 2026);
        api.wait_for(ingresses(), "got an address", only_in("evil"))
            .await;
        put("shop", 2020);
        api.wait_for(ingresses(), "lost the hostname", only_in("shop"))
            .await;
        api.remove(ingresses(), "shop", "web");
        api.wait_for(ingresses(), "got it back", only_in("evil"))
            .await;
        tasks.stop().await;
    }

    #[tokio::test]
    async fn ingresses_get_addresses_and_events() {
        let (api, tasks) = (FakeApi::default(), Tasks::default());
        api.put(known::nodes(), node("n1", "192.0.2.1", true));
        api.put(known::nodes(), node("n2", "192.0.2.2", false));
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        GatewayControllers::start(
            (80, 443),
            false,
            &api.api(),
            &api.informers(&tasks),
            &clock,
            &tasks,
        )
        .expect("they start");
        let is_created = |classes: &[Value]| classes.len() == 1;
        api.wait_for(ingress_class_resource(), "created", is_created)
            .await;

        let backend = json!({"service": {"name": "none", "port": {"number": 80}}});
        for class in ["kontiki", "nginx"] {
            let spec = json!({"ingressClassName": class, "defaultBackend": backend});
            let metadata = json!({"name": class, "namespace": "shop"});
            api.put(ingresses(), json!({"metadata": metadata, "spec": spec}));
        }
        let ports = json!([{"port": 80, "protocol": "TCP"}, {"port": 443, "protocol": "TCP"}]);
        let expected = json!([{"ip": "192.0.2.1", "ports": ports}]);
        let address = |ingress: &Value| ingress["status"]["loadBalancer"]["ingress"].clone();
        let is_written = |all: &[Value]| address(&all[0]) == expected;
        api.wait_for(ingresses(), "got its address", is_written)
            .await;
        assert_eq!(address(&api.objects(ingresses())[1]), Value::Null);
        let is_reported = |events: &[Value]| {
            let mut events = events.iter();
            events.any(|e| {
                e["reason"] == "ServiceNotFound" && e["involvedObject"]["name"] == "kontiki"
            })
        };
        api.wait_for(known::events(), "written", is_reported).await;
        let names_the_class = |events: &[Value]| {
            let mut events = events
                .iter()
                .filter(|e| e["reason"] == "IngressClassNotFound");
            events.any(|e| e["involvedObject"]["name"] == "nginx")
        };
        api.wait_for(known::events(), "written", names_the_class)
            .await;

        let annotations = json!({"kontiki.dev/granted-ports": "80,443"});
        let traefik = json!({
            "metadata": {"name": "traefik", "namespace": "edge", "annotations": annotations},
            "spec": {"type": "LoadBalancer", "ports": ports},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}},
        });
        api.put(known::services(), traefik);
        let is_cleared = |all: &[Value]| address(&all[0]).is_null();
        api.wait_for(ingresses(), "handed its ports over", is_cleared)
            .await;
        let says_why = |events: &[Value]| {
            events
                .iter()
                .any(|e| e["message"].to_string().contains("edge/traefik"))
        };
        api.wait_for(known::events(), "written", says_why).await;
        api.remove(known::services(), "edge", "traefik");
        api.wait_for(ingresses(), "got its address back", is_written)
            .await;

        api.put(known::nodes(), node("n1", "192.0.2.1", false));
        api.wait_for(ingresses(), "lost its address", is_cleared)
            .await;
        tasks.stop().await;
    }
}
