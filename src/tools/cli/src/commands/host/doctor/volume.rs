//! The step of the acceptance test in which one pod writes to a volume and another reads it.

use anyhow::{Context, Result};
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_api::well_known::DEFAULT_STORAGE_CLASS_ANNOTATIONS;
use kontiki_installation::checks::{Found, warning};
use kontiki_reconcile::ListParams;
use kontiki_reconcile::volumes::PersistentVolume;

use super::requests::Server;
use super::sandbox::{Named, Sandbox, TestPod, volumes};

const CLAIM: &str = "data";
const WRITE: &str = r#"echo "$TOKEN" > /data/token; busybox sync /data/token"#;
const READ: &str = r#"
    busybox grep -qx "$TOKEN" /data/token || { echo "the written data is not there"; exit 1; }
    busybox rm /data/token"#;

pub(super) async fn test(sandbox: &Sandbox, servers: &[Server]) -> Result<Found> {
    let api = &sandbox.api;
    let classes: Vec<Named> = (api.list(known::storageclasses(), ListParams::default())).await?;
    let defaults = classes.into_iter().map(|c| c.metadata).filter(|class| {
        let is_true = |key: &&str| class.annotations.get(*key).is_some_and(|v| v == "true");
        DEFAULT_STORAGE_CLASS_ANNOTATIONS.iter().any(is_true)
    });
    // Of several defaults, the newest counts.
    let Some(class) = defaults.max_by_key(|class| class.creation_timestamp.clone()) else {
        return Ok(warning("not run: no StorageClass is the default"));
    };
    let is_available = |volume: &PersistentVolume| {
        volume.spec.storage_class_name == class.name && volume.spec.claim_ref.is_none()
    };
    if let Some(volume) = volumes(api).await?.into_iter().find(is_available) {
        let name = volume.metadata.name;
        return Ok(warning(format!(
            "not run: the claim would take your available volume {name}"
        )));
    }
    let claim = model!(core_v1::PersistentVolumeClaim, {
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": CLAIM},
        "spec": {
            "storageClassName": class.name, "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "1Gi"}},
        },
    });
    let created = api.create(known::persistentvolumeclaims(), &sandbox.namespace, &claim);
    created.await.context("cannot create the claim")?;
    for (name, script) in [("writer", WRITE), ("reader", READ)] {
        let pod = TestPod {
            name: name.to_owned(),
            nodes: servers.iter().map(|server| &*server.node).collect(),
            script,
            claim: Some(CLAIM),
            ..TestPod::default()
        };
        let ran = sandbox.run_pod(&pod).await;
        ran.with_context(|| format!("the {name}"))?;
    }
    Ok(Ok(format!(
        "a pod has read what another wrote to a claim of the class {}",
        class.name
    )))
}
