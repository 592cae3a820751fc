//! Reads the usage of the node and of its daemons from `/proc`. The kubelet and the runtime can
//! share a cgroup, so their processes are measured instead.

use std::fs;
use std::path::Path;

use jiff::Timestamp;
use kontiki_host::cgroups::{CgroupUsage, Pressure};

use crate::node::host_stats::proc_field;

/// The unit of times in `/proc` (`USER_HZ`), which is the same on all architectures.
const NANOS_PER_TICK: u64 = 10_000_000;

/// The resource usage of the node or of a process, in the terms of a cgroup.
#[derive(Clone, Debug, Default)]
pub(super) struct SystemUsage {
    pub(super) started_nanos: i64,
    pub(super) measured_at_nanos: i64,
    pub(super) usage: CgroupUsage,
}

impl SystemUsage {
    /// Reads the node's current usage.
    pub(super) fn of_node() -> SystemUsage {
        let files = ["stat", "meminfo", "vmstat"];
        let [stat, meminfo, vmstat] =
            files.map(|name| fs::read_to_string(Path::new("/proc").join(name)).unwrap_or_default());
        let mut node = SystemUsage::parse_node(&stat, &meminfo, &vmstat);
        node.usage.pressure = Pressure::of_machine();
        node
    }

    fn parse_node(stat: &str, meminfo: &str, vmstat: &str) -> SystemUsage {
        // The columns are user, nice, system, idle, iowait, irq, softirq and steal. All but idle
        // and iowait count as usage.
        let columns = stat.lines().next().unwrap_or_default().split_whitespace();
        let busy = (columns.skip(1).take(8).enumerate())
            .filter(|(i, _)| !matches!(i, 3 | 4))
            .filter_map(|(_, n)| n.parse::<u64>().ok());
        let bytes = |name| proc_field(meminfo, name) * 1024;
        let total = bytes("MemTotal:");
        let working_set = total.saturating_sub(bytes("MemAvailable:"));
        let used = total.saturating_sub(bytes("MemFree:")).max(working_set);
        let boot_seconds = i64::try_from(proc_field(stat, "btime ")).unwrap_or(0);
        SystemUsage {
            started_nanos: boot_seconds.saturating_mul(1_000_000_000),
            measured_at_nanos: i64::try_from(Timestamp::now().as_nanosecond()).unwrap_or(i64::MAX),
            usage: CgroupUsage {
                cpu_nanos: busy.sum::<u64>() * NANOS_PER_TICK,
                memory_bytes: used,
                inactive_file_bytes: used - working_set,
                memory_limit_bytes: Some(total),
                rss_bytes: bytes("AnonPages:"),
                swap_bytes: bytes("SwapTotal:").saturating_sub(bytes("SwapFree:")),
                swap_limit_bytes: Some(bytes("SwapTotal:")),
                page_faults: proc_field(vmstat, "pgfault "),
                major_page_faults: proc_field(vmstat, "pgmajfault "),
                ..CgroupUsage::default()
            },
        }
    }

    /// Reads the usage of a process of this node; `None` if it has exited.
    pub(super) fn of_process(&self, pid: u32) -> Option<SystemUsage> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        // The name of the program, which is field 2 in proc(5), can have spaces and parentheses.
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        let (minor_faults, major_faults) = (field(10)?, field(12)?);
        let since_boot_nanos = i64::try_from(field(22)? * NANOS_PER_TICK).ok()?;
        let bytes = |name| proc_field(&status, name) * 1024;
        Some(SystemUsage {
            started_nanos: self.started_nanos.saturating_add(since_boot_nanos),
            measured_at_nanos: self.measured_at_nanos,
            usage: CgroupUsage {
                cpu_nanos: (field(14)? + field(15)?) * NANOS_PER_TICK,
                memory_bytes: bytes("VmRSS:"),
                rss_bytes: bytes("RssAnon:"),
                swap_bytes: bytes("VmSwap:"),
                page_faults: minor_faults + major_faults,
                major_page_faults: major_faults,
                ..CgroupUsage::default()
            },
        })
    }
}

/// The process that listens on a socket; `None` if there is none in this PID namespace.
pub(super) async fn listening_process(socket: &Path) -> Option<u32> {
    let stream = tokio::net::UnixStream::connect(socket).await.ok()?;
    u32::try_from(stream.peer_cred().ok()?.pid()?).ok()
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use super::*;
    use crate::testing::plugin::WAIT;

    /// Makes a second process of the test listen on this socket until its input ends.
    const SOCKET_VARIABLE: &str = "KONTIKI_TEST_LISTEN_SOCKET";

    #[test]
    fn the_usage_of_the_node_is_read_from_proc() {
        let node = SystemUsage::parse_node(
            "cpu  1 2 3 100 100 4 5 6 50 50\ncpu0 1\nbtime 7\n",
            "MemTotal: 100 kB\nMemFree: 10 kB\nMemAvailable: 40 kB\nAnonPages: 1 kB\n",
            "pgfault 9\npgmajfault 2\n",
        );
        let usage = &node.usage;
        assert_eq!(node.started_nanos, 7_000_000_000);
        assert_eq!(usage.cpu_nanos, 21 * 10_000_000);
        let memory = [
            usage.memory_bytes,
            usage.working_set_bytes(),
            usage.rss_bytes,
        ];
        assert_eq!(memory, [92_160, 61_440, 1024]);
        assert_eq!((usage.page_faults, usage.major_page_faults), (9, 2));
    }

    #[tokio::test]
    async fn the_process_behind_a_socket_is_measured() {
        if let Some(socket) = std::env::var_os(SOCKET_VARIABLE) {
            let _listener = tokio::net::UnixListener::bind(socket).expect("bound");
            std::io::read_to_string(std::io::stdin()).expect("read");
            return;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let socket = dir.path().join("cri.sock");
        assert_eq!(listening_process(&socket).await, None);
        let child = tokio::process::Command::new(std::env::current_exe().expect("a path"))
            .arg("the_process_behind_a_socket_is_measured")
            .env(SOCKET_VARIABLE, &socket)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .expect("started");
        let listens = async || listening_process(&socket).await;
        let pid: u32 = WAIT.until("the child listens", listens).await;
        assert_eq!(Some(pid), child.id());
        let node = SystemUsage::of_node();
        let process = node.of_process(pid).expect("it runs");
        assert!(process.started_nanos > node.started_nanos);
        let age_seconds = (node.measured_at_nanos - process.started_nanos) / 1_000_000_000;
        assert!((-1..3600).contains(&age_seconds), "{age_seconds}");
        let usage = &process.usage;
        assert!(usage.rss_bytes > 0 && usage.rss_bytes < usage.memory_bytes);
        assert!(usage.page_faults > 0 && usage.cpu_nanos < node.usage.cpu_nanos);
    }
}
