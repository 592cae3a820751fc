//! The load history, with the kernel's files of both versions of cgroups in a directory.

use jiff::SignedDuration;
use kontiki_host::cgroups::KernelCgroups;
use kontiki_json::json;

use super::*;
use crate::load::IoLimitKind;

const CGROUP: &str = "kubepods/besteffort/podu/c1";

#[derive(Default)]
struct Pods(Mutex<Vec<Arc<Pod>>>);

impl PodLister for Pods {
    fn list(&self) -> Option<Vec<Arc<Pod>>> {
        Some(self.0.lock().clone())
    }
}

struct Machine {
    root: tempfile::TempDir,
    is_v2: bool,
    pods: Arc<Pods>,
    history: Arc<LoadHistory>,
    epoch: Instant,
}

impl Machine {
    /// With one container of this age.
    fn new(is_v2: bool, age_seconds: i64) -> Machine {
        let root = tempfile::tempdir().expect("a directory");
        let cgroups = root.path().join("sys/fs/cgroup");
        std::fs::create_dir_all(&cgroups).expect("created");
        if is_v2 {
            std::fs::write(cgroups.join("cgroup.controllers"), "").expect("written");
        }
        let started_at = Timestamp::now() - SignedDuration::from_secs(age_seconds);
        let mounts = json!([{"name": "data", "mountPath": "/data/"}]);
        let state = json!({"running": {"startedAt": started_at.to_string()}});
        let pod = json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {
                "containers": [{"name": "c", "volumeMounts": mounts}],
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "d"}}],
            },
            "status": {
                "conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": "0"}],
                "containerStatuses": [{"name": "c", "containerID": "cri://c1", "state": state}],
            },
        });
        let pods = Arc::new(Pods::default());
        *pods.0.lock() = vec![Arc::new(kontiki_json::from_value(pod).expect("a pod"))];
        let cgroups = Arc::new(KernelCgroups::with_root(&cgroups));
        let machine = Machine {
            history: Arc::new(LoadHistory::new(pods.clone(), cgroups, "", root.path())),
            root,
            is_v2,
            pods,
            epoch: Instant::now() + AGE_MAX,
        };
        machine.write_cgroup("memory/cgroup.procs", "7\n", "cgroup.procs", "7\n");
        machine.write_cgroup("cpu/tasks", "7\n", "cgroup.threads", "7\n");
        machine.write_cgroup("cpu/cgroup.procs", "7\n", "cgroup.procs", "7\n");
        machine.set_quota(2000);
        machine
    }

    fn write(&self, file: &str, text: &str) {
        let path = self.root.path().join(file);
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("created");
        std::fs::write(path, text).expect("written");
    }

    fn write_cgroup(&self, file_v1: &str, text_v1: &str, file_v2: &str, text_v2: &str) {
        let (controller, file_v1) = file_v1.split_once('/').expect("a controller");
        match self.is_v2 {
            true => self.write(&format!("sys/fs/cgroup/{CGROUP}/{file_v2}"), text_v2),
            false => self.write(
                &format!("sys/fs/cgroup/{controller}/{CGROUP}/{file_v1}"),
                text_v1,
            ),
        }
    }

    fn set_quota(&self, us: u64) {
        let v2 = format!("{us} 100000");
        self.write_cgroup("cpu/cpu.cfs_quota_us", &us.to_string(), "cpu.max", &v2);
    }

    /// The container has waited as long as it was throttled.
    fn set_cpu(&self, used_ms: u64, throttled_ms: u64) {
        let [used_us, throttled_us] = [used_ms, throttled_ms].map(|ms| ms * 1000);
        let stat_v1 = format!("throttled_time {throttled_us}000\n");
        let stat_v2 = format!("usage_usec {used_us}\nthrottled_usec {throttled_us}\n");
        self.write_cgroup("cpu/cpu.stat", &stat_v1, "cpu.stat", &stat_v2);
        let pressure = format!("some avg10=0 avg60=0 avg300=0 total={throttled_us}\n");
        let usage = format!("{used_us}000\n");
        self.write_cgroup("cpuacct/cpuacct.usage", &usage, "cpu.pressure", &pressure);
        if !self.is_v2 {
            self.write(
                "proc/7/task/7/schedstat",
                &format!("1 {throttled_us}000 1\n"),
            );
        }
    }

    fn at(&self, second: u64) -> Instant {
        self.epoch + Duration::from_secs(second)
    }

    fn load(&self, second: u64) -> PodLoad {
        let pod = self.pods.0.lock()[0].clone();
        self.history.read_pod(&pod, self.at(second)).0
    }

    /// The age in seconds and the throttling in milliseconds of each interval.
    fn throttling(&self, second: u64) -> Vec<(u64, u64)> {
        let intervals = self.load(second).containers.remove(0).intervals;
        for Interval { counters, .. } in &intervals {
            assert_eq!(counters.cpu_wait_us, counters.throttled_us);
        }
        let summary =
            |i: &Interval<ContainerCounters>| (i.age_ms / 1000, i.counters.throttled_us / 1000);
        intervals.iter().map(summary).collect()
    }
}

#[test]
fn only_recent_work_under_the_present_limits_is_kept() {
    for is_v2 in [false, true] {
        let machine = Machine::new(is_v2, 3600);
        machine.set_cpu(50_000, 900_000);
        assert!(!machine.load(0).containers[0].is_measured);
        machine.history.sample(true, machine.at(0));
        assert!(machine.load(0).containers[0].start.is_none());
        machine.set_cpu(50_100, 905_000);
        machine.history.sample(true, machine.at(30));
        machine.history.sample(true, machine.at(60));
        machine.set_cpu(50_120, 906_000);
        assert_eq!(machine.throttling(70), [(0, 1000), (40, 5000)]);
        let rates = machine.history.read_node(machine.at(70)).pods.remove(0);
        assert_eq!((&*rates.name, rates.per_second.cpu_us), ("p", 2000));
        machine.history.sample(true, machine.at(90));
        machine.history.sample(true, machine.at(960));
        assert_eq!(machine.throttling(960), [(0, 0), (870, 1000)]);
        machine.set_quota(50_000);
        machine.set_cpu(60_000, 907_000);
        assert_eq!(machine.throttling(961), []);
        machine.history.sample(true, machine.at(962));
        assert_eq!(machine.throttling(963), [(0, 0)]);
    }
}

#[test]
fn the_start_of_a_container_is_apart_from_its_work() {
    let machine = Machine::new(false, 8);
    machine.set_cpu(100, 4000);
    let start_ms = |second| {
        let start = machine.load(second).containers[0].start;
        start.map(|start| start.counters.throttled_us / 1000)
    };
    assert_eq!(start_ms(0), Some(4000));
    machine.history.sample(false, machine.at(0));
    machine.set_cpu(200, 7000);
    assert_eq!(start_ms(5), Some(4000));
    assert_eq!(machine.throttling(5), [(0, 3000)]);
}

#[test]
fn a_pod_that_becomes_ready_once_has_lost_nothing() {
    let machine = Machine::new(true, 8);
    machine.history.sample(false, machine.at(0));
    let losses_after = |second: u64, status: &str| {
        let condition =
            json!({"type": "Ready", "status": status, "lastTransitionTime": second.to_string()});
        Arc::make_mut(&mut machine.pods.0.lock()[0])
            .status
            .conditions = vec![kontiki_json::from_value(condition).expect("a condition")];
        machine.history.sample(false, machine.at(second));
        machine.load(second).containers[0]
            .readiness_loss_ages_ms
            .len()
    };
    let steps = [(10, "True"), (20, "False"), (30, "True"), (40, "True")];
    assert_eq!(
        steps.map(|(at, status)| losses_after(at, status)),
        [0, 1, 1, 2]
    );
}

#[tokio::test]
async fn a_pod_has_the_disks_of_its_volumes_and_their_limits() {
    for is_v2 in [false, true] {
        let machine = Machine::new(is_v2, 3600);
        let set_writes = |count: u64| {
            let line = |device| format!("{device} 0 0 0 0 {count} 0 0 {count}00 0 {count}0 0\n");
            machine.write(
                "proc/7/io",
                &format!("read_bytes: 9\nwrite_bytes: {count}000\n"),
            );
            machine.write("proc/diskstats", &(line("8 0 sda") + &line("8 16 sdb")));
            let (v1, v2) = (
                format!("8:16 Write {count}\n"),
                format!("8:16 wios={count}\n"),
            );
            machine.write_cgroup(
                "blkio/blkio.throttle.io_serviced_recursive",
                &v1,
                "io.stat",
                &v2,
            );
        };
        machine.write(
            "proc/7/mountinfo",
            "9 1 0:40 /v /data rw - btrfs /dev/sdb rw\n",
        );
        machine.write("proc/7/task/7/stat", "7 (a) b) D 1\n");
        machine.write_cgroup(
            "blkio/blkio.throttle.write_iops_device",
            "8:0 9\n8:16 5\n",
            "io.max",
            "8:0 rbps=9 wiops=9\n8:16 rbps=max wiops=5\n",
        );
        set_writes(1);
        machine.history.sample(true, Instant::now());
        set_writes(4);
        let load = machine.history.of_pod("n", "p").await.expect("it runs");
        let [disk] = &load.disks[..] else {
            panic!("{load:?}");
        };
        assert_eq!(
            (&*disk.device, &*disk.volumes),
            ("sdb", &["data".to_owned()][..])
        );
        let growth = DiskCounters {
            operations: 3,
            wait_ms: 300,
            busy_ms: 30,
        };
        assert_eq!(disk.intervals[0].counters, growth);
        let limit = IoLimit {
            device: "sdb".into(),
            kind: IoLimitKind::Writes,
            per_second: 5,
        };
        assert_eq!(load.containers[0].io_limits, [limit]);
        assert_eq!(load.containers[0].blocked_percent, 100);
        let counters = load.containers[0].intervals[0].counters;
        assert_eq!(
            (counters.writes, counters.disk_bytes()),
            (3, if is_v2 { 0 } else { 3000 })
        );
        assert!(machine.history.of_pod("other", "p").await.is_err());
        // A backlog, a small response, and a peer that does not read.
        for (bytes, timer, percent) in [(65_536, 1, 100), (900, 1, 0), (65_536, 4, 0)] {
            let line = format!("0: 0:50 0:D431 01 {bytes:08X}:00000000 0{timer}:00000014 0 0");
            machine.write("proc/7/net/tcp", &line);
            let load = machine.history.of_pod("n", "p").await.expect("a load");
            assert_eq!(load.sending_percent, percent, "{line}");
        }
    }
}
