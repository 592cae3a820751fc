//! Writes the status of the GatewayClasses whose `controllerName` is this gateway's.

use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::model;
use kontiki_api::object::{list, text};
use kontiki_api::well_known::GATEWAY_CONTROLLER_NAME;
use kontiki_base::{Clock, Tasks};
use kontiki_json::Value;
use kontiki_reconcile::{
    Action, CallError, Client, Informer, InformerEvent, Reconciler, Selection,
    SharedInformerFactory, WorkQueue, if_exists, run,
};

use super::{COMPONENT, patch_status};
use crate::gateway_api::condition::conditions_to_json;
use crate::gateway_api::gateway_classes;
use crate::gateway_api::gateways::class_conditions;
use crate::views::gateway_api::GatewayClassView;

/// The features of the Gateway API that the gateway implements, in the ascending order that the
/// specification requires. The conformance suite runs the tests of these.
const FEATURES: &str = "\
    BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute GRPCRouteNamedRouteRule Gateway \
    GatewayAddressEmpty GatewayBackendClientCertificate GatewayFrontendClientCertificateValidation \
    GatewayFrontendClientCertificateValidationInsecureFallback GatewayHTTPListenerIsolation \
    GatewayHTTPSListenerDetectMisdirectedRequests GatewayInfrastructurePropagation GatewayPort8080 \
    GatewayStaticAddresses HTTPRoute HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode \
    HTTPRoute308RedirectStatusCode HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket \
    HTTPRouteBackendRequestHeaderModification HTTPRouteBackendTimeout HTTPRouteCORS \
    HTTPRouteDestinationPortMatching HTTPRouteHostRewrite HTTPRouteMethodMatching \
    HTTPRouteNamedRouteRule HTTPRouteParentRefPort HTTPRoutePathRedirect HTTPRoutePathRewrite \
    HTTPRoutePortRedirect HTTPRouteQueryParamMatching HTTPRouteRequestMirror \
    HTTPRouteRequestMultipleMirrors HTTPRouteRequestPercentageMirror HTTPRouteRequestTimeout \
    HTTPRouteResponseHeaderModification HTTPRouteRetry HTTPRouteRetryConnectionError \
    HTTPRouteSchemeRedirect ListenerSet ReferenceGrant TCPRoute TLSRoute TLSRouteModeMixed \
    TLSRouteModeTerminate UDPRoute";
/// The features that need a Service for each Gateway.
const FEATURES_OF_OWN_ADDRESSES: [&str; 2] =
    ["GatewayInfrastructurePropagation", "GatewayStaticAddresses"];

struct ClassController {
    classes: Informer<GatewayClassView>,
    has_pool: bool,
    client: Client,
    clock: Arc<dyn Clock>,
}

/// Starts the controller, in a cluster with or without an address pool.
pub(super) fn start(
    has_pool: bool,
    informers: &SharedInformerFactory,
    clock: &Arc<dyn Clock>,
    tasks: &Tasks,
) {
    let queue: WorkQueue<String> = WorkQueue::default();
    let classes =
        informers.get::<GatewayClassView>(gateway_classes(), Selection::default(), tasks.token());
    let event_queue = queue.clone();
    classes.add_event_handler(move |e| {
        if !matches!(e, InformerEvent::Deleted(_)) {
            event_queue.add(e.object().metadata.name.clone());
        }
    });
    let controller = ClassController {
        classes,
        has_pool,
        // `COMPONENT` is the field manager.
        client: Client::new(informers.api().clone(), COMPONENT),
        clock: clock.clone(),
    };
    // One worker.
    run(tasks, &queue, 1, Arc::new(controller));
}

#[async_trait]
impl Reconciler<String> for ClassController {
    fn name(&self) -> &'static str {
        "gateway-gatewayclass"
    }

    async fn reconcile(&self, name: &String) -> Result<Action, CallError> {
        let class = self.classes.get("", name);
        let Some(class) = class.filter(|c| c.spec.controller_name == GATEWAY_CONTROLLER_NAME)
        else {
            return Ok(Action::AwaitChange);
        };
        let meta = &class.metadata;
        let current = list(&class.status, &["conditions"]);
        let own = class_conditions(&class, self.has_pool);
        let [_, own_addresses] = &own;
        let features = FEATURES.split(' ');
        let features =
            features.filter(|f| own_addresses.is_true || !FEATURES_OF_OWN_ADDRESSES.contains(f));
        let features: Value = features
            .map(|name| model!("GatewayClass.status.supportedFeatures", {"name": name}))
            .collect();
        // Other controllers may own conditions of other types.
        let others = current
            .iter()
            .filter(|c| !own.iter().any(|o| o.kind == text(c, &["type"])));
        let mut conditions = conditions_to_json(&own, current, meta.generation, self.clock.now());
        conditions.extend(others.cloned());
        if conditions == current && class.status["supportedFeatures"] == features {
            return Ok(Action::AwaitChange);
        }
        let status = model!("GatewayClass.status", {
            "conditions": conditions, "supportedFeatures": features,
        });
        if_exists(patch_status(&self.client, gateway_classes(), meta, status).await)?;
        Ok(Action::AwaitChange)
    }
}
