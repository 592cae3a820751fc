//! `kontiki join --wait`: waits until a master answers.
//!
//! Meanwhile the port of the API server forwards to the machine API (the administration API of
//! Kontiki's operating system), so that `kontiki machine bootstrap` reaches a master through the
//! load balancer of the API servers.

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_base::Backoff;
use kontiki_client::discovery::DiscoveryError;
use kontiki_installation::KontikiConfig;
use kontiki_join::retry;
use kontiki_os::api;
use kontiki_reconcile::CallError;
use tokio::io::copy;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::JoinTarget;

const RETRY_DELAY_INITIAL: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(15);
/// The maximum number of forwarded connections. Further clients wait until a connection closes.
const CONNECTIONS_MAX: usize = 16;

/// Waits for a master, and returns the cluster's CA as PEM.
///
/// # Errors
/// The port is in use, or the master belongs to another cluster.
pub(super) async fn wait_for_cluster_ca(
    target: &JoinTarget,
    config: &KontikiConfig,
) -> Result<String> {
    let address = SocketAddr::new(config.node.bind_address, config.api.port);
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address}"))?;
    let machine = SocketAddr::from((Ipv4Addr::LOCALHOST, api::PORT));
    tokio::select! {
        found = discover_with_retries(target) => Ok(found?),
        never = forward(&listener, machine) => match never {},
    }
}

async fn discover_with_retries(target: &JoinTarget) -> Result<String, DiscoveryError> {
    let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
    let mut is_logged = false;
    loop {
        match target.discover_ca_once().await {
            Err(DiscoveryError::Call(CallError::Unavailable { .. })) => {}
            Err(e) if retry::discovery_timeout(&e).is_some() => return target.discover_ca().await,
            other => return other,
        }
        if !is_logged {
            is_logged = true;
            tracing::info!(
                masters = target.masters.join(", "),
                "no master answers; waiting for the cluster, or for `kontiki machine bootstrap` to create it here"
            );
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Forwards all connections. They are closed when the future is dropped.
async fn forward(listener: &TcpListener, to: SocketAddr) -> Infallible {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            client = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                let Ok((mut client, _)) = client else {
                    // File descriptors or memory are exhausted.
                    tokio::time::sleep(RETRY_DELAY_INITIAL).await;
                    continue;
                };
                connections.spawn(async move {
                    let mut server = TcpStream::connect(to).await?;
                    let (mut from_client, mut to_client) = client.split();
                    let (mut from_server, mut to_server) = server.split();
                    // A client that has vanished never closes its side; the machine API times out
                    // and closes the other side.
                    tokio::select! {
                        copied = copy(&mut from_client, &mut to_server) => copied,
                        copied = copy(&mut from_server, &mut to_client) => copied,
                    }
                });
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn connections_are_forwarded_until_the_wait_ends() {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let (waiting, machine) = (bind().await, bind().await);
        let address = |l: &TcpListener| l.local_addr().expect("bound");
        let (at, to) = (address(&waiting), address(&machine));
        let exchange = async {
            let mut client = TcpStream::connect(at).await.expect("connected");
            client.write_all(b"hello").await.expect("sent");
            let (mut server, _) = machine.accept().await.expect("forwarded");
            let mut received = [0; 5];
            server.read_exact(&mut received).await.expect("received");
            assert_eq!(&received, b"hello");
            client
        };
        let mut client = tokio::select! {
            client = exchange => client,
            never = forward(&waiting, to) => match never {},
        };
        let rest = client.read(&mut [0; 1]).await;
        assert!(matches!(rest, Ok(0) | Err(_)), "the connection has ended");
    }
}
