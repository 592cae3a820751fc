//! The statistics of a cgroup, in containerd's messages.

use containerd_shim_protos::cgroups::metrics as v1;
use containerd_shim_protos::cgroups_v2::metrics as v2;
use containerd_shim_protos::protobuf::MessageField;
use containerd_shim_protos::protobuf::well_known_types::any::Any;

use crate::cgroup::{Cgroup, number, value_of};
use crate::events::pack;

/// A message from a file of keys and values. A key is the name of its field unless it follows it.
macro_rules! from_pairs {
    ($message:path, $text:expr, $($field:ident $($key:literal)?),+) => {{
        let (text, mut message) = ($text, <$message>::new());
        $(message.$field = value_of(&text, [$($key,)? stringify!($field)][0]);)+
        message
    }};
}

pub(crate) fn read(cgroup: &Cgroup) -> MessageField<Any> {
    match cgroup.is_v2 {
        true => pack("io.containerd.cgroups.v2", &read_v2(cgroup)),
        false => pack("io.containerd.cgroups.v1", &read_v1(cgroup)),
    }
}

/// containerd has 0 for no limit on processes.
fn pids(cgroup: &Cgroup) -> [u64; 2] {
    ["pids.current", "pids.max"].map(|file| cgroup.read(file).trim().parse().unwrap_or(0))
}

fn device(text: &str) -> Option<(u64, u64)> {
    let (major, minor) = text.split_once(':')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

/// The number in a word such as `total=12`.
fn field<T: std::str::FromStr + Default>(line: &str, key: &str) -> T {
    let mut pairs = line.split(' ').filter_map(|word| word.split_once('='));
    let value = pairs.find(|(name, _)| *name == key);
    value.and_then(|(_, v)| v.parse().ok()).unwrap_or_default()
}

fn pressure(cgroup: &Cgroup, file: &str) -> MessageField<v2::PSIStats> {
    let text = cgroup.read(file);
    let data = |kind: &str| {
        let line = text.lines().find(|line| line.starts_with(kind));
        MessageField::from(line.map(|line| v2::PSIData {
            avg10: field(line, "avg10"),
            avg60: field(line, "avg60"),
            avg300: field(line, "avg300"),
            total: field(line, "total"),
            ..Default::default()
        }))
    };
    MessageField::from((!text.is_empty()).then(|| v2::PSIStats {
        some: data("some"),
        full: data("full"),
        ..Default::default()
    }))
}

fn read_v2(cgroup: &Cgroup) -> v2::Metrics {
    let single = |file| number(&cgroup.read(file));
    let mut cpu = from_pairs! { v2::CPUStat, cgroup.read("cpu.stat"),
        usage_usec, user_usec, system_usec, nr_periods, nr_throttled, throttled_usec, nr_bursts,
        burst_usec
    };
    cpu.psi = pressure(cgroup, "cpu.pressure");
    let counters = from_pairs! { v2::MemoryStat, cgroup.read("memory.stat"),
        anon, file, kernel_stack, slab, sock, shmem, file_mapped, file_dirty, file_writeback,
        anon_thp, inactive_anon, active_anon, inactive_file, active_file, unevictable,
        slab_reclaimable, slab_unreclaimable, pgfault, pgmajfault, workingset_refault,
        workingset_activate, workingset_nodereclaim, pgrefill, pgscan, pgsteal, pgactivate,
        pgdeactivate, pglazyfree, pglazyfreed, thp_fault_alloc, thp_collapse_alloc
    };
    let memory = v2::MemoryStat {
        usage: single("memory.current"),
        usage_limit: single("memory.max"),
        max_usage: single("memory.peak"),
        swap_usage: single("memory.swap.current"),
        swap_limit: single("memory.swap.max"),
        swap_max_usage: single("memory.swap.peak"),
        psi: pressure(cgroup, "memory.pressure"),
        ..counters
    };
    let events = from_pairs! { v2::MemoryEvents, cgroup.read("memory.events"),
        low, high, max, oom, oom_kill, oom_group_kill
    };
    let io_entry = |line: &str| {
        let (major, minor) = device(line.split(' ').next()?)?;
        Some(v2::IOEntry {
            major,
            minor,
            rbytes: field(line, "rbytes"),
            wbytes: field(line, "wbytes"),
            rios: field(line, "rios"),
            wios: field(line, "wios"),
            ..Default::default()
        })
    };
    let [current, limit] = pids(cgroup);
    v2::Metrics {
        pids: MessageField::some(v2::PidsStat {
            current,
            limit,
            ..Default::default()
        }),
        cpu: MessageField::some(cpu),
        memory: MessageField::some(memory),
        memory_events: MessageField::some(events),
        io: MessageField::some(v2::IOStat {
            usage: Vec::from_iter(cgroup.read("io.stat").lines().filter_map(io_entry)),
            psi: pressure(cgroup, "io.pressure"),
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn memory_v1(cgroup: &Cgroup) -> v1::MemoryStat {
    let entry = |prefix: &str| {
        let single = |name: &str| number(&cgroup.read(&format!("{prefix}.{name}")));
        MessageField::some(v1::MemoryEntry {
            limit: single("limit_in_bytes"),
            usage: single("usage_in_bytes"),
            max: single("max_usage_in_bytes"),
            failcnt: single("failcnt"),
            ..Default::default()
        })
    };
    let counters = from_pairs! { v1::MemoryStat, cgroup.read("memory.stat"),
        cache, rss, rss_huge, mapped_file, dirty, writeback, pg_pg_in "pgpgin", pg_pg_out "pgpgout",
        pg_fault "pgfault", pg_maj_fault "pgmajfault", inactive_anon, active_anon, inactive_file,
        active_file, unevictable, hierarchical_memory_limit,
        hierarchical_swap_limit "hierarchical_memsw_limit", total_cache, total_rss, total_rss_huge,
        total_mapped_file, total_dirty, total_writeback, total_pg_pg_in "total_pgpgin",
        total_pg_pg_out "total_pgpgout", total_pg_fault "total_pgfault",
        total_pg_maj_fault "total_pgmajfault", total_inactive_anon, total_active_anon,
        total_inactive_file, total_active_file, total_unevictable
    };
    v1::MemoryStat {
        usage: entry("memory"),
        swap: entry("memory.memsw"),
        kernel: entry("memory.kmem"),
        kernel_tcp: entry("memory.kmem.tcp"),
        ..counters
    }
}

fn cpu_v1(cgroup: &Cgroup) -> v1::CPUStat {
    const TICK_NANOS: u64 = 10_000_000;
    let (ticks, per_cpu) = (
        cgroup.read("cpuacct.stat"),
        cgroup.read("cpuacct.usage_percpu"),
    );
    let throttling = from_pairs! { v1::Throttle, cgroup.read("cpu.stat"),
        periods "nr_periods", throttled_periods "nr_throttled", throttled_time
    };
    v1::CPUStat {
        usage: MessageField::some(v1::CPUUsage {
            total: number(&cgroup.read("cpuacct.usage")),
            kernel: value_of(&ticks, "system") * TICK_NANOS,
            user: value_of(&ticks, "user") * TICK_NANOS,
            per_cpu: per_cpu.split_whitespace().map(number).collect(),
            ..Default::default()
        }),
        throttling: MessageField::some(throttling),
        ..Default::default()
    }
}

fn read_v1(cgroup: &Cgroup) -> v1::Metrics {
    let io_entry = |line: &str| {
        let mut words = line.split(' ');
        let (major, minor) = device(words.next()?)?;
        Some(v1::BlkIOEntry {
            major,
            minor,
            op: words.next()?.into(),
            value: number(words.next()?),
            ..Default::default()
        })
    };
    let io = |file| cgroup.read(file).lines().filter_map(io_entry).collect();
    let oom = from_pairs! { v1::MemoryOomControl, cgroup.read("memory.oom_control"),
        oom_kill_disable, under_oom, oom_kill
    };
    let [current, limit] = pids(cgroup);
    v1::Metrics {
        pids: MessageField::some(v1::PidsStat {
            current,
            limit,
            ..Default::default()
        }),
        cpu: MessageField::some(cpu_v1(cgroup)),
        memory: MessageField::some(memory_v1(cgroup)),
        memory_oom_control: MessageField::some(oom),
        blkio: MessageField::some(v1::BlkIOStat {
            io_service_bytes_recursive: io("blkio.throttle.io_service_bytes"),
            io_serviced_recursive: io("blkio.throttle.io_serviced"),
            ..Default::default()
        }),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_files<T>(files: &[(&str, &str)], read: fn(&Cgroup) -> T) -> T {
        let root = tempfile::tempdir().expect("a directory");
        for (name, text) in files {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            std::fs::write(path, text).expect("written");
        }
        read(&Cgroup::new(root.path(), "c"))
    }

    #[test]
    fn version_2_is_read() {
        let pressure = "some avg10=1.50 avg60=0.00 avg300=0.00 total=7\n";
        let files = [
            ("cgroup.controllers", "memory"),
            ("c/cpu.stat", "usage_usec 12\nuser_usec 5\n"),
            ("c/cpu.pressure", pressure),
            ("c/memory.stat", "anon_thp 1\nanon 2\ninactive_file 3\n"),
            ("c/memory.current", "4096\n"),
            ("c/memory.max", "max\n"),
            ("c/memory.events", "oom 2\noom_kill 1\n"),
            ("c/pids.max", "max\n"),
            ("c/io.stat", "8:16 rbytes=1 wbytes=2 rios=3 wios=4\n"),
        ];
        let all = with_files(&files, read_v2);
        assert_eq!((all.cpu.usage_usec, all.cpu.psi.some.avg10), (12, 1.5));
        assert_eq!((all.memory.anon, all.memory.inactive_file), (2, 3));
        assert_eq!((all.memory.usage, all.memory.usage_limit), (4096, u64::MAX));
        assert_eq!((all.memory_events.oom_kill, all.pids.limit), (1, 0));
        assert_eq!((all.io.usage[0].minor, all.io.usage[0].wios), (16, 4));
        assert!(all.memory.psi.is_none());
    }

    #[test]
    fn version_1_is_read() {
        let files = [
            ("cpuacct/c/cpuacct.usage", "99\n"),
            ("cpuacct/c/cpuacct.stat", "user 2\nsystem 1\n"),
            ("cpu/c/cpu.stat", "nr_periods 3\nnr_throttled 2\n"),
            ("memory/c/memory.stat", "rss 1\ntotal_pgfault 5\n"),
            ("memory/c/memory.usage_in_bytes", "4096\n"),
            (
                "blkio/c/blkio.throttle.io_serviced",
                "8:0 Read 6\nTotal 6\n",
            ),
        ];
        let all = with_files(&files, read_v1);
        assert_eq!((all.cpu.usage.total, all.cpu.usage.user), (99, 20_000_000));
        assert_eq!(all.cpu.throttling.throttled_periods, 2);
        assert_eq!((all.memory.rss, all.memory.total_pg_fault), (1, 5));
        assert_eq!(all.memory.usage.usage, 4096);
        let io = &all.blkio.io_serviced_recursive;
        assert_eq!((io.len(), &*io[0].op, io[0].value), (1, "Read", 6));
    }
}
