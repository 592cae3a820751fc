//! The end of a run. Faults stop, but lost machines stay lost and workers go on lying. An
//! administrator removes a cause only if it is real and the status names it, so a cluster that is
//! stuck in silence, or blames something else, does not converge.

use kontiki_api::conditions;
use kontiki_api::core_v1::ConditionStatus;
use kontiki_cluster::{RETRY_ANNOTATION, SKIP_ANNOTATION, UP_TO_DATE, reason};

use super::cas::Cas;
use super::world::{Checked, Effect, MASTER_SETTING, OWN_OPTION, Power, SHARED_SETTING, World};

const CONVERGENCE_SECONDS: u64 = 4 * 3600;

impl World {
    pub(super) fn converge(&mut self) -> Checked {
        self.writes_until_crash = None;
        let deadline = self.now + CONVERGENCE_SECONDS;
        loop {
            self.advance(20)?;
            let Some(difference) = self.difference() else {
                return Ok(());
            };
            if self.now > deadline {
                let [state, health] = [UP_TO_DATE, "Healthy"].map(|kind| self.condition(kind));
                return Err(format!(
                    "no convergence: {difference}. {}: {}. {}",
                    state.reason, state.message, health.message
                ));
            }
            if self.term.is_some()
                && let Some(remedy) = (self.repair_machine())
                    .or_else(|| self.abandon_volume())
                    .or_else(|| self.repair_spec())
            {
                self.count(format_args!("remedy: {remedy}"));
            }
        }
    }

    /// How the cluster differs from what was asked for.
    fn difference(&self) -> Option<String> {
        let record = &self.store.record;
        let spec = &self.store.config.spec;
        let current = &record.current;
        if record.rollout.is_some()
            || spec.version.as_ref() != Some(&current.version)
            || spec.settings != current.settings
        {
            return Some("the spec is not reached".into());
        }
        if record.rotation.is_some()
            || record.stolen_keys.is_some()
            || self.history.stolen.is_some()
        {
            return Some("the rotation is not complete".into());
        }
        if spec.finalized_version.as_ref() == Some(&current.version)
            && record.finalized != current.version
        {
            return Some("the release is not finalized".into());
        }
        if self
            .store
            .machines
            .values()
            .any(|m| m.metadata.is_deleting())
        {
            return Some("a removal is not complete".into());
        }
        let (honest, liars): (Vec<_>, Vec<_>) = self
            .living()
            .into_iter()
            .partition(|i| self.hosts[*i].lie.is_none());
        for index in honest {
            let host = &self.hosts[index];
            let runs_it = host
                .process
                .as_ref()
                .zip(self.store.machines.get(&host.name))
                .is_some_and(|(p, machine)| {
                    let runs = &p.running.assignment;
                    p.program == current.version
                        && runs.options == machine.spec.options
                        && record.state_of(&runs.profile, host.is_master).is_some()
                });
            let takes_pods = self
                .store
                .nodes
                .get(&host.name)
                .is_some_and(|n| !n.spec.unschedulable);
            if !runs_it || !takes_pods || !self.faults_of(index).is_empty() {
                return Some(format!("{} is behind or broken", host.name));
            }
        }
        let is_green = [UP_TO_DATE, "Healthy"]
            .iter()
            .all(|kind| self.condition(kind).status == ConditionStatus::True);
        (liars.is_empty() && !is_green).then(|| "the status denies it".into())
    }

    fn repair_machine(&mut self) -> Option<&'static str> {
        let [state, health] = [UP_TO_DATE, "Healthy"].map(|kind| self.condition(kind).message);
        let state = state + self.store.config.status.ca.failure.as_deref().unwrap_or("");
        for index in 0..self.hosts.len() {
            let host = &self.hosts[index];
            let name = &host.name;
            let machine = self.store.machines.get(name).cloned();
            if host.may_be_locked_out && host.is_online() && !self.is_connected(index) {
                // Its own log says so.
                let host = &mut self.hosts[index];
                host.issuer = Cas::of(&self.store.record.current.keys);
                (host.disk.active, host.disk.trial, host.disk.previous) = (None, None, None);
                self.disturb(0);
                self.stop(index, Power::From(self.now));
                return Some("join again");
            }
            if host.power == Power::Lost && (state.contains(name) || health.contains(name)) {
                match machine {
                    Some(machine) if machine.metadata.is_deleting() => continue,
                    Some(_) => self.remove(index),
                    None if self.store.members.contains(&index) => _ = self.remove_member(index),
                    None => continue,
                }
                return Some("remove a lost machine");
            }
            let Some(machine) = machine else {
                continue;
            };
            if host.lie.is_some() {
                if state.contains(name)
                    && state.contains(SKIP_ANNOTATION)
                    && !machine.metadata.annotations.contains_key(SKIP_ANNOTATION)
                {
                    self.annotate(index, SKIP_ANNOTATION, "true");
                    return Some("skip a worker");
                }
                continue;
            }
            let has_failed = conditions::find(&machine.status.conditions, UP_TO_DATE)
                .is_some_and(|c| c.reason == "Failed");
            if (has_failed || health.contains(name))
                && Effect::of(machine.spec.options.value(&OWN_OPTION)) != Effect::Good
            {
                self.machine_mut(index)?.spec.options.remove(&OWN_OPTION);
                self.disturb(60);
                return Some("correct own options");
            }
            if has_failed {
                let retry = self.next_serial().to_string();
                self.annotate(index, RETRY_ANNOTATION, &retry);
                return Some("retry a machine");
            }
        }
        None
    }

    fn repair_spec(&mut self) -> Option<&'static str> {
        let state = self.condition(UP_TO_DATE);
        let config = self.store.config.clone();
        let version = config.spec.version.as_ref()?;
        let is_undone = state.reason == reason::ROLLED_BACK;
        let is_harmed = self.store.record.rollout.is_none()
            && self.condition("Healthy").status == ConditionStatus::False;
        if (is_undone || is_harmed) && !Effect::all_of(version, &config.spec.settings).is_empty() {
            let serial = self.next_serial();
            self.edit(|c| {
                for path in [*SHARED_SETTING, *MASTER_SETTING] {
                    c.spec.settings.set_value(&path, None);
                }
            });
            self.ask_for(
                (Effect::of_release(version) != Effect::Good).then(|| format!("{serial}.0.0")),
            );
            return Some("correct the spec");
        }
        if is_undone
            || state.reason == reason::PAUSED
            || state.message.contains("`kontiki upgrade resume` runs it")
        {
            return self.ask_for(None).then_some("resume");
        }
        let request = self
            .store
            .record
            .rotation
            .clone()
            .filter(|_| config.status.ca.failure.is_some())?;
        self.request_rotation(request.retires, request.is_stolen)
            .then_some("repeat the rotation")
    }
}
