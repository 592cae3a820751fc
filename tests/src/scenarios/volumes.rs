//! Backs up, moves and restores the local volumes of a lab through the API, for tests and
//! benchmarks. Claims are in the namespace `default`.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use kontiki_api::local_volumes::NODE_ANNOTATION;
use kontiki_api::object::text;
use kontiki_json::{Value, json};

use crate::lab::{READY_DEADLINE, TestLab};
use crate::wait::{self, Observer};

const COPIES_ANNOTATION: &str = "kontiki.dev/local-volume-copies";

/// The PersistentVolume of a claim, at one moment.
#[derive(Clone, Debug)]
pub struct Volume {
    /// Its name.
    pub name: String,
    /// The node that has its directory.
    pub node: String,
    /// The leader's record of its backups and its standby.
    pub copies: Value,
}

impl Volume {
    /// Reads the volume of a claim.
    ///
    /// # Errors
    /// The claim is not bound.
    pub fn of(api: &Observer<'_>, claim: &str) -> Result<Volume> {
        let claim = api.object("pvc", claim)?;
        let name = text(&claim, &["spec", "volumeName"]);
        ensure!(!name.is_empty(), "the claim is not bound");
        let volume = api.object("pv", name)?;
        let annotation = |key| text(&volume, &["metadata", "annotations", key]);
        Ok(Volume {
            name: name.to_owned(),
            node: annotation(NODE_ANNOTATION).to_owned(),
            copies: serde_json::from_str(annotation(COPIES_ANNOTATION)).unwrap_or_default(),
        })
    }

    /// The path by which the lab's host reaches its directory.
    ///
    /// # Errors
    /// Its node is off.
    pub fn directory(&self, lab: &TestLab) -> Result<PathBuf> {
        Ok(volumes_root(lab, &self.node)?.join(&self.name))
    }
}

/// The path by which the lab's host reaches the directory of a node's volumes.
///
/// # Errors
/// The node is off.
pub fn volumes_root(lab: &TestLab, node: &str) -> Result<PathBuf> {
    let pid = lab.lab().init_pid_on_host(node)?;
    Ok(format!("/proc/{pid}/root/var/lib/kontiki/local-volumes").into())
}

/// Creates or changes the objects of a manifest, as soon as their kinds are served.
///
/// # Errors
/// They are refused.
pub fn apply(lab: &TestLab, manifest: &str) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, manifest)?;
    let path = file.path().to_string_lossy();
    wait::until("the manifest is applied", READY_DEADLINE, || {
        lab.kubectl(&["apply", "--validate=false", "-f", &path])
            .map(drop)
    })
}

/// Creates a VolumeBackup, a VolumeMove or a VolumeRestore, and returns its final status.
///
/// # Errors
/// It fails, or does not end in time.
pub fn operate(lab: &TestLab, kind: &str, spec: &Value, deadline: Duration) -> Result<Value> {
    static OPERATIONS: AtomicUsize = AtomicUsize::new(1);
    let name = format!("operation-{}", OPERATIONS.fetch_add(1, Ordering::Relaxed));
    let object = json!({
        "apiVersion": "kontiki.dev/v1", "kind": kind, "metadata": {"name": name}, "spec": spec,
    });
    apply(lab, &object.to_string())?;
    let what = format!("the {kind} {spec} ends");
    let status = lab.observer().until(&what, deadline, |api| {
        let status = api.object(kind, &name)?["status"].take();
        let has_ended = matches!(text(&status, &["phase"]), "Succeeded" | "Failed");
        ensure!(has_ended, "{status}");
        Ok(status)
    })?;
    ensure!(status["phase"] == "Succeeded", "{kind} {spec}: {status}");
    Ok(status)
}

/// Imports the archive of an image on a node.
///
/// # Errors
/// The node does not run.
pub fn import_image(lab: &TestLab, node: &str, archive: &str) -> Result<()> {
    let import = [node, "--", "/proc/1/exe", "image", "import", archive];
    let imported = lab.run_subcommand("exec", &import);
    imported.map(drop).with_context(|| node.to_owned())
}

/// An error, followed by the objects, the Events and the logs that may explain it.
pub fn with_state(lab: &TestLab, error: &anyhow::Error) -> anyhow::Error {
    let kinds = "nodes,pods,pvc,volumebackups,volumemoves,volumerestores,events";
    let details = "jsonpath={.items[*].metadata.annotations} {.items[*].status.conditions}";
    let get = |kinds, format| (lab.kubectl(&["get", kinds, "-o", format])).unwrap_or_default();
    let (table, details) = (get(kinds, "wide"), get("pv,pvc", details));
    anyhow!("{error:#}\n{table}\n{details}\n{}", lab.logs())
}
