//! Passes an object to the module that knows its kind.

use kontiki_api::{Resource, catalogue};
use kontiki_json::Value;
use kontiki_networkpolicy::verdict::ConnectionSource;
use kontiki_networkpolicy::views::PodView;

use crate::inquiry::{self, Finding, Inquiry, Outcome};
use crate::{
    autoscaler, certificates, degradation, kinds, node, pod, route, service, storage, workload,
};

/// Explains a Service or a pod as the pod `client` sees it.
pub(crate) async fn explain_from(
    inquiry: &mut Inquiry,
    resource: &Resource,
    object: &Value,
    client: &Value,
) -> Outcome {
    let source: PodView = inquiry::view(client)?;
    explain(inquiry, resource, object, ConnectionSource::Pod(&source)).await?;
    pod::explain_client(inquiry, &inquiry::view(client)?, resource.kind == "Service").await
}

/// Explains an object of any kind but Namespace.
pub(crate) async fn explain(
    inquiry: &mut Inquiry,
    resource: &Resource,
    object: &Value,
    source: ConnectionSource<'_>,
) -> Outcome {
    // Other groups use the names of built-in kinds too.
    let is_known = catalogue::by_name(resource.group, resource.version, resource.plural).is_some()
        || matches!(resource.group, "gateway.networking.k8s.io" | "kontiki.dev");
    match if is_known { resource.kind } else { "" } {
        "HorizontalPodAutoscaler" => autoscaler::explain(inquiry, &inquiry::view(object)?).await,
        "Pod" => {
            let pod = inquiry::view(object)?;
            pod::explain(inquiry, &pod).await?;
            service::explain_connections_to(inquiry, &pod, source).await
        }
        "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet" | "Job" | "CronJob" => {
            workload::explain(inquiry, resource.kind, &inquiry::view(object)?).await
        }
        "Service" => service::explain(inquiry, &inquiry::view(object)?, None, source).await,
        "Ingress" => route::explain_ingress(inquiry, &inquiry::view(object)?).await,
        "HTTPRoute" => route::explain_http_route(inquiry, &inquiry::view(object)?).await,
        "PersistentVolumeClaim" => {
            let claim = inquiry::view(object)?;
            if let Some(pod) = storage::explain(inquiry, &claim).await? {
                pod::explain(inquiry, &pod).await?;
                return Err(Finding::waiting(
                    "its volume is created when its pod has a node",
                ));
            }
            storage::add_running_users(inquiry, &claim).await;
            let copies = crate::volume_copies::check(inquiry, &claim).await;
            copies.map_err(Finding::at_risk)
        }
        "PersistentVolume" => storage::explain_volume(inquiry, &inquiry::view(object)?),
        "Node" => {
            let node = inquiry::view(object)?;
            let reported = node::explain(inquiry, &node, true);
            node::confirm(inquiry, &node.metadata.name, node.is_ready(), reported).await?;
            degradation::explain_node(inquiry, &node.metadata.name).await
        }
        "Gateway" => {
            let gateway = inquiry::view(object)?;
            let reported = kinds::explain_conditions(inquiry, resource.kind, &gateway);
            certificates::check_listeners(inquiry, &gateway, |_| true).await?;
            reported
        }
        "Machine" => {
            let machine = inquiry::view(object)?;
            let reported = node::explain_machine(inquiry, &machine);
            let is_ready = node::is_machine_ready(&machine);
            node::confirm(inquiry, &machine.metadata.name, is_ready, reported).await
        }
        _ => kinds::explain_conditions(inquiry, resource.kind, &inquiry::view(object)?),
    }
}
