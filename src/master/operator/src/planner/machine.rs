//! The writes to one Machine and its Node, and the steps of its removal.

use std::fmt;
use std::ops::ControlFlow::Continue;

use jiff::{SignedDuration, Timestamp};
use kontiki_api::well_known::NODE_USER_PREFIX;
use kontiki_api::{conditions, model};
use kontiki_cluster::reasons::RemainingPods;
use kontiki_cluster::rollout::{DrainState, MachinePlan, Progress};
use kontiki_cluster::{API_VERSION, Machine, MachineStatus, REMOVE_ANNOTATION};
use kontiki_join::drain::request_patch;
use kontiki_raft::MemberRole;
use kontiki_reconcile::drain::DrainRequest;

use super::evacuation::{self, Evacuation};
use super::plan::{Inventory, MachineAction, Notice, Step, Task, require};
use crate::machines::{FINALIZER, KnownMachine, cordon_patch, is_cordoned_for_reboot, readiness};
use crate::status;
use evacuation::ABANDON_BACKUPS_ANNOTATION;

/// The validity of certificates that a machine has not reported.
const CERTIFICATE_LIFETIME: SignedDuration = SignedDuration::from_hours(366 * 24);

/// Where the removal of a machine stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Removal {
    NotAllowed,
    HasVolumes(Evacuation),
    HasBackups,
    Evicting { pods: RemainingPods },
    Leads,
    LeftMasters,
    StaysMaster { error: String },
    Revoked,
    NotRevoked { error: String },
    Complete,
}

impl fmt::Display for Removal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotAllowed => write!(
                f,
                "only the object is deleted, as it lacks the annotation {REMOVE_ANNOTATION}=true; a machine that runs registers it again"
            ),
            Self::HasVolumes(evacuation) => evacuation.fmt(f),
            Self::HasBackups => write!(
                f,
                "moving the backups of volumes that it stores; a failure is an Event of its Node. To do without them, annotate the Machine with {ABANDON_BACKUPS_ANNOTATION}=true"
            ),
            Self::Evicting { pods } => write!(
                f,
                "waiting for the eviction of {pods}; a PodDisruptionBudget may block it"
            ),
            Self::Leads => write!(f, "it leads, and another master has to remove it"),
            Self::LeftMasters => write!(f, "it is no longer a master"),
            Self::StaysMaster { error } => {
                write!(f, "it cannot be removed from the masters: {error}")
            }
            Self::Revoked => write!(f, "its certificates are revoked"),
            Self::NotRevoked { error } => write!(f, "its certificates cannot be revoked: {error}"),
            Self::Complete => write!(
                f,
                "the machine has left the cluster, and its certificates are revoked; `kontiki reset` empties it"
            ),
        }
    }
}

fn has_finalizer(object: &Machine) -> bool {
    object.metadata.finalizers.iter().any(|f| f == FINALIZER)
}

fn drain<'a>(
    inventory: &Inventory<'a>,
    machine: &'a KnownMachine,
    is_removal: bool,
) -> Step<'a, DrainState> {
    let result = inventory
        .results
        .drains
        .get(&(machine.name.clone(), is_removal));
    require(
        result.cloned(),
        Task::Drain {
            machine,
            is_removal,
        },
    )
}

pub(super) fn drain_for_reboot<'a>(
    inventory: &Inventory<'a>,
    machine: &'a KnownMachine,
) -> Step<'a, DrainState> {
    match machine.node.as_deref().is_some_and(is_cordoned_for_reboot) {
        true => drain(inventory, machine, false),
        false => Continue(DrainState::NotStarted),
    }
}

/// Takes the next step for a Machine that is being deleted.
pub(super) fn removal<'a>(
    inventory: &Inventory<'a>,
    machine: &'a KnownMachine,
) -> Step<'a, Option<Removal>> {
    let object = machine.object.as_deref();
    let Some(object) = object.filter(|o| machine.is_deleting() && has_finalizer(o)) else {
        return Continue(None);
    };
    // Admission does not check deletions by controllers, such as the garbage collector.
    if !object.allows_removal() {
        return Continue(Some(Removal::NotAllowed));
    }
    // A volume can also be bound between the deletion and the cordon.
    if let Some(evacuation) = evacuation::evacuate(inventory, machine, &object.metadata)? {
        return Continue(Some(Removal::HasVolumes(evacuation)));
    }
    if evacuation::has_backups_to_move(inventory.machines, machine) {
        return Continue(Some(Removal::HasBackups));
    }
    // The pods of a node that does not run never terminate; they go with the Node.
    if let Some(node) = &machine.node
        && readiness(node).0 != "Unknown"
        && let DrainState::Waiting(pods) = drain(inventory, machine, true)?
    {
        return Continue(Some(Removal::Evicting { pods }));
    }
    if let Some(member) = &machine.member {
        // Of two masters only the leader votes. The store gives the vote to the other one.
        let members = inventory.machines.iter().filter_map(|m| m.member.as_ref());
        let mut successors = members.filter(|m| m.role == MemberRole::Voter && !m.leader);
        if member.leader && successors.next().is_some() {
            return Continue(Some(Removal::Leads));
        }
        let id = member.id;
        let result = inventory.results.member_removals.get(&id).cloned();
        return Continue(Some(match require(result, Task::RemoveMember { id })? {
            Ok(()) => Removal::LeftMasters,
            Err(error) => Removal::StaysMaster { error },
        }));
    }
    // A node can change its report, so the revocation does not depend on it.
    let certificates = machine.observed().into_iter().flat_map(|o| &o.certificates);
    let expires = certificates
        .map(|c| c.certificate.not_after)
        .fold(inventory.time + CERTIFICATE_LIFETIME, Timestamp::max);
    let name = &machine.name;
    let revocation = model!("Revocation", {
        "apiVersion": API_VERSION, "kind": "Revocation",
        "metadata": {"name": format!("machine-{}", object.metadata.uid)},
        "spec": {
            "user": format!("{NODE_USER_PREFIX}{name}"), "reason": "its Machine was deleted",
            "expires": kontiki_api::object::time_text(expires),
        },
    });
    let result = inventory.results.revocations.get(name).cloned();
    // The Node goes a pass after the revocation, so that the kubelet does not register it again.
    Continue(Some(
        match require(result, Task::Revoke { name, revocation })? {
            Ok(true) => Removal::Complete,
            Ok(false) => Removal::Revoked,
            Err(error) => Removal::NotRevoked { error },
        },
    ))
}

/// `plan` is `None` for a machine that takes no part in rollouts.
pub(super) fn update(
    inventory: &Inventory<'_>,
    machine: &KnownMachine,
    plan: Option<&MachinePlan>,
    removal: Option<Removal>,
) -> Vec<MachineAction> {
    use MachineAction::{Notify, SetFinalizer};
    let mut actions = Vec::new();
    let Some(object) = &machine.object else {
        return actions;
    };
    let now = inventory.time;
    match &removal {
        Some(end @ Removal::NotAllowed) => {
            // The annotation may have been removed during the drain.
            if let Some(node) = &machine.node
                && DrainRequest::of(node).is_some()
                && !is_cordoned_for_reboot(node)
            {
                actions.push(MachineAction::PatchNode(request_patch(None)));
            }
            actions.extend([
                SetFinalizer(false),
                Notify(Notice::Warning("NotRemoved", end.to_string())),
            ]);
            return actions;
        }
        Some(end @ Removal::Complete) => {
            actions.extend(machine.node.as_ref().map(|_| MachineAction::DeleteNode));
            actions.extend([
                SetFinalizer(false),
                Notify(Notice::Normal("Removed", end.to_string())),
            ]);
            return actions;
        }
        Some(Removal::Leads) => actions.push(MachineAction::TransferLeadership),
        Some(_) => actions.extend(evacuation::clean_up(inventory, machine, &object.metadata)),
        None if machine.is_deleting() => return actions,
        // Without the finalizer it is not revoked: a Node that a restore has lost can return.
        None if machine.is_abandoned(now) => {
            return vec![SetFinalizer(false), MachineAction::DeleteMachine];
        }
        None => actions.extend((!has_finalizer(object)).then_some(SetFinalizer(true))),
    }
    if let (Some(node), Some(plan)) = (&machine.node, plan)
        && is_cordoned_for_reboot(node) != plan.is_cordoned
    {
        actions.push(MachineAction::PatchNode(cordon_patch(
            node,
            plan.is_cordoned,
        )));
    }
    let mut new = MachineStatus {
        finalized_version: inventory.record.finalized.clone(),
        ignored_checks: inventory.config.spec.rollout.ignored_checks.clone(),
        raft: machine.raft_status(),
        ..object.status.clone()
    };
    if let Some(plan) = plan.filter(|_| !machine.has_outdated_report()) {
        (new.assigned, new.stage) = (plan.assigned.clone(), plan.stage.clone());
    }
    let progress = plan.filter(|_| removal.is_none()).map(|p| &p.progress);
    let change = match removal {
        Some(step) => Some(("Removing", step.to_string())),
        None => progress.map_or(Some(("Absent", String::new())), status::obstacle),
    };
    let [_, is_new_progress, _] = status::of_machine(machine, change, now)
        .map(|condition| conditions::set(&mut new.conditions, condition));
    if is_new_progress && let Some(Progress::Failed(why)) = progress {
        actions.push(Notify(Notice::Warning("ChangeFailed", why.to_string())));
    }
    let health = status::health_of(machine, inventory.health_of(&machine.name), now);
    let failed = (health.reason == status::CHECKS_FAILED).then(|| health.message.clone());
    if conditions::set(&mut new.conditions, health)
        && let Some(why) = failed
    {
        actions.push(Notify(Notice::Warning(status::CHECKS_FAILED, why)));
    }
    if new != object.status {
        actions.push(MachineAction::WriteStatus(Box::new(new)));
    }
    actions
}
