//! Finds another host that runs as this master: its peer port has this master's key.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_base::Tasks;
use kontiki_client::{Kubeconfig, RestClient, RestClientConfig};
use kontiki_installation::KontikiConfig;
use kontiki_installation::certificates::ADMIN_KUBECONFIG;
use kontiki_pki::ca::public_key_pin_of_der;
use kontiki_pki::{ClusterKeys, PeerKey, tls};
use kontiki_raft::RaftStore;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::declared_node::DeclaredNode;

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Whether a store with the key of this master listens at an address. Its certificate has to name
/// the address, so a master does not find itself at a former address that its host still has.
pub(crate) async fn runs_at(config: &KontikiConfig, address: SocketAddr) -> bool {
    let probed = tokio::time::timeout(PROBE_TIMEOUT, Box::pin(probe(config, address))).await;
    matches!(probed, Ok(Ok(true)))
}

async fn probe(config: &KontikiConfig, address: SocketAddr) -> Result<bool> {
    let keys = ClusterKeys::load(&config.dirs().pki())?.context("there are no keys")?;
    let own_pin = PeerKey::load_or_generate(&config.dirs().peer_key_files(), Some(&keys))?.pin();
    // In TLS 1.3 the server proves its key before it misses the client's certificate.
    let connector = TlsConnector::from(Arc::new(tls::client(&keys.peer_cas_pem(), None, &["h2"])?));
    let tcp = TcpStream::connect(address).await?;
    let name = ServerName::try_from(address.ip().to_string())?;
    let stream = connector.connect(name, tcp).await?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    Ok(chain.first().and_then(|c| public_key_pin_of_der(c)) == Some(own_pin))
}

/// Stops this master if a copy has taken its place, as while it was off.
pub(super) fn stop_if_displaced(node: &Arc<DeclaredNode>, store: &Arc<RaftStore>, tasks: &Tasks) {
    let (node, store) = (node.clone(), store.clone());
    tasks.spawn_transient_until_cancelled("duplicate-master", async move {
        let mut suspected = None;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let found = Box::pin(find_replacement(&node.config, &store))
                .await
                .ok()
                .flatten();
            // The first answer may predate this master's own change of address.
            if let Some(other) = found.filter(|_| found == suspected) {
                node.stop_as_duplicate(other.ip());
                return;
            }
            suspected = found;
        }
    });
}

/// The address at which the cluster lists this master, if another host runs as it there.
async fn find_replacement(config: &KontikiConfig, store: &RaftStore) -> Result<Option<SocketAddr>> {
    let listed = match store.members().await {
        Ok(members) => {
            let mut members = members.into_iter().map(|status| status.member);
            members
                .find(|m| m.name == config.node.name)
                .map(|m| m.address)
        }
        // A displaced member gets no heartbeats, so it may not know the leader.
        Err(_) => {
            let others = client_of_others(config, store).await?;
            kontiki_cli::peer_address(&others, &config.node.name).await?
        }
    };
    let listed: SocketAddr = listed.context("this master is not listed")?.parse()?;
    let is_replaced = listed.ip() != config.store.peer_address && runs_at(config, listed).await;
    Ok(is_replaced.then_some(listed))
}

/// A client of the other masters that respond.
async fn client_of_others(config: &KontikiConfig, store: &RaftStore) -> Result<RestClient> {
    let members = store.probe_members().await;
    let masters: Vec<String> = members
        .iter()
        .filter(|m| m.healthy && m.id != store.node_id())
        .filter_map(|m| m.member.address.parse::<SocketAddr>().ok())
        .map(|peer| format!("https://{}", SocketAddr::new(peer.ip(), config.api.port)))
        .collect();
    anyhow::ensure!(!masters.is_empty(), "no other master responds");
    let admin = Kubeconfig::read(&config.config_dir.join(ADMIN_KUBECONFIG))?;
    Ok(RestClient::new(&RestClientConfig {
        masters,
        ca_pem: admin.ca_pem,
        identity: admin.identity,
        ..RestClientConfig::default()
    })?)
}
