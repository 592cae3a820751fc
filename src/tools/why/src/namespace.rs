//! Why a namespace does not finish terminating, or what in it does not work.

use kontiki_api::catalogue::{self, known};
use kontiki_api::core_v1::{ConditionStatus, NamespaceConditionType};
use kontiki_api::{conditions, interned};
use kontiki_json::Value;
use kontiki_model::apps_v1::Deployment;
use kontiki_model::batch_v1::Job;
use kontiki_model::core_v1::Service;
use kontiki_networkpolicy::verdict::ConnectionSource;
use kontiki_reconcile::OwnershipView;
use kontiki_reconcile::views::NamespaceView;

use crate::inquiry::{self, Finding, Inquiry, Outcome};
use crate::objects::{Object, Pod};
use crate::{dispatch, kinds, pod};

const GATEWAY_API: &str = "gateway.networking.k8s.io/v1";
/// What is checked in an active namespace. The faults of earlier kinds cause those of later ones.
const CONTENT: [(&str, &str, &str); 9] = [
    ("apps", "v1", "deployments"),
    ("apps", "v1", "statefulsets"),
    ("apps", "v1", "daemonsets"),
    ("batch", "v1", "cronjobs"),
    ("batch", "v1", "jobs"),
    ("", "v1", "pods"),
    ("", "v1", "services"),
    ("networking.k8s.io", "v1", "ingresses"),
    ("autoscaling", "v2", "horizontalpodautoscalers"),
];

pub(crate) async fn explain(inquiry: &mut Inquiry, namespace: &Value) -> Outcome {
    let namespace: NamespaceView = inquiry::view(namespace)?;
    let name = &namespace.metadata.name;
    // The content has to go before the namespace's own finalizers matter.
    let own_finalizer = inquiry.enter("Namespace", &namespace.metadata, "is active");
    if !namespace.metadata.is_deleting() {
        return explain_content(inquiry, name).await;
    }
    let message = |kind: NamespaceConditionType| {
        conditions::find(&namespace.status.conditions, kind)
            .filter(|c| c.status == ConditionStatus::True)
            .map(|c| c.message.as_str())
    };
    let remaining = message(NamespaceConditionType::NamespaceContentRemaining)
        .and_then(|text| text.split_once(": "));
    for group_resource in remaining
        .into_iter()
        .flat_map(|(_, list)| list.split(", "))
        .filter_map(|part| part.split(' ').next())
    {
        let Some(resource) = kinds::find(inquiry, group_resource).await? else {
            continue;
        };
        for object in inquiry.list::<OwnershipView>(resource, name, "").await? {
            inquiry.enter(resource.kind, &object.metadata, "exists")?;
            inquiry.chain.pop();
        }
    }
    let pods: Vec<Pod> = inquiry.list(known::pods(), name, "").await?;
    pod::explain_any(inquiry, &pods).await?;
    if let Some(text) = message(NamespaceConditionType::NamespaceDeletionDiscoveryFailure) {
        let remedy = "Repair or delete the APIService that `kubectl get apiservices` shows as not available.";
        return Err(Finding::cause(
            format!("an API that may have objects in the namespace does not answer: {text}"),
            remedy,
        ));
    }
    if let Some(text) = message(NamespaceConditionType::NamespaceDeletionContentFailure) {
        return Err(Finding::cause(
            format!("its content cannot be deleted: {text}"),
            "Correct or remove the webhook or policy that the message names.",
        ));
    }
    own_finalizer?;
    let mut finalizers = namespace.spec.finalizers.iter();
    match finalizers.find(|finalizer| *finalizer != "kubernetes") {
        Some(finalizer) => Err(Finding::cause(
            format!("the namespace stays until the finalizer {finalizer} is removed from its spec"),
            "Check the controller that has set it. If it is gone for good, remove the finalizer through the subresource finalize.",
        )),
        None => Err(Finding::waiting("its content is being deleted")),
    }
}

/// Explains the objects of a namespace until one has a cause; without one, returns the first other
/// finding.
async fn explain_content(inquiry: &mut Inquiry, namespace: &str) -> Outcome {
    let (length, mut first) = (inquiry.chain.len(), None);
    let mut suspended = Vec::new();
    let built_in = CONTENT.map(|(group, version, plural)| {
        catalogue::by_name(group, version, plural).expect("it is in the catalogue")
    });
    let gateway_api = [("gateways", "Gateway"), ("httproutes", "HTTPRoute")]
        .map(|(plural, kind)| interned::custom_resource(GATEWAY_API, plural, kind, true));
    for resource in built_in.into_iter().chain(gateway_api) {
        let plural = resource.plural;
        let objects = match gateway_api.contains(&resource) {
            true => inquiry.list_if_served(resource, namespace).await,
            false => inquiry.list::<Value>(resource, namespace, "").await?,
        };
        for object in objects {
            let view: Object = inquiry::view(&object)?;
            if plural == "cronjobs" && view.read::<Job>().spec().suspend().get() {
                suspended.push(view.metadata.name.clone());
            }
            if !is_expected_to_work(&view) {
                continue;
            }
            match dispatch::explain(inquiry, resource, &object, ConnectionSource::Any).await {
                Err(finding) if finding.is_cause() => return Err(finding),
                outcome => {
                    let links = inquiry.chain.split_off(length);
                    // A CronJob waits most of the time, and a policy is meant to restrict.
                    let is_usual =
                        |finding: &Finding| plural == "cronjobs" || finding.depends_on_client;
                    let finding = outcome.err().filter(|finding| !is_usual(finding));
                    first = first.or(finding.map(|finding| (links, finding)));
                }
            }
        }
    }
    if !suspended.is_empty() {
        let note = format!(
            "suspended CronJobs, which start no Jobs: {}",
            suspended.join(", ")
        );
        inquiry.notes.push(note);
    }
    first.map_or(Ok(()), |(links, finding)| {
        inquiry.chain.extend(links);
        Err(finding)
    })
}

/// False for what a user has turned off, lies outside of the cluster, or is explained with its
/// owner.
fn is_expected_to_work(object: &Object) -> bool {
    let owner = object.metadata.controller();
    let has_workload = owner.is_some_and(|o| {
        matches!(
            &*o.kind,
            "ReplicaSet" | "StatefulSet" | "DaemonSet" | "Job" | "CronJob"
        )
    });
    !has_workload
        && object
            .read::<Service>()
            .spec()
            .external_name()
            .get()
            .is_empty()
        && object.read::<Deployment>().spec().replicas().opt() != Some(0)
        && !object.read::<Job>().spec().suspend().get()
}
