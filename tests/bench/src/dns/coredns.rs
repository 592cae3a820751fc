//! CoreDNS with the plugins of kubeadm's Corefile, and a file in place of the API server.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};

use anyhow::Result;
use kontiki_tests::process::KillOnDrop;
use xtask::process::find_program;

use super::server::SERVICES;

pub(super) const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 53);

pub(super) struct CoreDns {
    process: KillOnDrop,
    _dir: tempfile::TempDir,
}

impl CoreDns {
    pub(super) fn pid(&self) -> u32 {
        self.process.0.id()
    }
}

/// Starts the `coredns` in the `PATH`, if there is one.
pub(super) fn start(upstream: SocketAddr) -> Result<Option<CoreDns>> {
    let Some(program) = find_program("coredns") else {
        return Ok(None);
    };
    let dir = tempfile::tempdir()?;
    let mut zone = "$ORIGIN cluster.local.\n@ 30 IN SOA ns admin 1 30 30 30 30\n".to_owned();
    zone.extend((0..SERVICES).map(|i| format!("svc-{i}.default.svc 30 IN A 10.96.0.1\n")));
    std::fs::write(dir.path().join("zone"), zone)?;
    let plugins = format!(
        "errors\nfile zone cluster.local\nprometheus 127.0.0.1:9153\nforward . {upstream}\ncache 30\nloadbalance"
    );
    std::fs::write(
        dir.path().join("Corefile"),
        format!(". {{\n{plugins}\n}}\n"),
    )?;
    let mut command = Command::new(program);
    command.current_dir(&dir).env("GOMAXPROCS", "1");
    let process = KillOnDrop(command.stdout(Stdio::null()).spawn()?);
    Ok(Some(CoreDns { process, _dir: dir }))
}
