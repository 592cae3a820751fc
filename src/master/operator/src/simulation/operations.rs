//! What administrators and faults do to the cluster.

use std::rc::Rc;
use std::sync::Arc;

use kontiki_cluster::{ClusterConfig, REMOVE_ANNOTATION, RETRY_ANNOTATION, admission, is_older};
use kontiki_config::Settings;
use kontiki_json::{from_value, json};
use kontiki_pki::RevocationList;
use kontiki_raft::Revision;
use kontiki_raft::backup::first_revision;
use kontiki_schema::patch::merge;
use kontiki_updater::epoch::choose_release;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::cas::Cas;
use super::world::{
    Checked, Disk, Effect, Lie, MASTER_SETTING, OWN_OPTION, Power, SHARED_SETTING, World,
};
use crate::epoch::{self, MasterMemory, ObjectPatch, RestoredStore};
use crate::record::RotationRequest;

#[derive(Clone, Copy, Debug)]
enum Operation {
    Settings,
    OwnOptions,
    Upgrade,
    Rollback,
    Finalize,
    Pause,
    Resume,
    Rotate,
    Retire,
    RotateStolen,
    Revoke,
    Snapshot,
    Restore,
    RestoreOnEmptyDisk,
    Join,
    Replace,
    Remove,
    DeleteWithoutIntent,
    Absence,
    Loss,
    Crash,
    CrashWithinPlan,
    StaleView,
    DiskPressure,
    FailingEvictions,
    Lie,
    Wipe,
}

/// Operations that are seldom possible weigh more.
const WEIGHTS: &[(Operation, u32)] = &[
    (Operation::Settings, 4),
    (Operation::OwnOptions, 1),
    (Operation::Upgrade, 4),
    (Operation::Rollback, 5),
    (Operation::Finalize, 12),
    (Operation::Pause, 1),
    (Operation::Resume, 1),
    (Operation::Rotate, 2),
    (Operation::Retire, 12),
    (Operation::RotateStolen, 1),
    (Operation::Revoke, 1),
    (Operation::Snapshot, 2),
    (Operation::Restore, 8),
    (Operation::RestoreOnEmptyDisk, 1),
    (Operation::Join, 1),
    (Operation::Replace, 1),
    (Operation::Remove, 1),
    (Operation::DeleteWithoutIntent, 1),
    (Operation::Absence, 2),
    (Operation::Loss, 1),
    (Operation::Crash, 1),
    (Operation::CrashWithinPlan, 1),
    (Operation::StaleView, 1),
    (Operation::DiskPressure, 1),
    (Operation::FailingEvictions, 1),
    (Operation::Lie, 3),
    // It stays the last: see `World::wipes`.
    (Operation::Wipe, 2),
];

impl World {
    /// Draws operations until one is possible.
    pub(super) fn operate(&mut self) -> Checked {
        self.changed_at = self.now;
        let weights = &WEIGHTS[..WEIGHTS.len() - usize::from(!self.wipes)];
        loop {
            let (operation, _) = *weights.choose_weighted(&mut self.rng, |w| w.1).unwrap();
            let index = self.pick(&self.living());
            if self.attempt(operation, index)? {
                self.count(format_args!("operation: {operation:?}"));
                self.trace(format_args!("  at {}", self.hosts[index].name));
                return Ok(());
            }
        }
    }

    fn attempt(&mut self, operation: Operation, index: usize) -> Checked<bool> {
        let effect = if self.rng.random() {
            Effect::Good
        } else {
            self.pick(&Effect::ALL)
        };
        let serial = self.next_serial();
        let value = serial * 10 + effect as u64;
        let seconds = self.pick(&[10, 60, 200, 600]);
        let config = self.store.config.clone();
        let status = &config.status;
        match operation {
            Operation::Restore => return self.restore(Some(index)),
            Operation::RestoreOnEmptyDisk => return self.restore(None),
            Operation::Absence | Operation::Crash => {
                let is_crash = matches!(operation, Operation::Crash);
                let host = &mut self.hosts[index];
                if !is_crash || host.is_image {
                    host.boot += 1;
                    host.crashes = 0;
                }
                let seconds = if is_crash { 0 } else { seconds };
                self.disturb(seconds);
                self.stop(index, Power::From(self.now + seconds));
            }
            Operation::CrashWithinPlan => {
                self.writes_until_crash = Some(self.rng.random_range(0..12));
            }
            Operation::StaleView => self.stale_until = self.now + 20,
            Operation::DiskPressure => self.hosts[index].pressure_until = self.now + seconds,
            Operation::FailingEvictions => {
                self.hosts[index].evictions_fail_until = self.now + seconds;
                self.disturb(seconds);
            }
            Operation::Lie if self.hosts[index].is_master => return Ok(false),
            Operation::Lie => {
                let lie = self.pick(&Lie::ALL);
                self.hosts[index].lie = Some(lie);
                self.count(format_args!("lie: {lie:?}"));
            }
            _ if self.leader.is_none() => return Ok(false),
            Operation::Settings => {
                let path = self.pick(&[*SHARED_SETTING, *MASTER_SETTING]);
                self.count(format_args!("setting: {effect:?}"));
                return Ok(self.edit(|c| c.spec.settings.set_value(&path, Some(value.into()))));
            }
            Operation::OwnOptions => {
                let Some(machine) = self.machine_mut(index) else {
                    return Ok(false);
                };
                machine
                    .spec
                    .options
                    .set_value(&OWN_OPTION, Some(value.into()));
            }
            Operation::Upgrade => {
                return Ok(self.ask_for(Some(format!("{serial}.0.{}", effect as u8))));
            }
            Operation::Rollback => {
                let is_asked = config
                    .spec
                    .version
                    .as_ref()
                    .is_some_and(|v| is_older(&status.version, v));
                let version = if is_asked {
                    &status.version
                } else {
                    &status.finalized_version
                };
                return Ok(config.spec.version.as_ref() != Some(version)
                    && self.ask_for(Some(version.clone())));
            }
            Operation::Finalize => return Ok(self.finalize()),
            Operation::Pause => return Ok(self.edit(|c| c.spec.rollout.paused = true)),
            Operation::Resume => return Ok(self.ask_for(None)),
            Operation::Rotate => return Ok(self.request_rotation(false, false)),
            Operation::Retire => return Ok(self.request_rotation(true, false)),
            Operation::RotateStolen => {
                self.history.stolen = Some(Cas::of(&self.store.record.current.keys));
                self.replace_stolen_ca();
            }
            Operation::Revoke => {
                let name = format!("user-{serial}");
                self.create_revocation(json!({"metadata": {"name": name}, "spec": {"user": name}}));
            }
            Operation::Snapshot => self.take_snapshot(),
            Operation::Join => {
                let is_master = self.rng.random();
                self.join(is_master)?;
            }
            Operation::DeleteWithoutIntent => self.delete_machine(index),
            _ if !self.is_dispensable(index) => return Ok(false),
            Operation::Wipe => return self.wipe(index),
            Operation::Remove => self.remove(index),
            Operation::Loss | Operation::Replace => {
                self.disturb(60);
                self.stop(index, Power::Lost);
                if matches!(operation, Operation::Replace) && self.leader.is_some() {
                    self.remove(index);
                    self.join(self.hosts[index].is_master)?;
                }
            }
        }
        Ok(true)
    }

    pub(super) fn finalize(&mut self) -> bool {
        let status = &self.store.config.status;
        status.version != status.finalized_version
            && self.edit(|c| c.spec.finalized_version = Some(c.status.version.clone()))
    }

    /// Whether a quorum can exist without it.
    fn is_dispensable(&self, index: usize) -> bool {
        let members = &self.store.members;
        let stays = |m: &&usize| {
            **m != index
                && self.hosts[**m].power != Power::Lost
                && !self.history.asked_removals.contains(&self.hosts[**m].name)
        };
        members.iter().filter(stays).count() > members.len() / 2
    }

    /// `kontiki reset`, and a join under the same name with the installed program. The Machine
    /// stays, with its assignment.
    pub(super) fn wipe(&mut self, index: usize) -> Checked<bool> {
        let host = &self.hosts[index];
        let is_refused = self.history.asked_removals.contains(&host.name)
            || host.is_master && is_older(&host.disk.installed, &self.store.record.finalized);
        let others = self.store.members.iter().filter(|m| **m != index);
        let others = Vec::from_iter(others.filter(|m| self.is_connected(**m)).copied());
        if is_refused || others.len() <= self.store.members.len() / 2 {
            return Ok(false);
        }
        self.disturb(60);
        self.stop(index, Power::From(self.now));
        let cas = self.hosts[self.leader.unwrap_or(others[0])].cas.clone();
        let host = &mut self.hosts[index];
        host.disk = Disk {
            installed: host.disk.installed.clone(),
            ..Disk::default()
        };
        host.crashes = 0;
        host.issuer = cas.clone();
        host.cas = cas;
        self.start(index)?;
        self.run_agent(index).map(|()| true)
    }

    fn join(&mut self, is_master: bool) -> Checked {
        let index = self.add_host(is_master);
        self.start(index)?;
        self.run_agent(index)
    }

    /// Returns whether admission allows the change.
    pub(super) fn edit(&mut self, change: impl FnOnce(&mut ClusterConfig)) -> bool {
        let mut new = (*self.store.config).clone();
        change(&mut new);
        new.metadata.generation += 1;
        let is_allowed = admission::check_change(&self.store.config, &new).is_ok();
        if is_allowed {
            self.store.config = Rc::new(new);
        }
        is_allowed
    }

    /// `kontiki upgrade`; without a version, `resume`.
    pub(super) fn ask_for(&mut self, version: Option<String>) -> bool {
        let version = version.or(self.store.config.spec.version.clone());
        self.history.asked_versions.extend(version.clone());
        let retry = self.next_serial().to_string();
        self.edit(|c| {
            c.spec.version = version;
            c.spec.rollout.paused = false;
            c.metadata
                .annotations
                .insert(RETRY_ANNOTATION.into(), retry);
        })
    }

    pub(super) fn annotate(&mut self, index: usize, key: &str, value: &str) {
        if let Some(machine) = self.machine_mut(index) {
            machine
                .metadata
                .annotations
                .insert(key.into(), value.into());
        }
    }

    pub(super) fn remove(&mut self, index: usize) {
        self.history
            .asked_removals
            .insert(self.hosts[index].name.clone());
        self.disturb(0);
        self.annotate(index, REMOVE_ANNOTATION, "true");
        self.delete_machine(index);
    }

    fn delete_machine(&mut self, index: usize) {
        self.disturb(0);
        let time = self.time().to_string();
        match self
            .machine_mut(index)
            .filter(|m| !m.metadata.finalizers.is_empty())
        {
            Some(machine) => machine.metadata.deletion_timestamp = Some(time),
            None => _ = self.store.machines.remove(&self.hosts[index].name),
        }
    }

    /// A request for a stolen CA is forced.
    pub(super) fn request_rotation(&mut self, retires: bool, is_stolen: bool) -> bool {
        let request = RotationRequest {
            retires,
            is_stolen,
            failure: None,
        };
        let known = self.known(&self.store.machines);
        let Ok(Some(request)) = request.admit(
            &self.store.record,
            &known,
            &RevocationList::default(),
            is_stolen,
        ) else {
            return false;
        };
        if retires {
            let generation = Cas::of(&self.store.record.current.keys).facts.generation;
            for host in self.hosts.iter_mut().filter(|h| !h.is_master) {
                // The check cannot speak for a machine whose object is gone.
                let is_known = known.iter().any(|m| m.name == host.name && m.takes_part());
                host.may_be_locked_out |= (is_stolen || !is_known)
                    && (host.issuer.facts.generation < generation || host.disk.trial.is_some());
            }
        }
        Rc::make_mut(&mut self.store.record).rotation = Some(request);
        true
    }

    /// The next request of `kontiki certs rotate-ca --stolen`.
    pub(super) fn replace_stolen_ca(&mut self) {
        let record = &self.store.record;
        if self.history.stolen.is_some()
            && self.leader.is_some()
            && !record.rotation.as_ref().is_some_and(|r| r.is_stolen)
        {
            let retires =
                record.current.keys.rotation_phase() == Some(kontiki_pki::RotationPhase::Issuing);
            self.request_rotation(retires, true);
        }
    }

    /// Stops all masters, and restores a snapshot on one of them or on a new machine.
    fn restore(&mut self, on: Option<usize>) -> Checked<bool> {
        let Some(snapshot) = self.snapshots.choose(&mut self.rng).cloned() else {
            return Ok(false);
        };
        if on.is_some_and(|i| {
            !self.hosts[i].is_master || self.history.asked_removals.contains(&self.hosts[i].name)
        }) {
            return Ok(false);
        }
        let index = on.unwrap_or_else(|| {
            let index = self.add_host(true);
            self.hosts[index]
                .disk
                .installed
                .clone_from(&snapshot.taken_by);
            index
        });
        let host = &self.hosts[index];
        let active = host.disk.active.iter().map(|a| &a.assignment.version);
        let staged = host.disk.staged.iter().filter(|_| !host.is_image);
        let available = Vec::from_iter(active.chain([&host.disk.installed]).chain(staged).cloned());
        let Some(release) = choose_release(
            &available,
            &snapshot.taken_by,
            &snapshot.store.record.finalized,
        ) else {
            return Ok(false);
        };
        let keys = epoch::keys_to_keep(on.map(|_| &host.cas.keys), &snapshot.cas.keys).clone();
        let memory = MasterMemory {
            keys,
            settings: Settings::default(),
            revocations: host.disk.revocations.clone(),
        };
        // What this disk has never had is lost, as the command says.
        let had = on.map_or(snapshot.cas.clone(), |_| host.cas.clone());
        let history = &mut self.history;
        history.revoked.retain(|r| {
            memory
                .revocations
                .as_ref()
                .is_some_and(|all| all.contains(r))
        });
        history
            .retired
            .retain(|cas| had.facts.generation > cas.facts.generation && !had.trusts(cas));
        history.stolen = None;
        history.are_images_lost |= on.is_none();
        history.asked_versions.clear();
        for host in self.hosts.iter_mut().filter(|h| !h.is_master) {
            host.may_be_locked_out |= on.is_none();
        }
        if on.is_none() {
            self.snapshots = vec![snapshot.clone()];
        }
        for master in self.store.members.clone() {
            self.stop(master, Power::Lost);
        }
        let replaced = on.map_or(0, |_| self.store.revision);
        self.store = snapshot.store;
        self.store.members = [index].into();
        self.store.revision = first_revision(
            Revision(self.store.revision.max(replaced)),
            self.time().as_millisecond().unsigned_abs() + self.serial,
        )
        .0;
        self.check_revision()?;
        let restored = RestoredStore {
            id: self.serial.to_string(),
            revision: self.store.revision,
            config: Some((*self.store.config).clone()),
            machines: self
                .store
                .machines
                .values()
                .map(|m| (**m).clone())
                .collect(),
            revocations: self.store.revocations.values().cloned().collect(),
        };
        let (record, patches) = epoch::plan(
            (*self.store.record).clone(),
            &restored,
            &memory,
            self.time(),
        );
        self.store.record = Rc::new(record);
        patches.into_iter().for_each(|patch| self.merge(patch));
        let host = &mut self.hosts[index];
        let old = std::mem::take(&mut host.disk);
        host.disk = Disk {
            installed: old.installed,
            staged: old.staged,
            revocations: old.revocations,
            restored_release: Some(release.to_owned()),
            ..Disk::default()
        };
        host.power = Power::From(self.now);
        self.disturb(60);
        self.start(index).map(|()| true)
    }

    fn merge(
        &mut self,
        ObjectPatch {
            resource,
            name,
            patch,
        }: ObjectPatch,
    ) {
        let patched = |mut status| {
            merge::apply(&mut status, patch["status"].clone());
            status
        };
        match resource.plural {
            "machines" => {
                let status = &mut Arc::make_mut(self.store.machines.get_mut(&name).unwrap()).status;
                let mut value = json!(status);
                value["observed"] = json!(status.observed);
                *status = from_value(patched(value)).unwrap();
            }
            "clusterconfigs" => {
                let status = &mut Rc::make_mut(&mut self.store.config).status;
                *status = from_value(patched(json!(status))).unwrap();
            }
            _ => {
                _ = self
                    .store
                    .revocations
                    .insert(name, from_value(patch).unwrap());
            }
        }
    }
}
