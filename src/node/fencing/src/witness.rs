//! Witnesses tell a node that reaches no master whether the masters are lost, or it is cut off.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::record::{WITNESSES_MAX, Witnesses, is_majority};

/// The path of the kubelet's server that returns an [`Answer`]. It needs no credentials, because
/// only masters could check them.
pub const WITNESS_PATH: &str = "/kontiki/witness";
/// A node that has not renewed its record for this long has lost the masters.
const SILENCE_MIN: Duration = Duration::from_secs(5);
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// So many nodes are asked whether they can be witnesses. It is more than there are masters.
const CANDIDATES_MAX: usize = 12;

/// What a witness says.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Answer {
    is_master: bool,
    /// Whether it reaches no master either.
    vouches: bool,
}

/// The other nodes.
#[async_trait]
pub trait Peers: Send + Sync + 'static {
    /// The names of the nodes that may be running. It is called while the masters answer.
    async fn names(&self) -> Vec<String>;

    /// Asks a node that has proven its name. `None` if it does not answer.
    async fn ask(&self, node: &str) -> Option<Answer>;
}

/// This node as a witness.
#[derive(Debug)]
pub struct Witness {
    name: String,
    is_master: bool,
    state: Mutex<WitnessState>,
}

#[derive(Debug)]
struct WitnessState {
    renewed_at: Option<Instant>,
    vouches: u32,
}

impl Witness {
    pub(crate) fn new(name: &str, is_master: bool) -> Witness {
        Witness {
            name: name.to_owned(),
            is_master,
            state: Mutex::new(WitnessState {
                renewed_at: None,
                vouches: rand::random(),
            }),
        }
    }

    /// Answers a node. If it vouches, its next record tells the leader.
    pub fn answer(&self) -> Answer {
        let vouches = self.has_lost_masters();
        let counter = &mut self.state.lock().vouches;
        *counter = counter.wrapping_add(vouches.into());
        Answer {
            is_master: self.is_master,
            vouches,
        }
    }

    pub(crate) fn vouches(&self) -> u32 {
        self.state.lock().vouches
    }

    pub(crate) fn record_renewal(&self) {
        self.state.lock().renewed_at = Some(Instant::now());
    }

    pub(crate) fn has_lost_masters(&self) -> bool {
        let renewed_at = self.state.lock().renewed_at;
        renewed_at.is_none_or(|at| at.elapsed() >= SILENCE_MIN)
    }

    /// A node that is its only witness never resets itself, and is never fenced.
    pub(crate) fn alone(&self) -> Witnesses {
        [self.name.clone()].into()
    }

    async fn ask(&self, peers: &dyn Peers, node: &str) -> Option<Answer> {
        match node == self.name {
            true => Some(self.answer()),
            false => timeout(ASK_TIMEOUT, peers.ask(node)).await.ok()?,
        }
    }

    /// Whether a majority of the witnesses reach no master.
    pub(crate) async fn has_majority(&self, peers: &dyn Peers, witnesses: &Witnesses) -> bool {
        let mut answers = FuturesUnordered::from_iter(witnesses.iter().map(|w| self.ask(peers, w)));
        let mut count = 0;
        while let Some(answer) = answers.next().await {
            count += usize::from(answer.is_some_and(|answer| answer.vouches));
            if is_majority(count, witnesses) {
                return true;
            }
        }
        false
    }

    /// Chooses among the nodes that answer now, this one included. Masters are chosen only if there
    /// is no other node, as the witnesses have to survive their loss.
    pub(crate) async fn choose(&self, peers: &dyn Peers) -> Witnesses {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let mut names = peers.names().await;
        names.retain(|name| *name != self.name);
        // Each node has its own order, which spreads the requests.
        names.sort_by_cached_key(|name| hasher.hash_one((&self.name, name)));
        names.truncate(CANDIDATES_MAX);
        let answers = join_all(names.iter().map(|name| self.ask(peers, name))).await;
        let others = names.into_iter().zip(answers);
        let mut nodes = vec![(self.name.clone(), self.is_master)];
        nodes.extend(others.filter_map(|(name, answer)| Some((name, answer?.is_master))));
        if nodes.iter().any(|(_, is_master)| !is_master) {
            nodes.retain(|(_, is_master)| !is_master);
        }
        let names = nodes.into_iter().map(|(name, _)| name);
        names.take(WITNESSES_MAX).collect()
    }
}
