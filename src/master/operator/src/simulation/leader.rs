//! Collects the inventory from the model, and executes the plans of the operator on it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::object::time_text;
use kontiki_cluster::checks::HealthReport;
use kontiki_cluster::gate::Verdict;
use kontiki_cluster::health::{NodeAnswer, ProbeResult};
use kontiki_cluster::reasons::RemainingPods;
use kontiki_cluster::rollout::DrainState;
use kontiki_cluster::{Machine, MachineStatus, RevocationObject, UP_TO_DATE};
use kontiki_config::HealthCheck;
use kontiki_json::{Value, from_value, json};
use kontiki_raft::{Member, MemberRole, MemberStatus};
use kontiki_reconcile::views::NodeView;
use kontiki_schema::patch::merge;

use super::cas::Cas;
use super::world::{Checked, Power, Snapshot, Term, World};
use crate::health_monitor::{check_interval, follow_machines, next_probe};
use crate::machines::{FINALIZER, KnownMachine, combine};
use crate::planner::Planner;
use crate::planner::plan::{Action, Inventory, MachineAction, Next, Notice, Task, TaskResults};
use crate::planner::upgrade::{Upgrade, UpgradeFacts};

/// More passes in a row that each write the record are a loop.
const PASSES_MAX: usize = 10;

enum PassEnd {
    Complete,
    Again,
    Deposed,
}

impl World {
    /// Of two masters, only the leader votes.
    fn has_learner(&self) -> bool {
        self.store.members.len() == 2
    }

    pub(super) fn known(&self, machines: &BTreeMap<String, Arc<Machine>>) -> Vec<KnownMachine> {
        let members = Vec::from_iter(self.store.members.iter().map(|&index| MemberStatus {
            id: index as u64,
            member: Member::new(self.hosts[index].name.clone(), String::new()),
            role: match self.has_learner() && self.leader != Some(index) {
                true => MemberRole::Learner,
                false => MemberRole::Voter,
            },
            leader: self.leader == Some(index),
            lag: Some(0),
            last_contact: None,
            healthy: self.is_connected(index),
            problem: None,
        }));
        combine(
            machines.values().cloned().collect(),
            |name| self.store.nodes.get(name).cloned(),
            &members,
        )
    }

    pub(super) fn lead(&mut self) -> Checked {
        if self.leader.is_none() {
            return Ok(());
        }
        let mut term = self.term.take().unwrap_or_else(|| Term {
            since: self.now,
            planner: Planner::default(),
            health: BTreeMap::new(),
            config: self.store.config.clone(),
            machines: self.store.machines.clone(),
        });
        if self.now > self.stale_until {
            term.config = self.store.config.clone();
            term.machines.clone_from(&self.store.machines);
        }
        for _ in 0..PASSES_MAX {
            match self.pass(&mut term)? {
                PassEnd::Again => {}
                PassEnd::Deposed => return Ok(()),
                PassEnd::Complete => {
                    self.term = Some(term);
                    return Ok(());
                }
            }
        }
        Err("the leader writes the record in a loop".into())
    }

    fn pass(&mut self, term: &mut Term) -> Checked<PassEnd> {
        let leader = self.leader;
        let record = self.store.record.clone();
        let config = term.config.clone();
        let known = self.known(&term.machines);
        let cas = Cas::of(&record.current.keys);
        let now = Duration::from_secs(self.now - term.since);
        term.health = follow_machines(
            std::mem::take(&mut term.health),
            &known,
            &config.spec.rollout,
            now,
        );
        let mut inventory = Inventory {
            record: &record,
            config: &config,
            machines: &known,
            health: &term.health,
            ca: &cas.facts,
            addons: None,
            logins: BTreeMap::new(),
            missing_virtual_ip: None,
            store_problem: None,
            lost_images: Vec::from_iter(self.history.are_images_lost.then(|| "shop:1".into())),
            volumes: self.volume_facts(),
            backups: Default::default(),
            time: self.time(),
            now,
            results: TaskResults::default(),
        };
        loop {
            let plan = term.planner.plan(&inventory);
            for action in plan.actions {
                match action {
                    Action::WriteRecord(new) => {
                        self.check_record(&new)?;
                        self.store.record = new.into();
                        self.changed_at = self.now;
                        self.count_write();
                    }
                    Action::WriteStatus(new) if *new == config.status => {}
                    Action::WriteStatus(new) => {
                        Self::check_messages(&new.conditions)?;
                        Rc::make_mut(&mut self.store.config).status = *new;
                        term.config = self.store.config.clone();
                        let state = self.condition(UP_TO_DATE);
                        self.trace(format_args!("  {}: {}", state.reason, state.message));
                        self.count_write();
                    }
                    Action::Notify(notice) => self.notify(notice),
                    Action::SaveNewKeys => self.take_snapshot(),
                    Action::Machine(machine, actions) => {
                        for action in actions {
                            if self.leader == leader && self.update_machine(machine, action)? {
                                term.machines.remove(&machine.name);
                                let written = self.store.machines.get(&machine.name);
                                term.machines
                                    .extend(written.map(|m| (machine.name.clone(), m.clone())));
                                self.count_write();
                            }
                        }
                    }
                }
                if self.leader != leader {
                    return Ok(PassEnd::Deposed);
                }
            }
            match plan.next {
                Next::Run(task) => {
                    self.run_task(task, &mut inventory)?;
                    self.count_write();
                    if self.leader != leader {
                        return Ok(PassEnd::Deposed);
                    }
                }
                Next::NewPass => return Ok(PassEnd::Again),
                Next::Measure { verdict, .. } => {
                    self.measure(term, &verdict, now);
                    return Ok(PassEnd::Complete);
                }
            }
        }
    }

    fn count_write(&mut self) {
        let Some((left, leader)) = self.writes_until_crash.zip(self.leader) else {
            return;
        };
        self.writes_until_crash = left.checked_sub(1);
        if left == 0 {
            self.count("outcome: the leader crashes within a plan");
            self.disturb(0);
            self.stop(leader, Power::From(self.now));
        }
    }

    fn notify(&mut self, notice: Notice) {
        let (Notice::Normal(reason, message) | Notice::Warning(reason, message)) = notice;
        self.count(format_args!("event: {reason}"));
        self.trace(message);
    }

    pub(super) fn take_snapshot(&mut self) {
        let host = &self.hosts[self.leader.unwrap()];
        self.snapshots.push(Snapshot {
            store: self.store.clone(),
            cas: host.cas.clone(),
            taken_by: host.process.as_ref().unwrap().program.clone(),
        });
    }

    /// Returns whether it existed.
    pub(super) fn create_revocation(&mut self, object: Value) -> bool {
        let mut object: RevocationObject = from_value(object).unwrap();
        object.metadata.creation_timestamp = Some(time_text(self.time()));
        let exists = self.store.revocations.contains_key(&object.metadata.name);
        if !exists {
            self.history.revoked.push(object.revocation());
            self.store
                .revocations
                .insert(object.metadata.name.clone(), object);
        }
        exists
    }

    /// Returns whether the Machine was written.
    fn update_machine(&mut self, machine: &KnownMachine, action: MachineAction) -> Checked<bool> {
        let name = &machine.name;
        let (index, has_learner) = (self.index_of(name), self.has_learner());
        match (action, self.machine_mut(index)) {
            (MachineAction::SetFinalizer(is_set), Some(object)) => {
                object.metadata.finalizers = Vec::from_iter(is_set.then(|| FINALIZER.into()));
                if !is_set && object.metadata.is_deleting() {
                    self.store.machines.remove(name);
                }
                return Ok(true);
            }
            (MachineAction::WriteStatus(new), Some(object)) => {
                Self::check_messages(&new.conditions)?;
                let is_assigned = new.assigned != object.status.assigned;
                object.status = MachineStatus {
                    observed: object.status.observed.take(),
                    ..*new
                };
                if is_assigned && self.hosts[index].lie.is_none() {
                    self.trace(format_args!("{name} gets an assignment"));
                    self.hosts[index].assigned_at = self.now;
                    self.changed_at = self.now;
                }
                return Ok(true);
            }
            (MachineAction::SetFinalizer(_) | MachineAction::WriteStatus(_), None) => {}
            (MachineAction::PatchNode(patch), _) => {
                let node = Arc::make_mut(self.store.nodes.get_mut(name).unwrap());
                let mut value = json!({"metadata": {"annotations": node.metadata.annotations}});
                merge::apply(&mut value, patch);
                *node = NodeView {
                    status: node.status.clone(),
                    ..from_value(value).unwrap()
                };
            }
            (MachineAction::DeleteMove(volume_move), _) => {
                self.volumes.moves.remove(&volume_move.metadata.name);
                self.count_write();
            }
            (MachineAction::DeleteNode, _) => {
                self.check_destruction(name)?;
                self.check_volumes_have_left(name)?;
                self.store.nodes.remove(name);
                self.count_write();
            }
            (MachineAction::DeleteMachine, _) => {
                self.check_destruction(name)?;
                self.store.machines.remove(name);
            }
            (MachineAction::TransferLeadership, _) if has_learner => {}
            (MachineAction::TransferLeadership, _) => {
                let own = self.leader;
                self.elect_another();
                self.leader = self.leader.or(own);
            }
            (MachineAction::Notify(notice), _) => self.notify(notice),
        }
        Ok(false)
    }

    fn run_task(&mut self, task: Task<'_>, inventory: &mut Inventory<'_>) -> Checked {
        let results = &mut inventory.results;
        let all_answer = self.store.members.iter().all(|m| self.is_connected(*m));
        let replaced = Some(
            all_answer
                .then_some(())
                .ok_or("a master is down".to_owned()),
        );
        match task {
            Task::ReplaceEncryptionKeys => results.encryption_keys = replaced,
            Task::ReplaceTokenKeys { .. } => results.token_keys = replaced,
            Task::PrepareCas { is_stolen, .. } => {
                results.next_cas = Some(Cas::of(&inventory.record.current.keys).next(is_stolen));
            }
            Task::InspectUpgrade { version } => {
                let upgrade = Upgrade {
                    record: inventory.record,
                    machines: inventory.machines,
                    version,
                };
                let file = json!({"bytes": 1, "sha256": ""});
                let files = Value::from_iter(
                    kontiki_pushedimages::release::UPGRADE_FILES.map(|name| (name, file.clone())),
                );
                let release = json!({"version": version, "architecture": "amd64", "upgradesFrom": "1.0.0", "files": files});
                let mut facts = UpgradeFacts::default();
                for architecture in upgrade.architectures() {
                    let found = match architecture {
                        "amd64" => Ok(from_value(release.clone()).unwrap()),
                        _ => Err(format!("there is no release for {architecture}")),
                    };
                    facts.releases.insert(architecture.to_owned(), found);
                }
                results.upgrade = Some(facts);
            }
            Task::PrepareUpgrade { takes_snapshot } => {
                if takes_snapshot {
                    self.take_snapshot();
                }
                results.preparation = Some(Ok(None));
            }
            Task::Drain {
                machine,
                is_removal,
            } => {
                if is_removal {
                    self.check_destruction(&machine.name)?;
                }
                let state = self.evict(&machine.name);
                results
                    .drains
                    .insert((machine.name.clone(), is_removal), state);
            }
            Task::EvictUnmanagedUsers { machine, .. } => {
                self.check_destruction(&machine.name)?;
                let node = self.store.nodes.get_mut(&machine.name).unwrap();
                Arc::make_mut(node).spec.unschedulable = true;
                let state = self.evict(&machine.name);
                results.unmanaged_users.insert(machine.name.clone(), state);
            }
            Task::CreateMoves { name, moves } => {
                self.check_destruction(name)?;
                moves
                    .into_values()
                    .try_for_each(|object| self.create_move(object))?;
                results.move_errors.insert(name.to_owned(), BTreeMap::new());
            }
            Task::RemoveMember { id } => {
                self.check_destruction(&self.hosts[id as usize].name)?;
                self.check_volumes_have_left(&self.hosts[id as usize].name)?;
                results
                    .member_removals
                    .insert(id, self.remove_member(id as usize));
            }
            Task::Revoke { name, revocation } => {
                self.check_destruction(name)?;
                self.check_volumes_have_left(name)?;
                results
                    .revocations
                    .insert(name.to_owned(), Ok(self.create_revocation(revocation)));
                self.stop(self.index_of(name), Power::Lost);
            }
        }
        Ok(())
    }

    fn evict(&self, name: &str) -> DrainState {
        if self.now >= self.hosts[self.index_of(name)].evictions_fail_until {
            return DrainState::Drained;
        }
        let error = "a webhook fails".to_owned();
        DrainState::Waiting(RemainingPods::EvictionFailed { error })
    }

    /// The store refuses a removal that would cost its quorum.
    pub(super) fn remove_member(&mut self, index: usize) -> Result<(), String> {
        let others = self.store.members.iter().filter(|m| **m != index);
        if others.clone().filter(|m| self.is_connected(**m)).count() <= others.count() / 2 {
            return Err("the cluster would lose its quorum".into());
        }
        self.store.members.remove(&index);
        self.disturb(0);
        self.stop(index, Power::Lost);
        Ok(())
    }

    fn measure(&self, term: &mut Term, verdict: &Verdict, now: Duration) {
        let interval = check_interval(&term.health, verdict);
        let mut late_pods = BTreeMap::new();
        for (name, node) in &mut term.health {
            let index = self.index_of(name);
            let faults = self.faults_of(index);
            if faults.contains(&HealthCheck::PodStart) {
                late_pods.insert(name.clone(), self.time() - Duration::from_mins(1));
            }
            if !node.is_check_due(now, interval) {
                continue;
            }
            let mut failures = self.failed_checks(index);
            let has_baseline = self.store.record.baseline.is_some();
            failures.extend(
                self.hosts[index]
                    .lie
                    .and_then(|lie| lie.failed_check(has_baseline, self.store.revision)),
            );
            node.record_answer(
                now,
                match faults.contains(&HealthCheck::Kubelet) {
                    true => NodeAnswer::Silent("no answer".into()),
                    false => NodeAnswer::Report(HealthReport {
                        failures,
                        ..HealthReport::default()
                    }),
                },
            );
        }
        if let Some((name, _)) = next_probe(&term.health, &late_pods, now, self.time(), verdict) {
            let result = match late_pods.contains_key(&name) {
                true => ProbeResult::Failed("it is pending".into()),
                false => ProbeResult::Started,
            };
            term.health
                .get_mut(&name)
                .unwrap()
                .record_probe(now, result);
        }
    }
}
