//! The operations that need only the API: settings, releases, CAs and revocations.

use std::path::Path;

use anyhow::{Result, ensure};
use kontiki_base::Architecture;
use kontiki_json::{Value, json};
use kontiki_machine::release::{PROGRAM_FILE, program_version};

use super::cluster::{Cluster, Completion, retry, text};
use crate::process;
use crate::workload::MasterAddress;

/// How `kontiki upgrade` ends beside other changes. The end of the round judges what they leave.
pub(super) const UPGRADE_REFUSALS: [&str; 7] = [
    "is finalized when this is resolved",
    "can be finalized when",
    "RolledBack:",
    "Blocked:",
    "was changed meanwhile",
    "is under way; wait for it",
    "finalized at",
];

pub(super) fn set_max_pods(cluster: &Cluster<'_>, choice: usize) -> Result<()> {
    let max_pods = 30 + choice % 70;
    cluster.expected.lock().max_pods = Some(max_pods);
    cluster.patch_spec(&json!({"kubelet": {"maxPods": max_pods}}))
}

pub(super) fn set_harmful(cluster: &Cluster<'_>, choice: usize) -> Result<()> {
    let all = [
        json!({"proxy": {"mode": "none"}}),
        json!({"kubelet": {
            "evictionSoft": {"memory.available": "500Gi"},
            "evictionSoftGracePeriod": {"memory.available": "1m"},
        }}),
        json!({"scheduler": {"configuration": {
            "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
            "profiles": [{"schedulerName": "batch"}],
        }}}),
    ];
    cluster.patch_spec(&all[choice % all.len()])
}

pub(super) fn is_harmful(spec: &Value) -> bool {
    text(&spec["proxy"]["mode"]) == "none"
        || !spec["kubelet"]["evictionSoft"].is_null()
        || !spec["scheduler"]["configuration"].is_null()
}

pub(super) fn remove_harmful(cluster: &Cluster<'_>) -> Result<()> {
    let options = json!({"evictionSoft": null, "evictionSoftGracePeriod": null});
    cluster.patch_spec(&json!({"proxy": null, "kubelet": options, "scheduler": null}))
}

pub(super) fn push_release(cluster: &Cluster<'_>, version: &str) -> Result<()> {
    if version == program_version() {
        return Ok(());
    }
    let line = format!("upgrade push {}", cluster.path(version).display());
    retry(&line, || cluster.kontiki(&line)).map(drop)
}

pub(super) fn upgrade(cluster: &Cluster<'_>) -> Result<Completion> {
    let version = {
        let mut expected = cluster.expected.lock();
        expected.releases_made += 1;
        let number = expected.releases_made;
        expected.version_max = format!("9.{}.{}", number / 10, number % 10);
        expected.version_max.clone()
    };
    let dir = cluster.path(&version);
    std::fs::create_dir(&dir)?;
    let program = dir.join(PROGRAM_FILE);
    kontiki_vm::copy_with_version(cluster.lab.program(), &version, &program)?;
    kontiki_vm::sign_release(&dir, Architecture::CURRENT, &version, &[program])?;
    cluster.follow(
        &format!("upgrade apply {}", dir.display()),
        &UPGRADE_REFUSALS,
    )
}

/// Upgrades, unless an upgrade is asked for that is not finalized.
fn ensure_upgrade(cluster: &Cluster<'_>) -> Result<Completion> {
    let config = cluster.config()?;
    if config["spec"]["version"] == config["status"]["finalizedVersion"] {
        upgrade(cluster)
    } else {
        Ok(Completion::Done)
    }
}

pub(super) fn roll_back(cluster: &Cluster<'_>) -> Result<Completion> {
    ensure_upgrade(cluster)?;
    cluster.follow("upgrade rollback", &UPGRADE_REFUSALS)
}

pub(super) fn finalize(cluster: &Cluster<'_>) -> Result<Completion> {
    ensure_upgrade(cluster)?;
    let config = cluster.config()?;
    // During an upgrade, the command would only finalize the release before it again.
    if config["spec"]["version"] != config["status"]["version"] {
        let end = cluster.follow("upgrade status --wait", &UPGRADE_REFUSALS)?;
        if end != Completion::Done {
            return Ok(end);
        }
    }
    cluster.follow("upgrade finalize --yes", &UPGRADE_REFUSALS)
}

fn has_old_ca(cluster: &Cluster<'_>) -> Result<bool> {
    Ok(text(&cluster.config()?["status"]["ca"]["phase"]) == "Issuing")
}

/// Retires the old CA if there is one, and otherwise lets a new one issue.
pub(super) fn advance_rotation(cluster: &Cluster<'_>) -> Result<Completion> {
    const IN_USE: &str = "the old CA is still used by";
    // The answer to an earlier attempt was lost.
    const RETIRED: &str = "there is no old CA to retire";
    const ROTATED: &str = "no CA was replaced";
    if !has_old_ca(cluster)? {
        return cluster.follow("certs rotate-ca", &[ROTATED]);
    }
    // A rotation that was interrupted has not done that.
    retry("the kubeconfig is renewed", || {
        cluster.kontiki("kubeconfig renew")
    })?;
    let end = cluster.follow("certs rotate-ca --retire", &[IN_USE, RETIRED])?;
    if end != Completion::Refused(IN_USE) {
        return Ok(end);
    }
    cluster.record("remedy: --retire --force");
    cluster.follow("certs rotate-ca --retire --force --yes", &[RETIRED])
}

pub(super) fn rotate_ca(cluster: &Cluster<'_>) -> Result<Completion> {
    let _rotation = cluster.rotation.lock();
    if has_old_ca(cluster)? {
        advance_rotation(cluster)?;
    }
    advance_rotation(cluster)
}

pub(super) fn retire_ca(cluster: &Cluster<'_>) -> Result<Completion> {
    let _rotation = cluster.rotation.lock();
    if !has_old_ca(cluster)? {
        advance_rotation(cluster)?;
    }
    advance_rotation(cluster)
}

pub(super) fn replace_stolen_ca(cluster: &Cluster<'_>) -> Result<Completion> {
    let _rotation = cluster.rotation.lock();
    let stolen = cluster.path(&cluster.new_name("stolen"));
    std::fs::copy(cluster.admin.kubeconfig(), &stolen)?;
    let end = cluster.follow("certs rotate-ca --stolen --yes", &[])?;
    if end == Completion::Done {
        cluster.expected.lock().revoked_kubeconfigs.push(stolen);
    }
    Ok(end)
}

/// Whether a master accepts the certificate of a kubeconfig, whichever CAs that file trusts.
pub(super) fn has_access(kubeconfig: &Path, master: &MasterAddress) -> bool {
    let line = format!(
        "get --raw /api/v1/namespaces --request-timeout=5s --insecure-skip-tls-verify --kubeconfig={} --server={}",
        kubeconfig.display(),
        master.server
    );
    process::run("kubectl", &Vec::from_iter(line.split(' '))).is_ok()
}

pub(super) fn revoke(cluster: &Cluster<'_>) -> Result<()> {
    let user = cluster.new_name("user");
    let path = cluster.path(&user);
    retry("a new administrator has access", || {
        let line = format!("kubeconfig create {user} --group kubeadm:cluster-admins");
        std::fs::write(&path, cluster.kontiki(&line)?)?;
        let is_accepted = cluster.masters.iter().any(|m| has_access(&path, m));
        ensure!(is_accepted, "no master accepts {user}");
        Ok(())
    })?;
    let line = format!("certs revoke {user}");
    retry(&line, || cluster.kontiki(&line))?;
    cluster.expected.lock().revoked_kubeconfigs.push(path);
    Ok(())
}
