//! What must hold at every step. The checks compare with the truth of the model, not with reports.

use kontiki_api::conditions::{self, Condition};
use kontiki_cluster::{RevocationObject, SKIP_ANNOTATION, is_older};

use super::cas::Cas;
use super::world::{Checked, Effect, Lie, OWN_OPTION, World};
use crate::record::{ClusterState, Record};

/// The time in which a leader notices that a node does not work. Probe pods take the longest.
const DETECTION_SECONDS: u64 = 240;
const MESSAGE_BYTES_MAX: usize = 32 * 1024;

macro_rules! ensure {
    ($holds:expr, $($violation:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(format!($($violation)+));
        }
    };
}

fn is_good(state: &ClusterState) -> bool {
    Effect::all_of(&state.version, &state.settings).is_empty()
}

impl World {
    pub(super) fn check_revision(&mut self) -> Checked {
        let revision = self.store.revision;
        let seen = std::mem::replace(&mut self.history.revision_max, revision);
        ensure!(
            revision > seen,
            "the revision goes back from {seen} to {revision}"
        );
        Ok(())
    }

    pub(super) fn check_state(&mut self) -> Checked {
        self.check_revision()?;
        let stored = Vec::from_iter(
            self.store
                .revocations
                .values()
                .map(RevocationObject::revocation),
        );
        ensure!(
            self.history.revoked.iter().all(|r| stored.contains(r)),
            "a revoked user is let in again"
        );
        let cas = Cas::of(&self.store.record.current.keys);
        ensure!(
            !self.history.retired.iter().any(|old| cas.trusts(old)),
            "a retired CA is trusted again"
        );
        let all = &self.store.config.status.conditions;
        let is_healthy = conditions::is_true(all, "Healthy");
        if self.history.are_images_lost && self.term.is_some() {
            ensure!(
                all.iter().any(|c| c.message.contains("shop:1")),
                "pushed images are gone without a word"
            );
        }
        for index in 0..self.hosts.len() {
            let faults = self.faults_of(index);
            let host = &mut self.hosts[index];
            let object = self.store.machines.get(&host.name);
            let is_broken = !faults.is_empty() && object.is_some_and(|m| !m.metadata.is_deleting());
            host.broken_since = is_broken.then(|| host.broken_since.unwrap_or(self.now));
            let host = &self.hosts[index];
            if let Some((since, term)) = host.broken_since.zip(self.term.as_ref()) {
                ensure!(
                    !is_healthy || self.now < since.max(term.since) + DETECTION_SECONDS,
                    "the cluster is Healthy, but {faults:?} fail on {}",
                    host.name
                );
            }
            if host.is_online() && !host.may_be_locked_out && host.lie.is_none() {
                for &master in &self.store.members {
                    ensure!(
                        !self.hosts[master].is_online() || self.authenticates(index, master),
                        "{} and {} do not accept each other's certificates",
                        host.name,
                        self.hosts[master].name
                    );
                }
            }
        }
        Ok(())
    }

    pub(super) fn check_messages(all: &[Condition]) -> Checked {
        for Condition { kind, message, .. } in all {
            ensure!(
                message.len() <= MESSAGE_BYTES_MAX,
                "the condition {kind} has {} bytes",
                message.len()
            );
            ensure!(
                !message.contains('\x1b'),
                "the condition {kind} has an escape sequence"
            );
        }
        Ok(())
    }

    pub(super) fn check_destruction(&self, name: &str) -> Checked {
        ensure!(
            self.history.asked_removals.contains(name),
            "{name} is removed unasked"
        );
        Ok(())
    }

    pub(super) fn check_program(&self, index: usize, program: &str) -> Checked {
        let host = &self.hosts[index];
        let finalized = &self.store.record.finalized;
        ensure!(
            !host.is_master || !is_older(program, finalized),
            "{} crashes in a loop: it starts {program}, and the store needs {finalized}",
            host.name
        );
        Ok(())
    }

    /// After a machine has stopped for an assignment.
    pub(super) fn check_restart(&self, index: usize, from: &str, to: &str) -> Checked {
        let host = &self.hosts[index];
        ensure!(
            from == to || host.disk.installed == to || host.disk.staged.contains(to),
            "{} restarts for {to}, which it does not have",
            host.name
        );
        let is_upgrade = is_older(from, to) && is_older(&self.store.record.current.version, to);
        ensure!(
            !is_upgrade || host.lie.is_some() || self.history.asked_versions.contains(to),
            "{} upgrades to {to} unasked",
            host.name
        );
        // With fewer than three masters, every restart interrupts the API.
        ensure!(
            self.leader.is_some()
                || self.store.members.len() < 3
                || self.history.disturbed_at >= host.assigned_at,
            "the restart of {} costs the quorum",
            host.name
        );
        Ok(())
    }

    /// Judges how a rollout ends.
    pub(super) fn check_record(&mut self, new: &Record) -> Checked {
        let old = self.store.record.clone();
        ensure!(
            !is_older(&new.finalized, &old.finalized),
            "the cluster version goes back"
        );
        let Some(target) = old.rollout.as_ref().map(|r| &r.target) else {
            if old.baseline.is_none() {
                self.history.rollout_began_at = self.now;
            }
            return Ok(());
        };
        if new.rollout.is_some() {
            return Ok(());
        }
        let began = self.history.rollout_began_at;
        let has_bad_options = self
            .store
            .machines
            .values()
            .any(|m| Effect::of(m.spec.options.value(&OWN_OPTION)) != Effect::Good);
        let is_undisturbed =
            self.history.disturbed_until < began && is_good(&old.current) && !has_bad_options;
        let kind = match () {
            () if old.is_rotating() => "phase of a rotation",
            () if target.version != old.current.version => "release",
            () => "setting",
        };
        let quality = if is_good(target) { "good" } else { "bad" };
        if new.attempt == old.attempt {
            self.count(format_args!("outcome: a {quality} {kind} is complete"));
            let has_pressure = self.hosts.iter().any(|h| h.pressure_until > began);
            ensure!(
                is_good(target) || !is_undisturbed || has_pressure,
                "a harmful {kind} has passed the gate"
            );
            let cas = Cas::of(&target.keys);
            let retired = self.history.stolen.take_if(|stolen| !cas.trusts(stolen));
            self.history.retired.extend(retired);
            return Ok(());
        }
        let message = match old.is_rotating() {
            true => new
                .rotation
                .as_ref()
                .and_then(|r| Some(&r.failure.as_ref()?.1)),
            false => new.failure.as_ref().map(|f| &f.message),
        };
        let Some(message) = message else {
            return Ok(());
        };
        self.count(format_args!("outcome: a {quality} {kind} is undone"));
        if is_good(target) && is_undisturbed {
            let blamed = self.hosts.iter().find(|h| message.contains(&h.name));
            let Some(host) = blamed.filter(|h| h.lie.is_some() || h.pressure_until > began) else {
                return Err(format!(
                    "a good change is undone without a cause: {message}"
                ));
            };
            if !host.is_master {
                let is_stolen =
                    old.is_rotating() && old.rotation.as_ref().is_some_and(|r| r.is_stolen);
                let is_changed =
                    kind != "setting" || target.worker_profile != old.current.worker_profile;
                let others = Vec::from_iter(
                    self.living()
                        .into_iter()
                        .map(|i| &self.hosts[i])
                        .filter(|h| !h.is_master && h.name != host.name),
                );
                let is_contradicted = (host.lie.is_none() || !others.is_empty())
                    && others
                        .iter()
                        .all(|h| h.lie.is_none() && h.pressure_until <= began);
                let is_invented =
                    host.lie == Some(Lie::InventedCheck) && message.contains("Unknown");
                ensure!(
                    !is_stolen && !is_invented && (is_changed || !is_contradicted),
                    "one worker has a veto: {message}"
                );
                ensure!(
                    message.contains(SKIP_ANNOTATION),
                    "no way to go on is named: {message}"
                );
            }
        }
        Ok(())
    }
}
