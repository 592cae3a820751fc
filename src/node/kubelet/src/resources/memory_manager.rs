//! The static memory policy: the memory of containers in Guaranteed pods is bound to the fewest
//! NUMA nodes that have enough, as in
//! <https://kubernetes.io/docs/tasks/administer-cluster/memory-manager/>. Reads sysfs;
//! [`crate::resources::resource_manager`] stores the assignments.
//!
//! Invariant: the NUMA nodes of two containers are equal or disjoint. The kernel allocates a
//! container's pages from any of its nodes, so memory can only be guaranteed for such a group as a
//! whole.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::pod::view::{Container, ContainerLifetime, Pod, Qos};
use crate::resources::topology_manager::{Hint, NumaMask, hints};

/// Bytes by NUMA node.
pub(crate) type NodeMemory = BTreeMap<u32, i64>;

/// The memory of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemoryBlock {
    pub(crate) nodes: NumaMask,
    pub(crate) bytes: i64,
    /// The part of `bytes` that is reused from an init container of the pod.
    reused_bytes: i64,
}

/// Returns the bytes of a container's memory that are bound to NUMA nodes.
pub(crate) fn numa_bound_bytes(pod: &Pod, container: &Container) -> i64 {
    if pod.spec.resources.is_some() || Qos::of(pod) != Qos::Guaranteed {
        return 0;
    }
    container.resources.memory_request_bytes()
}

/// Lists the directory entries named `<prefix><number><suffix>`, with their numbers.
fn numbered_entries(dir: &Path, prefix: &str, suffix: &str) -> Vec<(u32, std::path::PathBuf)> {
    let number = |name: &str| {
        name.strip_prefix(prefix)?
            .strip_suffix(suffix)?
            .parse()
            .ok()
    };
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|e| Some((number(e.file_name().to_str()?)?, e.path())))
        .collect()
}

/// Reads the memory of each NUMA node, without huge pages, from `/sys/devices/system/node`. A
/// kernel without NUMA has one node with all `machine_bytes`.
pub(crate) fn detect(dir: &Path, machine_bytes: i64) -> NodeMemory {
    let number_after = |file: &Path, label: &str| -> Option<i64> {
        let text = fs::read_to_string(file).ok()?;
        let (_, rest) = text.split_once(label)?;
        rest.split_whitespace().next()?.parse().ok()
    };
    let bytes = |node: &Path| {
        let total_kib = number_after(&node.join("meminfo"), "MemTotal:").unwrap_or(0);
        let sizes = numbered_entries(&node.join("hugepages"), "hugepages-", "kB");
        let huge_kib = sizes.iter().map(|(kib, dir)| {
            i64::from(*kib) * number_after(&dir.join("nr_hugepages"), "").unwrap_or(0)
        });
        (total_kib - huge_kib.sum::<i64>()) * 1024
    };
    let nodes = numbered_entries(dir, "node", "");
    if nodes.is_empty() {
        return NodeMemory::from([(0, machine_bytes)]);
    }
    nodes.iter().map(|(n, dir)| (*n, bytes(dir))).collect()
}

/// The memory that is available to the containers of one pod, which is assigned in container order.
pub(crate) struct MemoryPool<'a> {
    allocatable: &'a NodeMemory,
    used_bytes: BTreeMap<NumaMask, i64>,
    /// Memory of init containers, which later containers can reuse because the init containers have
    /// exited.
    reusable_bytes: BTreeMap<NumaMask, i64>,
}

impl MemoryPool<'_> {
    /// Creates the pool for a new pod, excluding the already assigned blocks.
    pub(crate) fn new(
        allocatable: &NodeMemory,
        assigned: impl Iterator<Item = MemoryBlock>,
    ) -> MemoryPool<'_> {
        let mut used_bytes = BTreeMap::new();
        for block in assigned {
            *used_bytes.entry(block.nodes).or_default() += block.bytes - block.reused_bytes;
        }
        MemoryPool {
            allocatable,
            used_bytes,
            reusable_bytes: BTreeMap::new(),
        }
    }

    /// Returns topology hints for the sets of NUMA nodes that have `bytes` available.
    pub(crate) fn hints(&self, bytes: i64) -> Vec<Hint> {
        let total =
            |mask: NumaMask| -> i64 { mask.nodes().filter_map(|n| self.allocatable.get(&n)).sum() };
        let satisfies = |mask: NumaMask| {
            let bytes_in =
                |by_nodes: &BTreeMap<NumaMask, i64>| by_nodes.get(&mask).copied().unwrap_or(0);
            let mut groups = self.used_bytes.keys();
            groups.all(|g| *g == mask || !g.overlaps(mask))
                && total(mask) - bytes_in(&self.used_bytes) + bytes_in(&self.reusable_bytes)
                    >= bytes
        };
        let nodes = NumaMask::of(self.allocatable.keys().copied());
        // The first check is for an empty machine: hints with the fewest nodes that pass it are
        // preferred.
        hints(nodes, |mask| total(mask) >= bytes, satisfies)
    }

    /// Assigns memory to a container on the hint's NUMA nodes, adding other nodes if these have too
    /// little. Later containers can reuse the memory of an init container.
    ///
    /// # Errors
    /// Too little memory is available, or only on more nodes than a preferred hint allows; the
    /// messages are upstream's.
    pub(crate) fn assign(
        &mut self,
        bytes: i64,
        hint: Hint,
        lifetime: ContainerLifetime,
    ) -> Result<MemoryBlock, String> {
        let hinted_nodes = hint.nodes.unwrap_or_default();
        let all = self.hints(bytes).into_iter();
        let best = all
            .filter_map(|h| Some((h.nodes?, h.is_preferred)))
            .filter(|(nodes, _)| nodes.contains(hinted_nodes))
            .min_by_key(|(nodes, _)| (nodes.count(), *nodes));
        let nodes = match (best, hint.nodes) {
            (Some((nodes, is_preferred)), _)
                if is_preferred || !hint.is_preferred || nodes == hinted_nodes =>
            {
                Ok(nodes)
            }
            (Some(_), None) => Err("find the default preferred hint"),
            (Some(_), Some(_)) => Err("find the extended preferred hint"),
            (None, None) => {
                Err("get the default NUMA affinity, no NUMA nodes with enough memory is available")
            }
            (None, Some(_)) => Err("find NUMA nodes to extend the current topology hint"),
        };
        let nodes = nodes.map_err(|step| format!("[memorymanager] failed to {step}"))?;
        let reusable = self.reusable_bytes.entry(nodes).or_default();
        let reused_bytes = bytes.min(*reusable);
        *reusable -= reused_bytes;
        if lifetime == ContainerLifetime::Init {
            *reusable += bytes;
        }
        *self.used_bytes.entry(nodes).or_default() += bytes - reused_bytes;
        Ok(MemoryBlock {
            nodes,
            bytes,
            reused_bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::view::ContainerLifetime::{Init, LongRunning};

    fn nodes(block: Result<MemoryBlock, String>) -> Vec<u32> {
        block.expect("enough").nodes.nodes().collect()
    }

    #[test]
    fn groups_of_nodes_do_not_overlap() {
        let allocatable = NodeMemory::from([(0, 10), (1, 10), (2, 10)]);
        let mut pool = MemoryPool::new(&allocatable, std::iter::empty());
        let mut assign = |bytes| pool.assign(bytes, Hint::default(), LongRunning);
        assert_eq!(nodes(assign(6)), [0]);
        assert_eq!(nodes(assign(12)), [1, 2], "node 0 is a group of its own");
        assert_eq!(nodes(assign(4)), [0]);
        assert_eq!(nodes(assign(8)), [1, 2], "no part of a group is used");
        let e = assign(1).expect_err("all is assigned");
        assert!(e.contains("no NUMA nodes with enough memory"), "{e}");
    }

    #[test]
    fn the_memory_of_init_containers_is_counted_once() {
        let allocatable = NodeMemory::from([(0, 10)]);
        let mut pool = MemoryPool::new(&allocatable, std::iter::empty());
        let containers = [(8, Init), (6, Init), (5, LongRunning), (4, LongRunning)];
        let blocks = containers.map(|(bytes, lifetime)| {
            let assigned = pool.assign(bytes, Hint::default(), lifetime);
            assigned.expect("enough")
        });
        let next = MemoryPool::new(&allocatable, blocks.into_iter());
        assert_eq!((next.hints(1).len(), next.hints(2).len()), (1, 0));
    }

    #[test]
    fn a_hint_is_extended_unless_it_is_preferred() {
        let allocatable = NodeMemory::from([(0, 10), (1, 4)]);
        let assign = |is_preferred| {
            let nodes = Some(NumaMask::of([1]));
            let hint = Hint {
                nodes,
                is_preferred,
            };
            MemoryPool::new(&allocatable, std::iter::empty()).assign(5, hint, LongRunning)
        };
        assert_eq!(nodes(assign(false)), [0, 1]);
        let e = assign(true).expect_err("one node would do");
        assert!(e.ends_with("the extended preferred hint"), "{e}");
    }

    #[test]
    fn huge_pages_are_no_ordinary_memory() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(detect(dir.path(), 7), NodeMemory::from([(0, 7)]));
        let pages = dir.path().join("node2/hugepages/hugepages-2048kB");
        fs::create_dir_all(&pages).expect("made");
        fs::write(pages.join("nr_hugepages"), "3\n").expect("written");
        let meminfo = "Node 2 MemTotal:    8192 kB\nNode 2 MemFree: 1 kB\n";
        fs::write(dir.path().join("node2/meminfo"), meminfo).expect("written");
        assert_eq!(detect(dir.path(), 7), NodeMemory::from([(2, 2 << 20)]));
    }
}
