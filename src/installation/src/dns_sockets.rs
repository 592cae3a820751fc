//! The sockets of the cluster's DNS, which outlive the agent. An idle process holds them, so that
//! requests wait in them during a restart.

use std::net::SocketAddr;
use std::process::Stdio;

use anyhow::{Context, Result};
use kontiki_dns::ListenSockets;
use kontiki_host::pid_file::PidFile;

use crate::config::KontikiConfig;

/// Port 53 of the node stays free for resolvers such as dnsmasq.
pub const LISTEN_PORT: u16 = 10053;
const HOLDER_NAME: &str = "kontiki-dns-sockets";

/// Ends the process that holds the sockets.
pub fn release(config: &KontikiConfig) {
    if let Some(holder) = pid_file(config).running_process() {
        holder.kill();
    }
}

fn pid_file(config: &KontikiConfig) -> PidFile {
    PidFile(config.run_dir.join("dns-sockets.pid"))
}

/// Takes the sockets over from their holder, or else binds them and starts one.
///
/// # Errors
/// The address cannot be bound.
pub async fn open(config: &KontikiConfig) -> Result<ListenSockets> {
    let address = SocketAddr::new(config.network.dns_address, LISTEN_PORT);
    let adopted = pid_file(config).running_process().and_then(|holder| {
        let mut descriptors = holder.duplicate_descriptors();
        ListenSockets::adopt([descriptors.next()?, descriptors.next()?], address)
    });
    if let Some(sockets) = adopted {
        return Ok(sockets);
    }
    release(config);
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
