//! Upgrades the node image by a change of the ClusterConfig.

use anyhow::Result;
use kontiki_vm::{node_vm, print_line};

use super::{CLUSTER_TIMEOUT, SingleNode};

#[test]
fn a_patch_of_the_cluster_config_upgrades_the_image_and_rolls_it_back() -> Result<()> {
    let kontiki = kontiki_vm::find_workspace_program("kontiki")?;
    let release = kontiki_vm::build_later_test_image(&kontiki, "9.0.0")?;
    let mut node = SingleNode::start("")?;
    let until = |node: &SingleNode, line: &str, wanted: &str| {
        let arguments: Vec<&str> = line.split(' ').collect();
        let run = || {
            kontiki_image::command::run(
                std::process::Command::new("kubectl")
                    .args(["--kubeconfig", &node.kubeconfig])
                    .args(&arguments),
            )
        };
        node_vm::retry_until(CLUSTER_TIMEOUT, run, |output| output.contains(wanted))
    };
    let state = "get clusterconfig cluster -o jsonpath={.status.version}/{.status.conditions[?(@.type=='UpToDate')].reason}";
    let first = until(&node, state, "/UpToDate")?.replace("/UpToDate", "");
    print_line(&node.configs.run_kontiki(
        &node.kubeconfig,
        &["upgrade", "plan", &release.to_string_lossy()],
    )?);
    for (version, slot) in [("9.0.0", "root-b"), (first.trim(), "root-a")] {
        until(
            &node,
            &format!("create configmap before-{version}"),
            "created",
        )?;
        let patch = format!(
            r#"patch clusterconfig cluster --type=merge -p {{"spec":{{"version":"{version}","rollout":{{"soakSeconds":2}}}}}}"#
        );
        until(&node, &patch, "patched")?;
        node.wait_for_reboot_and_ready()?;
        until(&node, state, &format!("{version}/UpToDate"))?;
        let status = node.machine_command(&["status"])?;
        assert!(status.contains(&format!("slot     {slot}\n")), "{status}");
        // A cordon would be part of the status.
        until(&node, "get nodes", " Ready ")?;
        until(&node, "get nodes", &format!("+kontiki{version}"))?;
        until(&node, &format!("get configmap before-{version}"), "before")?;
    }
    node.shut_down()
}
