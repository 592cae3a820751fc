//! Runs a VolumeMove.

use std::sync::Arc;
use std::time::Duration;

use kontiki_cluster::volume_operations::VolumeMove;
use kontiki_reconcile::pod::Pod;
use kontiki_volumejobs::protocol::Moment;
use tokio::time::Instant;

use crate::cluster::{Cluster, Member, names};
use crate::error::{CopyError, Result};
use crate::handover::{Ending, NewDirectory};
use crate::locks::Lane;
use crate::planner::NodeState;
use crate::progress::Reporter;

/// The volumes are copied ahead until a round is this short, or hardly shorter than the last.
const SHORT_ROUND: Duration = Duration::from_secs(2);
const ROUNDS_MAX: usize = 6;

impl Cluster {
    /// Returns the last message.
    pub(crate) async fn run_move(
        &self,
        request: &VolumeMove,
        reporter: &Reporter,
    ) -> Result<String> {
        let (spec, uid) = (&request.spec, &request.metadata.uid);
        let find = || self.member_of_claim(&request.metadata.namespace, &spec.claim);
        let locked = names(&self.group(&find()?));
        reporter.step("waiting for another copy of the volume");
        let _guard = self.locks.lock(Lane::Placement, &locked).await;
        let member = find()?;
        let (source, copies) = (member.node(), member.copies());
        if copies.arrival.is_some() || member.volume.hold().is_some() {
            return Err(CopyError::Waiting("the volume is held".into()));
        }
        let is_done = copies.last_operation.as_ref() == Some(uid)
            || spec.node.as_deref() == Some(source)
            || spec.from_node.as_ref().is_some_and(|from| from != source);
        if is_done {
            reporter.update(|status| status.node = Some(source.to_owned()));
            return Ok(format!("the volume is on {source}"));
        }
        match self.node_state(source) {
            NodeState::Up => {}
            NodeState::Gone => {
                let why = format!("the node {source} is gone; restore the volume from a backup");
                return Err(CopyError::Refused(why));
            }
            _ => {
                return Err(CopyError::Waiting(format!(
                    "the node {source} is not ready"
                )));
            }
        }
        let mut members = self.group(&member);
        if names(&members) != locked {
            return Err(CopyError::Waiting("its pods have changed".into()));
        }
        // It is switched last, so that an interrupted move is not taken for a finished one.
        members.sort_by_key(|other| other.name() == member.name());
        let ending = if spec.force {
            Ending::Delete
        } else {
            Ending::Evict
        };
        let pods = self.pods_of(&members);
        if let Some(pod) = pods
            .iter()
            .find(|p| !spec.force && p.metadata.controller().is_none())
        {
            return Err(CopyError::Refused(format!(
                "no controller would replace the pod {}; delete it, or force the move",
                pod.metadata.name
            )));
        }
        // An eviction can fail a Job for good. A drain of the node would evict it too.
        let is_of_job = |pod: &&Arc<Pod>| {
            pod.metadata
                .controller()
                .is_some_and(|owner| owner.kind == "Job")
        };
        if let Some(pod) = pods
            .iter()
            .find(is_of_job)
            .filter(|pod| !pod.node_name.is_empty() && !spec.force && spec.from_node.is_none())
        {
            let why = format!(
                "waiting until the pod {} of a Job has ended",
                pod.metadata.name
            );
            return Err(CopyError::Waiting(why));
        }
        let target = self.move_target(request, &members, reporter).await?;
        reporter.update(|status| status.node = Some(target.clone()));
        // While a budget forbids the move, the same changes would be copied again and again.
        self.try_ending(&members, ending).await?;
        self.copy_ahead(&members, &target, reporter).await?;
        // The pods have to be able to start there.
        let is_usable = self.candidates_for(&members).require(&target);
        is_usable.map_err(|error| CopyError::Waiting(error.message()))?;
        self.try_ending(&members, ending).await?;

        let stopped = Instant::now();
        reporter.step("stopping the pods");
        for member in &members {
            self.hold(member, uid).await?;
        }
        self.end_pods(&members, ending).await?;
        reporter.step(format!("copying the rest to {target}"));
        let trees = self
            .mirror(&members, &target, Moment::Stopped, reporter)
            .await?;
        for (member, tree) in members.iter().zip(trees) {
            let new = NewDirectory {
                node: &target,
                tree,
                is_restored: false,
                operation: uid,
            };
            self.switch(member, &new, true).await?;
        }
        // The scheduler may have bound one before it has seen the hold.
        self.end_pods(&members, Ending::Delete).await?;
        for member in &members {
            self.arrive(member.name(), reporter).await?;
            let message = format!("the volume has moved from {source} to {target}");
            self.events
                .normal(member.reference(), "VolumeMoved", message);
        }
        let seconds = stopped.elapsed().as_secs_f64().ceil() as u64;
        reporter.update(|status| status.stopped_seconds = Some(seconds));
        reporter.step("retiring the old copy");
        for moved in members
            .iter()
            .filter_map(|m| self.member_of_volume(m.name()))
        {
            // The planner tries again.
            let _ = self.clean_node(&moved, source).await;
        }
        Ok(format!("the volume has moved from {source} to {target}"))
    }

    async fn try_ending(&self, members: &[Member], ending: Ending) -> Result<()> {
        for pod in self
            .pods_of(members)
            .iter()
            .filter(|pod| !pod.node_name.is_empty())
        {
            self.end_pod(pod, ending, true).await?;
        }
        Ok(())
    }

    async fn move_target(
        &self,
        request: &VolumeMove,
        members: &[Member],
        reporter: &Reporter,
    ) -> Result<String> {
        let candidates = self.candidates_for(members);
        if let Some(node) = &request.spec.node {
            if self.node_state(node) == NodeState::Down {
                return Err(CopyError::Waiting(format!("the node {node} is not ready")));
            }
            return candidates.require(node).map(|()| node.clone());
        }
        // An earlier attempt has left a copy there, or has moved other volumes of the pods.
        let earlier = reporter.status().node.into_iter();
        let standbys = members
            .iter()
            .filter_map(|m| Some(m.copies().standby?.node));
        match earlier.chain(standbys).find(|node| candidates.allows(node)) {
            Some(node) => Ok(node),
            None => self.roomiest(&candidates, members[0].name()).await,
        }
    }

    async fn copy_ahead(
        &self,
        members: &[Member],
        target: &str,
        reporter: &Reporter,
    ) -> Result<()> {
        // A standby has to stay at one moment.
        let is_standby = |m: &Member| m.copies().standby.is_some_and(|s| s.node == target);
        let moment = match members.iter().any(is_standby) {
            true => Moment::Frozen,
            false => Moment::Any,
        };
        let mut last = Duration::MAX;
        for round in 1..=ROUNDS_MAX {
            reporter.step(format!(
                "copying to {target} while the pods run, round {round}"
            ));
            let start = Instant::now();
            self.mirror(members, target, moment, reporter).await?;
            let before = std::mem::replace(&mut last, start.elapsed());
            if last < SHORT_ROUND || last > before / 10 * 9 {
                break;
            }
        }
        Ok(())
    }
}
