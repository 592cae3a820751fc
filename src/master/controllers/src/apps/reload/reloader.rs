//! Finds installations of stakater/Reloader. One takes over the workloads that it may update, so a
//! team's own Reloader does not turn the controller off for other teams.

use kontiki_api::catalogue::known;
use kontiki_api::{Resource, model};
use kontiki_model::authorization_v1::SubjectAccessReview;
use kontiki_model::core_v1::PodTemplateSpec;
use kontiki_reconcile::{CallError, Client, Informer};

use crate::views::Deployment;

/// The index of the Deployments of Reloader. Its only value is the empty string.
const RELOADERS: &str = "reloaders";
const IMAGE: &str = "stakater/reloader";
/// Reloader's chart sets it, also for an image with another name.
const VARIABLE: &str = "RELOADER_DEPLOYMENT_NAME";
/// Only so many installations are checked, the oldest first.
const RELOADERS_MAX: usize = 32;

pub(super) fn add_indexer(deployments: &Informer<Deployment>) {
    deployments.add_indexer(RELOADERS, |deployment| {
        Vec::from_iter(service_account(deployment).map(|_| String::new()))
    });
}

/// The ServiceAccount of a Deployment that runs Reloader.
pub(super) fn service_account(deployment: &Deployment) -> Option<String> {
    let text = deployment.spec.template.as_deref()?.get();
    if deployment.replicas() == 0 || !text.contains(IMAGE) && !text.contains(VARIABLE) {
        return None;
    }
    let template = deployment.template();
    let spec = PodTemplateSpec::of(&template).spec();
    let is_reloader = spec.containers().iter().any(|container| {
        container.image().get().contains(IMAGE)
            || container.env().iter().any(|v| v.name().get() == VARIABLE)
    });
    let name = Some(spec.service_account_name().get()).filter(|name| !name.is_empty());
    is_reloader.then(|| name.unwrap_or("default").to_owned())
}

/// Whether a Reloader may update the objects of a resource in a namespace.
pub(super) async fn may_update(
    client: &Client,
    deployments: &Informer<Deployment>,
    resource: &Resource,
    namespace: &str,
) -> Result<bool, CallError> {
    let reviews = known::subjectaccessreviews();
    let mut reloaders = deployments.by_index(RELOADERS, "");
    reloaders.sort_by_cached_key(|d| d.metadata.creation_timestamp.clone());
    for reloader in reloaders.iter().take(RELOADERS_MAX) {
        let home = &reloader.metadata.namespace;
        let account = service_account(reloader).unwrap_or_default();
        let review = model!(authorization_v1::SubjectAccessReview, {
            "apiVersion": reviews.api_version(), "kind": reviews.kind,
            "spec": {
                "user": format!("system:serviceaccount:{home}:{account}"),
                "resourceAttributes": {
                    "namespace": namespace, "verb": "update",
                    "group": resource.group, "resource": resource.plural,
                },
            },
        });
        let answer = client.create(reviews, "", &review).await?;
        if SubjectAccessReview::of(&answer).status().allowed().get() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn reloader_is_known_by_its_image_or_its_variable_while_it_has_replicas() {
        let official = json!({"image": "ghcr.io/stakater/reloader:v1.4.14"});
        let mirrored = json!({"image": "example.com/tool", "env": [{"name": VARIABLE}]});
        let other = json!({"image": "prometheus-config-reloader", "args": [IMAGE]});
        for (container, replicas, expected) in [
            (&official, 1, Some("account")),
            (&mirrored, 2, Some("account")),
            (&official, 0, None),
            (&other, 1, None),
        ] {
            let pod = json!({"serviceAccountName": "account", "containers": [container]});
            let spec = json!({"replicas": replicas, "template": {"spec": pod}});
            let deployment = kontiki_json::from_value(json!({"metadata": {}, "spec": spec}));
            assert_eq!(service_account(&deployment.unwrap()).as_deref(), expected);
        }
    }
}
