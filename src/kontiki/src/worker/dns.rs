//! Starts the cluster's DNS on sockets that outlive the agent. An idle process holds them, so that
//! requests wait in them during a restart.

use std::net::SocketAddr;
use std::process::Stdio;

use anyhow::{Context, Result};
use kontiki_base::{Metrics, Tasks};
use kontiki_dns::{Dns, DnsConfig, ListenSockets};
use kontiki_host::pid_file::PidFile;
use kontiki_proxy::{LocalVip, Protocol};
use kontiki_reconcile::SharedInformerFactory;

use crate::config::KontikiConfig;

const SERVICE_PORT: u16 = 53;
/// Port 53 of the node stays free for resolvers such as dnsmasq.
const LISTEN_PORT: u16 = 10053;
const HOLDER_NAME: &str = "kontiki-dns-sockets";

/// The ports of the DNS Service, which every node serves itself.
pub(super) fn local_vips(config: &KontikiConfig) -> Vec<LocalVip> {
    let vip = |protocol| LocalVip {
        ip: config.cluster_dns,
        protocol,
        port: SERVICE_PORT,
        target_port: LISTEN_PORT,
    };
    vec![vip(Protocol::Udp), vip(Protocol::Tcp)]
}

/// Starts the server, after the service proxy has assigned its address.
pub(super) async fn start(
    config: &KontikiConfig,
    informers: &SharedInformerFactory,
    tasks: &Tasks,
    metrics: &Metrics,
) -> Result<()> {
    let dns = DnsConfig {
        domain: config.cluster_domain.clone(),
        resolv_conf: config.resolv_conf.clone(),
        cluster_cidrs: config
            .service_cidr
            .into_iter()
            .chain(config.cluster_cidr)
            .collect(),
        state_file: Some(config.data_dir.join("dns/cluster.json")),
        ..DnsConfig::new(vec![SocketAddr::new(config.cluster_dns, SERVICE_PORT)])
    };
    Dns::start_on(vec![sockets(config).await?], dns, informers, tasks, metrics)?;
    Ok(())
}

/// Ends the process that holds the sockets.
pub(crate) fn release_sockets(config: &KontikiConfig) {
    if let Some(holder) = pid_file(config).running_process() {
        holder.kill();
    }
}

fn pid_file(config: &KontikiConfig) -> PidFile {
    PidFile(config.run_dir.join("dns-sockets.pid"))
}

async fn sockets(config: &KontikiConfig) -> Result<ListenSockets> {
    let address = SocketAddr::new(config.cluster_dns, LISTEN_PORT);
    let adopted = pid_file(config).running_process().and_then(|holder| {
        let mut descriptors = holder.duplicate_descriptors();
        ListenSockets::adopt([descriptors.next()?, descriptors.next()?], address)
    });
    if let Some(sockets) = adopted {
        return Ok(sockets);
    }
    release_sockets(config);
    let sockets = ListenSockets::bind(address).await?;
    if let Err(e) = start_holder(&sockets, &pid_file(config)) {
        tracing::warn!(
            error = format!("{e:#}"),
            "DNS requests will be lost while the agent restarts"
        );
    }
    Ok(sockets)
}

/// Runs the pause program with the sockets as its standard input and output.
fn start_holder(sockets: &ListenSockets, pid_file: &PidFile) -> Result<()> {
    let [tcp, udp] = sockets.descriptors();
    let streams = [tcp.try_clone_to_owned()?, udp.try_clone_to_owned()?].map(Stdio::from);
    let mut holder = kontiki_containerd::pause::spawn(HOLDER_NAME, &[], streams)?;
    // A holder that the next agent cannot use would keep the port from it.
    let usable = pid_file.write(holder.id().unwrap_or_default()).ok();
    let usable = usable.and_then(|()| pid_file.running_process()?.duplicate_descriptors().next());
    if usable.is_none() {
        holder.start_kill()?;
    }
    usable
        .map(drop)
        .context("sockets cannot be taken over from another process")
}
