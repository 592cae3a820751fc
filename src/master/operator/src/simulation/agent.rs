//! Executes the plans of the updater on a simulated host.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::conditions::Condition;
use kontiki_cluster::checks::CheckFailure;
use kontiki_cluster::{
    Assignment, AssignmentFailure, Machine, MachineCertificate, MachineStatus, Observed,
    RevocationObject,
};
use kontiki_config::HealthCheck;
use kontiki_config::machine::MachineRole;
use kontiki_join::rotation::{is_ca_replaced, is_ca_withdrawn};
use kontiki_updater::planner::{
    Acceptance, AgentAction, AgentPlanner, Running, StartAction, StartFacts, TrialFacts,
    TrialProblem, TrialVerdict, UndoReason, staged_release,
};

use super::cas::Cas;
use super::world::{Checked, Disk, Effect, OWN_OPTION, Power, Process, Stored, World};
use crate::machines::readiness;

const NODE_GRACE_SECONDS: u64 = 40;
const BOOT_TRIAL_SECONDS: u64 = 600;

impl Disk {
    fn other_versions(&self, running: &str) -> Vec<String> {
        let releases = self.staged.iter().chain([&self.installed]);
        releases.filter(|v| *v != running).cloned().collect()
    }
}

impl World {
    /// Starts a node that is due, and ends a trial that has run out.
    pub(super) fn supervise(&mut self, index: usize) -> Checked {
        let host = &mut self.hosts[index];
        match (&host.process, host.disk.trial.clone(), host.power) {
            (None, _, Power::From(time)) if time <= self.now => self.start(index)?,
            (Some(process), Some(trial), _) => {
                let seconds = trial.assignment.trial_seconds;
                let age = self.now - process.started_at;
                if trial.reboot_from.is_none() && age >= seconds.into() {
                    let problem = TrialProblem::NotConnected;
                    self.undo(index, &UndoReason::TimedOut { seconds, problem });
                    self.restart(index, false);
                } else if age >= BOOT_TRIAL_SECONDS {
                    self.restart(index, true);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn restart(&mut self, index: usize, reboots: bool) {
        self.hosts[index].crashes = 0;
        self.hosts[index].boot += u32::from(reboots);
        self.stop(index, Power::From(self.now + if reboots { 15 } else { 1 }));
    }

    fn undo(&mut self, index: usize, why: &UndoReason) {
        let disk = &mut self.hosts[index].disk;
        let undone = disk
            .trial
            .take()
            .or_else(|| std::mem::replace(&mut disk.active, disk.previous.take()));
        disk.failure = undone.map(|stored| AssignmentFailure {
            assignment: stored.assignment.clone(),
            message: why.to_string(),
        });
        self.trace(format_args!("{}: {why}", self.hosts[index].name));
        self.count("outcome: a machine undoes a change");
    }

    pub(super) fn start(&mut self, index: usize) -> Checked {
        let host = &mut self.hosts[index];
        let disk = &mut host.disk;
        let booted = disk.next_boot.take().unwrap_or(disk.installed.clone());
        let facts = StartFacts {
            program: &booted,
            boot_id: &host.boot.to_string(),
            trial: disk
                .trial
                .as_ref()
                .map(|t| (&*t.assignment.version, t.reboot_from.as_deref())),
            has_previous: disk.previous.is_some(),
            crashes: host.crashes,
        };
        host.crashes += 1;
        match facts.plan() {
            Some(StartAction::ForgetTrial) => disk.trial = None,
            Some(StartAction::UndoTrial(why) | StartAction::ReturnToPrevious(why)) => {
                self.undo(index, &why);
            }
            None => {}
        }
        let host = &self.hosts[index];
        let disk = &host.disk;
        let mut stored = disk.trial.clone().or(disk.active.clone());
        let version = stored.as_ref().map(|s| &*s.assignment.version);
        let is_staged = |v: &str| !host.is_image && disk.staged.contains(v);
        let program = staged_release(version, disk.restored_release.as_deref(), is_staged)
            .unwrap_or(&booted)
            .to_owned();
        if stored.is_none() {
            let current = &self.store.record.current;
            let profile = if host.is_master {
                &current.master_profile
            } else {
                &current.worker_profile
            };
            let first = Assignment {
                profile: profile.clone(),
                version: program.clone(),
                ..Assignment::default()
            };
            stored = self.fetch_profile(index, &first).map(Rc::new);
            self.hosts[index].disk.active.clone_from(&stored);
        }
        let running = stored.unwrap();
        self.check_program(index, &program)?;
        let mut effects = Effect::all_of(&program, &running.settings);
        effects.push(Effect::of(running.assignment.options.value(&OWN_OPTION)));
        self.trace(format_args!(
            "{} starts {program} {effects:?}, CA {} {:?}",
            self.hosts[index].name,
            running.cas.facts.generation,
            running.cas.keys.rotation_phase()
        ));
        self.changed_at = self.now;
        let host = &mut self.hosts[index];
        host.cas = running.cas.clone();
        if host.is_master {
            host.issuer = host.cas.clone();
        }
        host.planner = AgentPlanner::new(host.disk.failure.clone());
        if effects.contains(&Effect::Crashes) {
            host.boot += u32::from(booted != host.disk.installed);
        } else {
            host.process = Some(Rc::new(Process {
                program,
                running,
                effects,
                started_at: self.now,
            }));
        }
        Ok(())
    }

    fn fetch_profile(&self, index: usize, assignment: &Assignment) -> Option<Stored> {
        let is_master = self.hosts[index].is_master;
        let state = self.store.record.state_of(&assignment.profile, is_master)?;
        Some(Stored {
            assignment: assignment.clone(),
            settings: if is_master {
                state.settings.clone()
            } else {
                state.settings.for_workers()
            },
            cas: Cas::of(&state.keys),
            was_healthy: true,
            excused_checks: None,
            reboot_from: None,
        })
    }

    /// The checks that a node runs by itself.
    pub(super) fn failed_checks(&self, index: usize) -> Vec<CheckFailure> {
        let own = self
            .faults_of(index)
            .into_iter()
            .filter(|check| *check != HealthCheck::PodStart);
        own.map(|check| CheckFailure {
            check,
            message: "it is broken".into(),
        })
        .collect()
    }

    fn set_readiness(&mut self, name: &str, status: &str) {
        let time = self.time();
        let node = self.store.nodes.entry(name.to_owned()).or_default();
        if readiness(node).0 != status {
            Arc::make_mut(node).status.conditions =
                vec![Condition::new("Ready", status, "", "", time)];
        }
    }

    pub(super) fn run_agent(&mut self, index: usize) -> Checked {
        let name = self.hosts[index].name.clone();
        let Some(leader) = self.leader.filter(|_| self.is_connected(index)) else {
            self.hosts[index].planner.interrupt();
            if self.now > self.hosts[index].connected_at + NODE_GRACE_SECONDS
                && self.store.nodes.contains_key(&name)
            {
                self.set_readiness(&name, "Unknown");
            }
            return Ok(());
        };
        self.set_readiness(&name, "True");
        if !self.store.machines.contains_key(&name) {
            let mut machine = Machine::default();
            machine.metadata.name.clone_from(&name);
            machine.metadata.uid = self.next_serial().to_string();
            self.store.machines.insert(name.clone(), Arc::new(machine));
        }
        let machine = self.store.machines[&name].clone();
        let status = &machine.status;
        let issuer = self.hosts[leader].cas.clone();
        let host = &mut self.hosts[index];
        host.connected_at = self.now;
        if host.is_master {
            host.disk.revocations = Some(
                self.store
                    .revocations
                    .values()
                    .map(RevocationObject::revocation)
                    .collect(),
            );
        }
        let (own, issuing) = (host.issuer.facts.generation, host.cas.facts.generation);
        if is_ca_replaced(own, issuing) || is_ca_withdrawn(own, issuing) {
            host.issuer = issuer;
        }
        let process = host.process.clone().unwrap();
        let disk = &mut host.disk;
        let running = Running {
            program: &process.program,
            assignment: &process.running.assignment,
            is_on_trial: disk.trial.is_some(),
            is_image: host.is_image,
        };
        if !disk.staged.is_empty() {
            let stored = [&disk.trial, &disk.previous, &disk.active]
                .into_iter()
                .flatten();
            let stored = Vec::from_iter(stored.map(|s| s.assignment.version.clone()));
            disk.staged
                .retain(|version| running.keeps_release(version, &stored, status));
        }
        disk.staged
            .extend(status.stage.iter().map(|s| s.version.clone()));
        let previous = disk.previous.as_ref().map(|p| &p.assignment);
        let now = Duration::from_secs(self.now - process.started_at);
        let others = disk.other_versions(running.program);
        for action in host.planner.plan(running, previous, &others, status, now) {
            match action {
                AgentAction::AwaitUser(_) => {}
                AgentAction::RemoveFailure => self.hosts[index].disk.failure = None,
                AgentAction::RemovePrevious => self.hosts[index].disk.previous = None,
                AgentAction::CheckTrial => self.check_trial(index, running, &process.running, now),
                AgentAction::Consider(assigned) => {
                    // The call fails, and no report follows.
                    let Some(stored) = self.fetch_profile(index, assigned) else {
                        return Ok(());
                    };
                    self.accept(index, running, stored, status)?;
                }
            }
        }
        self.report(index);
        Ok(())
    }

    fn check_trial(&mut self, index: usize, running: Running<'_>, stored: &Stored, now: Duration) {
        let facts = TrialFacts {
            was_healthy: stored.was_healthy,
            health_problem: None,
            is_boot_on_trial: false,
            excused_checks: stored.excused_checks.as_ref(),
            failed_checks: self.failed_checks(index),
        };
        self.changed_at = self.now;
        let host = &mut self.hosts[index];
        if let TrialVerdict::Confirm = host.planner.judge(facts, now) {
            let disk = &mut host.disk;
            disk.previous = disk
                .active
                .take()
                .filter(|a| running.keeps_previous(&a.assignment));
            disk.active = disk.trial.take();
            if host.is_image {
                disk.installed = running.program.to_owned();
            }
        }
    }

    fn accept(
        &mut self,
        index: usize,
        running: Running<'_>,
        mut new: Stored,
        status: &MachineStatus,
    ) -> Checked {
        let failed = self.failed_checks(index);
        let host = &mut self.hosts[index];
        let process = host.process.clone().unwrap();
        let old = &process.running;
        let differs = old.settings != new.settings
            || old.assignment.options != new.assignment.options
            || old.cas.keys != new.cas.keys;
        match running.accept(&new.assignment, Ok(differs)) {
            Acceptance::Refuse(why) => host.planner.refuse(&new.assignment, &why),
            Acceptance::Adopt => {
                let running = Rc::new(new);
                host.disk.active = Some(running.clone());
                host.process = Some(Rc::new(Process {
                    running,
                    program: process.program.clone(),
                    effects: process.effects.clone(),
                    started_at: process.started_at,
                }));
            }
            Acceptance::Try {
                reboots,
                compares_checks,
            } => {
                let excused = failed
                    .iter()
                    .map(|f| f.check)
                    .chain(status.ignored_checks.clone());
                new.excused_checks = compares_checks.then(|| excused.collect());
                new.reboot_from = reboots.then(|| host.boot.to_string());
                host.disk.next_boot = reboots.then(|| new.assignment.version.clone());
                let version = new.assignment.version.clone();
                host.disk.trial = Some(Rc::new(new));
                self.report(index);
                self.restart(index, reboots);
                self.check_restart(index, running.program, &version)?;
            }
        }
        Ok(())
    }

    fn report(&mut self, index: usize) {
        let host = &self.hosts[index];
        let Some(process) = &host.process else {
            return;
        };
        let mut certificate = MachineCertificate::default();
        certificate.certificate.ca_generation = host.issuer.facts.generation;
        let mut report = Observed {
            role: Some(if host.is_master {
                MachineRole::MasterWorker
            } else {
                MachineRole::Worker
            }),
            system: if host.is_image { "image" } else { "host" }.into(),
            architecture: "amd64".into(),
            version: process.program.clone(),
            other_versions: host.disk.other_versions(&process.program),
            profile: process.running.assignment.profile.clone(),
            options: process.running.assignment.options.clone(),
            is_on_trial: host.disk.trial.is_some(),
            failure: host.planner.failure.clone(),
            certificates: vec![certificate],
            ..Observed::default()
        };
        let machine = self.store.machines.get_mut(&host.name).unwrap();
        if let Some(lie) = host.lie {
            lie.falsify_report(&mut report, &machine.status, self.store.revision);
        }
        if machine.status.observed.as_ref() != Some(&report) {
            Arc::make_mut(machine).status.observed = Some(report);
        }
    }
}
