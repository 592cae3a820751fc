//! Why a namespace does not finish terminating.

use kontiki_api::catalogue::{self, known};
use kontiki_api::core_v1::{ConditionStatus, NamespaceConditionType};
use kontiki_api::{Resource, conditions, interned};
use kontiki_model::apiextensions_v1::CustomResourceDefinition;
use kontiki_reconcile::OwnershipView;
use kontiki_reconcile::views::NamespaceView;

use crate::inquiry::{Finding, Inquiry, Outcome, resource};
use crate::objects::{Object, Pod};
use crate::pod;

pub(crate) async fn explain(inquiry: &mut Inquiry, namespace: &NamespaceView) -> Outcome {
    let name = &namespace.metadata.name;
    // The content has to go before the namespace's own finalizers matter.
    let own_finalizer = inquiry.enter("Namespace", &namespace.metadata, "is active");
    if !namespace.metadata.is_deleting() {
        return Ok(());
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
        let Some(resource) = find_resource(inquiry, group_resource).await? else {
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

/// The resource with a name such as `pods.` or `widgets.example.com`.
async fn find_resource(inquiry: &Inquiry, name: &str) -> Outcome<Option<&'static Resource>> {
    let (plural, group) = name.split_once('.').unwrap_or((name, ""));
    if let Some(built_in) = catalogue::all()
        .iter()
        .find(|r| (r.plural, r.group) == (plural, group))
    {
        return Ok(Some(built_in));
    }
    let definitions = resource("apiextensions.k8s.io", "customresourcedefinitions");
    let definition: Option<Object> = inquiry.get(definitions, "", name).await?;
    Ok(definition.and_then(|definition| {
        let spec = definition.read::<CustomResourceDefinition>().spec();
        let version = spec.versions().find(|v| v.served().get()).present()?;
        Some(interned::custom_resource(
            &format!("{group}/{}", version.name().get()),
            plural,
            spec.names().kind().get(),
            true,
        ))
    }))
}
