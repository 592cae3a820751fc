//! Brings the second copies of volumes on another node up to date.

use jiff::Timestamp;
use kontiki_cluster::volume_copies::Standby;
use kontiki_restic::{Id, MasterKey};
use kontiki_volumejobs::protocol::{
    Area, Difference, Job, Moment, Outcome, SecondCopy, SentVolume,
};

use crate::backup::moment;
use crate::cluster::{Cluster, Member, names};
use crate::error::Result;
use crate::nodes::{Access, NodeClient};
use crate::planner::NodeState;
use crate::progress::Reporter;

/// After so many failures, about four minutes, another node becomes the standby. A reboot causes no
/// new copy.
const ATTEMPTS_BEFORE_CHANGE: u32 = 7;

/// Completes the second copies that a node has of some volumes.
pub(crate) async fn prepare(
    node: &NodeClient,
    members: &[Member],
    reporter: &Reporter,
) -> Result<Vec<Option<SecondCopy>>> {
    let volumes = names(members);
    match node.run(Job::Prepare { volumes }, reporter).await? {
        Outcome::Copies(copies) if copies.len() == members.len() => Ok(copies),
        _ => Err(node.unexpected()),
    }
}

impl Cluster {
    /// Makes the second copies on `target` equal to the volumes, and verifies them. Returns their
    /// trees.
    pub(crate) async fn mirror(
        &self,
        members: &[Member],
        target: &str,
        moment_wanted: Moment,
        reporter: &Reporter,
    ) -> Result<Vec<Id>> {
        let token = self.tasks.token().child_token();
        let _cancel = token.drop_guard_ref();
        let is_urgent = moment_wanted == Moment::Stopped;
        let [source, target] = [members[0].node(), target].map(|name| match is_urgent {
            true => self.storage.node(name),
            false => self.yielding_node(name),
        });
        let start = std::time::Instant::now();
        let bases = prepare(&target, members, reporter).await?;
        let step = reporter.status().message;
        reporter.step(format!("{step}: sending"));
        let key = MasterKey::from(rand::random::<[u8; 64]>());
        let volumes = members.iter().zip(bases).map(|(member, base)| SentVolume {
            volume: member.name().to_owned(),
            claim: member.claim_name(),
            key: key.clone(),
            base: base.map(|copy| copy.tree),
        });
        let job = Job::Send {
            volumes: volumes.collect(),
            moment: moment_wanted,
        };
        let areas = names(members)
            .into_iter()
            .map(|volume| Area::Incoming { volume });
        let backends = Vec::from_iter(areas.map(|area| target.storage(area, &token)));
        let (copies, time) = match source
            .run_with(job, (&backends, Access::Append), reporter)
            .await?
        {
            Outcome::Sent(copies, age) if copies.len() == members.len() => {
                (copies, moment(self.clock.now(), age))
            }
            _ => return Err(source.unexpected()),
        };
        if moment_wanted == Moment::Frozen {
            // The standby of a lost volume keeps its moment, so the others keep theirs.
            let has_standby = |m: &Member| m.copies().standby.is_some_and(|s| s.time.is_some());
            let belongs =
                |m: &Member| self.wants_standby(m) && (self.is_readable(m) || has_standby(m));
            self.require_whole_pods(members, belongs).await?;
        }
        let time = Timestamp::from_second(time.as_second()).ok();
        let time = time.filter(|_| moment_wanted != Moment::Any);
        let differences = names(members).into_iter().zip(&copies);
        let differences = differences.map(|(volume, summary)| Difference {
            volume,
            key: key.clone(),
            summary: *summary,
            time,
        });
        let job = Job::Receive {
            differences: differences.collect(),
            is_urgent,
        };
        reporter.step(format!("{step}: writing and verifying"));
        let sending = start.elapsed();
        target.run(job, reporter).await?;
        if is_urgent {
            let bytes: u64 = copies.iter().map(|copy| copy.stored_bytes).sum();
            tracing::info!(bytes, ?sending, total = ?start.elapsed(), "copied the rest");
        }
        if moment_wanted == Moment::Frozen {
            let node = target.name.clone();
            let standby = Standby { node, time };
            let recorded = self.update_copies(members, |copies| {
                (copies.standby, copies.standby_problem) = (Some(standby.clone()), None);
            });
            recorded.await?;
        }
        Ok(copies.iter().map(|copy| copy.tree).collect())
    }

    async fn standby_node(&self, members: &[Member]) -> Result<String> {
        let copies = Vec::from_iter(members.iter().map(Member::copies));
        let attempts = copies[0].standby_problem.as_ref().map_or(0, |p| p.attempts);
        let mut nodes = copies
            .iter()
            .filter_map(|c| Some(&c.standby.as_ref()?.node));
        let present = nodes.find(|node| *node != members[0].node());
        let state = present.map_or(NodeState::Gone, |node| self.node_state(node));
        let is_given_up = attempts >= ATTEMPTS_BEFORE_CHANGE || state == NodeState::Gone;
        if let Some(present) = present.filter(|_| !is_given_up) {
            return Ok(present.clone());
        }
        let mut candidates = self.candidates_for(members);
        if let Some(present) = present {
            candidates.exclude(present, "node(s) have failed");
        }
        match (self.roomiest(&candidates, members[0].name()).await, present) {
            (Err(_), Some(present)) if state != NodeState::Gone => Ok(present.clone()),
            (chosen, _) => chosen,
        }
    }

    /// Updates the standby of volumes of one pod, and records the result. A new standby replaces
    /// the old one in the record only when it is complete.
    pub(crate) async fn update_standby(
        &self,
        members: &[Member],
        reporter: &Reporter,
    ) -> Result<()> {
        let update = async {
            let node = self.standby_node(members).await?;
            reporter.step(format!("copying to {node}"));
            let first = Standby {
                node: node.clone(),
                time: None,
            };
            let recorded = self.update_copies(members, |copies| {
                copies
                    .standby
                    .take_if(|s| s.time.is_none() || self.node(&s.node).is_none());
                copies.standby.get_or_insert_with(|| first.clone());
            });
            recorded.await?;
            self.mirror(members, &node, Moment::Frozen, reporter).await
        };
        let Err(error) = update.await else {
            return Ok(());
        };
        let problem = self.problem(members[0].copies().standby_problem.as_ref(), &error);
        for member in members {
            (self.events).warning(member.reference(), "StandbyFailed", problem.message.clone());
        }
        (self.update_copies(members, |copies| {
            copies.standby_problem = Some(problem.clone());
        }))
        .await
    }
}
