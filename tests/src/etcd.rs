//! Runs etcd on loopback, with its defaults and without TLS.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use kontiki_base::testing::reserve_tcp_port;

/// One etcd process. Dropping it ends the process.
#[derive(Debug)]
pub struct Member {
    /// The process.
    pub process: std::process::Child,
    /// Where it serves clients.
    pub client_address: SocketAddr,
}

impl Member {
    /// Starts a cluster with its files in a directory. It is not ready yet.
    ///
    /// # Errors
    /// etcd is not installed.
    pub fn start_cluster(dir: &Path, count: usize) -> Result<Vec<Member>> {
        let addresses = (0..count)
            .map(|_| Ok((reserve_tcp_port()?, reserve_tcp_port()?)))
            .collect::<Result<Vec<_>>>()?;
        let named = addresses.iter().enumerate();
        let cluster: Vec<String> = named
            .map(|(n, (_, peer))| format!("m{n}=http://{peer}"))
            .collect();
        let mut members = Vec::new();
        for (n, (client, peer)) in addresses.iter().enumerate() {
            members.push(Member {
                process: spawn_member(dir, n, *client, *peer, &cluster.join(","))?,
                client_address: *client,
            });
        }
        Ok(members)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn spawn_member(
    dir: &Path,
    n: usize,
    client: SocketAddr,
    peer: SocketAddr,
    cluster: &str,
) -> Result<std::process::Child> {
    let log = File::create(dir.join(format!("m{n}.log")))?;
    Command::new("etcd")
        .args(["--name", &format!("m{n}")])
        .arg("--data-dir")
        .arg(dir.join(format!("m{n}")))
        .args(["--listen-client-urls", &format!("http://{client}")])
        .args(["--advertise-client-urls", &format!("http://{client}")])
        .args(["--listen-peer-urls", &format!("http://{peer}")])
        .args(["--initial-advertise-peer-urls", &format!("http://{peer}")])
        .args(["--initial-cluster", cluster])
        .args(["--initial-cluster-state", "new", "--log-level", "error"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .context(
            "cannot run etcd; `make bench-ha` installs it, as does Debian's package etcd-server",
        )
}
