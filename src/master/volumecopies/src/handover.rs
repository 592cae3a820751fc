//! Gives a volume another directory, on the same node or on another.
//!
//! The volume is held, so that no pod gets it anew, and its pods end. One write then names its new
//! node and the copy that has arrived there. Only after that does the node rename the copy, and the
//! hold end. A new leader continues after that write, and undoes what is before it.

use std::time::Duration;

use kontiki_api::Reason;
use kontiki_api::catalogue::known;
use kontiki_cluster::volume_copies::{Arrival, VolumeCopies};
use kontiki_reconcile::pod::Pod;
use kontiki_reconcile::{CallError, DeleteOptions};
use kontiki_restic::Id;
use kontiki_volumejobs::protocol::Job;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Member, VolumeRecord};
use crate::error::{CopyError, Result};
use crate::planner::NodeState;
use crate::progress::Reporter;
use crate::standby;

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long a node may take to list a new directory.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);
/// The value of the hold while a standby takes over.
const TAKEOVER: &str = "takeover";

/// How the pods of a volume are ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// As far as their disruption budgets allow.
    Evict,
    /// With their grace periods.
    Delete,
    /// At once, as their node does not answer.
    Force,
}

/// A verified copy that is to become a volume.
pub(crate) struct NewDirectory<'a> {
    pub(crate) node: &'a str,
    pub(crate) tree: Id,
    pub(crate) is_restored: bool,
    /// The value of the hold.
    pub(crate) operation: &'a str,
}

fn changed() -> CopyError {
    CopyError::Waiting("the volume was changed meanwhile".into())
}

impl Cluster {
    pub(crate) async fn hold(&self, member: &Member, operation: &str) -> Result<()> {
        let hold = |record: &mut VolumeRecord| {
            record.hold = Some(operation.to_owned());
            record.copies.companions = self.companions(member);
            (record.node == member.node() && record.copies.arrival.is_none()).ok_or_else(changed)
        };
        self.update(member.name(), hold).await
    }

    pub(crate) async fn release(&self, volume: &str) -> Result<()> {
        let release = |record: &mut VolumeRecord| {
            (record.hold, record.copies.arrival) = (None, None);
            Ok(())
        };
        self.update(volume, release).await
    }

    pub(crate) async fn end_pod(&self, pod: &Pod, ending: Ending, is_trial: bool) -> Result<()> {
        let metadata = &pod.metadata;
        let ended = if ending == Ending::Evict {
            self.client.evict(metadata, is_trial).await
        } else if is_trial {
            Ok(())
        } else {
            let options = DeleteOptions {
                grace_period_seconds: (ending == Ending::Force).then_some(0),
                ..DeleteOptions::for_uid(&metadata.uid)
            };
            let (namespace, name) = (&metadata.namespace, &metadata.name);
            (self.client.delete(known::pods(), namespace, name, &options)).await
        };
        match ended {
            Err(e) if e.is_not_found() || e.is_conflict() => Ok(()),
            Err(CallError::Refused(e)) if e.reason() == Reason::TooManyRequests => {
                Err(CopyError::Waiting(format!(
                    "a PodDisruptionBudget does not allow the eviction of {} now",
                    metadata.name
                )))
            }
            ended => Ok(ended?),
        }
    }

    /// Ends the pods that have a node and use held volumes, and waits until they are gone.
    pub(crate) async fn end_pods(&self, members: &[Member], ending: Ending) -> Result<()> {
        let node = members[0].node();
        loop {
            let mut pods = self.list_users(members).await?;
            // The controller of a pod that has just ended replaces it only once it is gone.
            pods.retain(|pod| !pod.is_terminated() || pod.metadata.is_deleting());
            if pods.is_empty() {
                return Ok(());
            }
            for pod in &pods {
                if ending == Ending::Force || !pod.metadata.is_deleting() {
                    self.end_pod(pod, ending, false).await?;
                }
            }
            let runs = |pod: &Pod| {
                let cached = self.pods.get(&pod.metadata.namespace, &pod.metadata.name);
                cached.is_some_and(|c| c.metadata.uid == pod.metadata.uid && !c.is_terminated())
            };
            // A finalizer can keep the object of a pod that has ended.
            if ending == Ending::Force || pods.iter().all(Pod::is_terminated) {
                return Ok(());
            }
            loop {
                sleep(POLL_INTERVAL).await;
                if self.node_state(node) != NodeState::Up {
                    return Err(CopyError::Waiting(format!("the node {node} is not ready")));
                }
                if !pods.iter().any(runs) {
                    break;
                }
            }
        }
    }

    /// Names the new directory of a held volume. After this write, a later leader completes the
    /// handover.
    pub(crate) async fn switch(
        &self,
        member: &Member,
        new: &NewDirectory<'_>,
        can_fall_back: bool,
    ) -> Result<()> {
        let switch = |record: &mut VolumeRecord| {
            if record.hold.as_deref() != Some(new.operation) || record.node != member.node() {
                return Err(changed());
            }
            let old = std::mem::replace(&mut record.node, new.node.to_owned());
            let (copies, old) = (&mut record.copies, Some(old).filter(|old| old != new.node));
            copies.arrival = Some(Arrival {
                tree: new.tree.to_string(),
                is_restored: new.is_restored,
                fallback: old.clone().filter(|_| can_fall_back),
            });
            copies.former_nodes.extend(old);
            copies.former_nodes.remove(new.node);
            copies.former_nodes.retain(|node| self.node(node).is_some());
            (copies.standby, copies.standby_problem) = (None, None);
            // The cause may have stayed behind.
            copies
                .backup_problem
                .iter_mut()
                .for_each(|problem| problem.attempts = 0);
            copies.last_operation = Some(new.operation.to_owned());
            Ok(())
        };
        self.update(member.name(), switch).await
    }

    /// Has the node rename the copy that has arrived, and ends the hold.
    pub(crate) async fn arrive(&self, volume: &str, reporter: &Reporter) -> Result<()> {
        let member = self.member_of_volume(volume).ok_or_else(changed)?;
        let Some(arrival) = member.copies().arrival else {
            return Ok(());
        };
        let node = self.storage.node(member.node());
        let job = Job::Install {
            volume: volume.to_owned(),
            claim: member.claim_name(),
            tree: arrival.tree.parse().unwrap_or_default(),
            is_restored: arrival.is_restored,
        };
        match node.run(job, reporter).await {
            Err(error @ CopyError::Node { .. }) if arrival.fallback.is_some() => {
                return self.fall_back(&member).await.and(Err(error));
            }
            // The copy may be gone with its disk. The claim then says what the node has.
            Err(error @ CopyError::Node { .. }) if !node.inspect(volume).await?.is_mounted => {
                let forget = |record: &mut VolumeRecord| {
                    (record.hold, record.copies.arrival) = (None, None);
                    record.copies.last_operation = None;
                    Ok(())
                };
                return self.update(volume, forget).await.and(Err(error));
            }
            // The arrival stays, and is completed when the pod is gone.
            Err(error @ CopyError::Node { .. }) => return Err(CopyError::Waiting(error.message())),
            installed => installed?,
        };
        // Without the hold, a volume that its node does not list counts as lost.
        let deadline = Instant::now() + LISTING_TIMEOUT;
        while self.lists_directory(&node.name, volume) == Some(false) {
            if Instant::now() > deadline {
                return Err(CopyError::Waiting(format!(
                    "{} does not list the volume",
                    node.name
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
        let release = |record: &mut VolumeRecord| {
            (record.hold, record.copies.arrival) = (None, None);
            record.copies.cluster.clone_from(&self.storage.cluster);
            (record.node == node.name).ok_or_else(changed)
        };
        self.update(volume, release).await
    }

    /// Returns a volume that no pod has had since its switch to its old node.
    pub(crate) async fn fall_back(&self, member: &Member) -> Result<()> {
        let fall_back = |record: &mut VolumeRecord| {
            let arrival = record.copies.arrival.take();
            let old = arrival.and_then(|a| a.fallback).ok_or_else(changed)?;
            record.copies.former_nodes.remove(&old);
            let failed = std::mem::replace(&mut record.node, old);
            record.copies.former_nodes.insert(failed);
            (record.hold, record.copies.last_operation) = (None, None);
            Ok(())
        };
        self.update(member.name(), fall_back).await
    }

    pub(crate) async fn clean(
        &self,
        volume: &str,
        node: &str,
        copies: &VolumeCopies,
    ) -> Result<()> {
        let job = Job::Clean {
            volume: volume.to_owned(),
            keeps_standby: copies.standby.as_ref().is_some_and(|s| s.node == node),
            retires_directory: copies.former_nodes.contains(node),
        };
        self.storage
            .node(node)
            .run(job, &Reporter::default())
            .await
            .map(drop)
    }

    pub(crate) async fn require_data(&self, member: &Member) -> Result<()> {
        let inspection = self
            .storage
            .node(member.node())
            .inspect(member.name())
            .await?;
        let missing = || CopyError::Waiting("its node does not have the volume".into());
        inspection.has_data.ok_or_else(missing)
    }

    /// Retires the copies on a node that a volume no longer needs.
    pub(crate) async fn clean_node(&self, member: &Member, node: &str) -> Result<()> {
        self.require_data(member).await?;
        self.clean(member.name(), node, &member.copies()).await?;
        let own = std::slice::from_ref(member);
        (self.update_copies(own, |copies| _ = copies.former_nodes.remove(node))).await
    }

    /// Makes the standby the volume. Those of its `group` that have their standbys on that node go
    /// along, as their pod needs them of one moment. `operation` is the uid of a VolumeRestore.
    pub(crate) async fn take_over(
        &self,
        member: &Member,
        group: &[Member],
        operation: Option<&str>,
        reporter: &Reporter,
    ) -> Result<()> {
        let none = || CopyError::Refused("the volume has no complete standby".into());
        let standby_node = |m: &Member| Some(m.copies().standby.filter(|s| s.time.is_some())?.node);
        let target = self.storage.node(&standby_node(member).ok_or_else(none)?);
        reporter.update(|status| status.node = Some(target.name.clone()));
        let mut members = group.to_vec();
        members.retain(|m| {
            m.name() != member.name() && standby_node(m).as_ref() == Some(&target.name)
        });
        // It is switched last, so that an interrupted takeover is repeated.
        members.push(member.clone());
        let mut copies = Vec::new();
        for (member, copy) in members
            .iter()
            .zip(standby::prepare(&target, &members, reporter).await?)
        {
            let Some(copy) = copy.and_then(|copy| Some((copy.tree, copy.time?))) else {
                (self.update_copies(std::slice::from_ref(member), |c| c.standby = None)).await?;
                return Err(none());
            };
            copies.push(copy);
        }
        let (old, operation) = (member.node(), operation.unwrap_or(TAKEOVER));
        let state = self.node_state(old);
        // The node may have returned, or found its disk.
        let is_lost = match state {
            _ if operation != TAKEOVER => true,
            NodeState::Up => {
                !self
                    .storage
                    .node(old)
                    .inspect(member.name())
                    .await?
                    .has_data
            }
            state => state == NodeState::Fenced,
        };
        if !is_lost {
            return Err(changed());
        }
        for member in &members {
            self.hold(member, operation).await?;
        }
        let ending = if state == NodeState::Up {
            Ending::Delete
        } else {
            Ending::Force
        };
        self.end_pods(&members, ending).await?;
        for (member, (tree, time)) in members.iter().zip(copies) {
            let new = NewDirectory {
                node: &target.name,
                tree,
                is_restored: false,
                operation,
            };
            self.switch(member, &new, false).await?;
            let message = format!(
                "the standby on {} has replaced the volume on {old}. It has the data of {time}, {} s ago; later writes are lost. If {old} has them, it keeps them for a day after its return",
                target.name,
                self.now().duration_since(time).as_secs().max(0),
            );
            (self.events).warning(member.reference(), "StandbyTookOver", message);
        }
        for member in &members {
            self.arrive(member.name(), reporter).await?;
        }
        Ok(())
    }
}
