//! Cluster test with two workers: their pods reach each other, and masters reach both through
//! tunnels that the workers have opened. It runs in a lab (a local cluster of `kontiki lab`).

use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_tests::lab::TestLab;
use kontiki_tests::wait;

const DEADLINE: Duration = Duration::from_secs(60);
const WORKERS: [&str; 2] = ["worker-1", "worker-2"];
/// The rules of a firewall that lets workers connect to masters, but not the other way round.
const FIREWALL: &str = "add table ip firewall; add chain ip firewall input { type filter hook input priority 0; }; \
                        add rule ip firewall input iif eth0 tcp dport 10250 drop";

/// Runs a web server on this worker, named after it.
fn run_pod(lab: &TestLab, worker: &str) -> Result<()> {
    let overrides =
        format!(r#"{{"spec": {{"nodeName": "{worker}", "terminationGracePeriodSeconds": 1}}}}"#);
    lab.kubectl(&[
        "run",
        worker,
        "--image=nginx:stable",
        "--overrides",
        &overrides,
    ])?;
    Ok(())
}

/// Gets the page of a pod from another pod.
fn check_page(lab: &TestLab, from: &str, ip: &str) -> Result<()> {
    let url = format!("http://{ip}/");
    let wget = ["exec", from, "--", "timeout", "3", "wget", "-qO-", &url];
    let page = lab.kubectl(&wget)?;
    ensure!(page.contains("Welcome to nginx!"), "{page}");
    Ok(())
}

#[test]
fn pods_reach_each_other_across_workers_and_masters_reach_them_through_tunnels() -> Result<()> {
    let image = xtask::artefacts::web_image()?;
    let lab = TestLab::start_with_masters(1, &["--workers", "2"])?;
    for worker in WORKERS {
        lab.run_subcommand(
            "exec",
            &[worker, "--", "kontiki", "image", "import", &image],
        )?;
        run_pod(&lab, worker)?;
    }
    let ips: Vec<String> = WORKERS
        .iter()
        .map(|pod| {
            let get = ["get", "pod", pod, "-o", "jsonpath={.status.podIP}"];
            lab.observer()
                .until("the pod has an address", DEADLINE, |api| {
                    let ip = api.read(&get)?;
                    ensure!(!ip.is_empty(), "the pod has no IP yet");
                    Ok(ip)
                })
        })
        .collect::<Result<_>>()?;
    for (from, to) in [(0, 1), (1, 0)] {
        wait::until("a pod reaches the other worker's", DEADLINE, || {
            check_page(&lab, WORKERS[from], &ips[to])
        })?;
        // The server's log has the client's address.
        let log = lab.kubectl(&["logs", WORKERS[to]])?;
        ensure!(log.contains(&ips[from]), "{log}");
    }

    lab.run_subcommand("exec", &["worker-1", "--", "nft", FIREWALL])?;
    wait::until("a command goes through the tunnel", DEADLINE, || {
        check_page(&lab, WORKERS[0], &ips[1])
    })?;
    // The master runs no pods, and has no route to any.
    let proxy = "/api/v1/namespaces/default/pods/worker-2:80/proxy/";
    let page = lab.kubectl(&["get", "--raw", proxy])?;
    ensure!(page.contains("Welcome to nginx!"), "{page}");
    Ok(())
}
