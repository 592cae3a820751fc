//! Implements [`Links`] with rtnetlink: reads and changes the kernel's links, addresses, routes and
//! rules.

use std::net::IpAddr;
use std::num::NonZeroI32;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use ipnet::IpNet;
use kontiki_base::{HasIpFamily, IpFamily, Tasks};
use rtnetlink::packet_core::{
    ErrorMessage, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use rtnetlink::packet_route::address::{AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::{
    BondMode, BondXmitHashPolicy, InfoKind, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use rtnetlink::packet_route::route::RouteMessage;
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::{
    Error, Handle, LinkBond, LinkBridge, LinkBridgePort, LinkUnspec, LinkVlan, RuleAddRequest,
};

use super::{KernelRoute, Link, LinkError, Links, Mac, RoutingRule};

mod addresses;
mod notifications;
mod routes;
mod vxlan;
mod wireguard;

const ENOENT: i32 = 2;
const ESRCH: i32 = 3;
const EBUSY: i32 = 16;
const EEXIST: i32 = 17;
const ENODEV: i32 = 19;
const EADDRNOTAVAIL: i32 = 99;

/// The delay before a dump is retried while another one is in progress. A dump takes less than
/// that.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(1);
/// How often a dump is repeated because its table changed while it was read.
const INTERRUPTED_DUMPS_MAX: u32 = 32;
/// How often a bond checks its members.
const CARRIER_CHECK_INTERVAL_MS: u32 = 100;

/// A netlink socket in the network namespace in which it was opened.
#[derive(Clone, Debug)]
pub struct NetlinkLinks {
    handle: Handle,
    notifications: Arc<notifications::Notifications>,
}

impl NetlinkLinks {
    /// Opens a netlink socket. A task in `tasks` drives the connection, so requests fail after the
    /// end of `tasks`.
    ///
    /// # Errors
    /// The socket cannot be opened.
    pub fn open(tasks: &Tasks) -> Result<NetlinkLinks, LinkError> {
        let (mut connection, handle, _messages) =
            rtnetlink::new_connection().map_err(LinkError::Socket)?;
        // The end of a dump can be the only message that reports an interruption or an error.
        connection.set_forward_done(true);
        let task_handle = handle.clone();
        tasks.spawn_until_cancelled("rtnetlink", async move {
            // The connection ends with its last handle, which would count as a failure of the task.
            let _task_handle = task_handle;
            connection.await;
        });
        let notifications = notifications::Notifications::open().map_err(LinkError::Socket)?;
        Ok(NetlinkLinks {
            handle,
            notifications: Arc::new(notifications),
        })
    }

    async fn link_message(&self, name: &str) -> Result<Option<LinkMessage>, LinkError> {
        let mut found = std::pin::pin!(
            self.handle
                .link()
                .get()
                .match_name(name.to_owned())
                .execute()
        );
        match found.try_next().await {
            Ok(message) => Ok(message),
            Err(e) if errno(&e) == Some(ENODEV) => Ok(None),
            Err(e) => Err(kernel_error("look up link", name)(e)),
        }
    }

    async fn link_index(&self, name: &str) -> Result<u32, LinkError> {
        let link = self
            .link_message(name)
            .await?
            .ok_or_else(|| LinkError::NoLink(name.to_owned()))?;
        Ok(link.header.index)
    }

    /// Returns all items of a dump request. It is repeated in two cases:
    /// - The kernel allows one dump per socket and refuses others with `EBUSY` until the first was
    ///   read to its end, even if its caller was cancelled.
    /// - If the table changes between two parts of a dump, unchanged items can be missing.
    async fn dump<T>(
        &self,
        what: &'static str,
        request: RouteNetlinkMessage,
        item: fn(RouteNetlinkMessage) -> Option<T>,
    ) -> Result<Vec<T>, LinkError> {
        let mut interruptions = 0;
        while interruptions < INTERRUPTED_DUMPS_MAX {
            match self.dump_once(request.clone(), item).await {
                Ok(Some(items)) => return Ok(items),
                Ok(None) => interruptions += 1,
                Err(e) if errno(&e) == Some(EBUSY) => {}
                Err(e) => return Err(kernel_error("list", what)(e)),
            }
            tokio::time::sleep(BUSY_RETRY_DELAY * (1 + interruptions)).await;
        }
        Err(LinkError::Interrupted(what))
    }

    /// `None` if the dump was interrupted. The requests of `rtnetlink` drop that flag.
    async fn dump_once<T>(
        &self,
        request: RouteNetlinkMessage,
        item: fn(RouteNetlinkMessage) -> Option<T>,
    ) -> Result<Option<Vec<T>>, Error> {
        let mut request = NetlinkMessage::from(request);
        request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
        let mut replies = self.handle.clone().request(request)?;
        let mut items = Vec::new();
        let mut is_interrupted = false;
        while let Some(reply) = replies.next().await {
            is_interrupted |= reply.header.flags & NLM_F_DUMP_INTR != 0;
            match reply.payload {
                NetlinkPayload::InnerMessage(message) => items.extend(item(message)),
                NetlinkPayload::Error(error) => return Err(Error::NetlinkError(error)),
                NetlinkPayload::Done(done) if done.code < 0 => {
                    let mut error = ErrorMessage::default();
                    error.code = NonZeroI32::new(done.code);
                    return Err(Error::NetlinkError(error));
                }
                NetlinkPayload::Done(_) => return Ok((!is_interrupted).then_some(items)),
                _ => return Err(Error::UnexpectedMessage(reply)),
            }
        }
        Err(Error::RequestFailed)
    }

    async fn link_names(&self) -> Result<Vec<(u32, String)>, LinkError> {
        let request = RouteNetlinkMessage::GetLink(LinkMessage::default());
        self.dump("links", request, |reply| match reply {
            RouteNetlinkMessage::NewLink(m) => Some((m.header.index, name_of(&m))),
            _ => None,
        })
        .await
    }

    async fn route_message(&self, route: &KernelRoute) -> Result<RouteMessage, LinkError> {
        let link = if route.link.is_empty() {
            None
        } else {
            Some(self.link_index(&route.link).await?)
        };
        Ok(routes::route_to_message(route, link))
    }

    fn rule_request(&self, rule: &RoutingRule) -> RuleAddRequest {
        let mut request = self.handle.rule().add();
        let message = request.message_mut();
        message.header.family = address_family(rule.source.family());
        message.header.src_len = rule.source.prefix_len();
        message
            .attributes
            .push(RuleAttribute::Source(rule.source.network()));
        request
            .priority(rule.priority)
            .table_id(rule.table)
            .action(RuleAction::ToTable)
    }

    async fn bring_up(&self, link: &LinkMessage) -> Result<(), LinkError> {
        if link.header.flags.contains(LinkFlags::Up) {
            return Ok(());
        }
        let up = LinkUnspec::new_with_index(link.header.index).up().build();
        let result = self.handle.link().set(up).execute().await;
        result.map_err(kernel_error("bring up link", name_of(link)))
    }
}

fn address_family(family: IpFamily) -> AddressFamily {
    match family {
        IpFamily::V4 => AddressFamily::Inet,
        IpFamily::V6 => AddressFamily::Inet6,
    }
}

/// The errno of a netlink error.
fn errno(e: &Error) -> Option<i32> {
    match e {
        Error::NetlinkError(m) => m.code.map(|c| -c.get()),
        _ => None,
    }
}

fn kernel_error(action: &'static str, what: impl Into<String>) -> impl FnOnce(Error) -> LinkError {
    let what = what.into();
    move |source| LinkError::Kernel {
        action,
        what,
        source,
    }
}

/// Treats errors with one of these codes as success: there was nothing to do.
fn ignore_errors(result: Result<(), Error>, codes: &[i32]) -> Result<(), Error> {
    match result {
        Err(e) if errno(&e).is_some_and(|c| codes.contains(&c)) => Ok(()),
        other => other,
    }
}

fn name_of(message: &LinkMessage) -> String {
    let name = message.attributes.iter().find_map(|a| match a {
        LinkAttribute::IfName(n) => Some(n.clone()),
        _ => None,
    });
    name.unwrap_or_default()
}

fn mtu_of(message: &LinkMessage) -> u32 {
    let mtu = message.attributes.iter().find_map(|a| match a {
        LinkAttribute::Mtu(mtu) => Some(*mtu),
        _ => None,
    });
    mtu.unwrap_or_default()
}

fn has_kind(message: &LinkMessage, kind: &InfoKind) -> bool {
    message.attributes.iter().any(|a| match a {
        LinkAttribute::LinkInfo(info) => info
            .iter()
            .any(|i| matches!(i, LinkInfo::Kind(k) if k == kind)),
        _ => false,
    })
}

/// The description of a route in errors.
fn describe(route: &KernelRoute) -> String {
    if route.link.is_empty() {
        route.destination.to_string()
    } else {
        format!("{} through {}", route.destination, route.link)
    }
}

#[async_trait]
impl Links for NetlinkLinks {
    async fn link(&self, name: &str) -> Result<Option<Link>, LinkError> {
        let message = self.link_message(name).await?;
        Ok(message.map(|m| Link {
            name: name_of(&m),
            index: m.header.index,
            up: m.header.flags.contains(LinkFlags::Up),
            mtu_bytes: mtu_of(&m),
            mac: vxlan::mac_of(&m).unwrap_or_default(),
        }))
    }

    async fn ensure_bridge(&self, name: &str) -> Result<(), LinkError> {
        if self.link_message(name).await?.is_none() {
            let created = self
                .handle
                .link()
                .add(LinkBridge::new(name).build())
                .execute()
                .await;
            ignore_errors(created, &[EEXIST]).map_err(kernel_error("create bridge", name))?;
        }
        let link = self
            .link_message(name)
            .await?
            .ok_or_else(|| LinkError::NoLink(name.to_owned()))?;
        if !has_kind(&link, &InfoKind::Bridge) {
            return Err(LinkError::NotABridge(name.to_owned()));
        }
        self.bring_up(&link).await
    }

    async fn ensure_bond(
        &self,
        name: &str,
        uses_lacp: bool,
        members: &[String],
    ) -> Result<(), LinkError> {
        let bond = LinkBond::new(name).miimon(CARRIER_CHECK_INTERVAL_MS);
        let bond = if uses_lacp {
            // VXLAN between two nodes differs only in its ports.
            let bond = bond.mode(BondMode::Ieee8023Ad);
            bond.xmit_hash_policy(BondXmitHashPolicy::Layer34)
        } else {
            bond.mode(BondMode::ActiveBackup)
        };
        let created = self.handle.link().add(bond.build()).execute().await;
        ignore_errors(created, &[EEXIST]).map_err(kernel_error("create bond", name))?;
        let bond = self.link_index(name).await?;
        for member in members {
            let link = self.link_message(member).await?;
            let link = link.ok_or_else(|| LinkError::NoLink(member.clone()))?;
            if link.attributes.contains(&LinkAttribute::Controller(bond)) {
                continue;
            }
            // The kernel adds only links that are down, and brings them up.
            let change = || LinkUnspec::new_with_index(link.header.index);
            for change in [change().down(), change().controller(bond)] {
                let result = self.handle.link().set(change.build()).execute().await;
                result.map_err(kernel_error("bond link", member))?;
            }
        }
        Ok(())
    }

    async fn ensure_vlan(&self, name: &str, parent: &str, id: u16) -> Result<(), LinkError> {
        let vlan = LinkVlan::new(name, self.link_index(parent).await?, id);
        let created = self.handle.link().add(vlan.build()).execute().await;
        ignore_errors(created, &[EEXIST]).map_err(kernel_error("create VLAN", name))
    }

    async fn attach_port(&self, bridge: &str, port: &str) -> Result<bool, LinkError> {
        let is_bridge = |a: &LinkAttribute| matches!(a, LinkAttribute::Controller(_));
        let link = self.link_message(port).await?;
        let Some(link) = link.filter(|link| !link.attributes.iter().any(is_bridge)) else {
            return Ok(false);
        };
        let index = link.header.index;
        let change = LinkUnspec::new_with_index(index).controller(self.link_index(bridge).await?);
        let result = self.handle.link().set(change.build()).execute().await;
        result.map_err(kernel_error("attach link", port))?;
        let hairpin = LinkBridgePort::new(index).hairpin(true).build();
        let result = self.handle.link().set_port(hairpin).execute().await;
        result.map_err(kernel_error("set the hairpin mode of", port))?;
        Ok(true)
    }

    async fn set_mac(&self, name: &str, mac: Mac) -> Result<(), LinkError> {
        let change = LinkUnspec::new_with_index(self.link_index(name).await?);
        let change = change.address(mac.0.to_vec()).build();
        let result = self.handle.link().set(change).execute().await;
        result.map_err(kernel_error("set the MAC address of", name))
    }

    fn take_changes(&self, links: &[u32], route_protocol: u8) -> bool {
        self.notifications.take(links, route_protocol)
    }

    async fn ensure_up(&self, name: &str, mtu_bytes: Option<u32>) -> Result<(), LinkError> {
        let link = self.link_message(name).await?;
        let link = link.ok_or_else(|| LinkError::NoLink(name.to_owned()))?;
        if let Some(mtu) = mtu_bytes.filter(|mtu| *mtu != mtu_of(&link)) {
            let change = LinkUnspec::new_with_index(link.header.index).mtu(mtu);
            let result = self.handle.link().set(change.build()).execute().await;
            result.map_err(kernel_error("set the MTU of", name))?;
        }
        self.bring_up(&link).await
    }

    async fn remove_link(&self, name: &str) -> Result<(), LinkError> {
        let Some(link) = self.link_message(name).await? else {
            return Ok(());
        };
        let result = self.handle.link().del(link.header.index).execute().await;
        ignore_errors(result, &[ENODEV]).map_err(kernel_error("remove link", name))
    }

    async fn addresses(&self) -> Result<Vec<(String, IpNet)>, LinkError> {
        let names = self.link_names().await?;
        let request = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        let all = self.dump("addresses", request, |reply| match reply {
            RouteNetlinkMessage::NewAddress(address) => Some(address),
            _ => None,
        });
        let all = all.await?;
        let address_of = |m: &AddressMessage| {
            let (_, name) = names.iter().find(|(i, _)| *i == m.header.index)?;
            Some((name.clone(), addresses::from_message(m)?))
        };
        Ok(all.iter().filter_map(address_of).collect())
    }

    async fn ensure_address(&self, link: &str, address: IpNet) -> Result<(), LinkError> {
        let index = self.link_index(link).await?;
        let mut request = self
            .handle
            .address()
            .add(index, address.addr(), address.prefix_len());
        if address.family() == IpFamily::V6 {
            request.message_mut().header.flags = AddressHeaderFlags::Nodad;
        }
        let result = request.execute().await;
        ignore_errors(result, &[EEXIST])
            .map_err(kernel_error("add address", format!("{address} to {link}")))
    }

    async fn ensure_temporary_address(
        &self,
        link: &str,
        address: IpAddr,
        lifetime: Duration,
    ) -> Result<(), LinkError> {
        let index = self.link_index(link).await?;
        let host_prefix = IpNet::from(address);
        let mut request = self
            .handle
            .address()
            .add(index, address, host_prefix.prefix_len());
        addresses::make_temporary(request.message_mut(), lifetime);
        let result = request.replace().execute().await;
        result.map_err(kernel_error("add address", format!("{address} to {link}")))
    }

    async fn remove_address(&self, link: &str, address: IpNet) -> Result<(), LinkError> {
        let message = addresses::to_message(self.link_index(link).await?, address);
        let result = self.handle.address().del(message).execute().await;
        ignore_errors(result, &[EADDRNOTAVAIL]).map_err(kernel_error(
            "remove address",
            format!("{address} from {link}"),
        ))
    }

    async fn routes(&self, family: IpFamily) -> Result<Vec<KernelRoute>, LinkError> {
        let names = self.link_names().await?;
        let mut filter = RouteMessage::default();
        filter.header.address_family = address_family(family);
        let request = RouteNetlinkMessage::GetRoute(filter);
        let all = self.dump("routes", request, |reply| match reply {
            RouteNetlinkMessage::NewRoute(route) => Some(route),
            _ => None,
        });
        let all = all.await?;
        Ok(all
            .iter()
            // A kernel without support for the family responds with the routes of all other
            // families.
            .filter(|m| m.header.address_family == address_family(family))
            .filter_map(|m| routes::route_from_message(m, family, &names))
            .collect())
    }

    async fn ensure_route(&self, route: &KernelRoute) -> Result<(), LinkError> {
        let message = self.route_message(route).await?;
        let result = self.handle.route().add(message).replace().execute().await;
        result.map_err(kernel_error("set the route to", describe(route)))
    }

    async fn remove_route(&self, route: &KernelRoute) -> Result<(), LinkError> {
        let message = self.route_message(route).await?;
        let result = self.handle.route().del(message).execute().await;
        ignore_errors(result, &[ESRCH])
            .map_err(kernel_error("remove the route to", describe(route)))
    }

    async fn rules(&self, family: IpFamily) -> Result<Vec<RoutingRule>, LinkError> {
        let mut filter = RuleMessage::default();
        filter.header.family = address_family(family);
        let request = RouteNetlinkMessage::GetRule(filter);
        let all = self.dump("routing rules", request, |reply| match reply {
            RouteNetlinkMessage::NewRule(rule) => Some(rule),
            _ => None,
        });
        let all = all.await?;
        Ok(all.iter().filter_map(routes::rule_from_message).collect())
    }

    async fn ensure_rule(&self, rule: &RoutingRule) -> Result<(), LinkError> {
        let result = self.rule_request(rule).execute().await;
        ignore_errors(result, &[EEXIST]).map_err(kernel_error(
            "add the routing rule for",
            rule.source.to_string(),
        ))
    }

    async fn remove_rule(&self, rule: &RoutingRule) -> Result<(), LinkError> {
        let message = self.rule_request(rule).message_mut().clone();
        let result = self.handle.rule().del(message).execute().await;
        ignore_errors(result, &[ENOENT]).map_err(kernel_error(
            "remove the routing rule for",
            rule.source.to_string(),
        ))
    }
}

#[cfg(test)]
mod tests;
