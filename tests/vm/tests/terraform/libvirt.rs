//! Applies the module for libvirt to a daemon that runs in namespaces of its own.

use std::time::Duration;

use anyhow::Result;
use kontiki_json::json;
use kontiki_vm::Accelerator;
use kontiki_vm::node_vm::{self, Lan, retry_until};
use xtask::process::{Run, command};

use super::{Modules, Providers, noise};

const TIMEOUT: Duration = Duration::from_mins(10);
const DISK_GIB: usize = 4;
const ROOT: &str = "cluster";
/// The image of every node's sandboxes. The module's default is in a registry.
const PAUSE_IMAGE: &str = concat!("localhost/kontiki-pause:", env!("CARGO_PKG_VERSION"));
const INGRESS: &str = "{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web}, \
    spec: {defaultBackend: {service: {name: nginx, port: {number: 80}}}}}";

#[test]
fn one_apply_ends_in_a_cluster_that_serves_grows_and_is_destroyed() -> Result<()> {
    let kontiki = kontiki_vm::find_workspace_program("kontiki")?;
    let image = node_vm::build_test_image(&kontiki)?;
    let (modules, lan) = (Modules::copy()?, Lan::new());
    let (dir, namespace) = (modules.path(ROOT), lan.namespace().path());
    std::fs::create_dir(&dir)?;
    let uri = format!("qemu:///system?socket={}/run/libvirt-sock", dir.display());
    let variables = json!({
        "uri": uri.as_str(), "program": kontiki.display().to_string(), "pause_image": PAUSE_IMAGE,
        "image": dir.join("kontiki.qcow2").display().to_string(),
        "disk_gib": DISK_GIB,
        "emulate": node_vm::detect_accelerator(&image.kernel)? != Accelerator::Kvm,
    });
    for (name, text) in [
        ("main.tf", include_str!("libvirt.tf")),
        ("libvirtd.sh", include_str!("libvirtd.sh")),
        ("ingress.yaml", INGRESS),
        ("terraform.tfvars.json", &variables.to_string()),
    ] {
        std::fs::write(dir.join(name), text)?;
    }
    let run = |script: &str| {
        command("nsenter", &format!("--net={namespace} sh -ec"))
            .arg(format!("kontiki() {{ \"$KONTIKI\" \"$@\"; }}; {script}"))
            .current_dir(&dir)
            .env("KONTIKI", &kontiki)
            .env("KUBECONFIG", "admin.kubeconfig")
            .env("LIBVIRT_DEFAULT_URI", &uri)
            .read()
    };
    let run_until =
        |script: &str, text| retry_until(TIMEOUT, || run(script), |out| out.contains(text));
    let terraform = |arguments: &str| {
        let mut terraform = modules.terraform(&namespace, ROOT, arguments);
        terraform.env("TMPDIR", &dir);
        terraform
    };
    let _libvirtd = lan.spawn(&format!(
        "unshare --mount-proc --pid --kill-child sh {0}/libvirtd.sh {0}",
        dir.display()
    ))?;
    let disk = image.disk.display();
    // What neither the image nor its machine has written is read from the backing file.
    noise::write(&dir.join("noise"), DISK_GIB)?;
    run(&format!(
        "qemu-img convert -O qcow2 {disk} kontiki.qcow2; qemu-img resize kontiki.qcow2 {DISK_GIB}G; \
         qemu-img rebase -u -F raw -b $PWD/noise kontiki.qcow2"
    ))?;
    run_until("virsh version", "QEMU")?;
    run("virsh pool-create-as default dir --target $PWD/pool; kontiki machine init --terraform")?;
    modules.init(ROOT, Providers::Registry)?;

    let print_consoles = |_: &anyhow::Error| {
        let consoles = run("tail -n 30 var/log/qemu/*-console.log");
        kontiki_vm::print_line(&consoles.unwrap_or_default());
    };
    let apply = |workers: u8| {
        let arguments = format!("apply -auto-approve -var workers={workers}");
        terraform(&arguments).run().inspect_err(print_consoles)
    };
    apply(1)?;
    let (web_image, repository) = (xtask::artefacts::web_image()?, xtask::repository());
    run(&format!(
        "kontiki image push {web_image}; kontiki apply -f {}/tests/manifests/nginx.yaml; kontiki apply -f ingress.yaml",
        repository.display()
    ))?;
    // By default, the pod of a node that has shut down waits five minutes for its return.
    run(
        r#"kubectl patch deployment nginx -p '{"spec": {"template": {"spec": {"tolerations": [
        {"key": "node.kubernetes.io/unreachable", "effect": "NoExecute", "tolerationSeconds": 5}]}}}}'"#,
    )?;
    let address = terraform("output -raw ingress_address").read()?;
    let get = format!("curl -sS --noproxy '*' --max-time 10 http://{address}/");
    run_until(&get, "nginx")?;
    terraform("plan -detailed-exitcode").run()?;

    // A machine that was restarted or replaced would have another ID.
    let machines = "virsh domid kontiki-master-1; virsh domid kontiki-worker-1";
    let before = run(machines)?;
    run("kontiki machine renew")?;
    apply(2)?;
    assert_eq!(run(machines)?, before);
    let node = run("kubectl get nodes kontiki-worker-2")?;
    assert!(node.contains(" Ready"), "{node}");
    for (plan, reason) in [
        ("plan -var workers=1", "deletes 1 of the nodes"),
        (
            r#"plan -var workers=2 -replace=module.cluster.libvirt_volume.image["master-1"]"#,
            "keeps 0 of 1 masters",
        ),
    ] {
        let refusal = terraform(plan).read().expect_err("a refusal");
        assert!(format!("{refusal:#}").contains(reason), "{refusal:#}");
    }

    // libvirt's client of the guest agent, and the address of Ingresses without its first node.
    let addresses = run("virsh -q domifaddr --source agent kontiki-worker-1")?;
    assert!(addresses.ends_with(" 10.17.3.40/24"), "{addresses}");
    assert_eq!(addresses.lines().count(), 1, "{addresses}");
    run("virsh domfsfreeze kontiki-worker-1; virsh domfsthaw kontiki-worker-1")?;
    run("virsh shutdown --mode agent kontiki-worker-1")?;
    run_until("virsh domstate kontiki-worker-1", "shut off")?;
    run_until(&get, "nginx")?;

    terraform("destroy -auto-approve").run()?;
    let left = run("virsh -q list --all; virsh -q net-list --all; ls pool")?;
    assert_eq!(left.trim(), "");
    Ok(())
}
