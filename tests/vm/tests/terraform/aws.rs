//! Applies the module for AWS to moto, an emulator of its API, and boots virtual machines with the
//! user data of its instances.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use kontiki_json::Value;
use kontiki_vm::node_vm::{self, Lan};
use kontiki_vm::print_line;
use xtask::process::Run;

use super::{Modules, Providers, noise};

const TIMEOUT: Duration = Duration::from_mins(15);
/// moto returns neither the descriptions of rules between groups, nor the groups of an instance.
const UNREPORTED_FIELDS: [&str; 2] = ["description", "vpc_security_group_ids"];
/// The size that a virtual machine gives its disk.
const DISK_GIB: usize = 8;
const ROOT: &str = "cluster";
/// The load balancer of moto does not exist, so the master's address replaces it.
const BOOTSTRAP: &str = r#"touch waiting; exec "$KONTIKI" $(echo "$@" | sed 's/--server [^ ]*/--server 10.0.0.10:6443/')"#;

#[test]
fn one_apply_ends_in_a_ready_cluster_whose_workers_have_no_token() -> Result<()> {
    let kontiki = kontiki_vm::find_workspace_program("kontiki")?;
    let image = node_vm::build_test_image(&kontiki)?;
    let (modules, moto, lan) = (Modules::copy()?, xtask::artefacts::moto()?, Lan::new());
    let dir = modules.path(ROOT);
    std::fs::create_dir(&dir)?;
    for (name, text) in [
        ("main.tf", include_str!("aws.tf")),
        ("metadata.py", include_str!("metadata.py")),
        ("bootstrap.sh", BOOTSTRAP),
    ] {
        std::fs::write(dir.join(name), text)?;
    }
    let run_until = |script: &str| {
        let script = format!(
            "set -e; cd {}; export KUBECONFIG=admin.kubeconfig; {script}",
            dir.display()
        );
        lan.run_until(TIMEOUT, Path::new("sh"), &["-c", &script], |_| true)
    };
    let terraform = |arguments: &str| {
        let mut command = modules.terraform(&lan.namespace().path(), ROOT, arguments);
        command
            .env("AWS_ENDPOINT_URL", "http://127.0.0.1:5000")
            .env("KONTIKI", &kontiki);
        command
    };
    lan.namespace().ip_batch(
        "addr flush dev lan\naddr add 10.0.0.254/24 dev lan\naddr add 169.254.169.254/32 dev lo",
    );
    let _dhcp = lan.serve_dhcp(&dir, "10.0.0", &[10, 20], "")?;
    let bin = moto.join("bin").display().to_string();
    let _moto = lan.spawn(&format!("{bin}/moto_server -H 0.0.0.0 2>/dev/null"))?;
    run_until("curl -sf --noproxy '*' http://127.0.0.1:5000/moto-api/")?;
    run_until(&format!("{} machine init --terraform", kontiki.display()))?;
    modules.init(ROOT, Providers::Conda)?;
    let mut vms = [lan.create_vm(10, "")?, lan.create_vm(20, "")?];
    for vm in &vms {
        noise::write_with_image(&vm.file("disk"), DISK_GIB, &image.disk)?;
    }

    let mut apply = terraform("apply -auto-approve -var image=ami-12c6146b").spawn()?;
    run_until(&format!(
        "test -e waiting || grep -qs 'State:.Z' /proc/{}/status",
        apply.id()
    ))?;
    anyhow::ensure!(apply.try_wait()?.is_none(), "terraform has failed");
    let _metadata = lan.spawn(&format!("{bin}/python {}/metadata.py", dir.display()))?;
    let mut machines = Vec::new();
    for vm in &mut vms {
        vm.arguments
            .extend(["-smbios", "type=1,manufacturer=Amazon EC2"].map(str::to_owned));
        machines.push(vm.start_from_disk(&image, TIMEOUT)?);
    }
    node_vm::wait_until_ready(&mut machines[1], print_line)?;
    assert!(apply.wait()?.success());
    let kubeconfig = terraform("output -raw kubeconfig").read()?;
    let nodes = run_until(&format!(
        "kubectl --kubeconfig {kubeconfig} get nodes -o json"
    ))?;
    let node = &serde_json::from_str::<Value>(&nodes)?["items"][0];
    let (name, labels) = (
        node["metadata"]["name"].as_str().unwrap_or_default(),
        &node["metadata"]["labels"],
    );
    assert_eq!(
        node["spec"]["providerID"],
        format!("aws:///eu-west-1a/{name}")
    );
    assert_eq!(labels["topology.kubernetes.io/zone"], "eu-west-1a");
    assert_eq!(labels["node.kubernetes.io/instance-type"], "t3.medium");

    let control = |method: &str| {
        run_until(&format!(
            "curl -sf --noproxy '*' -X {method} http://169.254.169.254/"
        ))
    };
    control("DELETE")?;
    drop(machines.pop());
    run_until("nodes=$(kubectl get nodes -o name); test -z \"$nodes\"")?;
    control("POST")?;

    let changes = |variables: &str| -> Result<Vec<String>> {
        terraform(&format!("plan -out=plan {variables}")).read()?;
        let plan = terraform("show -json plan").read()?;
        Ok(changed_resources(&serde_json::from_str(&plan)?))
    };
    assert_eq!(changes("-var image=ami-12c6146b")?, [""; 0]);
    run_until(&format!("{} machine renew", kontiki.display()))?;
    let changes = changes("-var image=ami-03cf127a -var workers=3")?;
    let group = [
        "aws_autoscaling_group: update",
        "aws_launch_template: update",
        // The wait for the new workers.
        "terraform_data: delete,create",
    ];
    assert_eq!(changes, group);

    let master = "plan -var image=ami-12c6146b -replace=module.cluster.aws_instance.master[0]";
    let refusal = terraform(master).read().expect_err("a refusal");
    assert!(format!("{refusal:#}").contains("keeps 0 of 1 masters"));
    Ok(())
}

/// The type and the actions of each resource that a plan changes, apart from updates of
/// [`UNREPORTED_FIELDS`] and the count of machines.
fn changed_resources(plan: &Value) -> Vec<String> {
    let resources = plan["resource_changes"].as_array().into_iter().flatten();
    let resources = resources.filter(|resource| {
        let address = resource["address"].as_str().unwrap_or_default();
        !address.contains(".module.census[")
    });
    let changed = resources.filter_map(|resource| {
        let (kind, change) = (resource["type"].as_str()?, &resource["change"]);
        let actions = change["actions"]
            .as_array()?
            .iter()
            .filter_map(Value::as_str);
        let actions = actions.collect::<Vec<_>>().join(",");
        let fields = change["after"].as_object().into_iter().flatten();
        let fields = fields.filter(|(name, value)| change["before"][name] != **value);
        let mut fields = fields
            .map(|(name, _)| name.as_str())
            .inspect(|name| print_line(name));
        let is_noise = actions == "update" && fields.all(|name| UNREPORTED_FIELDS.contains(&name));
        (actions != "no-op" && !is_noise).then(|| format!("{kind}: {actions}"))
    });
    changed.collect()
}
