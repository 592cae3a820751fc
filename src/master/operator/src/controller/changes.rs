//! Begins, completes and undoes rollouts: the writes of the record.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::own_kinds::AUTHOR_ANNOTATION;
use kontiki_base::error_chain;
use kontiki_cluster::gate::{self, GateInput, Verdict};
use kontiki_cluster::rollout::{Goal, MachineState, Outcome};
use kontiki_cluster::{ClusterConfig, Login, RETRY_ANNOTATION, cluster_configs, is_older, reason};
use kontiki_json::Value;
use kontiki_model::core_v1::Secret;
use kontiki_pki::RotationPhase;
use kontiki_reconcile::{CallError, ObjectRef};
use tokio::time::Instant;

use super::ClusterController;
use crate::ca_rotation;
use crate::machines::KnownMachine;
use crate::record::{
    ClusterState, Failure, Record, Rollout, RotationRequest, StolenKeys, internal,
};
use crate::upgrade::Upgrade;

/// When the checks of an upgrade run again after they have failed, and when its preparation does.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const PREPARE_INTERVAL: Duration = Duration::from_mins(5);

/// The reason and the message for a spec that is not being rolled out.
type Obstacle = Option<(&'static str, String)>;

/// Identifies a spec, so that one that has failed is not tried again until it changes.
fn request_of(config: &ClusterConfig, desired: &ClusterState) -> String {
    let metadata = &config.metadata;
    let retry = metadata.annotations.get(RETRY_ANNOTATION);
    let retry = retry.map_or("", String::as_str);
    let secrets = kontiki_json::json!(desired.logins).to_string();
    format!("{}/{}/{retry}/{secrets}", metadata.uid, metadata.generation)
}

fn about(config: &ClusterConfig) -> ObjectRef {
    ObjectRef::new(cluster_configs(), &config.metadata)
}

/// The login in a Secret; `None` unless it has both keys.
fn login_of(secret: &Value) -> Option<Login> {
    let value = |key| {
        let encoded = Secret::of(secret).data().entry(key).get();
        let decoded = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
        Some(decoded.trim_end_matches('\n').to_owned()).filter(|value| !value.is_empty())
    };
    Some(Login {
        username: value("username")?,
        password: value("password")?.into(),
    })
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

impl ClusterController {
    fn note(&self, config: &ClusterConfig, reason: &str, message: String) {
        tracing::info!("{message}");
        self.events.normal(about(config), reason, message);
    }

    /// The state that the spec asks for; the inner error says why it cannot have it.
    async fn desired_state(
        &self,
        record: &Record,
        config: &ClusterConfig,
    ) -> Result<Result<ClusterState, String>, CallError> {
        let current = &record.current;
        let settings = config.spec.settings.with_fixed_fields_of(&current.settings);
        if let Err(why) = current.settings.check_fixed_fields(&settings) {
            return Ok(Err(why));
        }
        let mut logins = BTreeMap::new();
        for name in settings.secrets() {
            let secret = self.client.get_opt(known::secrets(), "kube-system", &name);
            let Some(login) = secret.await?.as_ref().and_then(login_of) else {
                return Ok(Err(format!(
                    "there is no Secret kube-system/{name} with the keys username and password"
                )));
            };
            logins.insert(name, login);
        }
        let asked = config.spec.version.as_ref();
        let version = asked
            .filter(|_| record.held_upgrade().is_none())
            .unwrap_or(&current.version);
        let state = ClusterState::new(version.clone(), settings, logins, current.keys.clone());
        Ok(Ok(state))
    }

    /// Makes the record say what the machines should run next.
    pub(super) async fn choose_goal(
        &mut self,
        record: &mut Record,
        config: &ClusterConfig,
        machines: &[KnownMachine],
    ) -> Result<Obstacle, CallError> {
        if record.rollout.is_none() && self.is_settled {
            self.finalize_if_asked(record, config, machines).await?;
            self.begin_rotation_phase(record, config, machines).await?;
        }
        if record.is_rotating() {
            return Ok(None);
        }
        let desired = match self.desired_state(record, config).await? {
            Ok(desired) => desired,
            Err(why) => return Ok(Some((reason::BLOCKED, why))),
        };
        let (operator, request) = (self.operator.clone(), request_of(config, &desired));
        let target = record.rollout.as_ref().map(|r| &r.target);
        let failure = record.failure.as_ref();
        if target == Some(&desired) || failure.is_some_and(|f| f.request == request) {
            return Ok(None);
        }
        let version_so_far = &record.target().version;
        let is_other_release =
            desired.version != record.current.version && desired.version != *version_so_far;
        // Machines never run three releases at a time, so a rollout is undone before another
        // release.
        if desired == record.current || is_other_release && target.is_some() {
            if let Some(target) = target {
                let message = format!("{} is cancelled", describe(record, target));
                self.note(config, "RolloutCancelled", message);
                record.set_rollout(None);
                self.is_settled = false;
            } else if record.failure.take().is_none() {
                return Ok(None);
            }
            operator.parts.records.write(record).await?;
            let obstacle = (reason::PROGRESSING, "the spec has changed".to_owned());
            return Ok(is_other_release.then_some(obstacle));
        }
        if is_other_release
            && let Some(obstacle) = self
                .prepare_upgrade(record, config, machines, &desired.version, request)
                .await?
        {
            return Ok(Some(obstacle));
        }
        let author = config.metadata.annotations.get(AUTHOR_ANNOTATION);
        let by = author
            .map(|user| format!(", asked for by {user},"))
            .unwrap_or_default();
        let message = format!("{}{by} begins", describe(record, &desired));
        let awaited_user = author
            .filter(|_| record.current.settings.may_lock_out(&desired.settings))
            .cloned();
        record.failure = None;
        record.set_rollout(Some(Rollout {
            target: desired,
            awaited_user,
        }));
        operator.parts.records.write(record).await?;
        self.note(config, "RolloutStarted", message);
        Ok(None)
    }

    /// Checks an upgrade or a rollback, and prepares it if nothing is in the way.
    async fn prepare_upgrade(
        &mut self,
        record: &mut Record,
        config: &ClusterConfig,
        machines: &[KnownMachine],
        version: &str,
        request: String,
    ) -> Result<Obstacle, CallError> {
        let is_upgrade = is_older(&record.current.version, version);
        if let Some((blocked, why, until)) = &self.blocked
            && *blocked == request
            && Instant::now() < *until
        {
            return Ok(Some((reason::BLOCKED, why.clone())));
        }
        if is_upgrade && !self.is_settled {
            self.changed.notify_one();
            return Ok(Some((
                reason::PROGRESSING,
                format!("{version} follows when the machines have finished their last change"),
            )));
        }
        let release_url = config.spec.release_url.as_deref();
        let upgrade = Upgrade {
            operator: &self.operator,
            client: &self.client,
            record,
            machines,
            version,
            release_url,
        };
        let (plan, releases) = upgrade.plan().await?;
        let prepared = match plan.obstacles() {
            Some(obstacles) => Err((obstacles, CHECK_INTERVAL)),
            None => {
                let state = (
                    reason::PROGRESSING,
                    format!("preparing {version}: the release, and a snapshot"),
                );
                self.write_status(record, config, machines, state).await?;
                upgrade
                    .prepare(releases)
                    .await
                    .map_err(|why| (why, PREPARE_INTERVAL))
            }
        };
        match prepared {
            Ok(snapshot) => {
                (record.snapshot, self.blocked) = (snapshot, None);
                // Machines keep one earlier release, so the way back ends at the one that runs now.
                if is_upgrade {
                    record.finalized = record.current.version.clone();
                }
                Ok(None)
            }
            Err((why, interval)) => {
                let last = self.blocked.as_ref();
                if last.is_none_or(|(_, before, _)| *before != why) {
                    self.events.warning(about(config), "UpgradeBlocked", &why);
                }
                self.blocked = Some((request, why.clone(), Instant::now() + interval));
                Ok(Some((reason::BLOCKED, why)))
            }
        }
    }

    async fn finalize_if_asked(
        &self,
        record: &mut Record,
        config: &ClusterConfig,
        machines: &[KnownMachine],
    ) -> Result<(), CallError> {
        let version = record.current.version.clone();
        let mut masters = machines.iter().filter(|m| m.member.is_some());
        if config.spec.finalized_version.as_ref() == Some(&version)
            && is_older(&record.finalized, &version)
            && masters.all(|m| {
                m.observed()
                    .is_some_and(|o| !is_older(&o.version, &version))
            })
        {
            record.finalized.clone_from(&version);
            self.operator.parts.records.write(record).await?;
            self.note(
                config,
                "Finalized",
                format!(
                    "the cluster version is {version}; there is no rollback to an earlier release"
                ),
            );
        }
        Ok(())
    }

    async fn begin_rotation_phase(
        &self,
        record: &mut Record,
        config: &ClusterConfig,
        machines: &[KnownMachine],
    ) -> Result<(), CallError> {
        let (parts, now) = (&self.operator.parts, Timestamp::now());
        let request = record
            .rotation
            .clone()
            .or_else(|| ca_rotation::automatic_request(&record.current.keys, now));
        // Only neighbouring phases accept one another, so no master may be one behind.
        let is_current = |m: &KnownMachine| {
            m.is_available()
                && m.observed()
                    .is_some_and(|o| o.profile == record.current.master_profile)
        };
        let mut masters = machines.iter().filter(|m| m.member.is_some());
        let Some(request) = request.filter(|r| r.is_due(now) && masters.all(is_current)) else {
            return Ok(());
        };
        // The stored keys must not depend on a CA that goes.
        let rewrapped = parts.encryption.rewrap_keys().await;
        rewrapped.map_err(CallError::Refused)?;
        let keys = &record.current.keys;
        if keys.rotation_phase() == Some(RotationPhase::Issuing) {
            let rewrapped = parts.service_account_keys.rewrap_keys().await;
            rewrapped.map_err(CallError::Refused)?;
        }
        let next_keys = keys.in_next_phase(request.is_stolen).map_err(internal)?;
        let target = record.current.with_keys(next_keys);
        let message = format!("{} begins", describe(record, &target));
        record.rotation = Some(RotationRequest {
            failure: None,
            ..request
        });
        record.set_rollout(Some(Rollout {
            target,
            awaited_user: None,
        }));
        parts.records.write(record).await?;
        self.note(config, "RolloutStarted", message);
        Ok(())
    }

    /// Takes a snapshot, as an earlier one would bring back keys that the machines no longer have.
    async fn save_new_keys(&self) -> Result<(), CallError> {
        if let Err(error) = self.operator.started()?.1.take_now().await {
            tracing::warn!(
                error = error_chain(&error),
                "there is no snapshot with the new keys yet"
            );
        }
        Ok(())
    }

    /// Replaces the keys of Secrets, snapshots and tokens after the retirement of a stolen CA.
    pub(super) async fn replace_stolen_keys(
        &self,
        record: &mut Record,
        config: &ClusterConfig,
    ) -> Result<Obstacle, CallError> {
        let (Some(mut stolen), parts) = (record.stolen_keys, &self.operator.parts) else {
            return Ok(None);
        };
        let waiting = |what: &str, why| {
            Ok(Some((
                reason::PROGRESSING,
                format!("replacing the stolen key of {what}: {why}"),
            )))
        };
        if !stolen.has_new_encryption_keys {
            ca_rotation::delete_bootstrap_tokens(&self.client).await?;
            if let Err(why) = parts.encryption.rotate_key().await {
                return waiting("Secrets", why);
            }
            let replaced = parts.encryption.replace_recovery_key().await;
            replaced.map_err(CallError::Refused)?;
            stolen.has_new_encryption_keys = true;
            record.stolen_keys = Some(stolen);
            parts.records.write(record).await?;
        }
        let token_keys = &parts.service_account_keys;
        if let Err(why) = token_keys.replace_keys_before(stolen.retired_at).await {
            return waiting("tokens (`kontiki service-accounts rotate-key`)", why);
        }
        record.stolen_keys = None;
        parts.records.write(record).await?;
        self.note(
            config,
            "KeysReplaced",
            "the keys of Secrets, snapshots and tokens are replaced; save the new recovery file"
                .into(),
        );
        self.save_new_keys().await.map(|()| None)
    }

    /// The state of the health gate. A rollout first gets its baseline.
    pub(super) async fn verdict(
        &mut self,
        record: &mut Record,
        goal: &Goal,
        machines: &[MachineState],
    ) -> Result<Verdict, CallError> {
        let now = self.health.now();
        let since = self.measures_baseline_since.take().unwrap_or(now);
        if !gate::applies_to(goal) {
            return Ok(Verdict::Open);
        }
        let input = GateInput {
            goal,
            machines,
            health: &self.health.nodes,
            now,
        };
        if let Some(baseline) = &record.baseline {
            return Ok(input.judge(baseline));
        }
        match input.baseline(since) {
            Ok(baseline) => {
                let verdict = input.judge(&baseline);
                record.baseline = Some(baseline);
                self.operator.parts.records.write(record).await?;
                Ok(verdict)
            }
            Err(hold) => {
                self.measures_baseline_since = Some(since);
                Ok(Verdict::Held(hold))
            }
        }
    }

    /// Completes or undoes the rollout if the plan says so. Returns whether it did.
    pub(super) async fn end_rollout(
        &self,
        record: &mut Record,
        config: &ClusterConfig,
        outcome: &Outcome,
    ) -> Result<bool, CallError> {
        let records = &self.operator.parts.records;
        let ended_baseline = record.baseline.take_if(|_| *outcome == Outcome::Reached);
        let Some(rollout) = record.rollout.clone() else {
            if ended_baseline.is_some() {
                records.write(record).await?;
            }
            return Ok(false);
        };
        let (change, is_rotating) = (describe(record, &rollout.target), record.is_rotating());
        match outcome {
            Outcome::Waiting(_) => return Ok(false),
            Outcome::Reached => {
                (record.current, record.rollout) = (rollout.target, None);
                let fulfilled = record
                    .rotation
                    .take_if(|r| is_rotating && r.is_fulfilled_by(&record.current.keys));
                if fulfilled.as_ref().is_some_and(|r| r.is_stolen && r.retires) {
                    record.stolen_keys = Some(StolenKeys {
                        retired_at: Timestamp::now(),
                        has_new_encryption_keys: false,
                    });
                }
                records.write(record).await?;
                self.note(config, "RolloutComplete", format!("{change} is complete"));
                if fulfilled.is_some() {
                    self.save_new_keys().await?;
                }
            }
            Outcome::Failed(why) => {
                let message = format!("{change} has failed: {why}");
                match record.rotation.as_mut().filter(|_| is_rotating) {
                    Some(rotation) => rotation.failure = Some((Timestamp::now(), message.clone())),
                    None => {
                        record.failure = Some(Failure {
                            request: request_of(config, &rollout.target),
                            message: message.clone(),
                        });
                    }
                }
                record.set_rollout(None);
                records.write(record).await?;
                let message = format!("{message}; it is undone");
                tracing::warn!("{message}");
                self.events.warning(about(config), "RolloutFailed", message);
            }
        }
        Ok(true)
    }
}
