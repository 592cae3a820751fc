//! Reports the state of the store and its members: as metrics on every master, as Events from the
//! leader, and as the problems that make `kontiki status` fail.
//!
//! Entry points: [`Monitor::start`], [`master_memory`], [`member_problem`] and [`quorum_problem`].
//!
//! Invariants: it writes only the size of this master's memory. A master that is cut off still
//! exports what it knows of itself.

mod events;
mod memory;
mod metrics;
mod problems;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::{Metrics, Tasks};
use kontiki_raft::{MemberStatus, RaftStore, Store};
use kontiki_reconcile::NodeEvents;

use events::{Condition, Reporter};
pub use memory::master_memory;
use metrics::Exporter;
pub use problems::{member_problem, quorum_problem};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Watches the store of this master.
pub struct Monitor {
    /// The store.
    pub store: Arc<RaftStore>,
    /// The name of this master.
    pub name: String,
    /// The memory that the store was opened with. The monitor keeps it up to date.
    pub memory: Arc<kontiki_cost::ProcessMemory>,
    /// Records Events for this master's Node.
    pub events: NodeEvents,
    /// Returns the nodes whose pods are taken out of their Services.
    pub find_silent_nodes: Arc<dyn Fn() -> BTreeSet<String> + Send + Sync>,
}

impl Monitor {
    /// Updates the metrics and records Events until the task group stops.
    pub fn start(self, metrics: &Metrics, tasks: &Tasks) {
        let exporter = Exporter::new(metrics, &self.store.metrics());
        if let Some(repair) = self.store.repair() {
            let kept = repair.set_aside.as_ref();
            let kept = kept.map(|dir| format!("; the old one is kept in {}", dir.display()));
            let message = format!(
                "the store of this master was replaced by that of the others, because {}{}",
                repair.reason,
                kept.unwrap_or_default()
            );
            self.events.warning("MasterRepaired", message);
        }
        tasks.spawn_until_cancelled("monitoring", async move {
            let (mut reporter, mut reported_term) = (Reporter::default(), 1);
            loop {
                let leadership = *self.store.leadership().borrow();
                let refusal = self.store.growth_refusal();
                exporter.export_store(&self.store.metrics(), leadership, refusal.is_some());
                let members = tokio::time::timeout(POLL_INTERVAL, self.store.members()).await;
                let members = members.ok().and_then(Result::ok).unwrap_or_default();
                exporter.export_members(&members);
                memory::update(&self.memory, &*self.store, &self.name, &members).await;
                if !leadership.is_leader {
                    reporter = Reporter::default();
                } else if !members.is_empty() {
                    if members.len() > 1
                        && std::mem::replace(&mut reported_term, leadership.term) < leadership.term
                    {
                        self.events.normal(
                            "LeaderElected",
                            format!("this master leads in term {}", leadership.term),
                        );
                    }
                    self.record(reporter.changes(self.conditions(&members, refusal)));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
    }

    fn conditions(
        &self,
        members: &[MemberStatus],
        refusal: Option<String>,
    ) -> Vec<(Condition, String)> {
        let masters = members.iter().filter_map(|m| {
            Some((
                Condition::MasterUnhealthy(m.member.name.clone()),
                member_problem(m)?,
            ))
        });
        let nodes = (self.find_silent_nodes)().into_iter().map(|node| {
            let message = format!(
                "node {node} does not answer: its pods are taken out of Services that have others"
            );
            (Condition::NodeSilent(node), message)
        });
        masters
            .chain(nodes)
            .chain(refusal.map(|why| (Condition::StoreFull, why)))
            .collect()
    }

    fn record(&self, changes: events::Changes) {
        for (reason, message) in changes.warnings {
            tracing::warn!("{message}");
            self.events.warning(reason, message);
        }
        for (reason, message) in changes.recoveries {
            tracing::info!("{message}");
            self.events.normal(reason, message);
        }
    }
}
