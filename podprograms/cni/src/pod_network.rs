//! The commands of the pod network.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::addresses::{Allocations, gateway};
use crate::bridge;
use crate::error::{Context, Error};
use crate::host_ports::{self, PodPorts};
use crate::links::{Links, Mac, VethEnd};
use crate::namespace::Namespace;
use crate::request::{Attachment, Command, Config, Header};
use crate::result::{self, PreviousResult};

/// The position of the pod's interface in a result, after the bridge and its port. The agent and
/// chained plugins rely on the order of the standard plugin `bridge`.
const POD_INTERFACE: usize = 2;

pub(crate) fn run(
    command: Command,
    header: Header,
    config: &Config,
) -> Result<Option<Value>, Error> {
    config.validate()?;
    let host = &Links::open().context("open a netlink socket")?;
    let previous = || {
        header
            .prev_result
            .as_ref()
            .map(PreviousResult::deserialize)
            .transpose()
    };
    match command {
        Command::Add => {
            let attachment = Attachment::from_environment()?;
            // After a rollback, 0.2.0 keeps this plugin behind its own, as if an add-on had
            // appended it. Any other previous result is replaced.
            if previous()?.is_some_and(|result| result.position(&attachment.ifname).is_some()) {
                return Ok(header.prev_result);
            }
            return add(host, config, &attachment, &header.cni_version).map(Some);
        }
        Command::Del => del(host, config, &Attachment::from_environment()?)?,
        Command::Check => {
            let previous = previous()?.ok_or(Error::Config("CHECK needs prevResult".into()))?;
            check(host, config, &Attachment::from_environment()?, &previous)?;
        }
        Command::Gc => collect_garbage(host, config)?,
        Command::Status => {}
    }
    Ok(None)
}

fn add(
    host: &Links,
    config: &Config,
    attachment: &Attachment,
    version: &str,
) -> Result<Value, Error> {
    let network = &config.network;
    let pod = Namespace::open()?;
    let random_mac = || Mac::random().context("choose a MAC address");
    let port = VethEnd {
        name: &attachment.port_name(),
        mac: random_mac()?,
    };
    let interface = VethEnd {
        name: &attachment.ifname,
        mac: match config.requested_mac() {
            Some(text) => {
                Mac::parse(&text).ok_or(Error::Config(format!("{text:?} is no MAC address")))?
            }
            None => random_mac()?,
        },
    };

    let allocations = Allocations::lock(network)?;
    let bridge = bridge::prepare(host, &network.bridge, &config.ranges);
    let bridge = bridge.context(format_args!("set up the bridge {}", network.bridge))?;
    let addresses =
        allocations.reserve(&config.ranges, &config.requested_addresses()?, attachment)?;
    drop(allocations);

    // What fails here is left to the DEL that follows a failed ADD.
    let release_addresses = || {
        drop(release(
            config,
            attachment,
            addresses.iter().map(IpNet::addr),
        ));
    };
    let created = host.add_veth((&port, bridge.index), (&interface, pod.fd()), config.mtu);
    let created = created.context(format_args!(
        "create {} with the peer {}",
        port.name, interface.name
    ));
    created.inspect_err(|_| release_addresses())?;
    let configured =
        bridge::configure_pod(host, port.name, &pod, &interface, &addresses).and_then(|()| {
            let ports = PodPorts {
                attachment: attachment.clone(),
                port: port.name.to_owned(),
                addresses: addresses.clone(),
                port_mappings: config.port_mappings().to_vec(),
                has_portmap_rules: false,
            };
            host_ports::add(host, network, &ports)
        });
    if configured.is_err() && host.remove(port.name).is_ok() {
        release_addresses();
    }
    configured?;

    let ip = |address: &IpNet| {
        result::ip(
            version,
            *address,
            Some(gateway(*address).addr()),
            POD_INTERFACE,
        )
    };
    let route = |address: &IpNet| json!({"dst": if address.addr().is_ipv4() { "0.0.0.0/0" } else { "::/0" }});
    Ok(json!({
        "cniVersion": version,
        "interfaces": [
            {"name": network.bridge, "mac": bridge.mac.to_string()},
            {"name": port.name, "mac": port.mac.to_string()},
            {"name": interface.name, "mac": interface.mac.to_string(), "sandbox": pod.path},
        ],
        "ips": Vec::from_iter(addresses.iter().map(ip)),
        "routes": Vec::from_iter(addresses.iter().map(route)),
        "dns": {},
    }))
}

/// Releases those of the addresses that the attachment still has.
fn release(
    config: &Config,
    attachment: &Attachment,
    addresses: impl IntoIterator<Item = IpAddr>,
) -> Result<(), Error> {
    let allocations = Allocations::lock(&config.network)?;
    for address in addresses {
        if allocations.owner(address)?.as_ref() == Some(attachment) {
            allocations.release(address)?;
        }
    }
    Ok(())
}

/// The lock is not held while a link is removed, which takes tens of milliseconds.
fn del(host: &Links, config: &Config, attachment: &Attachment) -> Result<(), Error> {
    let mut addresses = Vec::new();
    if let Some(allocations) = Allocations::lock_if_exists(&config.network)? {
        let owned = allocations
            .list()?
            .into_iter()
            .filter(|(_, owner)| owner == attachment);
        addresses.extend(owned.map(|(address, _)| address));
        let may_have_rules = !addresses.is_empty() && !config.port_mappings().is_empty();
        host_ports::remove(
            host,
            &config.network,
            &allocations,
            attachment,
            may_have_rules,
        )?;
    }
    let port = attachment.port_name();
    let had_port = host.remove(&port).context(format_args!("remove {port}"))?;
    if addresses.is_empty() {
        return Ok(());
    }
    // The standard plugin `bridge` has given the port a random name.
    if !had_port && let Some(pod) = Namespace::open_if_exists()? {
        let ifname = &attachment.ifname;
        pod.links
            .remove(ifname)
            .context(format_args!("remove {ifname}"))?;
    }
    release(config, attachment, addresses)
}

/// Routes are not checked, as chained plugins may change them.
fn check(
    host: &Links,
    config: &Config,
    attachment: &Attachment,
    previous: &PreviousResult,
) -> Result<(), Error> {
    let require = |holds: bool, what: String| {
        if holds {
            Ok(())
        } else {
            Err(Error::Check(what))
        }
    };
    let up = |links: &Links, name: &str| {
        let link = links.find(name).context(format_args!("read {name}"))?;
        link.filter(|link| link.is_up)
            .ok_or_else(|| Error::Check(format!("the link {name}")))
    };
    if previous.position(&attachment.ifname) != Some(POD_INTERFACE) {
        return Err(Error::Config(
            "prevResult is not a result of this plugin".into(),
        ));
    }
    let pod = Namespace::open()?;
    let bridge = up(host, &config.network.bridge)?;
    let port = &previous.interfaces[POD_INTERFACE - 1].name;
    require(
        up(host, port)?.master == Some(bridge.index),
        format!("the bridge of {port}"),
    )?;
    let interface = up(&pod.links, &attachment.ifname)?;
    let assigned = pod
        .links
        .addresses(Some(interface.index))
        .context("list addresses")?;
    let gateways = host
        .addresses(Some(bridge.index))
        .context("list addresses")?;
    let allocations = Allocations::lock(&config.network)?;
    for ip in previous
        .ips
        .iter()
        .filter(|ip| ip.interface == Some(POD_INTERFACE))
    {
        let address = ip.address;
        require(
            assigned.contains(&address),
            format!("the address {address}"),
        )?;
        require(
            gateways.contains(&gateway(address)),
            format!("the gateway of {address}"),
        )?;
        let is_reserved = allocations.owner(address.addr())?.as_ref() == Some(attachment);
        require(is_reserved, format!("the reservation of {address}"))?;
    }
    host_ports::check(&config.network, attachment)
}

/// Removes the attachments that the runtime does not list, and goes on after a failure.
fn collect_garbage(host: &Links, config: &Config) -> Result<(), Error> {
    let Some(allocations) = Allocations::lock_if_exists(&config.network)? else {
        return Ok(());
    };
    let valid = config.valid_attachments.as_deref().unwrap_or_default();
    let mut result = Ok(());
    for (address, owner) in allocations.list()? {
        let remove = || {
            host_ports::remove(host, &config.network, &allocations, &owner, false)?;
            let port = owner.port_name();
            host.remove(&port).context(format_args!("remove {port}"))?;
            allocations.release(address)
        };
        if !valid.contains(&owner) {
            result = result.and(remove());
        }
    }
    result
}
