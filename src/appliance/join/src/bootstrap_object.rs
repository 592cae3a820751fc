//! Creates and reconciles bootstrap objects: the API objects that a cluster has from its first
//! start.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use kontiki_api::Resource;
use kontiki_base::{Backoff, Tasks, error_chain};
use kontiki_json::Value;
use kontiki_reconcile::{Api, CallError, Client, PatchKind};

const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(200);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// When an object is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyMode {
    /// Once, before the cluster is marked as initialized. A deleted object is not created again.
    CreateOnce,
    /// Like [`ApplyMode::CreateOnce`], after all objects of that mode.
    CreateOnceLast,
    /// Whenever it is missing.
    EnsureExists,
    /// Whenever it is missing; this top-level field is also reset to the value of the running
    /// version.
    ReconcileField(&'static str),
}

/// An object that a cluster has from its first start.
#[derive(Clone, Debug)]
pub struct BootstrapObject {
    /// The object's resource.
    pub resource: &'static Resource,
    /// The object's namespace; empty for cluster-scoped resources.
    pub namespace: &'static str,
    /// The object.
    pub object: Value,
    /// When the object is written.
    pub mode: ApplyMode,
}

/// Applies the objects once in the background, with retries until the task group stops. `marker` is
/// the name of one of the objects: it is created after all [`ApplyMode::CreateOnce`] objects, and
/// its existence marks the cluster as initialized.
pub fn apply(
    objects: Vec<BootstrapObject>,
    marker: &'static str,
    api: &Arc<dyn Api>,
    tasks: &Tasks,
) {
    let client = Client::new(api.clone(), "kontiki");
    tasks.spawn_transient_until_cancelled("bootstrap-objects", async move {
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        loop {
            let applied = apply_all(&client, &objects, marker).await;
            match applied {
                Ok(()) => return,
                Err(e) => tracing::warn!(
                    error = error_chain(&e),
                    "the bootstrap objects are not applied yet, trying again"
                ),
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    });
}

async fn apply_all(
    client: &Client,
    objects: &[BootstrapObject],
    marker: &str,
) -> Result<(), CallError> {
    let (once, always): (Vec<_>, Vec<_>) = objects
        .iter()
        .partition(|o| matches!(o.mode, ApplyMode::CreateOnce | ApplyMode::CreateOnceLast));
    if !is_initialized(client, objects, marker).await? {
        let (first, last): (Vec<&BootstrapObject>, Vec<_>) = once
            .into_iter()
            .partition(|o| o.mode == ApplyMode::CreateOnce);
        try_join_all(first.into_iter().map(|o| apply_one(client, o))).await?;
        try_join_all(last.into_iter().map(|o| apply_one(client, o))).await?;
    }
    try_join_all(always.into_iter().map(|o| apply_one(client, o)))
        .await
        .map(drop)
}

async fn is_initialized(
    client: &Client,
    objects: &[BootstrapObject],
    marker: &str,
) -> Result<bool, CallError> {
    let marker = objects
        .iter()
        .find(|o| kontiki_api::object::name(&o.object) == marker)
        .expect("the marker is one of the objects");
    let name = kontiki_api::object::name(&marker.object);
    let found = client.get_opt::<Value>(marker.resource, marker.namespace, name);
    Ok(found.await?.is_some())
}

async fn apply_one(client: &Client, object: &BootstrapObject) -> Result<(), CallError> {
    match client
        .create(object.resource, object.namespace, &object.object)
        .await
    {
        Err(e) if e.is_already_exists() => {}
        other => return other.map(drop),
    }
    let ApplyMode::ReconcileField(field) = object.mode else {
        return Ok(());
    };
    let key = (object.namespace, kontiki_api::object::name(&object.object));
    let patch = Value::from_iter([(field, object.object[field].clone())]);
    client
        .patch(object.resource, key, "", PatchKind::Merge, &patch)
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use kontiki_api::catalogue::known;
    use kontiki_reconcile::fake::FakeApi;

    use super::*;
    use crate::kubeadm;

    const NAMESPACE: &str = "kube-system";
    const MARKER: &str = "kubeadm-config";

    fn configmap(name: &str, mode: ApplyMode) -> BootstrapObject {
        let metadata = json!({"name": name, "namespace": NAMESPACE});
        BootstrapObject {
            resource: known::configmaps(),
            namespace: NAMESPACE,
            object: json!({"metadata": metadata, "data": {"v": "2"}}),
            mode,
        }
    }

    #[tokio::test]
    async fn deleted_objects_stay_deleted_and_reconciled_fields_follow_the_version() {
        let api = FakeApi::default();
        let client = Client::new(api.api(), "test");
        let objects = [
            configmap("role", ApplyMode::CreateOnce),
            configmap("dns", ApplyMode::EnsureExists),
            configmap(MARKER, ApplyMode::ReconcileField("data")),
        ];
        let value = |name: &str| {
            let object = api.object(known::configmaps(), NAMESPACE, name);
            object.map(|o| o["data"]["v"].clone())
        };
        apply_all(&client, &objects, MARKER).await.expect("created");
        assert_eq!(value("role"), Some("2".into()));
        for name in ["dns", MARKER] {
            let mut older = configmap(name, ApplyMode::CreateOnce).object;
            older["data"]["v"] = "1".into();
            api.put(known::configmaps(), older);
        }
        api.remove(known::configmaps(), NAMESPACE, "role");
        apply_all(&client, &objects, MARKER).await.expect("applied");
        assert_eq!(value("role"), None);
        assert_eq!(value("dns"), Some("1".into()));
        assert_eq!(value(MARKER), Some("2".into()));
    }

    #[tokio::test]
    async fn cluster_info_becomes_readable_after_the_tokens_exist() {
        let api = FakeApi::default();
        let client = Client::new(api.api(), "test");
        let mut objects = kubeadm::objects(&kubeadm::tests::configuration(), "v1.36.2");
        objects.push(BootstrapObject {
            resource: known::secrets(),
            ..configmap("bootstrap-token-abcdef", ApplyMode::CreateOnce)
        });
        let bindings = kontiki_api::catalogue::by_name(crate::rbac::GROUP, "v1", "rolebindings");
        let bindings = bindings.expect("it is in the catalogue");
        let name = "kubeadm:bootstrap-signer-clusterinfo";
        let is_readable = || api.object(bindings, "kube-public", name).is_some();
        api.fail_when(|request| {
            (request.resource.plural == "secrets").then(|| CallError::Malformed("lost".into()))
        });
        apply_all(&client, &objects, MARKER)
            .await
            .expect_err("no token");
        assert!(!is_readable());
        api.fail_when(|_| None);
        apply_all(&client, &objects, MARKER).await.expect("created");
        assert!(is_readable());
        api.remove(bindings, "kube-public", name);
        apply_all(&client, &objects, MARKER).await.expect("applied");
        assert!(!is_readable());
    }
}
