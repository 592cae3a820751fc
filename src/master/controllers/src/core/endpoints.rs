//! The Endpoints controller: writes an Endpoints object for each Service with a selector. It has
//! the same content as the EndpointSlices, in the older form that some clients still read.

mod plan;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_api::well_known::{ENDPOINTS_MANAGED_BY_LABEL as MANAGED_BY, HEADLESS_SERVICE_LABEL};
use kontiki_json::Value;
use kontiki_model::core_v1;
use kontiki_reconcile::{
    Action, CallError, Informer, NO_SUBRESOURCE, PatchKind, Reconciler, if_exists,
};

use self::plan::{Operation, Subsets};
use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of, queue_of_keys};
use crate::controller_utils::{DrainingPods, OwnWrites, ReconcileThrottle};
use crate::discovery::endpoint_utils::{
    enqueue_services_of_pods, has_managed_endpoints, selects, should_pod_be_in_endpoints,
    watch_draining_pods,
};
use crate::discovery::last_results::LastResults;
use crate::discovery::silent_nodes::{FindSilentNodes, SilentNodes};
use crate::views::{Endpoints, Pod, Service};
use crate::writes::{is_namespace_terminating, replace_map_patch};

const WORKERS: usize = 5;
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
const TRUNCATED: &str = "truncated";
const MANAGER: &str = "endpoint-controller";

struct EndpointsController {
    services: Informer<Service>,
    pods: Informer<Pod>,
    endpoints: CachedClient<Endpoints>,
    own_writes: OwnWrites,
    throttle: ReconcileThrottle<ControllerKey>,
    silent_nodes: SilentNodes,
    draining_pods: DrainingPods,
    /// The subsets, and the resourceVersion of the object that has them.
    stored: LastResults<(Subsets, String)>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext, find_silent_nodes: Option<FindSilentNodes>) {
    let services = context.informer::<Service>(known::services());
    let pods = context.informer::<Pod>(known::pods());
    let endpoints = context.cached_client::<Endpoints>(known::endpoints(), MANAGER);
    let queue = queue_of_keys(&services);
    let own_writes = OwnWrites::new(&queue);
    let writes = own_writes.clone();
    endpoints.add_event_handler(move |e| writes.observe(key_of(&e.object().metadata), e));
    enqueue_services_of_pods(&queue, &services, &pods);
    let controller = EndpointsController {
        services,
        pods,
        endpoints,
        own_writes,
        throttle: ReconcileThrottle::default(),
        silent_nodes: SilentNodes::start(context, find_silent_nodes, &queue),
        draining_pods: watch_draining_pods(context, &queue),
        stored: LastResults::default(),
    };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<ControllerKey> for EndpointsController {
    fn name(&self) -> &'static str {
        "endpoints"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(
            self.services.wait_for_sync(),
            self.pods.wait_for_sync(),
            self.draining_pods.wait_for_sync(),
            self.endpoints.wait_for_sync()
        );
        if let Some(delay) = self.throttle.remaining_delay(key) {
            return Ok(Action::RequeueAfter(delay));
        }
        let writes = self.own_writes.begin(key);
        let current = self.endpoints.get(&key.0, &key.1);
        let service = self.services.get(&key.0, &key.1);
        let stored = self.stored.take(key, service.as_ref());
        let Some(service) = service else {
            let is_managed = |e: &Endpoints| {
                let manager = e.metadata.labels.get(MANAGED_BY);
                manager.is_some_and(|m| m == MANAGER)
            };
            if let Some(e) = current.filter(|e| is_managed(e)) {
                self.endpoints.delete_if_same_uid(&e).await?;
            }
            return Ok(Action::AwaitChange);
        };
        if !has_managed_endpoints(&service) {
            return Ok(Action::AwaitChange);
        }
        let mut pods = self.pods.in_namespace(&key.0);
        self.throttle
            .select(key, &mut pods, |p| selects(&service, p));
        pods.retain(|p| should_pod_be_in_endpoints(p));
        self.draining_pods.mark_withdrawn(&mut pods);
        self.silent_nodes.mark_not_ready(&mut pods);
        let pod_count = pods.len();
        let subsets = Subsets::new(&service, pods);
        let patch = current
            .as_ref()
            .zip(stored)
            .and_then(|(e, (stored, version))| {
                let is_known = e.metadata.resource_version == version;
                is_known.then(|| subsets.patch_from(&stored, &service))?
            });
        let (expected, written) = if let Some((current, patch)) = current.as_deref().zip(patch) {
            let expected = plan::patched(&current.subsets, &patch);
            (
                expected,
                self.patch_addresses(current, &subsets, patch).await,
            )
        } else {
            let whole = subsets.to_values(&service);
            let written = self.write(
                &service,
                whole.clone(),
                subsets.is_truncated,
                current.as_deref(),
            );
            (Some(whole), written.await)
        };
        let written = match written {
            Err(e) if is_namespace_terminating(&e) => return Ok(Action::AwaitChange),
            written => written?,
        };
        writes.record(written.as_ref());
        let (stored, version) = match (written.as_ref().map(core_v1::Endpoints::of), &current) {
            (Some(e), _) => (e.subsets().items(), e.metadata().resource_version().get()),
            (None, Some(e)) => (&e.subsets[..], &*e.metadata.resource_version),
            (None, None) => return Ok(Action::AwaitChange),
        };
        // A webhook or a policy may have changed them. The next write then replaces them whole.
        if expected.as_deref() == Some(stored) {
            let result = (subsets, version.to_owned());
            self.stored.keep(key, service, pod_count, result);
        }
        Ok(Action::AwaitChange)
    }
}

impl EndpointsController {
    /// Returns the object if it has written it.
    async fn patch_addresses(
        &self,
        current: &Endpoints,
        subsets: &Subsets,
        mut patch: Vec<Operation>,
    ) -> Result<Option<Value>, CallError> {
        let m = &current.metadata;
        if m.annotations.contains_key(OVER_CAPACITY) != subsets.is_truncated {
            let mut annotations = m.annotations.clone();
            if annotations.remove(OVER_CAPACITY).is_none() {
                annotations.insert(OVER_CAPACITY.into(), TRUNCATED.into());
            }
            patch.push(Operation::Add {
                path: "/metadata/annotations".into(),
                value: model!(Map<str>, annotations),
            });
        }
        if patch.is_empty() {
            return Ok(None);
        }
        patch.push(Operation::Add {
            path: "/metadata/resourceVersion".into(),
            value: m.resource_version.as_str().into(),
        });
        let (client, key) = (&self.endpoints.client, (&*m.namespace, &*m.name));
        let written = client.patch(
            known::endpoints(),
            key,
            NO_SUBRESOURCE,
            PatchKind::Json,
            &patch,
        );
        let written = if_exists(written.await)?;
        Ok(written.inspect(|written| self.endpoints.cache_write_response(written)))
    }

    /// Writes the whole object unless it is up to date, and returns it if so.
    async fn write(
        &self,
        service: &Service,
        subsets: Vec<Value>,
        is_truncated: bool,
        current: Option<&Endpoints>,
    ) -> Result<Option<Value>, CallError> {
        let mut labels = service.metadata.labels.clone();
        labels.insert(MANAGED_BY.into(), MANAGER.into());
        labels.remove(HEADLESS_SERVICE_LABEL);
        if service.is_headless() {
            labels.insert(HEADLESS_SERVICE_LABEL.into(), String::new());
        }
        let over_capacity = is_truncated.then_some(TRUNCATED);
        let Some(e) = current else {
            let m = &service.metadata;
            let annotations = over_capacity.map(|value| model!(Map<str>, {OVER_CAPACITY: value}));
            let body = model!(core_v1::Endpoints, {
                "apiVersion": "v1", "kind": "Endpoints",
                "metadata": {
                    "namespace": m.namespace, "name": m.name, "labels": labels,
                    "annotations"?: annotations,
                },
                "subsets": subsets,
            });
            return self.endpoints.create(&m.namespace, &body).await.map(Some);
        };
        let m = &e.metadata;
        let annotation = m.annotations.get(OVER_CAPACITY).map(String::as_str);
        if e.subsets == subsets && m.labels == labels && annotation == over_capacity {
            return Ok(None);
        }
        let label_patch = replace_map_patch(m.labels.keys(), model!(Map<str>, labels));
        let mut patch = model!(core_v1::Endpoints, {
            "metadata": {"labels": label_patch, "annotations": {OVER_CAPACITY: over_capacity}},
        });
        core_v1::Endpoints::of_mut(&mut patch)
            .subsets()
            .set_json(subsets);
        let written = self.endpoints.patch_subresource(e, NO_SUBRESOURCE, patch);
        written.await
    }
}
