//! [`Resources`]: amounts of CPU, memory, storage and extended resources, and the total requests of
//! a pod. No I/O.

use std::collections::BTreeMap;

use kontiki_api::Quantity;

/// The CPU that scoring assumes for a container without a request.
pub const MILLI_CPU_DEFAULT: i64 = 100;
/// The memory that scoring assumes for a container without a request.
pub const MEMORY_BYTES_DEFAULT: i64 = 200 * 1024 * 1024;

/// An amount of each resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// Thousandths of a CPU.
    pub milli_cpu: i64,
    /// Bytes of memory.
    pub memory_bytes: i64,
    /// Bytes of local ephemeral storage.
    pub ephemeral_storage_bytes: i64,
    /// Extended resources and huge pages, in their units.
    pub extended: BTreeMap<String, i64>,
}

/// Quantities by resource name, as in `requests`.
pub type ResourceList = BTreeMap<String, String>;

impl Resources {
    /// Reads a resource list. Invalid quantities count as 0; `pods` is left out.
    pub fn from_list(list: &ResourceList) -> Resources {
        let mut out = Resources::default();
        for (name, text) in list {
            let q: Quantity = text.parse().unwrap_or(Quantity::ZERO);
            match name.as_str() {
                "cpu" => out.milli_cpu = q.millis(),
                "memory" => out.memory_bytes = q.to_int_rounded_up(),
                "ephemeral-storage" => out.ephemeral_storage_bytes = q.to_int_rounded_up(),
                "pods" => {}
                _ => {
                    out.extended.insert(name.clone(), q.to_int_rounded_up());
                }
            }
        }
        out
    }

    /// Adds another amount.
    pub fn add(&mut self, other: &Resources) {
        self.milli_cpu = self.milli_cpu.saturating_add(other.milli_cpu);
        self.memory_bytes = self.memory_bytes.saturating_add(other.memory_bytes);
        self.ephemeral_storage_bytes = self
            .ephemeral_storage_bytes
            .saturating_add(other.ephemeral_storage_bytes);
        for (k, n) in &other.extended {
            let sum = self.extended.entry(k.clone()).or_default();
            *sum = sum.saturating_add(*n);
        }
    }

    /// Subtracts an amount that was added before.
    pub fn subtract(&mut self, other: &Resources) {
        self.milli_cpu -= other.milli_cpu;
        self.memory_bytes -= other.memory_bytes;
        self.ephemeral_storage_bytes -= other.ephemeral_storage_bytes;
        for (k, n) in &other.extended {
            if let Some(sum) = self.extended.get_mut(k) {
                *sum -= n;
                if *sum == 0 {
                    self.extended.remove(k);
                }
            }
        }
    }

    /// The excess of each amount over `other`; 0 where there is no excess.
    #[must_use]
    pub fn excess_over(&self, other: &Resources) -> Resources {
        let more = |(name, n): (&String, &i64)| {
            let n = n - other.extended.get(name).copied().unwrap_or(0);
            (n > 0).then(|| (name.clone(), n))
        };
        Resources {
            milli_cpu: (self.milli_cpu - other.milli_cpu).max(0),
            memory_bytes: (self.memory_bytes - other.memory_bytes).max(0),
            ephemeral_storage_bytes: (self.ephemeral_storage_bytes - other.ephemeral_storage_bytes)
                .max(0),
            extended: self.extended.iter().filter_map(more).collect(),
        }
    }

    /// Whether this and `free` both have a positive amount of some resource.
    pub fn needs_any_of(&self, free: &Resources) -> bool {
        let both = |a: i64, b: i64| a > 0 && b > 0;
        both(self.milli_cpu, free.milli_cpu)
            || both(self.memory_bytes, free.memory_bytes)
            || both(self.ephemeral_storage_bytes, free.ephemeral_storage_bytes)
            || self.extended.keys().any(|k| free.extended.contains_key(k))
    }

    /// Caps each amount at 2^50, which is more than any node has, so that the sums for a node
    /// cannot overflow.
    #[must_use]
    pub fn capped_against_overflow(mut self) -> Resources {
        let standard = [
            &mut self.milli_cpu,
            &mut self.memory_bytes,
            &mut self.ephemeral_storage_bytes,
        ];
        for amount in standard.into_iter().chain(self.extended.values_mut()) {
            *amount = (*amount).min(1 << 50);
        }
        self
    }

    /// Raises each amount to at least the amount in `other`.
    pub fn raise_to(&mut self, other: &Resources) {
        self.milli_cpu = self.milli_cpu.max(other.milli_cpu);
        self.memory_bytes = self.memory_bytes.max(other.memory_bytes);
        self.ephemeral_storage_bytes = self
            .ephemeral_storage_bytes
            .max(other.ephemeral_storage_bytes);
        for (k, n) in &other.extended {
            let most = self.extended.entry(k.clone()).or_default();
            *most = (*most).max(*n);
        }
    }
}

/// The requests of a container.
#[derive(Clone, Debug, Default)]
pub struct ContainerRequest {
    /// The requested resources.
    pub requests: Resources,
    /// Whether the container is a sidecar: an init container with the `restartPolicy` `Always`.
    pub restartable: bool,
}

/// The requests of a pod: the sum of its containers and sidecars or, if it is higher, the most that
/// an init container needs together with the sidecars that were started before it. The overhead of
/// the sandbox is added.
pub fn pod_request(
    containers: &[ContainerRequest],
    init: &[ContainerRequest],
    overhead: &Resources,
) -> Resources {
    let mut running = Resources::default();
    for c in containers {
        running.add(&c.requests);
    }
    let (mut sidecars, mut starting) = (Resources::default(), Resources::default());
    for c in init {
        let mut with_sidecars = sidecars.clone();
        with_sidecars.add(&c.requests);
        if c.restartable {
            sidecars = with_sidecars.clone();
        }
        starting.raise_to(&with_sidecars);
    }
    running.add(&sidecars);
    running.raise_to(&starting);
    running.add(overhead);
    running
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_largest_request_can_be_added_to_a_node_and_subtracted_again() {
        let (small, huge) = (
            cpu(100, false).requests,
            cpu(i64::MAX, false).requests.capped_against_overflow(),
        );
        let mut requested = small.clone();
        requested.add(&huge);
        requested.subtract(&huge);
        assert_eq!(requested, small);
    }

    fn cpu(milli: i64, restartable: bool) -> ContainerRequest {
        let requests = Resources {
            milli_cpu: milli,
            ..Resources::default()
        };
        ContainerRequest {
            requests,
            restartable,
        }
    }

    fn total(containers: &[i64], init: &[(i64, bool)]) -> i64 {
        let containers: Vec<_> = containers.iter().map(|n| cpu(*n, false)).collect();
        let init: Vec<_> = init.iter().map(|(n, r)| cpu(*n, *r)).collect();
        pod_request(&containers, &init, &Resources::default()).milli_cpu
    }

    #[test]
    fn init_containers_and_sidecars_count_while_they_run() {
        assert_eq!(total(&[100, 200], &[]), 300);
        assert_eq!(
            total(&[100, 200], &[(500, false)]),
            500,
            "an init container runs alone"
        );
        assert_eq!(
            total(&[100], &[(50, true)]),
            150,
            "a sidecar runs with the containers"
        );
        assert_eq!(
            total(&[100], &[(50, true), (200, false)]),
            250,
            "a sidecar runs with later init containers"
        );
        assert_eq!(
            total(&[100], &[(200, false), (50, true)]),
            200,
            "a sidecar does not run with earlier init containers"
        );
    }

    #[test]
    fn quantities_are_read_in_their_units() {
        let list = [
            ("cpu", "1500m"),
            ("memory", "1Gi"),
            ("example.com/gpu", "2"),
            ("pods", "110"),
        ];
        let list = list.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let r = Resources::from_list(&list);
        assert_eq!((r.milli_cpu, r.memory_bytes), (1500, 1 << 30));
        assert_eq!(r.extended, [("example.com/gpu".to_owned(), 2)].into());
    }

    proptest! {
        #[test]
        fn adding_and_subtracting_is_neutral(a in 0_i64..1 << 40, b in 0_i64..1 << 40, c in 0_i64..1000, d in 1_i64..1000) {
            let x = Resources { milli_cpu: a, memory_bytes: b, ephemeral_storage_bytes: c, extended: [("g".to_owned(), d)].into() };
            let y = Resources { milli_cpu: b, memory_bytes: a, ephemeral_storage_bytes: d, extended: [("h".to_owned(), d)].into() };
            let mut sum = x.clone();
            sum.add(&y);
            sum.subtract(&y);
            prop_assert_eq!(sum, x);
        }

        #[test]
        fn a_pod_requests_at_least_its_containers_and_each_init_container(
            containers in prop::collection::vec(0_i64..10_000, 0..5),
            init in prop::collection::vec((0_i64..10_000, any::<bool>()), 0..5),
        ) {
            let t = total(&containers, &init);
            let sidecars: i64 = init.iter().filter(|i| i.1).map(|i| i.0).sum();
            prop_assert!(t >= containers.iter().sum::<i64>() + sidecars);
            prop_assert!(init.iter().all(|i| t >= i.0));
            prop_assert!(t <= containers.iter().sum::<i64>() + init.iter().map(|i| i.0).sum::<i64>());
        }
    }
}
