//! Tests of the eviction manager with a test kubelet, a fake runtime and fake node statistics.
//!
//! `put_pod` takes the pod's name, fields of its spec, and fields of its only container.

use kontiki_api::catalogue::known;
use kontiki_json::json;

use super::*;
use crate::node::host_stats::{FakeStats, FileSystemStats, MemoryStats};
use crate::testing::kubelet::TestKubelet;

mod volumes;

const GIB: u64 = 1 << 30;

/// Returns a manager for a node without resource pressure.
fn manager(kubelet: &TestKubelet) -> (EvictionManager, Arc<FakeStats>) {
    let host = Arc::new(FakeStats::default());
    {
        let mut node = host.node.lock();
        node.memory = MemoryStats {
            total_bytes: 4 * GIB,
            available_bytes: 2 * GIB,
            swap_used_bytes: 0,
        };
        let disk = FileSystemStats {
            device: 1,
            capacity_bytes: 100 * GIB,
            available_bytes: 50 * GIB,
            ..FileSystemStats::default()
        };
        node.file_systems.insert("/".into(), disk);
    }
    let context = &kubelet.workers.context;
    let images = Arc::new(ImageGc::new(context.clone(), host.clone()));
    let manager = EvictionManager::new(kubelet.workers.clone(), host.clone(), images);
    (manager, host)
}

#[tokio::test]
async fn a_deleted_volume_is_removed_only_for_a_threshold_of_its_own_disk() {
    check_deleted_volume(&[(50, 1, true), (9, 2, true), (9, 1, false)]).await;
}

#[tokio::test]
async fn a_threshold_that_is_met_from_the_start_removes_no_deleted_volume() {
    check_deleted_volume(&[(9, 1, true), (9, 1, true), (50, 1, true), (9, 1, false)]).await;
}

/// Each pass has the free GiB of 100, the device of the volumes, and whether the volume stays.
async fn check_deleted_volume(passes: &[(u64, u64, bool)]) {
    let kubelet = TestKubelet::start();
    let volumes = kubelet.workers.context.config.local_volumes_dir();
    let kept = volumes.join("deleted-1-pvc-1");
    std::fs::create_dir_all(&kept).expect("created");
    let (mut manager, host) = manager(&kubelet);
    for &(available_gib, device_of_volumes, stays) in passes {
        let disk = |device| FileSystemStats {
            device,
            capacity_bytes: 100 * GIB,
            available_bytes: available_gib * GIB,
            ..FileSystemStats::default()
        };
        host.node.lock().file_systems = [
            (volumes.clone(), disk(device_of_volumes)),
            ("/".into(), disk(1)),
        ]
        .into();
        manager.synchronize().await;
        assert_eq!(kept.exists(), stays);
    }
}

#[tokio::test]
async fn a_full_disk_evicts_the_pod_that_fills_it() {
    let kubelet = TestKubelet::start();
    let volumes = |name: &str| json!({"volumes": [{"name": name, "emptyDir": {}}]});
    kubelet.put_pod("small", volumes("few"), &json!({}));
    let large = kubelet.put_pod("large", volumes("many"), &json!({}));
    for name in ["small", "large"] {
        kubelet
            .wait_for_status(name, "ran", |s| s["phase"] == "Running")
            .await;
    }
    let (mut manager, host) = manager(&kubelet);
    assert!(manager.synchronize().await.is_empty());
    {
        let mut node = host.node.lock();
        let disk = node.file_systems.values_mut().next().expect("there");
        disk.available_bytes = 9 * GIB;
        let usage = |gib: u64| kontiki_host::DiskUsage {
            bytes: gib * GIB,
            inodes: 1,
        };
        node.usage_by_directory_name =
            [("few".into(), usage(1)), ("many".into(), usage(40))].into();
    }
    let evicted = manager.synchronize().await;
    assert_eq!(evicted, std::slice::from_ref(&large));
    kubelet
        .wait_for_status("large", "was evicted", |s| {
            let message = s["message"].as_str().unwrap_or_default();
            s["phase"] == "Failed"
                && s["reason"] == "Evicted"
                && message.starts_with(
                    "The node was low on resource: ephemeral-storage. Threshold quantity: 10737418",
                )
                && s["conditions"].to_string().contains("TerminationByKubelet")
        })
        .await;
    manager.wait_for_clean_up(&evicted).await;
    assert!(manager.workers.is_cleaned_up(&large));
    assert_eq!(
        kubelet.runtime.container_configs().len(),
        1,
        "its writable layer is removed"
    );
    // New pods are rejected for a while, even when the disk has space again.
    host.node
        .lock()
        .file_systems
        .values_mut()
        .next()
        .expect("there")
        .available_bytes = 50 * GIB;
    assert!(manager.synchronize().await.is_empty());
    kubelet.put_pod("late", json!({}), &json!({}));
    kubelet
        .wait_for_status("late", "was rejected", |s| {
            s["message"] == "Pod was rejected: The node had condition: [DiskPressure]. "
        })
        .await;
}

#[tokio::test]
async fn a_pod_is_evicted_when_its_volume_exceeds_its_limit() {
    let kubelet = TestKubelet::start();
    let volume = json!({"name": "v", "emptyDir": {"sizeLimit": "1Gi"}});
    let uid = kubelet.put_pod("p", json!({"volumes": [volume]}), &json!({}));
    kubelet
        .wait_for_status("p", "ran", |s| s["phase"] == "Running")
        .await;
    let (mut manager, host) = manager(&kubelet);
    let usage = kontiki_host::DiskUsage {
        bytes: GIB + 1,
        inodes: 1,
    };
    host.node
        .lock()
        .usage_by_directory_name
        .insert("v".into(), usage);
    assert_eq!(manager.synchronize().await, [uid]);
    kubelet
        .wait_for_status("p", "was evicted", |s| {
            s["message"] == "Usage of EmptyDir volume \"v\" exceeds the limit \"1Gi\". "
        })
        .await;
}

#[tokio::test]
async fn a_deleted_pod_is_evicted_during_its_grace_period() {
    let kubelet = TestKubelet::start();
    let hook = json!({"lifecycle": {"preStop": {"sleep": {"seconds": 3600}}}});
    let uid = kubelet.put_pod("p", json!({"terminationGracePeriodSeconds": 3600}), &hook);
    kubelet
        .wait_for_status("p", "ran", |s| s["phase"] == "Running")
        .await;
    kubelet.update_pod("p", |pod| {
        pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    });
    let is_killing =
        |events: &[kontiki_json::Value]| events.iter().any(|e| e["reason"] == "Killing");
    kubelet
        .api
        .wait_for(known::events(), "began to stop", is_killing)
        .await;
    let (mut manager, host) = manager(&kubelet);
    host.node.lock().memory.available_bytes = 0;
    assert_eq!(manager.synchronize().await, [uid]);
    kubelet
        .api
        .wait_for(known::pods(), "was removed", <[_]>::is_empty)
        .await;
}

#[tokio::test]
async fn the_hosts_file_and_the_termination_message_count_as_local_storage() {
    let kubelet = TestKubelet::start();
    let resources =
        json!({"requests": {"ephemeral-storage": "0"}, "limits": {"ephemeral-storage": "96Ki"}});
    let uid = kubelet.put_pod("p", json!({}), &json!({"resources": resources}));
    kubelet
        .wait_for_status("p", "ran", |s| s["phase"] == "Running")
        .await;
    let hosts = kubelet
        .workers
        .context
        .volumes
        .pod_dir(&uid)
        .join("etc-hosts");
    std::fs::write(hosts, vec![b'x'; 64 << 10]).expect("written");
    let (mut manager, host) = manager(&kubelet);
    let messages = kontiki_host::DiskUsage {
        bytes: 64 << 10,
        inodes: 1,
    };
    host.node
        .lock()
        .usage_by_directory_name
        .insert("containers".into(), messages);
    assert_eq!(manager.synchronize().await, [uid]);
}
