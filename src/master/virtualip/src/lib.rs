//! Assigns the virtual IP of the API server to the link of the master that is the Raft leader.
//!
//! Entry point: [`start`].
//!
//! Invariants: Raft has one leader, and a leader without a quorum steps down, so only one master
//! claims the address. It adds the address only when no other host on the link responds to a probe
//! for it. The address has a short lifetime, so the kernel removes it when a hung or killed master
//! stops renewing it.

// Transfers the Raft leadership when this master's API server stops responding.
mod health;
// The state machine. Its state, a `VirtualIpClaim`, is this master's progress from probing for the
// address to holding it.
mod plan;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use kontiki_base::{CancellationToken, Metrics, Tasks};
use kontiki_client::RestClient;
use kontiki_host::{HostNetwork, Link, Mac};
use kontiki_raft::{Leadership, RaftStore, Store};
use kontiki_reconcile::{Api, NodeEvents};
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::watch;
use tokio::time::Instant;

use plan::{VirtualIpClaim, VirtualIpStep};

/// The source component of the Events.
const COMPONENT: &str = "kontiki-virtual-ip";
/// The kernel removes the address this long after it was last renewed.
const LIFETIME: Duration = Duration::from_secs(2);
/// Hosts on the link respond to a probe within milliseconds.
const PROBE_TIMEOUT: Duration = Duration::from_millis(150);

/// Why the virtual IP cannot be held at the moment.
#[derive(Debug, thiserror::Error)]
enum HoldError {
    #[error(transparent)]
    Link(#[from] kontiki_host::LinkError),
    #[error("no link has the node's address {0}")]
    NoLink(IpAddr),
    #[error("the link {0} is gone")]
    LinkGone(String),
    #[error("cannot probe for a duplicate address")]
    Probe(#[source] io::Error),
    #[error("the address cannot be announced to the neighbours")]
    Announce(#[source] io::Error),
}

/// The virtual IP on this master.
struct VirtualIp {
    address: IpAddr,
    /// The virtual IP is added to the link that has this address.
    node_ip: IpAddr,
    host: HostNetwork,
    events: NodeEvents,
    /// 1 while this master holds the address.
    held_gauge: Gauge<u64, AtomicU64>,
}

/// Holds the virtual IP `address` on the link of `node_ip` while this master leads. The API server
/// has to be ready.
///
/// # Errors
/// A netlink socket cannot be opened.
pub fn start(
    address: IpAddr,
    (node_name, node_ip): (&str, IpAddr),
    store: &Arc<RaftStore>,
    api: &Arc<dyn Api>,
    own_api_server: RestClient,
    metrics: &Metrics,
    tasks: &Tasks,
) -> Result<(), kontiki_host::LinkError> {
    // Not part of `tasks`, because the address is removed after those tasks are cancelled.
    let netlink = Tasks::default();
    let host = HostNetwork::open_in_current_namespace(&netlink)?;
    let virtual_ip = VirtualIp {
        address,
        node_ip,
        host,
        events: NodeEvents::start(COMPONENT, node_name, api, tasks),
        held_gauge: metrics.register(
            "kontiki_api_virtual_ip_held",
            "1 while this master has the virtual IP of the API server, else 0",
            Gauge::default(),
        ),
    };
    let (leadership, token) = (store.leadership(), tasks.token().clone());
    tasks.spawn("virtual-ip", async move {
        virtual_ip.run(leadership, &token).await;
        netlink.stop().await;
    });
    let store = store.clone();
    tasks.spawn_until_cancelled("virtual-ip-health", async move {
        health::resign_if_unresponsive(&own_api_server, &store).await;
    });
    Ok(())
}

impl VirtualIp {
    /// Holds the address while this master leads. It is removed when this returns.
    async fn run(self, mut leadership: watch::Receiver<Leadership>, token: &CancellationToken) {
        // A previous process may have been killed a moment ago, leaving the address behind.
        self.release().await;
        self.check_network().await;
        let (mut claim, mut renewed_at) = (VirtualIpClaim::None, Instant::now());
        loop {
            if claim.is_held() && renewed_at.elapsed() >= LIFETIME {
                // This process hung, and may not have learned yet that another master leads and
                // holds the address.
                tracing::warn!(address = %self.address, "the virtual IP was not renewed in time");
                self.release().await;
                claim = VirtualIpClaim::None;
            }
            let leads = leadership.borrow_and_update().is_leader;
            let (step, started) = (plan::next_step(leads, claim), Instant::now());
            claim = self.execute(step, claim).await;
            if matches!(step, VirtualIpStep::Acquire | VirtualIpStep::Renew { .. }) {
                renewed_at = started;
            }
            let next_at = async {
                match plan::delay_until_next_step(leads, claim) {
                    Some(delay) => tokio::time::sleep(delay).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = token.cancelled() => break,
                changed = leadership.changed() => if changed.is_err() {
                    // The store has been closed, and the process is about to stop.
                    break;
                },
                () = next_at => {}
            }
        }
        self.release().await;
        token.cancelled().await;
    }

    async fn execute(&self, step: VirtualIpStep, claim: VirtualIpClaim) -> VirtualIpClaim {
        let result = match step {
            // Probe results from before the leadership change are stale.
            VirtualIpStep::Wait => return VirtualIpClaim::None,
            VirtualIpStep::Release => {
                self.release().await;
                tracing::info!(address = %self.address, "this master has given up the virtual IP");
                return VirtualIpClaim::None;
            }
            VirtualIpStep::Probe => self.probe().await.map(|owner| claim.after_probe(owner)),
            VirtualIpStep::Acquire => self.renew_and_announce().await.map(|()| {
                self.held_gauge.set(1);
                tracing::info!(address = %self.address, "this master has the virtual IP");
                VirtualIpClaim::Held { renewals: 0 }
            }),
            VirtualIpStep::Renew { announce: true } => self
                .renew_and_announce()
                .await
                .map(|()| claim.after_renewal()),
            VirtualIpStep::Renew { announce: false } => {
                self.renew().await.map(|_| claim.after_renewal())
            }
            VirtualIpStep::CheckDuplicate => self.probe().await.map(|owner| {
                if let Some(owner) = owner {
                    self.report_conflict(owner);
                }
                claim.after_renewal()
            }),
        };
        match result {
            Ok(claim) => {
                // A conflict is confirmed when another host has answered probes for longer than a
                // handover between leaders takes.
                if let Some(owner) = claim.confirmed_conflict() {
                    self.report_conflict(owner);
                }
                claim
            }
            Err(error) => {
                let error = kontiki_base::error_chain(&error);
                tracing::error!(address = %self.address, error, "the virtual IP cannot be held, trying again");
                self.release().await;
                VirtualIpClaim::None
            }
        }
    }

    /// Warns if the address is outside the subnets of the link, which most likely means that it is
    /// mistyped.
    async fn check_network(&self) {
        let addresses = self.host.links.addresses().await.unwrap_or_default();
        let node_address = addresses.iter().find(|(_, a)| a.addr() == self.node_ip);
        if let Some((_, network)) = node_address
            && !network.contains(&self.address)
        {
            let (address, network) = (self.address, network.trunc());
            tracing::warn!(%address, %network, "the virtual IP is not in the network of this master: clients there need a route to it");
        }
    }

    /// The link with the address of the node.
    async fn link(&self) -> Result<Link, HoldError> {
        let links = &self.host.links;
        let addresses = links.addresses().await?;
        let node_address = addresses
            .into_iter()
            .find(|(_, a)| a.addr() == self.node_ip);
        let (name, _) = node_address.ok_or(HoldError::NoLink(self.node_ip))?;
        let link = links.link(&name).await?;
        link.ok_or(HoldError::LinkGone(name))
    }

    /// Returns the MAC address of another host that holds the address, if any.
    async fn probe(&self) -> Result<Option<Mac>, HoldError> {
        let (link, address) = (self.link().await?, self.address);
        let neighbours = self.host.neighbours.clone();
        let probing = move || neighbours.probe(&link, address, PROBE_TIMEOUT);
        let answer = tokio::task::spawn_blocking(probing).await;
        answer
            .unwrap_or_else(|e| Err(e.into()))
            .map_err(HoldError::Probe)
    }

    /// Adds the address, or renews its lifetime. Returns the link that has it.
    async fn renew(&self) -> Result<Link, HoldError> {
        let link = self.link().await?;
        let links = &self.host.links;
        links
            .ensure_temporary_address(&link.name, self.address, LIFETIME)
            .await?;
        Ok(link)
    }

    async fn renew_and_announce(&self) -> Result<(), HoldError> {
        let link = self.renew().await?;
        let announced = self.host.neighbours.announce(&link, self.address);
        announced.map_err(HoldError::Announce)
    }

    /// Removes the address from every link.
    async fn release(&self) {
        self.held_gauge.set(0);
        let links = &self.host.links;
        for (link, address) in links.addresses().await.unwrap_or_default() {
            if address.addr() == self.address
                && let Err(e) = links.remove_address(&link, address).await
            {
                let error = kontiki_base::error_chain(&e);
                tracing::warn!(error, "the kernel removes the virtual IP in {LIFETIME:?}");
            }
        }
    }

    fn report_conflict(&self, owner: Mac) {
        let message = format!(
            "the virtual IP {} of the API server belongs to another machine, with the MAC address {owner}: remove it there, or set \
             another api.virtualIP in the ClusterConfig",
            self.address
        );
        tracing::error!("{message}");
        self.events.warning("VirtualIPConflict", message);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_host::{FakeHostNetwork, Links};
    use kontiki_reconcile::fake::FakeApi;

    use kontiki_base::testing::Wait;

    use super::*;

    const NODE_IP: &str = "192.0.2.1/24";
    const ADDRESS: &str = "192.0.2.100";

    async fn is_assigned(host: &FakeHostNetwork) -> bool {
        let all = host.links.addresses().await.expect("a fake");
        all.iter().any(|(_, a)| a.addr().to_string() == ADDRESS)
    }

    async fn wait_until_assigned(host: &FakeHostNetwork, held: bool) {
        let wait = Wait::at_most(Duration::from_secs(600));
        wait.until("the address moves", async || {
            is_assigned(host).await == held
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn the_leader_has_the_address_unless_a_neighbour_has_it() {
        let (network, host) = HostNetwork::fake();
        host.links.ensure_bridge("eth0").await.expect("a fake");
        let node_address = NODE_IP.parse().expect("valid");
        host.links
            .ensure_address("eth0", node_address)
            .await
            .expect("there");
        let address: IpAddr = ADDRESS.parse().expect("valid");
        // A killed process has left the address on the link.
        let stale_address = host.links.ensure_address("eth0", address.into());
        stale_address.await.expect("there");
        let tasks = Tasks::default();
        let api: Arc<dyn Api> = Arc::new(FakeApi::default());
        let virtual_ip = VirtualIp {
            address,
            node_ip: node_address.addr(),
            host: network,
            events: NodeEvents::start(COMPONENT, "m1", &api, &tasks),
            held_gauge: Gauge::default(),
        };
        let leadership = watch::Sender::new(Leadership::default());
        let set_leading = |leads| {
            leadership.send_replace(Leadership {
                is_leader: leads,
                ..Leadership::default()
            })
        };
        let (changes, token) = (leadership.subscribe(), tasks.token().clone());
        tasks.spawn("virtual-ip", async move {
            virtual_ip.run(changes, &token).await;
        });
        wait_until_assigned(&host, false).await;
        set_leading(true);
        wait_until_assigned(&host, true).await;
        let announced = host.neighbours.announcements();
        assert_eq!(announced[0], ("eth0".to_owned(), address));
        set_leading(false);
        wait_until_assigned(&host, false).await;
        // The previous leader has not released the address yet.
        let neighbour = Mac([2, 0, 0, 0, 0, 9]);
        host.neighbours.set_owner(address, Some(neighbour));
        set_leading(true);
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(!is_assigned(&host).await);
        host.neighbours.set_owner(address, None);
        wait_until_assigned(&host, true).await;
        // This process hangs and another master claims the address, before this master learns of
        // the leadership change.
        host.neighbours.set_owner(address, Some(neighbour));
        tokio::time::advance(Duration::from_secs(10)).await;
        wait_until_assigned(&host, false).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(!is_assigned(&host).await);
        host.neighbours.set_owner(address, None);
        wait_until_assigned(&host, true).await;
        tasks.stop().await;
        assert!(
            !is_assigned(&host).await,
            "it is removed at a graceful stop"
        );
        assert_eq!(tasks.failure(), None);
    }
}
