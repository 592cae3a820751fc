//! Executes the actions and tasks of a plan. It decides nothing.

use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_base::error_chain;
use kontiki_base::logging::clipped;
use kontiki_cluster::reasons::RemainingPods;
use kontiki_cluster::rollout::DrainState;
use kontiki_cluster::volume_operations::volume_moves;
use kontiki_cluster::{AddField, CLUSTER_NAME, cluster_configs, machines, revocations};
use kontiki_join::drain;
use kontiki_json::Value;
use kontiki_reconcile::{CallError, DeleteOptions, ObjectRef, PatchKind};
use kontiki_snapshot::schedule::Lifetime;
use tracing::Span;

use super::ClusterController;
use crate::ca_rotation;
use crate::machines::{FINALIZER, KnownMachine, merge_patch, set_finalizer};
use crate::planner::plan::{Action, Inventory, MachineAction, Notice, Task};
use crate::planner::upgrade::Upgrade;
use crate::record::{Record, internal};
use crate::upgrade::RemoteRelease;
use crate::volume_coverage::VolumeCoverage;

pub(super) fn action_span(action: &Action<'_>, record: &Record) -> Span {
    match action {
        Action::Machine(machine, _) => step_span("update", &machine.name, record),
        Action::SaveNewKeys => step_span("save keys", "", record),
        Action::WriteRecord(_) | Action::WriteStatus(_) | Action::Notify(_) => {
            step_span("report", "", record)
        }
    }
}

pub(super) fn task_span(task: &Task<'_>, record: &Record) -> Span {
    let (step, machine) = match task {
        Task::ReplaceEncryptionKeys | Task::ReplaceTokenKeys { .. } => ("replace keys", ""),
        Task::PrepareCas { .. } => ("prepare CAs", ""),
        Task::InspectUpgrade { .. } => ("inspect upgrade", ""),
        Task::PrepareUpgrade { .. } => ("prepare upgrade", ""),
        Task::Drain { machine, .. } => ("drain", machine.name.as_str()),
        Task::EvictUnmanagedUsers { machine, .. } => ("move volumes", machine.name.as_str()),
        Task::CreateMoves { name, .. } => ("move volumes", *name),
        Task::RemoveMember { .. } => ("remove member", ""),
        Task::Revoke { .. } => ("revoke", ""),
    };
    step_span(step, machine, record)
}

/// `machine` is empty for a step of the whole cluster.
fn step_span(step: &str, machine: &str, record: &Record) -> Span {
    let version = clipped(&record.target().version);
    tracing::info_span!("rollout", step, machine = clipped(machine), version)
}

impl ClusterController {
    pub(super) async fn execute(
        &self,
        action: Action<'_>,
        inventory: &Inventory<'_>,
    ) -> Result<(), CallError> {
        let config = inventory.config;
        match action {
            Action::WriteRecord(mut record) => {
                self.operator.parts.records.write(&mut record).await?;
            }
            Action::WriteStatus(new) => {
                self.metrics.export(&new, inventory.machines);
                let volumes = &inventory.volumes;
                let coverage = VolumeCoverage::of(volumes, inventory.record, inventory.time);
                self.metrics.export_volumes(volumes, &coverage);
                if *new != config.status {
                    let patch = Value::serialized(&[AddField::new("/status", &new)]);
                    let patched = self.client.patch(
                        cluster_configs(),
                        ("", CLUSTER_NAME),
                        "status",
                        PatchKind::Json,
                        &patch,
                    );
                    self.configs.cache_write_response(&patched.await?);
                }
                self.refreshed.notify_one();
            }
            Action::Notify(notice) => {
                match &notice {
                    Notice::Normal(_, message) => tracing::info!("{message}"),
                    Notice::Warning(_, message) => tracing::warn!("{message}"),
                }
                self.notify(ObjectRef::new(cluster_configs(), &config.metadata), notice);
            }
            Action::SaveNewKeys => {
                if let Err(error) = self
                    .operator
                    .started()?
                    .1
                    .take_now(Lifetime::Scheduled)
                    .await
                {
                    tracing::warn!(
                        error = error_chain(&error),
                        "there is no snapshot with the new keys yet"
                    );
                }
            }
            Action::Machine(machine, actions) => {
                match self.update_machine(machine, actions).await {
                    Err(e) if e.is_conflict() || e.is_not_found() => self.changed.notify_one(),
                    Err(e) => {
                        tracing::warn!(error = error_chain(&e), "a Machine is not up to date");
                    }
                    Ok(()) => {}
                }
            }
        }
        Ok(())
    }

    fn notify(&self, about: ObjectRef, notice: Notice) {
        match notice {
            Notice::Normal(reason, message) => self.events.normal(about, reason, message),
            Notice::Warning(reason, message) => self.events.warning(about, reason, message),
        }
    }

    async fn update_machine(
        &self,
        machine: &KnownMachine,
        actions: Vec<MachineAction>,
    ) -> Result<(), CallError> {
        let Some(metadata) = machine.object.as_ref().map(|o| &o.metadata) else {
            return Ok(());
        };
        let client = &self.client;
        let name = machine.name.as_str();
        for action in actions {
            match action {
                MachineAction::SetFinalizer(is_set) => {
                    let patched =
                        set_finalizer(client, machines(), metadata, (FINALIZER, is_set)).await?;
                    // Without it, the object may be gone.
                    if is_set {
                        self.machines.cache_write_response(&patched);
                    }
                }
                MachineAction::PatchNode(patch) => {
                    let patched = merge_patch(client, known::nodes(), name, &patch);
                    self.nodes.cache_write_response(&patched.await?);
                }
                MachineAction::WriteStatus(new) => {
                    let fields = Value::serialized(&new)
                        .as_object()
                        .cloned()
                        .unwrap_or_default();
                    let add = |(field, value)| {
                        Value::serialized(&AddField::new(format!("/status/{field}"), value))
                    };
                    let patch: Vec<Value> = fields.into_iter().map(add).collect();
                    let patched =
                        client.patch(machines(), ("", name), "status", PatchKind::Json, &patch);
                    self.machines.cache_write_response(&patched.await?);
                }
                MachineAction::DeleteMove(volume_move) => {
                    let m = &volume_move.metadata;
                    let options = DeleteOptions::for_uid(&m.uid);
                    client
                        .delete(volume_moves(), &m.namespace, &m.name, &options)
                        .await?;
                }
                MachineAction::DeleteNode => {
                    let options = DeleteOptions::default();
                    client.delete(known::nodes(), "", name, &options).await?;
                }
                MachineAction::DeleteMachine => {
                    let options = DeleteOptions::for_uid(&metadata.uid);
                    client.delete(machines(), "", name, &options).await?;
                }
                MachineAction::TransferLeadership => {
                    let store = &self.operator.parts.records.store;
                    store.transfer_leadership().await;
                }
                MachineAction::Notify(notice) => {
                    self.notify(ObjectRef::new(machines(), metadata), notice);
                }
            }
        }
        Ok(())
    }

    /// `downloads` carries releases from the inspection of an upgrade to its preparation.
    pub(super) async fn run_task(
        &self,
        task: Task<'_>,
        inventory: &mut Inventory<'_>,
        downloads: &mut Vec<RemoteRelease>,
    ) -> Result<(), CallError> {
        let ClusterController {
            operator, client, ..
        } = self;
        let parts = &operator.parts;
        let results = &mut inventory.results;
        match task {
            Task::ReplaceEncryptionKeys => {
                ca_rotation::delete_bootstrap_tokens(client).await?;
                let rotated = parts.encryption.rotate_key().await;
                if rotated.is_ok() {
                    let replaced = parts.encryption.replace_recovery_key().await;
                    replaced.map_err(CallError::Refused)?;
                }
                results.encryption_keys = Some(rotated.map(drop).map_err(|e| e.to_string()));
            }
            Task::ReplaceTokenKeys { before } => {
                let replaced = parts.service_account_keys.replace_keys_before(before).await;
                results.token_keys = Some(replaced.map(drop).map_err(|e| e.to_string()));
            }
            Task::PrepareCas {
                is_stolen,
                rewraps_token_keys,
            } => {
                let rewrapped = parts.encryption.rewrap_keys().await;
                rewrapped.map_err(CallError::Refused)?;
                if rewraps_token_keys {
                    let rewrapped = parts.service_account_keys.rewrap_keys().await;
                    rewrapped.map_err(CallError::Refused)?;
                }
                let keys = inventory.record.current.keys.in_next_phase(is_stolen);
                results.next_cas = Some(keys.map_err(internal)?);
            }
            Task::InspectUpgrade { version } => {
                let upgrade = Upgrade {
                    record: inventory.record,
                    machines: inventory.machines,
                    version,
                };
                let url = inventory.config.spec.release_url.as_deref();
                let (facts, remote) = operator.inspect_upgrade(client, &upgrade, url).await?;
                results.upgrade = Some(facts);
                *downloads = remote;
            }
            Task::PrepareUpgrade { takes_snapshot } => {
                let prepared = operator.prepare_upgrade(std::mem::take(downloads), takes_snapshot);
                results.preparation = Some(prepared.await);
            }
            Task::Drain {
                machine,
                is_removal,
            } => {
                let seconds = inventory.config.spec.rollout.drain_timeout_seconds;
                let timeout = Duration::from_secs(seconds.into());
                let remaining = async {
                    self.cordon(machine).await?;
                    drain::evict_pods(client, &machine.name, is_removal, timeout).await
                };
                let state = drain_state(remaining.await);
                results
                    .drains
                    .insert((machine.name.clone(), is_removal), state);
            }
            Task::EvictUnmanagedUsers { machine, claims } => {
                let remaining = async {
                    self.cordon(machine).await?;
                    drain::evict_unmanaged_users(client, &machine.name, &claims).await
                };
                let state = drain_state(remaining.await);
                results.unmanaged_users.insert(machine.name.clone(), state);
            }
            Task::CreateMoves { name, moves } => {
                let errors = results.move_errors.entry(name.to_owned()).or_default();
                for (claim, object) in moves {
                    let namespace = kontiki_api::object::namespace(&object);
                    match client.create(volume_moves(), namespace, &object).await {
                        Ok(created) => self.volumes.moves.cache_write_response(&created),
                        Err(e) if e.is_already_exists() => {}
                        Err(e) => _ = errors.insert(claim, e.to_string()),
                    }
                }
            }
            Task::RemoveMember { id } => {
                let removed = parts.records.store.remove_member(id).await;
                results
                    .member_removals
                    .insert(id, removed.map_err(|e| e.to_string()));
            }
            Task::Revoke { name, revocation } => {
                let existed = match client.create(revocations(), "", &revocation).await {
                    Ok(_) => Ok(false),
                    Err(e) if e.is_already_exists() => Ok(true),
                    Err(e) => Err(e.to_string()),
                };
                results.revocations.insert(name.to_owned(), existed);
            }
        }
        // A download can take minutes.
        inventory.now = self.health.now();
        Ok(())
    }

    async fn cordon(&self, machine: &KnownMachine) -> Result<(), CallError> {
        if machine.node.as_ref().is_some_and(|n| !n.spec.unschedulable) {
            let cordon = model!(core_v1::Node, {"spec": {"unschedulable": true}});
            merge_patch(&self.client, known::nodes(), &machine.name, &cordon).await?;
        }
        Ok(())
    }
}

fn drain_state(remaining: Result<String, CallError>) -> DrainState {
    match remaining {
        Ok(names) if names.is_empty() => DrainState::Drained,
        Ok(names) => DrainState::Waiting(RemainingPods::Listed { names }),
        Err(error) => DrainState::Waiting(RemainingPods::EvictionFailed {
            error: error.to_string(),
        }),
    }
}
