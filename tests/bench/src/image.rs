//! Benchmark of the node image in virtual machines: its size, a worker's time from power-on to
//! Ready, and its idle memory. Also the time from the Debian package to a Ready node.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use kontiki_vm::node_vm::{self, Lan, MEMORY_MIB};
use kontiki_vm::{ClusterConfigs, DebianVm};

use kontiki_tests::process::cpu_time;

/// Deadline for a boot; without hardware virtualisation it takes minutes.
const DEADLINE: Duration = Duration::from_mins(10);
/// Duration of the measurement of an idle machine.
const IDLE: Duration = Duration::from_secs(30);
const WORKER: &str = "192.0.2.11";

/// Runs the measurements and prints them line by line.
///
/// # Errors
/// The image cannot be built or does not boot.
#[allow(clippy::disallowed_methods, reason = "being idle takes time")]
pub fn run(kontiki: &Path, print: &mut dyn FnMut(&str)) -> Result<()> {
    let image = node_vm::build_release_image(kontiki)?;
    let size = std::fs::metadata(&image.qcow2)?.len();
    print(&format!(
        "The node image: {} MB as qcow2. Machines of one processor and {MEMORY_MIB} MiB:",
        size / 1_000_000
    ));
    let (lan, cluster) = (
        Lan::new(),
        ClusterConfigs::new(kontiki, &["--endpoint", "192.0.2.1:6443"])?,
    );
    let kubeconfig = cluster.kubeconfig();
    // Boots the node 192.0.2.NUMBER. Returns the owner of its disk files, the time until it was
    // ready, and its QEMU process.
    let start = |number: u8, document: &str| -> Result<_> {
        let node_config = format!(
            "disks: {{state: /dev/vdb}}\nnetwork: {{links: [{{addresses: [192.0.2.{number}/24], name: eth0}}]}}"
        );
        let node = lan.create_vm(number, &cluster.machine_config(document, &node_config)?)?;
        let started = Instant::now();
        let mut machine = node.start(&image, DEADLINE)?;
        if document == "master.yaml" {
            let bootstrap_args = cluster.bootstrap_args("192.0.2.1");
            let bootstrap_args = [
                &bootstrap_args.each_ref().map(String::as_str)[..],
                &["--kubeconfig", &kubeconfig],
            ];
            // Repeats the command on the machines' network until it succeeds, with any output.
            lan.run_until(DEADLINE, kontiki, &bootstrap_args.concat(), |_| true)?;
        }
        // The lines of the console are discarded.
        node_vm::wait_until_ready(&mut machine, |_| ())?;
        Ok((node, started.elapsed(), machine))
    };
    let (_disk, took, master) = start(1, "master.yaml")?;
    print(&line("master", took, cpu_time(master.pid())?));
    let (_disk, took, worker) = start(11, "worker.yaml")?;
    print(&line("worker", took, cpu_time(worker.pid())?));

    std::thread::sleep(IDLE);
    let status_args = [
        "machine",
        "status",
        "--nodes",
        WORKER,
        "--kubeconfig",
        &kubeconfig,
    ];
    let status = lan.run(kontiki, &status_args)?;
    let memory = status.lines().find(|l| l.starts_with("memory "));
    let numbers = memory.context("the machine status has no memory line")?;
    let numbers: Vec<u32> = numbers.split(' ').filter_map(|w| w.parse().ok()).collect();
    let &[_available, total, in_use] = &numbers[..] else {
        bail!("{status}");
    };
    // The memory that the guest does not report as its total is used by the kernel.
    let used = MEMORY_MIB - total + in_use;
    print(&format!(
        "  idle worker: {used} MiB in use, {} of them by the kernel for itself (goal 150)",
        MEMORY_MIB - total
    ));
    drop((master, worker));
    measure_package(kontiki, &lan, print)
}

/// The size of the program, and the time from its package to a Ready node on Debian.
fn measure_package(kontiki: &Path, lan: &Lan, print: &mut dyn FnMut(&str)) -> Result<()> {
    let files = tempfile::tempdir()?;
    node_vm::write_test_release(kontiki, &files.path().join("release"))?;
    let size = files.path().join("release/kontiki").metadata()?.len();
    let machine = DebianVm::start(lan, 21, files.path())?;
    machine.wait_for_boot()?;
    let started = Instant::now();
    machine.run("dpkg -i /mnt/release/kontiki.deb && kontiki up")?;
    print(&format!(
        "The program: {} MB. Package to Ready node: {:.1} s (goal 10 s with hardware virtualisation)",
        size / 1_000_000,
        started.elapsed().as_secs_f64()
    ));
    Ok(())
}

fn line(what: &str, took: Duration, cpu: Duration) -> String {
    format!(
        "  {what}: ready {:.1} s after power-on, {:.1} s CPU of the virtual machine (goal 10 s with hardware virtualisation)",
        took.as_secs_f64(),
        cpu.as_secs_f64()
    )
}
