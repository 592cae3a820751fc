//! Moves the volumes of a machine that is being removed. A move is never forced: the pods without a
//! controller are evicted first, so that their disruption budgets count too.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::ControlFlow::Continue;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use kontiki_api::local_volumes::HAS_BACKUPS_ANNOTATION;
use kontiki_api::{ObjectMeta, model};
use kontiki_cluster::reasons::RemainingPods;
use kontiki_cluster::rollout::DrainState;
use kontiki_cluster::untrusted::clean_text;
use kontiki_cluster::volume_operations::{FAILED, RUNNING, VolumeMove};
use kontiki_cluster::volumes::{HeldVolumes, HoldCause, abandon_command, abandoned_claims};
use kontiki_cluster::{API_VERSION, some_of};
use kontiki_json::Value;
use sha2::{Digest, Sha256};

use super::plan::{Inventory, MachineAction, Notice, Step, Task, require};
use crate::machines::{KnownMachine, readiness};
use crate::volumes::claim_of;

/// A move that has failed late may have stopped its pods, so the pause before the next one is this
/// many times as long as it ran.
const RETRY_FACTOR: i32 = 10;
const RETRY_DELAY_MIN: SignedDuration = SignedDuration::from_mins(1);
const RETRY_DELAY_MAX: SignedDuration = SignedDuration::from_hours(1);

/// With the value `true`, the removal of a Machine does not wait for the backups that it stores.
pub(super) const ABANDON_BACKUPS_ANNOTATION: &str = "kontiki.dev/abandon-backups";

/// Why volumes still need a machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Evacuation {
    Held(HeldVolumes),
    Moving {
        claims: BTreeMap<String, MoveState>,
        /// For the claims whose moves have failed.
        abandon_command: Option<String>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MoveState {
    Evicting {
        pods: RemainingPods,
    },
    Starting,
    Running {
        message: String,
        percent: Option<u64>,
    },
    /// The volume is between this node and another.
    InTransit,
    Failed {
        error: String,
    },
}

impl fmt::Display for MoveState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Evicting { pods } => write!(
                f,
                "waiting for the eviction of {pods}, which a PodDisruptionBudget may block"
            ),
            Self::Starting => f.write_str("starting"),
            Self::Running { message, percent } => {
                f.write_str(message)?;
                percent.map_or(Ok(()), |percent| write!(f, ", {percent} %"))
            }
            Self::InTransit => f.write_str("waiting until its new node has the data"),
            Self::Failed { error } => write!(f, "failed, and is retried: {error}"),
        }
    }
}

impl fmt::Display for Evacuation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (claims, abandon_command) = match self {
            Self::Held(held) => return held.fmt(f),
            Self::Moving {
                claims,
                abandon_command,
            } => (claims, abandon_command),
        };
        // Only the first few are shown.
        let mut claims = Vec::from_iter(claims);
        claims.sort_by_key(|(_, state)| !matches!(state, MoveState::Failed { .. }));
        let all = claims
            .iter()
            .map(|(claim, state)| format!("{claim} ({state})"));
        write!(f, "moving the volumes of {}", some_of(all, ", "))?;
        match abandon_command {
            Some(command) => write!(f, ". To do without the data, run `{command}`"),
            None => Ok(()),
        }
    }
}

/// The same for each attempt, so that a leader with an outdated cache starts no second move.
fn move_name(machine: &ObjectMeta, claim: &str) -> String {
    let hash = Sha256::digest(format!("{}/{}/{claim}", machine.name, machine.uid));
    format!("machine-removal-{}", hex::encode(&hash[..6]))
}

/// The moves that the removal of a machine has created, by their claims.
fn own_moves<'a>(
    inventory: &'a Inventory<'_>,
    machine: &ObjectMeta,
) -> BTreeMap<String, &'a Arc<VolumeMove>> {
    let all = inventory.volumes.moves.iter().map(|m| (claim_of(m), m));
    all.filter(|(claim, m)| m.metadata.name == move_name(machine, claim))
        .collect()
}

/// The garbage collector deletes it with the Machine.
fn new_move(machine: &ObjectMeta, claim: &str) -> Value {
    let (namespace, name) = claim.split_once('/').expect("claims have a namespace");
    let owner = model!(meta_v1::OwnerReference, {
        "apiVersion": API_VERSION, "kind": "Machine", "name": machine.name, "uid": machine.uid,
    });
    let metadata = model!(meta_v1::ObjectMeta, {
        "name": move_name(machine, claim), "namespace": namespace, "ownerReferences": [owner],
    });
    model!("VolumeMove", {
        "apiVersion": API_VERSION, "kind": "VolumeMove", "metadata": metadata,
        "spec": {"claim": name, "fromNode": machine.name},
    })
}

fn is_ready(machine: &KnownMachine) -> bool {
    machine
        .node
        .as_ref()
        .is_some_and(|node| readiness(node).0 == "True")
}

/// Whether a machine stores backups that another one could take. `kontiki_volumecopies` moves them.
pub(super) fn has_backups_to_move(machines: &[KnownMachine], machine: &KnownMachine) -> bool {
    let choice = machine
        .object
        .as_ref()
        .and_then(|m| m.metadata.annotations.get(ABANDON_BACKUPS_ANNOTATION));
    let node = machine.node.as_ref().filter(|_| is_ready(machine));
    node.is_some_and(|node| {
        node.metadata
            .annotations
            .contains_key(HAS_BACKUPS_ANNOTATION)
    }) && choice.is_none_or(|value| value != "true")
        && machines
            .iter()
            .any(|other| is_ready(other) && !other.is_deleting())
}

fn state_of(volume_move: &VolumeMove) -> MoveState {
    let status = &volume_move.status;
    let message = clean_text(&status.message);
    match &*status.phase {
        FAILED => MoveState::Failed { error: message },
        _ if status.is_finished() => MoveState::InTransit,
        _ if message.is_empty() => MoveState::Starting,
        _ => MoveState::Running {
            message,
            percent: status
                .done_bytes
                .saturating_mul(100)
                .checked_div(status.total_bytes),
        },
    }
}

/// Starts the moves that are missing. Yields `None` once no volume needs the machine.
pub(super) fn evacuate<'a>(
    inventory: &Inventory<'a>,
    machine: &'a KnownMachine,
    metadata: &ObjectMeta,
) -> Step<'a, Option<Evacuation>> {
    let (volumes, name) = (&inventory.volumes, &machine.name);
    let held = |is_provisioned, cause| {
        HeldVolumes::of(metadata, volumes.claims_on(name, is_provisioned), cause)
    };
    let held = held(false, HoldCause::NotProvisioned)
        .or_else(|| held(true, HoldCause::NodeNotReady).filter(|_| !is_ready(machine)));
    if let Some(held) = held {
        return Continue(Some(Evacuation::Held(held)));
    }
    let abandoned = abandoned_claims(metadata);
    let is_needed = |claim: &String| !abandoned.contains(&**claim);
    let in_transit = volumes
        .claims_in_transit(name)
        .into_iter()
        .filter(is_needed);
    let mut claims = BTreeMap::from_iter(in_transit.map(|claim| (claim, MoveState::InTransit)));
    let moves = own_moves(inventory, metadata);
    let mut unstarted = BTreeSet::new();
    for claim in volumes.claims_on(name, true).into_iter().filter(is_needed) {
        match moves.get(&claim) {
            Some(started) => _ = claims.insert(claim, state_of(started)),
            None => _ = unstarted.insert(claim),
        }
    }
    if !unstarted.is_empty() {
        claims.extend(start(inventory, machine, metadata, unstarted)?);
    }
    let failed = claims
        .iter()
        .filter(|(_, state)| matches!(state, MoveState::Failed { .. }));
    let failed = Vec::from_iter(failed.map(|(claim, _)| claim));
    let abandon_command = (!failed.is_empty()).then(|| abandon_command(metadata, failed));
    Continue((!claims.is_empty()).then_some(Evacuation::Moving {
        claims,
        abandon_command,
    }))
}

fn start<'a>(
    inventory: &Inventory<'a>,
    machine: &'a KnownMachine,
    metadata: &ObjectMeta,
    claims: BTreeSet<String>,
) -> Step<'a, Vec<(String, MoveState)>> {
    let (results, name) = (&inventory.results, &machine.name);
    let task = Task::EvictUnmanagedUsers {
        machine,
        claims: claims.clone(),
    };
    if let DrainState::Waiting(pods) = require(results.unmanaged_users.get(name).cloned(), task)? {
        let state = MoveState::Evicting { pods };
        return Continue(
            claims
                .into_iter()
                .map(|claim| (claim, state.clone()))
                .collect(),
        );
    }
    let moves = claims
        .iter()
        .map(|claim| (claim.clone(), new_move(metadata, claim)));
    let task = Task::CreateMoves {
        name,
        moves: moves.collect(),
    };
    let mut errors = require(results.move_errors.get(name).cloned(), task)?;
    Continue(Vec::from_iter(claims.into_iter().map(|claim| {
        let error = errors.remove(&claim);
        (
            claim,
            error.map_or(MoveState::Starting, |error| MoveState::Failed { error }),
        )
    })))
}

fn is_retry_due(volume_move: &VolumeMove, now: Timestamp) -> bool {
    let time = |text: &Option<String>| text.as_ref()?.parse::<Timestamp>().ok();
    let began = time(&volume_move.metadata.creation_timestamp).unwrap_or_default();
    let ended = time(&volume_move.status.completion_time).unwrap_or(began);
    let delay = ended.duration_since(began).saturating_mul(RETRY_FACTOR);
    volume_move.status.is_finished()
        && now.duration_since(ended) >= delay.clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX)
}

/// Deletes the moves that are to be repeated, and cancels those that are no longer wanted.
pub(super) fn clean_up(
    inventory: &Inventory<'_>,
    machine: &KnownMachine,
    metadata: &ObjectMeta,
) -> Vec<MachineAction> {
    let abandoned = abandoned_claims(metadata);
    let remaining = inventory.volumes.claims_on(&machine.name, true);
    let mut actions = Vec::new();
    for (claim, started) in own_moves(inventory, metadata) {
        let status = &started.status;
        let is_repeated = remaining.contains(&claim) && is_retry_due(started, inventory.time);
        // A move that waits for a dead node could be in the way of a restore.
        let is_stuck = !is_ready(machine) && status.phase != RUNNING && !status.is_finished();
        let is_unwanted = is_repeated || is_stuck || abandoned.contains(&*claim);
        if !is_unwanted || started.metadata.is_deleting() {
            continue;
        }
        actions.push(MachineAction::DeleteMove(started.clone()));
        if is_repeated && status.phase == FAILED {
            let why = format!(
                "the move of {claim} is retried: {}",
                clean_text(&status.message)
            );
            actions.push(MachineAction::Notify(Notice::Warning(
                "VolumeMoveFailed",
                why,
            )));
        }
    }
    actions
}
