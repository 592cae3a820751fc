//! The topology manager: chooses the NUMA nodes from which a container or pod gets its CPUs, memory
//! and devices. Pure functions.
//!
//! Each resource lists the sets of nodes that can satisfy its request ([`Hint`]), and [`merge`]
//! picks the best that all have in common, by the rules of
//! <https://kubernetes.io/docs/tasks/administer-cluster/topology-manager/>.

use std::collections::BTreeSet;

use kontiki_config::TopologyPolicy;

mod numa_mask;

pub(crate) use numa_mask::NumaMask;

/// The most NUMA nodes of a machine on which resources are aligned: all their subsets are examined.
pub(crate) const NUMA_NODES_MAX: usize = 8;

/// NUMA nodes that can satisfy a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Hint {
    /// The NUMA nodes; `None` means any.
    pub(crate) nodes: Option<NumaMask>,
    /// Whether the set is minimal: an empty machine could not satisfy the request with fewer nodes.
    pub(crate) is_preferred: bool,
}

impl Hint {
    /// The hint of a resource that has no topology.
    const ANY: Hint = Hint {
        nodes: None,
        is_preferred: true,
    };

    /// The number of NUMA nodes in the hint; `None` if it accepts any.
    fn node_count(&self) -> Option<u32> {
        self.nodes.map(NumaMask::count)
    }

    fn intersect(self, other: Hint) -> Hint {
        let both = self.nodes.zip(other.nodes);
        let common = both.map(|(a, b)| a.intersection(b));
        Hint {
            nodes: common.or(self.nodes).or(other.nodes),
            is_preferred: self.is_preferred
                && other.is_preferred
                && both.is_none_or(|(a, b)| a == b),
        }
    }
}

/// Returns hints for the subsets of `nodes` that satisfy a request now. `could_satisfy` is the same
/// check for an empty machine.
pub(crate) fn hints(
    nodes: NumaMask,
    could_satisfy: impl Fn(NumaMask) -> bool,
    satisfies: impl Fn(NumaMask) -> bool,
) -> Vec<Hint> {
    let possible = nodes.subsets().filter(|m| could_satisfy(*m));
    let fewest = possible.map(NumaMask::count).min().unwrap_or(nodes.count());
    let hint = |mask: NumaMask| Hint {
        nodes: Some(mask),
        is_preferred: mask.count() == fewest,
    };
    let satisfying = nodes.subsets().filter(|m| satisfies(*m));
    satisfying.map(hint).collect()
}

/// The NUMA nodes of the units of a resource, such as CPUs or devices: one mask for each unit.
pub(crate) struct ResourceNumaAffinity {
    pub(crate) all: Vec<NumaMask>,
    pub(crate) free: Vec<NumaMask>,
    /// The units of the pod's init containers, which later containers use first.
    pub(crate) reusable: Vec<NumaMask>,
}

impl ResourceNumaAffinity {
    /// Hints for a request of `count` units on a machine with these nodes.
    pub(crate) fn hints(&self, machine: NumaMask, count: usize) -> Vec<Hint> {
        let within =
            |units: &[NumaMask], mask: NumaMask| units.iter().filter(|u| u.overlaps(mask)).count();
        let nodes_with_units = NumaMask::of(self.all.iter().flat_map(|u| u.nodes()));
        let nodes = Some(nodes_with_units.intersection(machine)).filter(|n| !n.is_empty());
        let reusable = within(&self.reusable, machine);
        hints(
            nodes.unwrap_or(machine),
            |mask| within(&self.all, mask) >= count,
            |mask| {
                within(&self.reusable, mask) == reusable
                    && within(&self.free, mask) + reusable >= count
            },
        )
    }
}

/// The best nodes for all resources, or `None` if the policy rejects them. `resources` has the
/// hints of each resource with a topology; an empty list is a request that cannot be satisfied.
pub(crate) fn merge(
    policy: TopologyPolicy,
    machine: NumaMask,
    mut resources: Vec<Vec<Hint>>,
) -> Option<Hint> {
    let is_single = policy == TopologyPolicy::SingleNumaNode;
    // Duplicate combinations are dropped, or their number would grow exponentially with the number
    // of resources.
    let mut merged = BTreeSet::from([Hint::ANY]);
    for hints in &mut resources {
        if is_single {
            hints.retain(|h| h.is_preferred && h.node_count() == Some(1));
        }
        if hints.is_empty() {
            hints.push(Hint::default());
        }
        let combined = merged
            .iter()
            .flat_map(|a| hints.iter().map(|b| a.intersect(*b)));
        merged = combined.filter(|h| h.node_count() != Some(0)).collect();
    }
    // Without a preferred combination, the best hint has as many NUMA nodes as the most demanding
    // resource needs.
    let narrowest = |hints: &Vec<Hint>| hints.iter().filter_map(Hint::node_count).min();
    let needed = resources.iter().filter_map(narrowest).max().unwrap_or(0);
    let rank = |h: &Hint| {
        let width = h.node_count().unwrap_or(machine.count());
        let ideal = if h.is_preferred { 0 } else { needed };
        (
            !h.is_preferred,
            width > ideal,
            width.abs_diff(ideal),
            h.nodes,
        )
    };
    let best = merged.into_iter().min_by_key(rank).unwrap_or(Hint {
        nodes: Some(machine),
        is_preferred: false,
    });
    let is_strict = is_single || policy == TopologyPolicy::Restricted;
    (best.is_preferred || !is_strict).then_some(best)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kontiki_config::TopologyPolicy::{BestEffort, Restricted, SingleNumaNode};

    /// Parses a hint: NUMA nodes as digits, with `!` if they are preferred.
    fn hint(text: &str) -> Hint {
        let nodes = NumaMask::of(text.chars().filter_map(|c| c.to_digit(10)));
        Hint {
            nodes: Some(nodes).filter(|n| !n.is_empty()),
            is_preferred: text.ends_with('!'),
        }
    }

    fn list(text: &str) -> Vec<Hint> {
        text.split_whitespace().map(hint).collect()
    }

    #[test]
    fn stricter_policies_accept_fewer_merged_hints() {
        // The hints of each resource, the best one, and how many of the policies accept it.
        let cases: [(&[&str], &str, usize); 9] = [
            (&[], "!", 3),
            (&["0! 1! 01", "1! 01"], "1!", 3),
            (&["1! 0! 01", "0! 1! 01"], "0!", 3),
            (&["01! 012", "01! 12!"], "01!", 2),
            (&["0! 01", "1! 01"], "0", 1),
            (&["0! 1! 01", "01!"], "01", 1),
            (&["0!", "1!"], "0123", 1),
            (&["0! 1!", ""], "0", 1),
            (&["012! 123!", "0! 2! 02 23"], "02", 1),
        ];
        for (resources, best, accepting_policy_count) in cases {
            for (index, policy) in [BestEffort, Restricted, SingleNumaNode].iter().enumerate() {
                let hints = resources.iter().copied().map(list).collect();
                let merged = merge(*policy, NumaMask::of(0..4), hints);
                let want = (index < accepting_policy_count).then(|| hint(best));
                assert_eq!(merged, want, "{policy:?} {resources:?}");
            }
        }
    }

    #[test]
    fn many_resources_on_eight_nodes_are_merged() {
        let machine = NumaMask::of(0..8);
        let all = hints(machine, |_| true, |m| m.overlaps(NumaMask::of([5, 6])));
        assert_eq!(merge(Restricted, machine, vec![all; 8]), Some(hint("5!")));
    }

    #[test]
    fn hints_are_preferred_if_an_empty_machine_needs_as_many_nodes() {
        let units_on_nodes = |nodes: &[u32]| nodes.iter().map(|n| NumaMask::of([*n])).collect();
        let hints = |free: &[u32], reusable: &[u32], count| {
            let units = ResourceNumaAffinity {
                all: units_on_nodes(&[0, 0, 1, 1]),
                free: units_on_nodes(free),
                reusable: units_on_nodes(reusable),
            };
            units.hints(NumaMask::of(0..3), count)
        };
        assert_eq!(hints(&[0, 0, 1], &[], 2), list("01 0!"));
        assert_eq!(hints(&[0, 1], &[], 2), list("01"));
        assert_eq!(hints(&[0, 0, 1], &[], 3), list("01!"));
        assert_eq!(hints(&[0, 0, 1], &[1], 2), list("01 1!"));
        assert_eq!(hints(&[0], &[], 2), list(""));
    }
}
