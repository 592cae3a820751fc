//! Tests that boot the node image in virtual machines.

use std::time::Duration;

use anyhow::Result;
use kontiki_image::NodeImageFiles;
use kontiki_vm::node_vm::{self, NodeVm};
use kontiki_vm::{ClusterConfigs, QemuProcess, print_line};
use xtask::process::{Run, command};

mod hypervisor;
// Tests with many boots or many virtual machines.
mod long;
// Tests that call every type of Kubernetes Service.
mod services;
mod unfriendly;

use long::CLUSTER_TIMEOUT;

/// The tests take two to five minutes on an idle host without KVM.
const VM_LIFETIME_MAX: Duration = Duration::from_secs(1000);
const SAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../manifests/nginx.yaml");
/// The machine API, the API server and the node port of the sample.
const FORWARDED_PORTS: [u16; 3] = [10_240, 6443, 31_045];

/// A machine that runs from its own disk, as a cluster of one node.
struct SingleNode {
    configs: ClusterConfigs,
    image: NodeImageFiles,
    machine: QemuProcess,
    machine_api_port: u16,
    sample_port: u16,
    /// The path of a kubeconfig for the forwarded port of the API server.
    kubeconfig: String,
    /// Owns the temporary directory with the disks of the virtual machine.
    _disks: NodeVm,
}

impl SingleNode {
    /// Boots the machine and waits until its node is ready. With extra kernel arguments, the
    /// machine first reboots to apply them.
    fn start(kernel_arguments: &str) -> Result<SingleNode> {
        SingleNode::start_with_settings(kernel_arguments, "")
    }

    /// `settings` are further lines of the machine config.
    fn start_with_settings(kernel_arguments: &str, settings: &str) -> Result<SingleNode> {
        let kontiki = kontiki_vm::find_workspace_program("kontiki")?;
        let image = node_vm::build_test_image(&kontiki)?;
        let arguments = ["--endpoint", "10.0.2.15:6443", "--pods-on-masters"];
        let configs = ClusterConfigs::new(&kontiki, &arguments)?;
        let config = machine_config(&configs, kernel_arguments)? + settings;
        let (disks, [machine_api_port, api_port, sample_port]) =
            NodeVm::standalone(&config, FORWARDED_PORTS)?;
        let mut node = SingleNode {
            machine: disks.start_from_disk(&image, VM_LIFETIME_MAX)?,
            kubeconfig: configs.kubeconfig_for(&format!("127.0.0.1:{api_port}"))?,
            configs,
            image,
            machine_api_port,
            sample_port,
            _disks: disks,
        };
        let result = node.bootstrap();
        result.inspect_err(|_| {
            for line in node.machine.unread_lines() {
                print_line(&line);
            }
        })?;
        node_vm::wait_until_ready(&mut node.machine, print_line)?;
        Ok(node)
    }

    /// Bootstraps the cluster.
    fn bootstrap(&self) -> Result<()> {
        let node = format!("127.0.0.1:{}", self.machine_api_port);
        let arguments = self.configs.bootstrap_args(&node);
        let arguments = arguments.each_ref().map(String::as_str);
        let bootstrap = || self.configs.run_kontiki(&self.kubeconfig, &arguments);
        // Any output is accepted, so the first success ends the retries.
        node_vm::retry_until(CLUSTER_TIMEOUT, bootstrap, |_| true).map(drop)
    }

    /// Runs `kontiki machine` with this machine as its target.
    fn machine_command(&self, command: &[&str]) -> Result<String> {
        let address = format!("127.0.0.1:{}", self.machine_api_port);
        let arguments = [&["machine"], command, &["--nodes", &address]].concat();
        self.configs
            .run_kontiki(&self.configs.kubeconfig(), &arguments)
    }

    fn has_kernel_argument(&self, argument: &str) -> Result<bool> {
        let kernel = self.machine_command(&["logs", "--of", "kernel", "--tail", "10000"])?;
        // `no_timer_check` is the last of the image's own arguments; the configured ones follow it.
        Ok(kernel.contains(&format!("no_timer_check {argument}")))
    }

    /// Waits until the machine has rebooted and its node is ready.
    fn wait_for_reboot_and_ready(&mut self) -> Result<()> {
        node_vm::wait_for_reboot_and_ready(&mut self.machine, print_line)
    }

    fn shut_down(mut self) -> Result<()> {
        self.machine_command(&["shutdown"])?;
        while self.machine.next_line()?.is_some() {}
        Ok(())
    }
}

fn machine_config(configs: &ClusterConfigs, kernel_arguments: &str) -> Result<String> {
    let fields = format!("node: {{name: raft-1}}\nkernel: {{arguments: [{kernel_arguments}]}}");
    configs.machine_config("master.yaml", &fields)
}

/// The one boot of `make test`.
#[test]
fn the_image_serves_a_service_through_ipvs() -> Result<()> {
    let node = SingleNode::start("")?;
    let kontiki = |arguments: &[&str]| node.configs.run_kontiki(&node.kubeconfig, arguments);
    kontiki(&["image", "push", &xtask::artefacts::web_image()?])?;
    kontiki(&["apply", "-f", SAMPLE])?;
    let get = || {
        command("curl", "--silent --show-error --noproxy * --max-time 10")
            .arg(format!("http://127.0.0.1:{}/", node.sample_port))
            .read()
    };
    node_vm::retry_until(CLUSTER_TIMEOUT, get, |page| page.contains("nginx"))?;
    let object = kontiki(&["get", "--raw", "/api/v1/nodes/raft-1"])?;
    assert!(
        object.contains(r#""kontiki.dev/proxy-mode":"ipvs""#),
        "{object}"
    );
    Ok(())
}

/// UEFI firmware boots the disk; the machine config and the machine API then control the machine.
#[test]
fn a_machine_boots_from_its_disk_and_is_managed_through_the_machine_api() -> Result<()> {
    let mut node = SingleNode::start("")?;
    let status = node.machine_command(&["status"])?;
    for line in ["slot     root-a", "name     raft-1", "health   ready"] {
        assert!(status.lines().any(|l| l == line), "{status}");
    }
    let disk = status.lines().find(|l| l.starts_with("disk"));
    // The state partition of the image has 1 MiB, and this disk has 8 GiB.
    let size_mib = disk.and_then(|d| d.split_whitespace().nth(3)?.parse::<u32>().ok());
    assert!(size_mib > Some(6 << 10), "{status}");
    assert!(!node.machine_command(&["logs"])?.is_empty());

    // A config change that requires a reboot. The added kernel argument also makes later boots
    // faster.
    let path = node.configs.dir().join("changed.yaml");
    std::fs::write(&path, machine_config(&node.configs, "init_on_alloc=0")?)?;
    let changes = node.machine_command(&["apply", "--filename", &path.to_string_lossy()])?;
    assert!(changes.contains("has to reboot"), "{changes}");
    node.wait_for_reboot_and_ready()?;
    assert!(node.has_kernel_argument("init_on_alloc=0")?);
    node.shut_down()
}

#[test]
fn an_image_with_one_changed_bit_does_not_boot() -> Result<()> {
    let mut image = node_vm::build_test_image(&kontiki_vm::find_workspace_program("kontiki")?)?;
    let mut root = std::fs::read(&image.root)?;
    // A block that no boot needs would not be noticed by a check on demand.
    let middle = root.len() / 2;
    root[middle] ^= 1;
    let changed = tempfile::NamedTempFile::new()?;
    std::fs::write(&changed, root)?;
    image.root = changed.path().into();
    let (disks, []) = NodeVm::standalone("", [])?;
    let mut machine = disks.start(&image, VM_LIFETIME_MAX)?;
    while let Some(line) = machine.next_line()? {
        print_line(&line);
        assert!(!line.contains("health"), "the machine has booted");
        if line.contains("cannot boot") {
            assert!(line.contains("is damaged, was changed"), "{line}");
            return Ok(());
        }
    }
    anyhow::bail!("the machine has ended without a message")
}
