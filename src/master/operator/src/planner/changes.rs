//! Begins, completes and undoes rollouts: the changes of the record.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use kontiki_api::own_kinds::AUTHOR_ANNOTATION;
use kontiki_cluster::rollout::Outcome;
use kontiki_cluster::{ClusterConfig, Login, RETRY_ANNOTATION, is_older};
use kontiki_pki::RotationPhase;

use super::plan::{Action, Inventory, Next, Notice, Plan, Step, Task, commit, require};
use super::summary::{Obstacle, cluster_status};
use super::upgrade::Upgrade;
use crate::machines::KnownMachine;
use crate::record::{
    ClusterState, FailedUpgrade, Failure, Record, Rollout, RotationRequest, StolenKeys,
    UpgradeRequest,
};
use crate::{ca_rotation, epoch};

/// When the checks of an upgrade run again after they have failed, and when its preparation does.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const PREPARE_INTERVAL: Duration = Duration::from_mins(5);

/// Identifies a spec, so that one that has failed is not tried again until it changes.
fn request_of(config: &ClusterConfig, logins: &BTreeMap<String, Login>) -> String {
    let metadata = &config.metadata;
    let retry = metadata.annotations.get(RETRY_ANNOTATION);
    let retry = retry.map_or("", String::as_str);
    let secrets = kontiki_json::Value::serialized(&logins).to_string();
    format!("{}/{}/{retry}/{secrets}", metadata.uid, metadata.generation)
}

fn describe(record: &Record, target: &ClusterState) -> String {
    match target.keys.rotation_phase() {
        _ if target.version != record.current.version => format!(
            "the change from {} to {}",
            record.current.version, target.version
        ),
        _ if target.keys == record.current.keys => "the change of settings".to_owned(),
        Some(RotationPhase::Trusting) => "the distribution of the new CAs".to_owned(),
        Some(RotationPhase::Issuing) => "the switch to the new CAs".to_owned(),
        None => "the retirement of the old CAs".to_owned(),
    }
}

fn note<'a>(reason: &'static str, message: String) -> Action<'a> {
    Action::Notify(Notice::Normal(reason, message))
}

/// A spec whose upgrade cannot begin.
struct BlockedUpgrade {
    request: String,
    obstacle: Obstacle,
    until: Duration,
}

/// Makes the record say what the machines should run next.
#[derive(Default)]
pub(super) struct GoalChooser {
    blocked: Option<BlockedUpgrade>,
    /// Whether the last pass has left no machine with a change.
    is_settled: bool,
    /// For the plan that completes the pass.
    pub(super) notice: Option<Notice>,
}

impl GoalChooser {
    pub(super) fn choose<'a>(&mut self, inventory: &Inventory<'a>) -> Step<'a, Option<Obstacle>> {
        let record = inventory.record;
        if record.held_upgrade().is_some() {
            let mut record = record.clone();
            if epoch::release_held_upgrade(&mut record, inventory.config) {
                return commit(record, []);
            }
        }
        if let Some(failed) = &record.failed_upgrade
            && UpgradeRequest::of(inventory.config).as_ref() != Some(&failed.request)
        {
            let mut record = record.clone();
            record.failed_upgrade = None;
            return commit(record, []);
        }
        let stolen = replace_stolen_keys(inventory)?;
        if record.rollout.is_none() && self.is_settled {
            finalize_if_asked(inventory)?;
            begin_rotation_phase(inventory)?;
        }
        if record.is_rotating() {
            return Continue(stolen);
        }
        Continue(self.follow_spec(inventory)?.or(stolen))
    }

    fn follow_spec<'a>(&mut self, inventory: &Inventory<'a>) -> Step<'a, Option<Obstacle>> {
        let Inventory {
            record,
            config,
            ref logins,
            ..
        } = *inventory;
        let current = &record.current;
        let settings = config.spec.settings.clone().or(&current.settings.fixed());
        if let Err(errors) = current.settings.check_fixed(&settings) {
            let error = errors.below("spec");
            return Continue(Some(Obstacle::FixedField { error }));
        }
        if let Some(name) = settings
            .secrets()
            .into_iter()
            .find(|name| !logins.contains_key(name))
        {
            return Continue(Some(Obstacle::MissingSecret { name }));
        }
        let asked = config.spec.version.as_ref();
        let version = asked
            .filter(|_| record.held_upgrade().is_none() && record.failed_upgrade.is_none())
            .unwrap_or(&current.version);
        let is_desired =
            |s: &ClusterState| (&s.version, &s.settings, &s.logins) == (version, &settings, logins);
        let target = record.rollout.as_ref().map(|r| &r.target);
        let failure = record.failure.as_ref();
        if target.is_some_and(is_desired)
            || failure.is_some_and(|f| f.request == request_of(config, logins))
        {
            return Continue(None);
        }
        let is_other_release = *version != current.version && *version != record.target().version;
        // Machines never run three releases at a time, so a rollout is undone before another
        // release.
        if let Some(target) = target.filter(|_| is_desired(current) || is_other_release) {
            let message = format!("{} is cancelled", describe(record, target));
            let mut new = record.clone();
            new.set_rollout(None);
            self.is_settled = false;
            return commit(new, [note("RolloutCancelled", message)]);
        }
        if is_desired(current) && failure.is_none() {
            return Continue(None);
        }
        let mut new = Record {
            failure: None,
            ..record.clone()
        };
        if is_desired(current) {
            return commit(new, []);
        }
        if is_other_release
            && let Some(obstacle) = self.prepare_upgrade(inventory, version, &mut new)?
        {
            return Continue(Some(obstacle));
        }
        let target = ClusterState::new(
            version.clone(),
            settings,
            logins.clone(),
            current.keys.clone(),
        );
        let author = config.metadata.annotations.get(AUTHOR_ANNOTATION);
        let by = author.map_or_default(|user| format!(", asked for by {user},"));
        let message = format!("{}{by} begins", describe(record, &target));
        let awaited_user = author
            .filter(|_| current.settings.may_lock_out(&target.settings))
            .cloned();
        new.set_rollout(Some(Rollout {
            target,
            awaited_user,
        }));
        commit(new, [note("RolloutStarted", message)])
    }

    /// Checks an upgrade or a rollback, and prepares it if nothing is in the way.
    fn prepare_upgrade<'a>(
        &mut self,
        inventory: &Inventory<'a>,
        version: &'a str,
        new: &mut Record,
    ) -> Step<'a, Option<Obstacle>> {
        let Inventory {
            record,
            machines,
            now,
            ref results,
            ..
        } = *inventory;
        let request = request_of(inventory.config, &inventory.logins);
        if let Some(blocked) = &self.blocked
            && blocked.request == request
            && now < blocked.until
        {
            return Continue(Some(blocked.obstacle.clone()));
        }
        let is_upgrade = is_older(&record.current.version, version);
        if is_upgrade && !self.is_settled {
            return Continue(Some(Obstacle::Unsettled {
                version: version.to_owned(),
            }));
        }
        let facts = require(results.upgrade.as_ref(), Task::InspectUpgrade { version })?;
        let upgrade = Upgrade {
            record,
            machines,
            version,
        };
        let (obstacle, interval) =
            match (upgrade.plan(facts).obstacles(), results.preparation.clone()) {
                (Some(findings), _) => (Obstacle::UpgradeChecks { findings }, CHECK_INTERVAL),
                (None, Some(Err(error))) => (Obstacle::NotPrepared { error }, PREPARE_INTERVAL),
                (None, None) => {
                    let version = version.to_owned();
                    let status = cluster_status(inventory, Obstacle::Preparing { version }.state());
                    return Break(Plan {
                        actions: vec![Action::WriteStatus(status)],
                        next: Next::Run(Task::PrepareUpgrade {
                            takes_snapshot: !upgrade.is_rollback(),
                        }),
                    });
                }
                (None, Some(Ok(snapshot))) => {
                    self.blocked = None;
                    new.snapshot = snapshot.or(new.snapshot.take());
                    // Machines keep one earlier release, so the way back ends at the running one.
                    if is_upgrade {
                        new.finalized.clone_from(&record.current.version);
                    }
                    return Continue(None);
                }
            };
        let last = self.blocked.replace(BlockedUpgrade {
            request,
            obstacle: obstacle.clone(),
            until: now + interval,
        });
        if last.is_none_or(|last| last.obstacle != obstacle) {
            self.notice = Some(Notice::Warning("UpgradeBlocked", obstacle.to_string()));
        }
        Continue(Some(obstacle))
    }

    /// Completes or undoes the rollout if its outcome says so.
    pub(super) fn conclude<'a>(
        &mut self,
        inventory: &Inventory<'a>,
        outcome: &Outcome,
    ) -> Step<'a> {
        let Inventory { record, time, .. } = *inventory;
        self.is_settled = *outcome == Outcome::Reached && record.rollout.is_none();
        match (outcome, &record.rollout) {
            (Outcome::Reached, None) if record.baseline.is_some() => commit(
                Record {
                    baseline: None,
                    ..record.clone()
                },
                [],
            ),
            (Outcome::Waiting(_), _) | (_, None) => Continue(()),
            (Outcome::Reached, Some(Rollout { target, .. })) => {
                let mut new = Record {
                    current: target.clone(),
                    rollout: None,
                    baseline: None,
                    ..record.clone()
                };
                let fulfilled = new
                    .rotation
                    .take_if(|r| record.is_rotating() && r.is_fulfilled_by(&target.keys));
                if fulfilled.as_ref().is_some_and(|r| r.is_stolen && r.retires) {
                    new.stolen_keys = Some(StolenKeys {
                        retired_at: time,
                        has_new_encryption_keys: false,
                    });
                }
                let message = format!("{} is complete", describe(record, target));
                let mut then = vec![note("RolloutComplete", message)];
                then.extend(fulfilled.map(|_| Action::SaveNewKeys));
                commit(new, then)
            }
            (Outcome::Failed(why), Some(Rollout { target, .. })) => {
                let mut message = format!("{} has failed: {why}", describe(record, target));
                if let Some(cause) = inventory
                    .machines
                    .iter()
                    .find(|m| why.machine() == Some(&m.name))
                {
                    message = cause.with_remedy(message);
                }
                let notice = Notice::Warning("RolloutFailed", format!("{message}; it is undone"));
                let mut new = record.clone();
                match new.rotation.as_mut().filter(|_| record.is_rotating()) {
                    Some(rotation) => rotation.failure = Some((time, message)),
                    None => {
                        if target.version != record.current.version {
                            let request = UpgradeRequest::of(inventory.config);
                            let request = request.filter(|asked| asked.version == target.version);
                            let message = message.clone();
                            new.failed_upgrade =
                                request.map(|request| FailedUpgrade { request, message });
                        }
                        let request = request_of(inventory.config, &target.logins);
                        new.failure = Some(Failure { request, message });
                    }
                }
                new.set_rollout(None);
                commit(new, [Action::Notify(notice)])
            }
        }
    }
}

fn finalize_if_asked<'a>(inventory: &Inventory<'a>) -> Step<'a> {
    let record = inventory.record;
    let version = &record.current.version;
    let mut masters = inventory.machines.iter().filter(|m| m.member.is_some());
    if inventory.config.spec.finalized_version.as_ref() == Some(version)
        && is_older(&record.finalized, version)
        && masters.all(|m| m.observed().is_some_and(|o| !is_older(&o.version, version)))
    {
        let new = Record {
            finalized: version.clone(),
            ..record.clone()
        };
        let message =
            format!("the cluster version is {version}; there is no rollback to an earlier release");
        return commit(new, [note("Finalized", message)]);
    }
    Continue(())
}

fn begin_rotation_phase<'a>(inventory: &Inventory<'a>) -> Step<'a> {
    let Inventory { record, time, .. } = *inventory;
    let keys = &record.current.keys;
    let request = record
        .rotation
        .clone()
        .or_else(|| ca_rotation::automatic_request(keys, inventory.ca, time));
    // Only neighbouring phases accept one another, so no master may be one behind.
    let is_current = |m: &KnownMachine| {
        m.is_available()
            && m.observed()
                .is_some_and(|o| o.profile == record.current.master_profile)
    };
    let mut masters = inventory.machines.iter().filter(|m| m.member.is_some());
    let Some(request) = request.filter(|r| r.is_due(time) && masters.all(is_current)) else {
        return Continue(());
    };
    let task = Task::PrepareCas {
        is_stolen: request.is_stolen,
        rewraps_token_keys: keys.rotation_phase() == Some(RotationPhase::Issuing),
    };
    let target = record
        .current
        .with_keys(require(inventory.results.next_cas.clone(), task)?);
    let message = format!("{} begins", describe(record, &target));
    let mut new = record.clone();
    new.rotation = Some(RotationRequest {
        failure: None,
        ..request
    });
    new.set_rollout(Some(Rollout {
        target,
        awaited_user: None,
    }));
    commit(new, [note("RolloutStarted", message)])
}

/// Replaces the keys of Secrets, snapshots and tokens after the retirement of a stolen CA.
fn replace_stolen_keys<'a>(inventory: &Inventory<'a>) -> Step<'a, Option<Obstacle>> {
    let Some(mut stolen) = inventory.record.stolen_keys else {
        return Continue(None);
    };
    let results = &inventory.results;
    let with = |stolen_keys| Record {
        stolen_keys,
        ..inventory.record.clone()
    };
    if !stolen.has_new_encryption_keys {
        if let Err(error) = require(results.encryption_keys.clone(), Task::ReplaceEncryptionKeys)? {
            return Continue(Some(Obstacle::StolenEncryptionKey { error }));
        }
        stolen.has_new_encryption_keys = true;
        return commit(with(Some(stolen)), []);
    }
    let task = Task::ReplaceTokenKeys {
        before: stolen.retired_at,
    };
    if let Err(error) = require(results.token_keys.clone(), task)? {
        return Continue(Some(Obstacle::StolenTokenKey { error }));
    }
    let message =
        "the keys of Secrets, snapshots and tokens are replaced; save the new recovery file";
    commit(
        with(None),
        [note("KeysReplaced", message.into()), Action::SaveNewKeys],
    )
}
