//! Creates network namespaces for tests, isolated from the host's network, and runs code and `ip`
//! and `nft` commands in them, which needs root. Also reads the CPU time of processes.

mod bridged_host;
#[cfg(test)]
pub(crate) mod loop_disk;

use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

pub use bridged_host::{BridgedHost, bridge_member_ip, bridge_member_ipv6};

static NEXT_NAMESPACE_NUMBER: AtomicU32 = AtomicU32::new(0);

/// Runs a program and returns its standard output.
///
/// # Panics
/// If the program fails.
pub fn run(program: &str, args: &[&str]) -> String {
    let out = Command::new(program)
        .args(args)
        .output()
        .unwrap_or_else(|e| panic!("{program}: {e}"));
    assert!(
        out.status.success(),
        "{program} {args:?}: {}",
        String::from_utf8_lossy(&out.stderr)
    );
    String::from_utf8_lossy(&out.stdout).into_owned()
}

/// The CPU time of a process, with that of its threads that have ended. `/proc` has this sum only
/// in ticks of 10 ms.
///
/// # Errors
/// There is no such process.
#[allow(unsafe_code, reason = "only libc has the clocks of other processes")]
pub fn cpu_time(pid: u32) -> std::io::Result<Duration> {
    let mut clock = 0;
    // SAFETY: `clock` is valid for the write.
    let error = unsafe { libc::clock_getcpuclockid(pid.cast_signed(), &raw mut clock) };
    if error != 0 {
        return Err(std::io::Error::from_raw_os_error(error));
    }
    let mut time = libc::timespec::default();
    // SAFETY: `time` is valid for the write.
    if unsafe { libc::clock_gettime(clock, &raw mut time) } != 0 {
        return Err(std::io::Error::last_os_error());
    }
    let nanoseconds = Duration::from_nanos(time.tv_nsec.cast_unsigned());
    Ok(Duration::from_secs(time.tv_sec.cast_unsigned()) + nanoseconds)
}

/// A network namespace with a loopback link and without IPv6. Dropping it deletes the namespace.
/// Needs root.
#[derive(Debug)]
pub struct NetworkNamespace(String);

impl NetworkNamespace {
    /// Creates a namespace; `tag` becomes a part of its name.
    ///
    /// # Panics
    /// If it cannot be created.
    pub fn new(tag: &str) -> NetworkNamespace {
        let number = NEXT_NAMESPACE_NUMBER.fetch_add(1, Ordering::SeqCst);
        let ns = NetworkNamespace(format!("kn{}-{number}-{tag}", std::process::id()));
        run("ip", &["netns", "add", &ns.0]);
        ns.run_inside(|| {
            // IPv6 neighbour discovery would disturb packet counters.
            std::fs::write("/proc/sys/net/ipv6/conf/all/disable_ipv6", "1").expect("a setting");
        });
        ns.ip("link set lo up");
        ns
    }

    /// Enables IPv6 on all present and future links, without duplicate address detection.
    ///
    /// # Panics
    /// If the kernel has no IPv6.
    pub fn enable_ipv6(&self) {
        self.run_inside(|| {
            let links = std::fs::read_dir("/proc/sys/net/ipv6/conf").expect("the kernel has IPv6");
            let links: Vec<_> = links.map(|link| link.expect("readable").path()).collect();
            for name in ["accept_dad", "disable_ipv6"] {
                for link in &links {
                    std::fs::write(link.join(name), "0").expect("a setting");
                }
            }
        });
    }

    /// The name in `ip netns`.
    pub fn name(&self) -> &str {
        &self.0
    }

    /// The path of the namespace file.
    pub fn path(&self) -> String {
        format!("/run/netns/{}", self.0)
    }

    /// Runs `ip` in this namespace, with arguments separated by spaces.
    pub fn ip(&self, args: &str) -> String {
        let all: Vec<&str> = ["-n", &self.0].into_iter().chain(args.split(' ')).collect();
        run("ip", &all)
    }

    /// Runs several `ip` commands in this namespace, one per line, in one process: starting
    /// processes is slow on emulated processors.
    ///
    /// # Panics
    /// If a command fails.
    pub fn ip_batch(&self, lines: &str) {
        let mut ip = Command::new("ip")
            .args(["-n", &self.0, "-batch", "-"])
            .stdin(Stdio::piped())
            .spawn()
            .expect("ip is installed");
        let mut input = ip.stdin.take().expect("it is piped");
        input.write_all(lines.as_bytes()).expect("ip reads it");
        drop(input);
        let status = ip.wait().expect("it ends");
        assert!(status.success(), "{lines}");
    }

    /// Runs `nft` in this namespace, with arguments separated by spaces.
    pub fn nft(&self, args: &str) -> String {
        let net = format!("--net={}", self.path());
        let all: Vec<&str> = [&*net, "nft"].into_iter().chain(args.split(' ')).collect();
        run("nsenter", &all)
    }

    /// Calls a function on a thread in this namespace.
    pub fn run_inside<R: Send>(&self, f: impl FnOnce() -> R + Send) -> R {
        let path = self.path();
        std::thread::scope(|s| {
            let thread = s.spawn(move || {
                enter(&path);
                f()
            });
            thread
                .join()
                .unwrap_or_else(|p| std::panic::resume_unwind(p))
        })
    }

    /// Runs a future on a thread in this namespace.
    ///
    /// # Panics
    /// If the future panics.
    pub fn block_on<F: Future<Output: Send>>(&self, make: impl FnOnce() -> F + Send) -> F::Output {
        self.run_inside(|| {
            // Threads of a multi-threaded runtime would be in another namespace.
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            runtime.expect("a runtime").block_on(make())
        })
    }

    /// Starts a thread in this namespace.
    pub fn spawn_thread(&self, f: impl FnOnce() + Send + 'static) -> std::thread::JoinHandle<()> {
        let path = self.path();
        std::thread::spawn(move || {
            enter(&path);
            f();
        })
    }

    /// The packet count of the first rule in a chain that has a counter.
    ///
    /// # Panics
    /// If the chain has no rule with a counter.
    pub fn packet_count(&self, chain: &str) -> u64 {
        let listing = self.nft(&format!("list chain {chain}"));
        let words: Vec<&str> = listing.split_whitespace().collect();
        let at = words
            .iter()
            .position(|w| *w == "packets")
            .expect("there is a counter");
        words[at + 1].parse().expect("a number")
    }
}

fn enter(path: &str) {
    let file = File::open(path).expect("the namespace is there");
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
        .expect("tests run as root");
}

impl Drop for NetworkNamespace {
    fn drop(&mut self) {
        let _already_gone = Command::new("ip")
            .args(["netns", "delete", &self.0])
            .output();
    }
}
