//! Forwards ports of the node to pods.
//!
//! Each pod with host ports has a file in `NETWORK.host-ports`, beside the directory of addresses.
//! Every change writes all rules from these files, under the lock of the network. So it also
//! repairs what a crash or another program has done to the tables.

mod conntrack;
mod portmap;
mod program;
mod rules;

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::addresses::Allocations;
use crate::error::{Context, Error, if_exists};
use crate::links::{Links, set_sysctl};
use crate::request::{Attachment, Network, PortMapping};
use program::Program;
use rules::Forward;

/// The content of a pod's file.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PodPorts {
    pub(crate) attachment: Attachment,
    /// The pod's port of the bridge.
    pub(crate) port: String,
    pub(crate) addresses: Vec<IpNet>,
    pub(crate) port_mappings: Vec<PortMapping>,
    /// Whether the standard plugins have connected the pod.
    #[serde(default)]
    pub(crate) has_portmap_rules: bool,
}

impl PodPorts {
    /// A `hostIP` limits a mapping to its family, also if it is `0.0.0.0` or `::`.
    fn forwards(&self) -> Vec<Forward> {
        let mut all = Vec::new();
        for mapping in &self.port_mappings {
            let has_family = |address: &&IpNet| {
                mapping
                    .host_ip
                    .is_none_or(|ip| ip.is_ipv4() == address.addr().is_ipv4())
            };
            all.extend(
                self.addresses
                    .iter()
                    .filter(has_family)
                    .map(|address| Forward {
                        protocol: mapping.protocol,
                        host_ip: mapping.host_ip.filter(|ip| !ip.is_unspecified()),
                        host_port: mapping.host_port.get(),
                        pod: SocketAddr::new(address.addr(), mapping.container_port.get()),
                        pod_range: address.trunc(),
                    }),
            );
        }
        all
    }

    fn has_its_addresses(&self, allocations: &Allocations) -> Result<bool, Error> {
        for address in &self.addresses {
            if allocations.owner(address.addr())?.as_ref() != Some(&self.attachment) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// The input of `restore-host-ports`.
#[derive(Deserialize)]
pub(crate) struct Restoration {
    #[serde(flatten)]
    network: Network,
    /// The pods with host ports that the runtime knows.
    pods: Vec<PodPorts>,
}

fn dir(network: &Network) -> PathBuf {
    network
        .data_dir
        .join(format!("{}.host-ports", network.name))
}

fn path(network: &Network, attachment: &Attachment) -> PathBuf {
    dir(network).join(attachment.port_name())
}

fn nft(network: &Network) -> Program<'_> {
    Program {
        name: "nft",
        path: network.nft.as_deref(),
    }
}

/// `None` also for an incomplete file, which a crash before the change of the rules has left.
fn read(path: &std::path::Path) -> Result<Option<PodPorts>, Error> {
    let content = if_exists(fs::read(path)).context(format_args!("read {}", path.display()))?;
    Ok(content.and_then(|content| serde_json::from_slice(&content).ok()))
}

fn save(network: &Network, pod: &PodPorts) -> Result<(), Error> {
    let (path, content) = (path(network, &pod.attachment), serde_json::to_vec(pod)?);
    let written = fs::create_dir_all(dir(network)).and_then(|()| fs::write(&path, content));
    written.context(format_args!("write {}", path.display()))
}

/// Writes the rules of all pods but `except`, and returns them.
fn write_rules(
    host: &Links,
    network: &Network,
    allocations: &Allocations,
    except: Option<&Attachment>,
) -> Result<Vec<Forward>, Error> {
    let mut pods = Vec::new();
    for file in fs::read_dir(dir(network)).context("list the host ports")? {
        let file = file.context("list the host ports")?;
        match read(&file.path())? {
            Some(pod) if Some(&pod.attachment) == except => {}
            Some(pod) if pod.has_its_addresses(allocations)? => {
                // The files outlast a reboot, which the links do not.
                if host
                    .find(&pod.port)
                    .context("read a port of the bridge")?
                    .is_some()
                {
                    pods.push((file.metadata().and_then(|m| m.modified()).ok(), pod));
                }
            }
            _ => drop(fs::remove_file(file.path())),
        }
    }
    // If two pods have the same port, the older one is about to be removed.
    pods.sort_by_key(|(written, _)| std::cmp::Reverse(*written));
    let forwards = Vec::from_iter(pods.iter().flat_map(|(_, pod)| pod.forwards()));
    nft(network).run(&["-f", "-"], &rules::script(network, &forwards))?;
    if forwards.iter().any(|forward| forward.pod.is_ipv4()) {
        // For connections to 127.0.0.1.
        set_sysctl("ipv4", &network.bridge, "route_localnet", "1");
    }
    Ok(forwards)
}

/// Opens the host ports of a new pod, all or none.
pub(crate) fn add(host: &Links, network: &Network, pod: &PodPorts) -> Result<(), Error> {
    if pod.port_mappings.is_empty() {
        return Ok(());
    }
    let allocations = Allocations::lock(network)?;
    let written = save(network, pod).and_then(|()| write_rules(host, network, &allocations, None));
    let current = written.inspect_err(|_| drop(fs::remove_file(path(network, &pod.attachment))))?;
    drop(allocations);
    conntrack::forget_stale_flows(host, &pod.forwards(), &current);
    Ok(())
}

/// Closes the host ports of a pod. With `may_have_rules`, a pod without a file is taken to be one
/// of the standard plugins.
pub(crate) fn remove(
    host: &Links,
    network: &Network,
    allocations: &Allocations,
    attachment: &Attachment,
    may_have_rules: bool,
) -> Result<(), Error> {
    let path = path(network, attachment);
    let pod = read(&path)?;
    if pod
        .as_ref()
        .map_or(may_have_rules, |pod| pod.has_portmap_rules)
    {
        portmap::remove_rules(&network.name, &attachment.container_id)?;
    }
    if let Some(pod) = pod {
        let current = write_rules(host, network, allocations, Some(attachment))?;
        conntrack::forget_stale_flows(host, &pod.forwards(), &current);
    }
    let removed = if_exists(fs::remove_file(&path));
    removed
        .map(drop)
        .context(format_args!("remove {}", path.display()))
}

/// Checks that the rules of a pod exist.
pub(crate) fn check(network: &Network, attachment: &Attachment) -> Result<(), Error> {
    let forwards = read(&path(network, attachment))?.map(|pod| pod.forwards());
    for forward in forwards.unwrap_or_default() {
        let list = ["--numeric", "list", "table", forward.family(), rules::TABLE];
        let listing = nft(network).run(&list, "").unwrap_or_default();
        if !listing.contains(&format!("{}\n", forward.pod)) {
            return Err(Error::Check(format!("the host port {}", forward.host_port)));
        }
    }
    Ok(())
}

/// Writes the rules again, and takes over the pods of the standard plugins.
pub(crate) fn restore(input: Restoration) -> Result<(), Error> {
    let Restoration { network, pods } = input;
    network.validate()?;
    let host = Links::open().context("open a netlink socket")?;
    let allocations = Allocations::lock(&network)?;
    let mut saved = Ok(());
    for mut pod in pods {
        let is_own = pod.port == pod.attachment.port_name();
        if !is_own && read(&path(&network, &pod.attachment))?.is_none() {
            pod.has_portmap_rules = true;
            saved = saved.and(save(&network, &pod));
        }
    }
    if dir(&network).exists() {
        let current = write_rules(&host, &network, &allocations, None)?;
        drop(allocations);
        conntrack::forget_stale_flows(&host, &current, &current);
    }
    saved
}
