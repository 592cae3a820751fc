//! A worker of a lab has the defaults of a machine, hangs as a whole, and resets only itself.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_containerd::pause;
use kontiki_host::cgroups::{Cgroups, KernelCgroups};
use kontiki_json::Value;
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;
use kontiki_tests::{process, wait};

#[test]
fn a_worker_of_a_lab_behaves_like_a_machine() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    let config = admin.kubectl("get --raw /api/v1/nodes/worker-1/proxy/configz")?;
    let config: Value = serde_json::from_str(&config)?;
    let thresholds = &config["kubeletconfig"]["evictionHard"];
    ensure!(thresholds["imagefs.available"] == "15%", "{thresholds}");

    admin.kubectl(&format!("run idle --image={}", pause::IMAGE))?;
    admin.wait_for("get pod idle -o jsonpath={.status.phase}", "Running")?;
    let on_node = kontiki_lab::with_descendants(vec![lab.lab().init_pid_on_host("worker-1")?]);
    let mut containers = process::find_all(|_, command| command.starts_with("/pause"));
    let container = containers.find(|pid| on_node.contains(pid));
    let status = format!("/proc/{}/status", container.context("no container")?);
    for (fault, is_stopped) in [("pause", true), ("resume", false)] {
        lab.run_subcommand(fault, &["worker-1"])?;
        let status = std::fs::read_to_string(&status)?;
        ensure!(status.contains("(stopped)") == is_stopped, "{status}");
    }

    let (cgroups, root) = (KernelCgroups::default(), lab.lab().cgroup_root()?);
    let pods = format!("{root}/worker-1/kubepods");
    ensure!(cgroups.usage(&pods).is_some());
    lab.run_subcommand("exec", &["worker-1", "--", "kontiki", "reset", "--yes"])?;
    wait::until("its cgroup is gone", Duration::from_secs(10), || {
        ensure!(cgroups.usage(&pods).is_none(), "{pods} is left");
        Ok(())
    })
}
