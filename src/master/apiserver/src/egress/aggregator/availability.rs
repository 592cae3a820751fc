//! The availability controller of APIServices: probes extension servers over HTTPS, and writes the
//! `Available` condition with upstream's reasons and messages.
//!
//! It runs on the leader. Every master forwards requests only while the condition is true.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kontiki_api::conditions;
use kontiki_api::object::time_text;
use kontiki_api::{ObjectReader, UserInfo};
use kontiki_base::Backoff;
use kontiki_cost::Mutex;
use kontiki_json::{Value, json};
use kontiki_model::apiregistration_v1::{APIService, APIServiceStatus};
use kontiki_model::core_v1::{Service, ServiceType};
use kontiki_reconcile::{Action, CallError, Reconciler, run};

use super::{Aggregator, ExtensionRequest, privileged_aggregator_user};
use crate::egress::service_endpoints::ready_endpoints;
use crate::engine::options::WriteOptions;
use crate::engine::{RequestContext, SERVER_FIELD_MANAGER, TargetObject, WritablePart};
use crate::kinds::api_services::{APIREGISTRATION_GROUP, ApiService, ServerReference};

/// The number of concurrent checks, so that a server that hangs does not delay the others for long.
const WORKERS: usize = 5;
/// A server is available if it responds to any of this many requests.
const ATTEMPTS: usize = 5;
/// How long a server may take to answer.
const CHECK_TIME_MAX: Duration = Duration::from_secs(5);
/// How often servers are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The first delay before a server that does not answer is checked again. It doubles up to
/// [`CHECK_INTERVAL`].
const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(250);

/// The condition `Available`, without its time.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Availability {
    status: &'static str,
    reason: &'static str,
    message: String,
}

impl Availability {
    fn unavailable(reason: &'static str, message: String) -> Availability {
        Availability {
            status: "False",
            reason,
            message,
        }
    }

    fn available(reason: &'static str, message: &str) -> Availability {
        Availability {
            status: "True",
            reason,
            message: message.to_owned(),
        }
    }
}

/// Returns the reason why a server is unreachable according to its Service and EndpointSlices, if
/// there is one.
fn check_service_and_endpoints(
    objects: &dyn ObjectReader,
    server: &ServerReference,
) -> Option<Availability> {
    let (namespace, name, port) = (&server.namespace, &server.name, server.port);
    let Some(service) = objects.get("", "services", namespace, name) else {
        let message = format!("service/{name} in {namespace:?} is not present");
        return Some(Availability::unavailable("ServiceNotFound", message));
    };
    // Services of other types may point outside the cluster, and have no endpoints to check.
    if !Service::of(&service)
        .spec()
        .type_()
        .is(ServiceType::ClusterIP)
    {
        return None;
    }
    let ports = Service::of(&service).spec().ports();
    let Some(port) = ports.iter().find(|p| p.port().get() == port) else {
        let message = format!("service/{name} in {namespace:?} is not listening on port {port}");
        return Some(Availability::unavailable("ServicePortError", message));
    };
    let port_name = port.name().get();
    let Some(ready) = ready_endpoints(objects, (namespace, name), port_name) else {
        let message = format!("cannot find endpointslices for service/{name} in {namespace:?}");
        return Some(Availability::unavailable("EndpointsNotFound", message));
    };
    let message = format!(
        "endpointslices for service/{name} in {namespace:?} have no addresses with port name {port_name:?}"
    );
    ready
        .is_empty()
        .then(|| Availability::unavailable("MissingEndpoints", message))
}

/// Returns the status with this condition set, or `None` if it is unchanged.
fn with_condition(status: &Value, new: &Availability, now: &str) -> Option<Value> {
    let mut conditions = APIServiceStatus::of(status).conditions().items().to_vec();
    let condition = json!({
        "type": "Available", "status": new.status, "lastTransitionTime": now,
        "reason": new.reason, "message": new.message,
    });
    if !conditions::set(&mut conditions, condition) {
        return None;
    }
    let mut status = status.clone();
    APIServiceStatus::of_mut(&mut status)
        .conditions()
        .set_json(conditions);
    Some(status)
}

struct AvailabilityController {
    aggregator: Arc<Aggregator>,
    /// The retry backoff of each failing server, keyed by the name of the APIService.
    backoffs: Mutex<HashMap<String, Backoff>>,
}

/// Starts the controller.
pub(super) fn start(aggregator: &Arc<Aggregator>) {
    let tasks = &aggregator.tasks;
    let services = aggregator.engine.kinds().api_services();
    let controller = AvailabilityController {
        aggregator: aggregator.clone(),
        backoffs: Mutex::default(),
    };
    run(
        tasks,
        &services.availability_queue,
        WORKERS,
        Arc::new(controller),
    );
    let (aggregator, token) = (aggregator.clone(), tasks.token().clone());
    let mut leadership = aggregator.engine.store().leadership();
    tasks.spawn_transient("apiservice leadership", async move {
        loop {
            // A new leader does not know when the servers were checked.
            if leadership.borrow_and_update().is_leader {
                let services = aggregator.engine.kinds().api_services();
                for extension in services.extension_server_apis() {
                    services
                        .availability_queue
                        .add(extension.service.name.to_string());
                }
            }
            tokio::select! {
                () = token.cancelled() => return,
                changed = leadership.changed() => if changed.is_err() { return },
            }
        }
    });
}

#[async_trait]
impl Reconciler<String> for AvailabilityController {
    fn name(&self) -> &'static str {
        "apiservice-availability"
    }

    async fn reconcile(&self, name: &String) -> Result<Action, CallError> {
        let engine = &self.aggregator.engine;
        let service = engine.kinds().api_services().get(name);
        let leads = engine.store().leadership().borrow().is_leader;
        let Some(service) = service.filter(|_| leads) else {
            self.backoffs.lock().remove(name);
            return Ok(Action::AwaitChange);
        };
        let Some(server) = &service.extension_server else {
            let message = "Local APIServices are always available";
            self.write_condition(name, &Availability::available("Local", message))
                .await?;
            return Ok(Action::AwaitChange);
        };
        let availability = match check_service_and_endpoints(&**engine, server) {
            Some(missing) => missing,
            None => match self.probe_discovery(&service, server).await {
                Ok(()) => Availability::available("Passed", "all checks passed"),
                Err(why) => Availability::unavailable("FailedDiscoveryCheck", why),
            },
        };
        self.write_condition(name, &availability).await?;
        if service.is_available && availability.status == "False" {
            let metrics = &engine.kinds().api_services().availability_metrics;
            metrics.count_outage(name, availability.reason);
        }
        if availability.reason == "FailedDiscoveryCheck" {
            // No watch event reports a recovery, so the check is retried with backoff.
            let mut backoffs = self.backoffs.lock();
            let new = || Backoff::new(RETRY_DELAY_INITIAL, CHECK_INTERVAL);
            let backoff = backoffs.entry(name.clone()).or_insert_with(new);
            return Ok(Action::RequeueAfter(backoff.next_delay()));
        }
        self.backoffs.lock().remove(name);
        Ok(Action::RequeueAfter(CHECK_INTERVAL))
    }
}

impl AvailabilityController {
    /// Requests the discovery document of the group version, which every extension server must
    /// serve.
    async fn probe_discovery(
        &self,
        service: &ApiService,
        server: &ServerReference,
    ) -> Result<(), String> {
        let url = url(&*self.aggregator.engine, service, server);
        let (user, path) = (privileged_aggregator_user(), service.group_version_path());
        let attempt = || async {
            let call = ExtensionRequest {
                timeout: CHECK_TIME_MAX,
                ..ExtensionRequest::get(&user, &path)
            };
            let why = match self.aggregator.send_buffered(service, call).await {
                Ok((status, _)) if status.is_success() => return Ok(()),
                Ok((status, _)) => format!("bad status from {url}: {}", status.as_u16()),
                Err(why) => format!("Get {url:?}: {why}"),
            };
            Err(format!("failing or missing response from {url}: {why}"))
        };
        let mut result = attempt().await;
        if result.is_err() {
            // Some endpoints of the Service may be dead, so try several.
            let mut retries: FuturesUnordered<_> = (1..ATTEMPTS).map(|_| attempt()).collect();
            while result.is_err()
                && let Some(next) = retries.next().await
            {
                result = next;
            }
        }
        result
    }

    /// Writes the condition if it has changed.
    async fn write_condition(&self, name: &str, new: &Availability) -> Result<(), CallError> {
        let engine = &self.aggregator.engine;
        let kind = engine
            .kinds()
            .built_in_kind(APIREGISTRATION_GROUP, "apiservices");
        let Some(entry) = kind.cache.get("", name) else {
            return Ok(());
        };
        let mut object = entry.decode();
        let now = time_text(engine.now());
        let old = APIService::of(&object).status().to_json();
        let Some(status) = with_condition(&old, new, &now) else {
            return Ok(());
        };
        APIService::of_mut(&mut object).status().set_json(status);
        let target = TargetObject {
            kind: &kind,
            namespace: "",
            name,
        };
        let user = UserInfo::api_server();
        let options = WriteOptions {
            field_manager: SERVER_FIELD_MANAGER.into(),
            skips_webhooks: true,
            ..WriteOptions::default()
        };
        let call = RequestContext::new(&user, options);
        match Box::pin(engine.update(target, WritablePart::Status, object, &call)).await {
            Ok(_) => {
                tracing::info!(
                    apiservice = name,
                    status = new.status,
                    reason = new.reason,
                    message = new.message,
                    "APIService availability changed"
                );
                Ok(())
            }
            Err(e) if e.is_not_found() => Ok(()),
            Err(e) => Err(CallError::Refused(e)),
        }
    }
}

/// The URL for condition messages. It has the stable address of the Service instead of a pod's.
fn url(objects: &dyn ObjectReader, service: &ApiService, server: &ServerReference) -> String {
    let (namespace, name, port) = (&server.namespace, &server.name, server.port);
    let object = objects
        .get("", "services", namespace, name)
        .unwrap_or_default();
    let host = match Service::of(&object).spec().cluster_ip().get() {
        "" | "None" => format!("{name}.{namespace}.svc"),
        ip if ip.contains(':') => format!("[{ip}]"),
        ip => ip.to_owned(),
    };
    format!("https://{host}:{port}{}", service.group_version_path())
}

#[cfg(test)]
mod tests {
    use kontiki_model::FakeObjectReader;

    use super::*;

    #[test]
    fn a_missing_service_port_or_endpoint_has_its_own_reason() {
        let server = |port| ServerReference {
            namespace: "a".into(),
            name: "s".into(),
            port,
            ca_bundle: String::new(),
            skips_verification: false,
        };
        let metadata =
            json!({"name": "s", "namespace": "a", "labels": {"kubernetes.io/service-name": "s"}});
        let service = json!({"metadata": metadata, "spec": {"type": "ClusterIP", "ports": [{"name": "api", "port": 443}]}});
        let slice = |ready: bool| {
            json!({"metadata": metadata, "ports": [{"name": "api", "port": 8443}],
                "endpoints": [{"addresses": ["10.0.0.1"], "conditions": {"ready": ready}}]})
        };
        let reason = |objects: &[(&'static str, &'static str, &Value)], port| {
            let objects = objects.iter().map(|(g, r, o)| (*g, *r, (*o).clone()));
            check_service_and_endpoints(&FakeObjectReader(objects.collect()), &server(port))
                .map(|a| a.reason)
        };
        let service = ("", "services", &service);
        let slices = ("discovery.k8s.io", "endpointslices");
        assert_eq!(reason(&[], 443), Some("ServiceNotFound"));
        assert_eq!(reason(&[service], 444), Some("ServicePortError"));
        assert_eq!(reason(&[service], 443), Some("EndpointsNotFound"));
        let waiting = [service, (slices.0, slices.1, &slice(false))];
        assert_eq!(reason(&waiting, 443), Some("MissingEndpoints"));
        let ready = [service, (slices.0, slices.1, &slice(true))];
        assert_eq!(reason(&ready, 443), None);
    }

    #[test]
    fn the_transition_time_changes_only_with_the_status() {
        let missing = |why: &str| Availability::unavailable("ServiceNotFound", why.into());
        let first = with_condition(&json!({}), &missing("a"), "1").expect("it is new");
        assert_eq!(with_condition(&first, &missing("a"), "2"), None);
        let other = with_condition(&first, &missing("b"), "2").expect("it has changed");
        assert_eq!(other["conditions"][0]["lastTransitionTime"], "1");
        let passed = Availability::available("Passed", "all checks passed");
        let passed = with_condition(&other, &passed, "3").expect("it has changed");
        assert_eq!(passed["conditions"][0]["lastTransitionTime"], "3");
    }
}
