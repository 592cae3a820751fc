//! [`RecentClients`]: the client certificates that a master has seen, so that an administrator
//! knows what to revoke and what a new CA would lock out.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use jiff::Timestamp;
use kontiki_cost::Mutex;
use kontiki_pki::CertificateSummary;

/// Above this number, the client that has connected least recently is forgotten.
const CLIENTS_MAX: usize = 8192;

/// The last certificate of a user at an address.
#[derive(Clone, Debug)]
pub struct RecentClient {
    /// The certificate.
    pub certificate: CertificateSummary,
    /// The address.
    pub address: IpAddr,
    /// When it has last connected.
    pub connected_at: Timestamp,
}

/// The clients since the start of this master.
#[derive(Debug, Default)]
pub struct RecentClients {
    clients: Mutex<BTreeMap<(String, IpAddr), RecentClient>>,
    awaited_user: OnceLock<String>,
    has_seen_awaited_user: AtomicBool,
}

impl RecentClients {
    /// Records a connection with a valid certificate.
    pub fn record_connection(&self, certificate: CertificateSummary, address: IpAddr) {
        let mut clients = self.clients.lock();
        if clients.len() >= CLIENTS_MAX {
            let oldest = clients.iter().min_by_key(|(_, client)| client.connected_at);
            if let Some(key) = oldest.map(|(key, _)| key.clone()) {
                clients.remove(&key);
            }
        }
        let (key, connected_at) = ((certificate.user.clone(), address), Timestamp::now());
        clients.insert(
            key,
            RecentClient {
                certificate,
                address,
                connected_at,
            },
        );
    }

    /// All clients.
    pub fn list(&self) -> Vec<RecentClient> {
        self.clients.lock().values().cloned().collect()
    }

    /// Begins to look for a request of this user, with any credential. Later calls have no effect.
    pub fn await_user(&self, name: &str) {
        self.awaited_user.get_or_init(|| name.to_owned());
    }

    /// Records an authenticated request.
    pub fn record_request(&self, user: &str) {
        if self.awaited_user.get().is_some_and(|name| name == user) {
            self.has_seen_awaited_user.store(true, Ordering::Relaxed);
        }
    }

    /// Whether the awaited user has sent a request.
    pub fn has_seen_awaited_user(&self) -> bool {
        self.has_seen_awaited_user.load(Ordering::Relaxed)
    }
}
