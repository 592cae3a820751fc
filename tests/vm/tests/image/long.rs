//! Long tests of the node image, with many boots or many virtual machines. They take ten minutes
//! and more without KVM.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use kontiki_base::Architecture;
use kontiki_image::{NodeImageFiles, ReleaseKey};
use kontiki_vm::node_vm::{self, Lan, NodeVm};
use kontiki_vm::{ClusterConfigs, QemuProcess, print_line};

use super::services::{Services, VmWorker};
use super::{SingleNode, VM_LIFETIME_MAX};

// Tests of what physical machines have: a BIOS, a TPM, several cards and disks.
mod metal;
mod out_of_memory;
mod restore;
mod site;
mod upgrade;
mod volumes;

/// The timeout of operations in a running cluster.
pub(super) const CLUSTER_TIMEOUT: Duration = Duration::from_secs(400);
const MASTERS: [&str; 3] = ["raft-1", "raft-2", "raft-3"];
const WORKERS: [VmWorker; 3] = [
    VmWorker {
        name: "worker-1",
        address: "192.0.2.11",
    },
    VmWorker {
        name: "worker-2",
        address: "192.0.2.12",
    },
    VmWorker {
        name: "worker-3",
        address: "192.0.2.13",
    },
];

/// Upgrades that are refused, one that fails, one that succeeds, and a reset.
#[test]
fn a_failed_upgrade_is_rolled_back_and_a_reset_removes_the_state() -> Result<()> {
    let mut node = SingleNode::start("audit=0")?;
    assert!(
        node.has_kernel_argument("audit=0")?,
        "the machine reboots before its node starts"
    );
    let broken = node.configs.dir().join("broken");
    let files = NodeImageFiles::in_dir(&broken);
    let files = [files.uki, files.root];
    std::fs::create_dir(&broken)?;
    std::fs::copy(&node.image.uki, &files[0])?;
    std::fs::write(&files[1], vec![7; 1 << 20])?;
    let upgrade = |node: &SingleNode, dir: &Path| {
        node.machine_command(&["upgrade", "--image", &dir.to_string_lossy()])
    };
    let refusal = || upgrade(&node, &broken).expect_err("refused").to_string();
    assert!(refusal().contains("release.json"), "it has no manifest");
    let foreign = ReleaseKey::open_or_generate(&node.configs.dir().join("foreign.key"))?;
    foreign.sign_files(Architecture::CURRENT, &broken, &files)?;
    assert!(refusal().contains("signed with an unknown key"));
    let key = node_vm::release_key()?;
    key.sign_files(Architecture::CURRENT, &broken, &files)?;
    std::fs::write(&files[1], vec![8; 1 << 20])?;
    assert!(refusal().contains("root.squashfs does not match"));
    let signature = std::fs::read(broken.join("release.json.minisig"))?;
    key.sign_files(Architecture::CURRENT, &broken, &files)?;
    std::fs::write(broken.join("release.json.minisig"), signature)?;
    assert!(refusal().contains("the signature does not match"));

    key.sign_files(Architecture::CURRENT, &broken, &files)?;
    let failed = upgrade(&node, &broken).expect_err("the image has no root file system");
    assert!(failed.to_string().contains("has rolled back"), "{failed}");
    node.wait_for_reboot_and_ready()?;
    let image_dir = node.image.uki.parent().unwrap_or(&node.image.uki);
    key.sign_files(
        Architecture::CURRENT,
        image_dir,
        &[&node.image.uki, &node.image.root],
    )?;
    let output = upgrade(&node, image_dir)?;
    assert!(output.contains("ready with"), "{output}");
    assert!(
        node.machine_command(&["status"])?
            .contains("slot     root-b\n")
    );
    assert!(node.has_kernel_argument("audit=0")?);
    node.wait_for_reboot_and_ready()?;

    // A reset removes the cluster's state, and keeps the version and the machine config.
    let namespace = ["get", "--raw", "/api/v1/namespaces/kube-system"];
    let before = node.configs.run_kontiki(&node.kubeconfig, &namespace)?;
    let refused = node
        .machine_command(&["reset"])
        .expect_err("it is a master");
    assert!(
        refused.to_string().contains("this is a master"),
        "{refused}"
    );
    node.machine_command(&["reset", "--yes"])?;
    node.bootstrap()?;
    node.wait_for_reboot_and_ready()?;
    assert_ne!(
        node.configs.run_kontiki(&node.kubeconfig, &namespace)?,
        before
    );
    assert!(
        node.machine_command(&["status"])?
            .contains("slot     root-b\n")
    );
    assert!(node.has_kernel_argument("audit=0")?);
    node.shut_down()
}

#[test]
fn the_iso_waits_for_a_config_and_keeps_foreign_data_until_it_is_told() -> Result<()> {
    let kontiki = kontiki_vm::find_workspace_program("kontiki")?;
    let image = node_vm::build_test_image(&kontiki)?;
    let arguments = ["--endpoint", "10.0.2.15:6443", "--pods-on-masters"];
    let configs = ClusterConfigs::new(&kontiki, &arguments)?;
    let file = configs.dir().join("machine.yaml");
    std::fs::write(&file, super::machine_config(&configs, "")?)?;
    let (disks, [machine_api_port, api_port, sample_port]) =
        NodeVm::standalone("", super::FORWARDED_PORTS)?;
    let mut node = SingleNode {
        machine: disks.start_from_iso(&image, &vec![0xa5; 950 << 20], VM_LIFETIME_MAX)?,
        kubeconfig: configs.kubeconfig_for(&format!("127.0.0.1:{api_port}"))?,
        configs,
        image,
        machine_api_port,
        sample_port,
        _disks: disks,
    };
    node_vm::wait_for_line(&mut node.machine, "address  10.0.2.15", &mut print_line)?;
    let code = node_vm::wait_for_line(&mut node.machine, "  code  ", &mut print_line)?;
    let code = code.split_whitespace().last().unwrap_or_default();
    let install = |code: &str, more: &[&str]| {
        let command = ["install", "-f", &file.to_string_lossy(), "--code", code];
        let done = node.machine_command(&[&command, more].concat());
        done.unwrap_or_else(|e| e.to_string())
    };
    let output = install("0000-0000-0000-0000-0000", &[]);
    assert!(output.contains("cannot connect"), "{output}");
    let output = install(code, &[]);
    let disk = output.split_once("or more: ").map_or("", |(_, list)| list);
    assert!(disk.contains("(8 GiB, has data)"), "{output}");
    let disk = disk.split(' ').next().unwrap_or_default();
    assert!(install(code, &["--disk", disk]).contains("is not empty"));
    let output = install(code, &["--disk", disk, "--erase"]);
    assert!(output.contains("is installed on"), "{output}");
    node_vm::wait_for_line(&mut node.machine, "starting the node", &mut print_line)?;
    node.bootstrap()?;
    node_vm::wait_until_ready(&mut node.machine, print_line)?;
    node.shut_down()
}

#[test]
fn a_state_disk_with_ext4_is_used() -> Result<()> {
    let image = node_vm::build_test_image(&kontiki_vm::find_workspace_program("kontiki")?)?;
    let config = "apiVersion: kontiki.dev/v1\nkind: MachineConfig\nrole: master\ncluster: {init: {}}\n\
        disks: {state: /dev/vdb}\ntime: {servers: []}";
    let (vm, []) = NodeVm::standalone(config, [])?;
    vm.preload_state_disk(&[(Path::new("/etc/passwd"), "kept")])?;
    node_vm::wait_until_ready(&mut vm.start(&image, VM_LIFETIME_MAX)?, print_line)?;
    let mut debugfs = std::process::Command::new("/sbin/debugfs");
    let kept =
        kontiki_image::command::run(debugfs.args(["-c", "-R", "cat kept"]).arg(vm.file("state")))?;
    assert!(kept.starts_with("root:"));
    Ok(())
}

/// The worker has a BIOS. With a volume for its config and an empty disk it needs no command.
#[test]
fn a_worker_installs_itself_from_the_iso_and_joins() -> Result<()> {
    let kontiki = kontiki_vm::find_workspace_program("kontiki")?;
    let image = node_vm::build_test_image(&kontiki)?;
    let endpoint = ["--endpoint", "192.0.2.1:6443"];
    let (lan, configs) = (Lan::new(), ClusterConfigs::new(&kontiki, &endpoint)?);
    let machine = |number: u8, config: &str| {
        let fields =
            format!("network: {{links: [{{addresses: [192.0.2.{number}/24], name: eth0}}]}}");
        lan.create_vm(number, &configs.machine_config(config, &fields)?)
    };
    let (master, mut worker) = (machine(1, "master.yaml")?, machine(11, "worker.yaml")?);
    worker.firmware = node_vm::Firmware::Bios;
    let _master = master.start_from_disk(&image, VM_LIFETIME_MAX)?;
    let mut worker = worker.start_from_iso(&image, &[], VM_LIFETIME_MAX)?;
    let (bootstrap, kubeconfig) = (configs.bootstrap_args("192.0.2.1"), configs.kubeconfig());
    let bootstrap = bootstrap.each_ref().map(String::as_str);
    let bootstrap = [&bootstrap[..], &["--kubeconfig", &kubeconfig]].concat();
    lan.run_until(CLUSTER_TIMEOUT, &kontiki, &bootstrap, |_| true)?;
    node_vm::wait_until_ready(&mut worker, print_line)
}

/// Three masters and two workers boot the image with nothing but their machine configs.
#[test]
fn services_survive_the_loss_of_a_master_and_a_worker() -> Result<()> {
    let kontiki = kontiki_vm::find_workspace_program("kontiki")?;
    let image = node_vm::build_test_image(&kontiki)?;
    let endpoints = [
        "--endpoint",
        "192.0.2.1:6443",
        "--endpoint",
        "192.0.2.2:6443",
        "--endpoint",
        "192.0.2.3:6443",
    ];
    let (lan, configs) = (Lan::new(), ClusterConfigs::new(&kontiki, &endpoints)?);
    let nginx_archive_path = xtask::artefacts::web_image()?;
    let machine = |number: u8, name: &str, config: &str| -> Result<NodeVm> {
        let fields = format!(
            "node: {{name: {name}}}\ndisks: {{state: /dev/vdb}}\nnetwork: {{links: [{{addresses: [192.0.2.{number}/24], name: eth0}}]}}"
        );
        let machine = lan.create_vm(number, &configs.machine_config(config, &fields)?)?;
        if config == "worker.yaml" {
            machine.preload_state_disk(&[(
                Path::new(&nginx_archive_path),
                "lib/kontiki/images/sample.tar",
            )])?;
        }
        Ok(machine)
    };
    let start = |machine: &NodeVm| machine.start(&image, VM_LIFETIME_MAX);

    let masters = [
        machine(1, MASTERS[0], "master.yaml")?,
        machine(2, MASTERS[1], "master.yaml")?,
        machine(3, MASTERS[2], "master.yaml")?,
    ];
    let mut master_vms: Vec<QemuProcess> = masters.iter().map(start).collect::<Result<_>>()?;
    let kubeconfig = configs.kubeconfig();
    let bootstrap = configs.bootstrap_args("192.0.2.1");
    let bootstrap = [
        &bootstrap.each_ref().map(String::as_str)[..],
        &["--kubeconfig", &kubeconfig],
    ];
    lan.run_until(CLUSTER_TIMEOUT, &kontiki, &bootstrap.concat(), |_| true)?;
    let workers = [
        machine(11, WORKERS[0].name, "worker.yaml")?,
        machine(12, WORKERS[1].name, "worker.yaml")?,
    ];
    let mut worker_vms: Vec<QemuProcess> = workers.iter().map(start).collect::<Result<_>>()?;
    for machine in &mut worker_vms {
        node_vm::wait_until_ready(machine, print_line)?;
    }

    let kontiki_until = |arguments: &[&str], is_wanted: &dyn Fn(&str) -> bool| {
        let arguments = [arguments, &["--kubeconfig", &kubeconfig]].concat();
        lan.run_until(CLUSTER_TIMEOUT, &kontiki, &arguments, is_wanted)
    };
    let healthy = |count: usize| move |text: &str| text.matches(" healthy").count() == count;
    kontiki_until(&["members"], &healthy(3))?;
    let services = Services::create(&lan, &kubeconfig)?;
    services.start_pods(WORKERS[0])?;
    services.start_pods(WORKERS[1])?;
    services.wait_for_endpoints(&WORKERS[..2])?;
    // The proxy selects IPVS, because the image's kernel has it.
    kontiki_until(&["get", "--raw", "/api/v1/nodes/worker-1"], &|node| {
        node.contains(r#""kontiki.dev/proxy-mode":"ipvs""#)
    })?;
    let status = kontiki_until(&["machine", "status", "--nodes", "192.0.2.11"], &|_| true)?;
    assert!(status.contains("health   ready\n"), "{status}");

    // A master and a worker fail without a shutdown.
    drop(master_vms.remove(0));
    drop(worker_vms.pop());
    let other = configs.kubeconfig_for("192.0.2.2:6443")?;
    services
        .with_kubeconfig(&other)
        .wait_for_endpoints(&WORKERS[..1])?;
    let members_fails = format!("! {} members --kubeconfig {other}", kontiki.display());
    lan.run_until(
        CLUSTER_TIMEOUT,
        Path::new("sh"),
        &["-c", &members_fails],
        |t| t.matches(" healthy").count() == 2,
    )?;
    master_vms.push(start(&masters[0])?);
    kontiki_until(&["members"], &healthy(3))?;

    // The worker does not return, and a new one replaces it.
    let delete = [
        "--kubeconfig",
        &kubeconfig,
        "delete",
        "node",
        "worker-2",
        "--ignore-not-found",
    ];
    lan.run_until(CLUSTER_TIMEOUT, Path::new("kubectl"), &delete, |_| true)?;
    let new = machine(13, WORKERS[2].name, "worker.yaml")?;
    let mut replacement_vm = start(&new)?;
    node_vm::wait_until_ready(&mut replacement_vm, print_line)?;
    services.start_pods(WORKERS[2])?;
    services.wait_for_endpoints(&[WORKERS[0], WORKERS[2]])
}
