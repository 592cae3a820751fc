//! Huge pages: the pools of the kernel as resources `hugepages-SIZE`, the limits of pods and
//! containers, and the page size of volumes.
//!
//! <https://kubernetes.io/docs/tasks/manage-hugepages/scheduling-hugepages/>

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use kontiki_api::Quantity;
use kontiki_host::cgroups::huge_page_size_name;
use kontiki_model::resource_list::HUGE_PAGES_PREFIX;

use crate::pod::view::resources::pod_request;
use crate::pod::view::{Container, Pod, ResourceRequirements};
use crate::runtime::cri::v1 as cri;

/// The medium of `emptyDir` volumes with huge pages. It can have the suffix `-SIZE`.
pub(crate) const MEDIUM: &str = "HugePages";

/// The bytes in each pool of the kernel, keyed by the page size in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HugePagePools {
    pub(crate) bytes_by_page_size: BTreeMap<i64, i64>,
}

/// The name of the resource for pages of a size, as in `hugepages-2Mi`.
pub(crate) fn resource_name(page_bytes: i64) -> String {
    format!("{HUGE_PAGES_PREFIX}{}", Quantity::from_bytes(page_bytes))
}

fn page_bytes(size: &str) -> Option<i64> {
    let bytes = size.parse::<Quantity>().ok()?.to_int_rounded_up();
    (bytes > 0).then_some(bytes)
}

fn resources_of(pod: &Pod) -> impl Iterator<Item = &ResourceRequirements> {
    let container_resources = pod.all_containers().map(|c| &c.resources);
    container_resources.chain(&pod.spec.resources)
}

/// The bytes that a pod requests, keyed by the page size in bytes. Requests equal limits.
pub(crate) fn requests(pod: &Pod) -> BTreeMap<i64, i64> {
    let names: BTreeSet<&String> = resources_of(pod).flat_map(|r| r.limits.keys()).collect();
    let requests = names.into_iter().filter_map(|name| {
        let page_bytes = page_bytes(name.strip_prefix(HUGE_PAGES_PREFIX)?)?;
        Some((
            page_bytes,
            pod_request(pod, name, Quantity::to_int_rounded_up),
        ))
    });
    requests.collect()
}

/// The page size of an `emptyDir` volume with the medium `HugePages` or `HugePages-SIZE`.
///
/// # Errors
/// The pod does not request such pages, or the size is ambiguous. The messages are upstream's.
pub(crate) fn volume_page_bytes(pod: &Pod, medium: &str) -> Result<u64, String> {
    let mut sizes: Vec<i64> = requests(pod).into_keys().collect();
    if medium != MEDIUM {
        let size = medium
            .strip_prefix(MEDIUM)
            .and_then(|m| m.strip_prefix('-'));
        let size = size.and_then(page_bytes);
        let size = size.ok_or_else(|| format!("unknown storage medium {medium:?}"))?;
        sizes.retain(|requested| *requested == size);
    }
    match sizes[..] {
        [size] => Ok(size.unsigned_abs()),
        [] => Err(format!(
            "medium {medium}: hugePages storage requested, but there is no resource request for huge pages"
        )),
        _ => Err(format!(
            "medium: {medium} can't be used if container requests multiple huge page sizes"
        )),
    }
}

impl HugePagePools {
    /// Reads the pools from `/sys/kernel/mm/hugepages`.
    pub(crate) fn detect(dir: &Path) -> HugePagePools {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let pools = entries.filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let kib = name.strip_prefix("hugepages-")?.strip_suffix("kB")?;
            let page_bytes = kib.parse::<i64>().ok()?.checked_mul(1024)?;
            let pages = fs::read_to_string(entry.path().join("nr_hugepages")).ok()?;
            Some((
                page_bytes,
                page_bytes.checked_mul(pages.trim().parse().ok()?)?,
            ))
        });
        HugePagePools {
            bytes_by_page_size: pools.collect(),
        }
    }

    /// The bytes of all pools, which are not available as ordinary memory.
    pub(crate) fn total_bytes(&self) -> i64 {
        self.bytes_by_page_size.values().sum()
    }

    /// The page sizes that need limits, as their pools are not empty.
    fn limited_sizes(&self) -> impl Iterator<Item = i64> {
        let filled = self
            .bytes_by_page_size
            .iter()
            .filter(|(_, bytes)| **bytes > 0);
        filled.map(|(page_bytes, _)| *page_bytes)
    }

    /// The limits of a pod's control group in bytes, keyed by the page size in bytes: 0 for pages
    /// that it does not request.
    pub(crate) fn pod_limits(&self, pod: &Pod) -> BTreeMap<u64, u64> {
        let requests = requests(pod);
        let limit = |size: i64| requests.get(&size).map_or(0, |bytes| bytes.unsigned_abs());
        let sizes = self.limited_sizes();
        sizes
            .map(|size| (size.unsigned_abs(), limit(size)))
            .collect()
    }

    /// The limits of a container: its own, or else those of the pod as a whole, or else 0.
    pub(crate) fn container_limits(
        &self,
        pod: &Pod,
        container: &Container,
    ) -> Vec<cri::HugepageLimit> {
        let limit_in = |resources: &ResourceRequirements, size: i64| {
            let has_size = |name: &str| {
                name.strip_prefix(HUGE_PAGES_PREFIX).and_then(page_bytes) == Some(size)
            };
            let (_, limit) = resources.limits.iter().find(|(name, _)| has_size(name))?;
            Some(limit.quantity().to_int_rounded_up().unsigned_abs())
        };
        let limits = self.limited_sizes().map(|size| {
            let mut levels = [&container.resources]
                .into_iter()
                .chain(&pod.spec.resources);
            cri::HugepageLimit {
                page_size: huge_page_size_name(size.unsigned_abs()),
                limit: levels.find_map(|r| limit_in(r, size)).unwrap_or(0),
            }
        });
        limits.collect()
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    const MIB: i64 = 1 << 20;

    fn pod(limits: &[Value]) -> Pod {
        let container = |limits: &Value| json!({"resources": {"limits": limits}});
        let containers: Vec<Value> = limits.iter().map(container).collect();
        kontiki_json::from_value(json!({"spec": {"containers": containers}})).expect("a pod")
    }

    #[test]
    fn pods_and_containers_get_only_the_pages_that_they_request() {
        let dir = tempfile::tempdir().expect("a directory");
        for (size, pages) in [("64", "0\n"), ("2048", "5\n"), ("1048576", "1\n")] {
            let pool = dir.path().join(format!("hugepages-{size}kB"));
            fs::create_dir(&pool).expect("created");
            fs::write(pool.join("nr_hugepages"), pages).expect("written");
        }
        let pools = HugePagePools::detect(dir.path());
        assert_eq!(pools.total_bytes(), 1034 * MIB);
        let limit_2mi = |amount: &str| json!({"hugepages-2Mi": amount});
        let pod = pod(&[limit_2mi("4Mi"), limit_2mi("2Mi"), json!({})]);
        assert_eq!(
            pools.pod_limits(&pod),
            [(2 << 20, 6 << 20), (1 << 30, 0)].into()
        );
        let limits = |index: usize| -> Vec<String> {
            let all = pools.container_limits(&pod, &pod.spec.containers[index]);
            all.iter()
                .map(|l| format!("{}={}", l.page_size, l.limit))
                .collect()
        };
        assert_eq!(limits(0), ["2MB=4194304", "1GB=0"]);
        assert_eq!(limits(2), ["2MB=0", "1GB=0"]);
    }

    #[test]
    fn the_page_size_of_a_volume_is_one_that_its_pod_requests() {
        let small = pod(&[json!({"hugepages-2Mi": "2Mi"})]);
        let both = pod(&[json!({"hugepages-2Mi": "2Mi", "hugepages-1Gi": "1Gi"})]);
        assert_eq!(volume_page_bytes(&small, "HugePages"), Ok(2 << 20));
        assert_eq!(volume_page_bytes(&both, "HugePages-1Gi"), Ok(1 << 30));
        for (pod, medium, error) in [
            (&both, "HugePages", "multiple huge page sizes"),
            (&small, "HugePages-1Gi", "no resource request"),
            (&small, "HugePages-many", "unknown storage medium"),
            (&small, "Tape", "unknown storage medium"),
        ] {
            let message = volume_page_bytes(pod, medium).expect_err(medium);
            assert!(message.contains(error), "{message}");
        }
    }
}
