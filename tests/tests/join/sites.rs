//! Cluster tests of a master behind a 1:1 NAT, and a worker in another site.

use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_tests::host::TestHost;
use kontiki_tests::worker::TestWorker;
use kontiki_tests::{process, wait};

use super::start_master;

const DEADLINE: Duration = Duration::from_secs(30);
const PUBLIC: &str = "203.0.113.10";

#[test]
fn a_worker_of_another_site_uses_the_external_address_of_the_master() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    process::run("ip", &["address", "add", PUBLIC, "dev", "lo"])?;
    let translate = format!(
        "add table ip hoster; add chain ip hoster in {{ type nat hook output priority -100; }}
         add rule ip hoster in ip daddr {PUBLIC} dnat to 192.0.2.101"
    );
    process::run("nft", &[&translate])?;
    let mut master = start_master(1, &["--node-external-ip", PUBLIC])?;
    let create = ["token", "create", "--print-join-command", "--site", "home"];
    let mut worker = TestWorker::new(&process::kontiki_path()?, 1)?;
    let is_refused = |result: Result<String>| {
        let text = format!("{result:?}");
        ensure!(text.contains("set network.mode to wireguard"), "{text}");
        Ok(())
    };
    wait::until("VXLAN is refused", DEADLINE, || {
        is_refused(master.run_kontiki(&create))
    })?;
    let line = master.run_kontiki(&create[..3])?;
    let mut line = Vec::from_iter(line.split_whitespace().skip(1));
    line.push("--node-site=home");
    is_refused(worker.run_failing(&line))?;

    // The test machine's kernel may lack WireGuard.
    let patch = r#"{"spec": {"network": {"unencryptedSites": true}}}"#;
    wait::until("the ClusterConfig is changed", DEADLINE, || {
        master.kubectl(&[
            "patch",
            "clusterconfig",
            "cluster",
            "--type=merge",
            "-p",
            patch,
        ])
    })?;
    let line = wait::until("the command has the public address", DEADLINE, || {
        let line = master.run_kontiki(&create)?;
        ensure!(
            line.starts_with(&format!("kontiki join {PUBLIC}:6443 ")),
            "{line}"
        );
        Ok(line)
    })?;
    let mut line = Vec::from_iter(line.split_whitespace().skip(1));
    line.extend(["--node-external-ip=203.0.113.20", "--proxy-mode=nftables"]);
    worker.start(&line, &master)?;
    ensure!(
        master
            .kubectl(&["get", "node", "w1", "-o", "wide"])?
            .contains("203.0.113.20")
    );

    // The endpoints stay private. The worker's list of masters and its Services follow the setting.
    let endpoints = master.kubectl(&["get", "endpointslice", "kubernetes"])?;
    ensure!(
        endpoints.contains("192.0.2.101") && !endpoints.contains(PUBLIC),
        "{endpoints}"
    );
    let wait_until_used = |used: &str, unused: &str| {
        wait::until(used, DEADLINE, || {
            let record = std::fs::read_to_string(worker.path("data/cluster.json"))?;
            let known = record.split_once("\"known\"").unwrap_or_default().1;
            let known = known.split(']').next().unwrap_or_default();
            ensure!(known.contains(used) && !known.contains(unused), "{record}");
            let rules = process::run("nft", &["list", "table", "ip", "kontiki-proxy"])?;
            ensure!(rules.contains(used) && !rules.contains(unused), "{rules}");
            Ok(())
        })
    };
    wait_until_used(PUBLIC, "192.0.2.101")?;
    master.kill()?;
    master.start(&["server", "--controllers", "*", "--api-names", PUBLIC])?;
    wait_until_used("192.0.2.101", PUBLIC)?;
    worker.run(&["leave", "--yes", "--force"])?;
    worker.wait_for_exit()?;
    Ok(())
}
