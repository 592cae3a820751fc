//! Saves and restores snapshots, together with what is expected of them.

use anyhow::{Result, ensure};
use rustix::process::Signal;

use super::cluster::{Cluster, Expected, SavedSnapshot, retry, text};
use super::deck::Operation;
use super::{invariants, machines};
use crate::process;

const RECOVERY_FILE: &str = "snapshot recovery-file";

pub(super) fn save(cluster: &Cluster<'_>, choice: usize) -> Result<()> {
    let version = || {
        cluster
            .config()
            .map(|c| text(&c["status"]["version"]).to_owned())
    };
    let snapshot = retry("a snapshot is saved", || {
        let path = cluster.path(&cluster.new_name("snapshot"));
        let writes = cluster.expected.lock().writes.clone();
        let version_before = version()?;
        let key = cluster.kontiki(RECOVERY_FILE)?;
        let script = format!("kontiki snapshot save {}", path.display());
        cluster.trace(&cluster.on_node(cluster.master(choice), &script)?);
        ensure!(
            key == cluster.kontiki(RECOVERY_FILE)?,
            "the key was replaced"
        );
        std::fs::write(path.with_extension("key"), key)?;
        Ok(SavedSnapshot {
            path,
            writes,
            version_max: version_before.max(version()?),
        })
    })?;
    cluster.snapshots.lock().push(snapshot);
    Ok(())
}

/// Keeps the snapshot that the leader took before the upgrade of a round, if its content is known.
pub(super) fn keep_that_of_upgrade(
    cluster: &Cluster<'_>,
    before: &Expected,
    round: &[Operation],
) -> Result<()> {
    let after = cluster.expected.lock().clone();
    if after.releases_made != before.releases_made + 1
        || after.version_max <= before.version_max
        || round
            .iter()
            .any(|o| o.replaces_machines() || *o == Operation::StolenCa)
    {
        return Ok(());
    }
    let config = cluster.config()?;
    let source = text(&config["status"]["snapshot"]);
    let path = cluster.path(&cluster.new_name("before-upgrade"));
    let script = format!(
        "cd /var/lib/kontiki/snapshots; cp {source} {}",
        path.display()
    );
    // Later snapshots may have displaced it.
    if cluster
        .masters
        .iter()
        .any(|m| cluster.on_node(&m.name, &script).is_ok())
    {
        let key = retry(RECOVERY_FILE, || cluster.kontiki(RECOVERY_FILE))?;
        std::fs::write(path.with_extension("key"), key)?;
        cluster.snapshots.lock().push(SavedSnapshot {
            path,
            writes: before.writes.clone(),
            version_max: before.version_max.clone(),
        });
        cluster.record("snapshots of upgrades kept");
    }
    Ok(())
}

pub(super) fn restore(cluster: &Cluster<'_>, choice: usize, round: &[Operation]) -> Result<()> {
    let all = cluster.snapshots.lock().clone();
    let snapshot = &all[choice / cluster.masters.len() % all.len()];
    let master = cluster.master(choice);
    // A master keeps only the revocations that have reached it.
    invariants::check_revocations(cluster)?;
    let lab = cluster.lab.lab();
    let init = lab.init_pid_on_host(master)?;
    let names = cluster.masters.iter().map(|m| m.name.clone());
    let others = Vec::from_iter(names.filter(|name| name != master));
    cluster.trace(&format!("{master} restores {}", snapshot.path.display()));
    lab.kill(&others)?;
    let script = format!(
        "kill $(cat /run/kontiki/kontiki.pid) || true; sleep 1
        kontiki snapshot restore {0} --replace-store --recovery-file {0}.key",
        snapshot.path.display()
    );
    // The init process would start the master again after a second.
    process::signal(init, Signal::STOP)?;
    let output = retry("the snapshot is restored", || {
        cluster.on_node(master, &script)
    });
    process::signal(init, Signal::CONT)?;
    cluster.trace(&output?);
    {
        let mut expected = cluster.expected.lock();
        expected.writes.clone_from(&snapshot.writes);
        expected.version_max.clone_from(&snapshot.version_max);
        expected.max_pods = None;
    }
    cluster.kubectl("get --raw /readyz")?;
    invariants::write(cluster)?;
    // After a stolen CA, the leader deletes all tokens once more. It reports only after that.
    retry("the leader reports", || {
        ensure!(
            !cluster.config()?["status"]["conditions"].is_null(),
            "there are no conditions"
        );
        Ok(())
    })?;
    others
        .iter()
        .try_for_each(|other| machines::join(cluster, other, round))
}
