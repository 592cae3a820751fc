//! Finds the chain for the policies that select a pod. No I/O.
//!
//! The rules of a few policies are merged into one chain. For many policies, that chain jumps to
//! *segments* with some of them each, so that a change rewrites only one segment. The hashes of
//! the names decide where segments end, so other policies stay in theirs.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use super::rules::{ChainSpec, RULES_MAX};
use super::table::{ClusterPods, PolicyTable};
use crate::policy::{Direction, MergedRules, NodeAddresses, ParsedNetworkPolicy, TrafficRule};

/// The most policies of a pod without segments, and the mean length of a segment.
const SEGMENT_POLICIES: usize = 32;

/// Policies of one namespace, by name.
pub(super) type Policies = BTreeMap<String, Arc<ParsedNetworkPolicy>>;
type NamedPolicy<'a> = (&'a String, &'a Arc<ParsedNetworkPolicy>);

/// Everything that the content of a chain follows from.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct ChainKey {
    direction: Direction,
    is_segment: bool,
    nodes_version: u64,
    policy_versions: Vec<u64>,
}

#[derive(Debug)]
struct PlannedChain {
    name: Arc<str>,
    spec: Arc<ChainSpec>,
    rule_count: usize,
    segments: Vec<Arc<ChainKey>>,
    users: usize,
}

/// What a chain is made from and put into.
pub(super) struct ChainContext<'a> {
    pub(super) direction: Direction,
    pub(super) namespace: &'a str,
    pub(super) nodes: &'a BTreeMap<String, NodeAddresses>,
    pub(super) pods: &'a ClusterPods,
    pub(super) table: &'a mut PolicyTable,
}

/// The chains that pods use.
#[derive(Debug)]
pub(super) struct PodChains {
    pub(super) segment_policies: usize,
    /// Has to be raised when the addresses of a node change.
    pub(super) nodes_version: u64,
    planned: HashMap<Arc<ChainKey>, PlannedChain>,
}

impl Default for PodChains {
    fn default() -> PodChains {
        PodChains {
            segment_policies: SEGMENT_POLICIES,
            nodes_version: 0,
            planned: HashMap::new(),
        }
    }
}

impl PodChains {
    /// The key and the name of the chain for a pod; `None` if its policies do not restrict this
    /// direction.
    pub(super) fn acquire(
        &mut self,
        selecting: &Policies,
        context: &mut ChainContext<'_>,
    ) -> Option<(Arc<ChainKey>, Arc<str>)> {
        let mut restricting = Vec::new();
        for policy in selecting {
            match policy.1.rules(context.direction) {
                Some(rules) if rules.iter().any(TrafficRule::allows_all) => return None,
                Some(_) => restricting.push(policy),
                None => {}
            }
        }
        let is_segment = false;
        let key =
            (!restricting.is_empty()).then(|| self.plan(&restricting, is_segment, context))?;
        Some((key.clone(), self.planned[&key].name.clone()))
    }

    /// Undoes [`PodChains::acquire`].
    pub(super) fn release(&mut self, key: &ChainKey, table: &mut PolicyTable) {
        let chain = self.planned.get_mut(key).expect("it was acquired");
        chain.users -= 1;
        if chain.users == 0
            && let Some(unused) = self.planned.remove(key)
        {
            table.release_chain(&unused.spec);
            for segment in unused.segments {
                self.release(&segment, table);
            }
        }
    }

    fn plan(
        &mut self,
        policies: &[NamedPolicy<'_>],
        is_segment: bool,
        context: &mut ChainContext<'_>,
    ) -> Arc<ChainKey> {
        let key = Arc::new(ChainKey {
            direction: context.direction,
            is_segment,
            nodes_version: self.nodes_version,
            policy_versions: policies.iter().map(|(_, policy)| policy.version).collect(),
        });
        if let Some(chain) = self.planned.get_mut(&key) {
            chain.users += 1;
            return key;
        }
        let segments = match !is_segment && policies.len() > self.segment_policies {
            true => self.plan_segments(policies, context),
            false => Vec::new(),
        };
        let mut rules = MergedRules::default();
        for (_, policy) in policies.iter().filter(|_| segments.is_empty()) {
            let own = policy.rules(context.direction).unwrap_or_default();
            own.iter().for_each(|rule| rules.add(rule));
        }
        rules.add_node_tunnel_addresses(context.nodes);
        let names = Vec::from_iter(policies.iter().map(|(name, _)| name.as_str()));
        let spec = Arc::new(ChainSpec {
            direction: context.direction,
            comment: format!("{}/{}", context.namespace, names.join(" ")),
            is_segment,
            segments: Vec::from_iter(segments.iter().map(|key| self.planned[key].name.clone())),
            rules,
        });
        let chain = PlannedChain {
            name: context.table.acquire_chain(&spec, context.pods),
            rule_count: spec.rule_count(context.table.family),
            spec,
            segments,
            users: 1,
        };
        self.planned.insert(key.clone(), chain);
        key
    }

    /// Returns none if they would have too many rules: one chain merges more of them.
    fn plan_segments(
        &mut self,
        policies: &[NamedPolicy<'_>],
        context: &mut ChainContext<'_>,
    ) -> Vec<Arc<ChainKey>> {
        let (hasher, mean) = (
            BuildHasherDefault::<DefaultHasher>::new(),
            self.segment_policies,
        );
        let is_last = |(name, _): &NamedPolicy<'_>| hasher.hash_one(name) % mean as u64 == 0;
        let parts = policies.split_inclusive(is_last);
        let segments = Vec::from_iter(parts.map(|part| self.plan(part, true, context)));
        let rules = segments.iter().map(|key| self.planned[key].rule_count);
        if rules.sum::<usize>() <= RULES_MAX {
            return segments;
        }
        for segment in segments {
            self.release(&segment, context.table);
        }
        Vec::new()
    }
}
