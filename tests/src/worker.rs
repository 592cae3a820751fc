//! [`TestWorker`]: runs `kontiki join` or `kontiki agent` with its own address and directories, on
//! the test host (a network namespace) of its masters.

use std::net::Ipv4Addr;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::machine::TestMachine;
use crate::master::TestMaster;
use crate::process;
use crate::wait::Observer;

/// Deadline for a worker to become ready.
const START_DEADLINE: Duration = Duration::from_secs(60);

/// The machine of a worker. Dropping it removes everything that its node created.
#[derive(Debug)]
pub struct TestWorker(TestMachine);

impl TestWorker {
    /// A machine on the calling thread's test host, with empty directories. Its name and address
    /// end with `n`. Only one worker per host may run, because workers would share routes and
    /// firewall rules.
    ///
    /// # Errors
    /// The address cannot be added to the host.
    pub fn new(program: &Path, n: u8) -> Result<TestWorker> {
        let address = Ipv4Addr::new(192, 0, 2, 150 + n);
        let mut machine = TestWorker(TestMachine::new(program, &format!("w{n}"), address)?);
        let cgroup_root = machine.cgroup_root();
        machine.add_default_option("--kubelet-cgroup-root", &cgroup_root);
        // Disables disk eviction, because the test machine's disk may be nearly full.
        machine.add_default_option("--kubelet-eviction-hard", "memory.available<100Mi");
        machine.add_default_option("--kubelet-image-gc-high-threshold-percent", "100");
        Ok(machine)
    }

    /// The parent cgroup of the worker's pods. All nodes share the machine's cgroup hierarchy.
    pub fn cgroup_root(&self) -> String {
        let dir = self.path("");
        let dir = dir.file_name().map(|n| n.to_string_lossy().to_lowercase());
        format!("/{}", dir.unwrap_or_default())
    }

    /// Starts `kontiki ARGS` and waits until the node renews its Lease and is Ready; returns how
    /// long that took.
    ///
    /// # Errors
    /// The node does not become ready; the message has the end of its log.
    pub fn start(&mut self, args: &[&str], master: &TestMaster) -> Result<Duration> {
        let name = self.name().to_owned();
        let api = master.observer();
        let before = lease_renew_time(&api, &name)?;
        let start = Instant::now();
        self.spawn(args)?;
        self.wait_until(START_DEADLINE, || {
            ensure!(
                lease_renew_time(&api, &name)? != before,
                "its Lease is not renewed"
            );
            api.check_node_is_ready(&name)
        })?;
        Ok(start.elapsed())
    }
}

/// The `renewTime` of a node's Lease; empty if it has none.
fn lease_renew_time(api: &Observer<'_>, node: &str) -> Result<String> {
    let lease = ["get", "lease", "-n", "kube-node-lease", node];
    let time = ["--ignore-not-found", "-o", "jsonpath={.spec.renewTime}"];
    api.read(&[&lease[..], &time].concat())
}

impl Deref for TestWorker {
    type Target = TestMachine;

    fn deref(&self) -> &TestMachine {
        &self.0
    }
}

impl DerefMut for TestWorker {
    fn deref_mut(&mut self) -> &mut TestMachine {
        &mut self.0
    }
}

impl Drop for TestWorker {
    fn drop(&mut self) {
        // The process may have exited already; its state is removed in any case.
        let _ = self.0.kill();
        process::kill_pods(&self.cgroup_root());
        process::check_clean_up(self.0.run(&process::RESET));
    }
}
