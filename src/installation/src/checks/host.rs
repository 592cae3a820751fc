//! The checks of one machine, before or after the installation. They change nothing.

use std::io::Write;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use hickory_proto::rr::RecordType;
use kontiki_base::{CancellationToken, Tasks, error_chain};
use kontiki_config::machine::MachineRole;
use kontiki_host::HostNetwork;
use kontiki_host::command::HostProgram;
use kontiki_network::host_firewall;

use super::Severity::Failed;
use super::{Check, Found, failure, kernel, read, warning};
use crate::config::KontikiConfig;
use crate::network_probes::query;
use crate::{host_check, runtime, version};

const FSYNCS: usize = 40;
const FSYNC_TIME_MAX: Duration = Duration::from_secs(3);
/// Each write to the API waits for an fsync.
const FSYNC_SLOW: Duration = Duration::from_millis(25);
/// Nodes evict pods, and masters refuse objects, not far below this.
const FREE_PERCENT_MIN: u64 = 15;

/// `is_installed` leaves out what holds only before the node's first start.
pub async fn check(role: MachineRole, config: &KontikiConfig, is_installed: bool) -> Vec<Check> {
    let (dir, is_master) = (config.data_dir.clone(), role.is_master());
    let disk = tokio::task::spawn_blocking(move || disk(&dir, is_master)).await;
    let failed = |e: anyhow::Error| (Failed, format!("{e:#}"));
    let mut found = vec![
        ("clock", clock().await),
        ("disk", disk.unwrap_or_else(|e| Err(failed(e.into())))),
    ];
    if !is_installed {
        let ports = host_check::check_ports(role, config);
        found.push(("ports", ports.map(|()| "free".into()).map_err(failed)));
    }
    if role.runs_pods() {
        let programs = host_check::check_software(role, config).await;
        let programs = programs.map(|()| "installed".into()).map_err(failed);
        found.extend([
            ("programs", programs),
            ("kernel", kernel::modules(config.network.built_in_mode())),
            ("cgroups", kernel::cgroups()),
            (
                "upstream DNS",
                upstream_dns(&config.kubelet.resolv_conf).await,
            ),
        ]);
        let containerd = runtime::containerd_config(config);
        if !containerd.handlers.is_empty() {
            let problem = kontiki_containerd::handlers::find_problem(
                &containerd.handlers,
                &containerd.binary,
            )
            .await;
            found.push(("runtimes", problem.map_or(Ok("they start".into()), warning)));
        }
        found.extend(kontiki_host::selinux::warning().map(|text| ("SELinux", warning(text))));
    }
    if role.runs_pods() && config.network.built_in_mode().is_some() {
        found.extend([
            ("firewall", firewall(config).await),
            ("MTU", mtu(config).await),
        ]);
    }
    found
        .into_iter()
        .map(|(name, found)| Check::new(name, found))
        .collect()
}

async fn clock() -> Found {
    let now = jiff::Timestamp::now();
    if version::build()
        .date
        .parse()
        .is_ok_and(|built: jiff::Timestamp| now < built)
    {
        return failure(format!(
            "it shows {now:.0}, which is before this binary was built; set it"
        ));
    }
    let timedatectl = HostProgram {
        name: "timedatectl",
        package: "systemd",
    };
    match timedatectl
        .run(&["show", "--value", "--property=NTPSynchronized"], b"")
        .await
    {
        Ok(answer) if answer.starts_with(b"no") => {
            warning("it is not synchronized; install systemd-timesyncd or chrony")
        }
        Ok(_) => Ok("synchronized".into()),
        Err(_) => Ok(format!(
            "{now:.0}; without systemd, it is not known whether it is synchronized"
        )),
    }
}

fn disk(data_dir: &Path, is_master: bool) -> Found {
    let dir = data_dir
        .ancestors()
        .find(|dir| dir.exists())
        .unwrap_or(data_dir);
    let failed = |e: std::io::Error| (Failed, format!("{} cannot be written: {e}", dir.display()));
    let (mut file, mut times) = (tempfile::tempfile_in(dir).map_err(failed)?, Vec::new());
    while times.len() < FSYNCS && times.iter().sum::<Duration>() < FSYNC_TIME_MAX {
        let start = Instant::now();
        file.write_all(&[1; 4096])
            .and_then(|()| file.sync_data())
            .map_err(failed)?;
        times.push(start.elapsed());
    }
    times.sort();
    let time = times[times.len() * 9 / 10];
    let usage = rustix::fs::statvfs(dir).map_err(|e| failed(e.into()))?;
    let free = usage.f_bavail * 100 / usage.f_blocks.max(1);
    let text = format!(
        "{} has {free} % free, and 9 of 10 fsyncs take at most {time:.1?}",
        dir.display()
    );
    match (free < FREE_PERCENT_MIN, is_master && time > FSYNC_SLOW) {
        (true, _) => warning(format!("{text}; free space, or enlarge it")),
        (_, true) => warning(format!(
            "{text}; each write to the API waits for one, so give masters an SSD"
        )),
        _ => Ok(text),
    }
}

async fn firewall(config: &KontikiConfig) -> Found {
    for pods in config.network.pod_cidr {
        match host_firewall::blocking_problem(pods, &config.network.bridge).await {
            Ok(None) => {}
            Ok(Some(problem)) => return failure(problem),
            Err(e) => return warning(format!("it cannot be read: {}", error_chain(&e))),
        }
    }
    Ok("no table of nftables drops the packets of pods".into())
}

async fn mtu(config: &KontikiConfig) -> Found {
    let tasks = Tasks::new(CancellationToken::new());
    let _stop = tasks.token().clone().drop_guard();
    let host =
        HostNetwork::open_in_current_namespace(&tasks).map_err(|e| (Failed, error_chain(&e)))?;
    let mtu =
        kontiki_network::pod_mtu_bytes(&runtime::pod_network_config(config), &*host.links).await;
    mtu.map(|bytes| format!("{bytes} bytes for pods"))
        .map_err(|e| (Failed, error_chain(&e)))
}

async fn upstream_dns(resolv_conf: &Path) -> Found {
    let text = read(resolv_conf);
    let servers = Vec::from_iter(text.lines().filter_map(|line| {
        let address = line.strip_prefix("nameserver")?;
        address.trim().parse::<IpAddr>().ok()
    }));
    let queries = servers.iter().map(|s| query(*s, ".", RecordType::SOA));
    let answers = futures::future::join_all(queries).await;
    let silent = servers.iter().zip(answers).filter(|(_, a)| a.is_err());
    let silent = Vec::from_iter(silent.map(|(server, _)| server.to_string()));
    match (servers.len(), silent.len()) {
        (0, _) => warning(format!(
            "{} has no name server, so pods resolve only names of the cluster",
            resolv_conf.display()
        )),
        (all, 0) => Ok(format!("{all} of {all} name servers answer")),
        _ => warning(format!(
            "no answer from {} of {}; pods need them for names outside of the cluster",
            silent.join(", "),
            resolv_conf.display()
        )),
    }
}
