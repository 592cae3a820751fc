//! A cluster of both architectures: the master runs on this machine, and a worker boots the arm64
//! image under emulation.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use kontiki_base::Architecture::{self, Arm64};
use kontiki_vm::node_vm::{self, Lan};
use kontiki_vm::{HostMaster, print_line, worker_config};

const TIMEOUT: Duration = Duration::from_secs(900);
const VM_LIFETIME_MAX: Duration = Duration::from_secs(3000);
const SAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../manifests/nginx.yaml");
const VERSION: &str = "9.0.0";

#[test]
fn an_arm64_worker_joins_serves_a_pushed_image_through_ipvs_and_is_upgraded() -> Result<()> {
    let kontiki = kontiki_vm::find_workspace_program("kontiki")?;
    let program = node_vm::portable_program(Arm64)?;
    let image = node_vm::build_test_image(&program)?;
    let sample_image = xtask::artefacts::web_image_for(Arm64.name())?;
    let (lan, dir) = (Lan::new(), tempfile::tempdir()?);

    let release = dir.path().join("release");
    let for_master = release.join(Architecture::CURRENT.name());
    std::fs::create_dir_all(&for_master)?;
    kontiki_vm::copy_with_version(&kontiki, VERSION, &for_master.join("kontiki"))?;
    let files = [for_master.join("kontiki")];
    kontiki_vm::sign_release(&for_master, Architecture::CURRENT, VERSION, &files)?;
    let for_worker = kontiki_vm::build_later_test_image(&program, VERSION)?;
    std::os::unix::fs::symlink(for_worker, release.join(Arm64.name()))?;

    let master = HostMaster::start(&lan, &kontiki, "", Path::new("/dev/stderr"))?;
    let run = |line: &str, wanted: &str| {
        let kubeconfig = master.kubeconfig_flag();
        let mut arguments: Vec<&str> = line.split(' ').collect();
        let end = arguments.iter().position(|word| *word == "--");
        arguments.insert(end.unwrap_or(arguments.len()), &kubeconfig);
        let program = match arguments[0] {
            "kontiki" => &kontiki,
            other => Path::new(other),
        };
        lan.run_until(TIMEOUT, program, &arguments[1..], |out| {
            out.contains(wanted)
        })
    };
    let join = run("kontiki token create --print-join-command", "join")?;
    let mut disks = lan.create_vm(11, &worker_config(&join, "board", 11)?)?;
    disks.firmware = node_vm::Firmware::Arm64Uefi;
    let mut machine = disks.start_from_disk(&image, VM_LIFETIME_MAX)?;
    node_vm::wait_until_ready(&mut machine, print_line)?;
    let node = run("kontiki get --raw /api/v1/nodes/board", "KubeletReady")?;
    for part in [r#"/arch":"arm64""#, r#"/proxy-mode":"ipvs""#] {
        assert!(node.contains(part), "{node}");
    }

    run(&format!("kontiki image push {sample_image}"), "")?;
    run(&format!("kontiki apply -f {SAMPLE}"), "")?;
    let get_sample = || {
        let arguments = ["-sS", "--noproxy", "*", "-m", "10", "192.0.2.11:31045"];
        let is_sample = |page: &str| page.contains("nginx");
        lan.run_until(TIMEOUT, "curl".as_ref(), &arguments, is_sample)
    };
    get_sample()?;
    run(
        "kubectl exec deploy/nginx -- wget -qO- http://nginx",
        "nginx",
    )?;

    let plan = run(&format!("kontiki upgrade plan {}", release.display()), "")?;
    print_line(&plan);
    let spec = format!(r#"{{"spec":{{"version":"{VERSION}","rollout":{{"soakSeconds":2}}}}}}"#);
    run(
        &format!("kubectl patch clusterconfig cluster --type=merge -p {spec}"),
        "",
    )?;
    node_vm::wait_for_reboot_and_ready(&mut machine, print_line)?;
    let versions = "kubectl get machines -o jsonpath={..observed.version}";
    run(versions, &format!("{VERSION} {VERSION}"))?;
    get_sample().map(drop)
}
