//! What a runtime passes to the plugin: environment variables, and the configuration.

use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::Error;

/// The supported versions of the specification, in ascending order.
pub(crate) const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];
const LINK_NAME_BYTES_MAX: usize = 15;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Command {
    Add,
    Del,
    Check,
    Gc,
    Status,
}

/// The fields that the configuration of every plugin has.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Header {
    pub(crate) cni_version: String,
    #[serde(default, rename = "type")]
    pub(crate) plugin: String,
    pub(crate) prev_result: Option<Value>,
}

impl Header {
    /// Parses `CNI_COMMAND`, which the version of the configuration must have.
    pub(crate) fn command(&self, name: &str) -> Result<Command, Error> {
        let (command, since) = match name {
            "ADD" => (Command::Add, "0.3.0"),
            "DEL" => (Command::Del, "0.3.0"),
            "CHECK" => (Command::Check, "0.4.0"),
            "GC" => (Command::Gc, "1.1.0"),
            "STATUS" => (Command::Status, "1.1.0"),
            _ => return Err(Error::Variable("CNI_COMMAND")),
        };
        let mut versions = VERSIONS.into_iter().skip_while(|version| *version != since);
        if versions.any(|version| version == self.cni_version) {
            return Ok(command);
        }
        Err(Error::Version {
            version: self.cni_version.clone(),
            command: name.to_owned(),
        })
    }
}

/// The settings that stay the same while a node runs.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Network {
    pub(crate) name: String,
    pub(crate) bridge: String,
    /// As that of `host-local`: the addresses are in its subdirectory `name`.
    pub(crate) data_dir: PathBuf,
    /// Addresses without host ports. With IPVS, those of Services are addresses of the node.
    #[serde(default)]
    pub(crate) service_ranges: Vec<IpNet>,
    /// The binary `nft`, which the `PATH` of the runtime may lack.
    pub(crate) nft: Option<PathBuf>,
}

impl Network {
    /// Checks the names, which become parts of paths and rules.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        if !is_identifier(&self.name) {
            return Err(Error::Config(format!(
                "{:?} is no name of a network",
                self.name
            )));
        }
        if !is_link_name(&self.bridge) {
            return Err(Error::Config(format!(
                "{:?} is no name of a link",
                self.bridge
            )));
        }
        Ok(())
    }
}

/// The configuration of the pod network.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Config {
    #[serde(flatten)]
    pub(crate) network: Network,
    pub(crate) mtu: u32,
    /// A pod gets an address of each. The first address of a range is the gateway.
    pub(crate) ranges: Vec<IpNet>,
    runtime_config: Option<Requests>,
    args: Option<Args>,
    /// The attachments that GC keeps.
    #[serde(default, rename = "cni.dev/valid-attachments")]
    pub(crate) valid_attachments: Option<Vec<Attachment>>,
}

#[derive(Deserialize)]
struct Args {
    cni: Option<Requests>,
}

/// What a pod asks for, by the conventions of CNI.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Requests {
    port_mappings: Option<Vec<PortMapping>>,
    ips: Option<Vec<String>>,
    mac: Option<String>,
}

impl Config {
    pub(crate) fn validate(&self) -> Result<(), Error> {
        // Besides the pod, a range has its first and its last address, and the gateway.
        let has_room = |range: &IpNet| range.prefix_len() + 2 <= range.max_prefix_len();
        let is_valid = match &self.ranges[..] {
            [_] => true,
            [a, b] => a.addr().is_ipv4() != b.addr().is_ipv4(),
            _ => false,
        };
        if !is_valid || !self.ranges.iter().all(has_room) {
            let rule = "ranges needs one range for each family, with at least four addresses";
            return Err(Error::Config(rule.into()));
        }
        self.network.validate()
    }

    pub(crate) fn port_mappings(&self) -> &[PortMapping] {
        let requests = self.runtime_config.as_ref();
        requests
            .and_then(|r| r.port_mappings.as_deref())
            .unwrap_or_default()
    }

    /// The first has precedence.
    fn requests(&self) -> impl Iterator<Item = &Requests> {
        let args = self.args.as_ref().and_then(|args| args.cni.as_ref());
        self.runtime_config.iter().chain(args)
    }

    /// The addresses that the pod asks for, as with an annotation of Multus.
    pub(crate) fn requested_addresses(&self) -> Result<Vec<IpAddr>, Error> {
        let listed = self
            .requests()
            .flat_map(|r| r.ips.iter().flatten().cloned());
        let parse = |text: String| {
            let address = text.split('/').next().and_then(|ip| ip.parse().ok());
            address.ok_or_else(|| Error::Config(format!("{text:?} is no IP address")))
        };
        listed.chain(cni_arg("IP")).map(parse).collect()
    }

    pub(crate) fn requested_mac(&self) -> Option<String> {
        let mut listed = self.requests().filter_map(|r| r.mac.clone());
        listed
            .find(|mac| !mac.is_empty())
            .or_else(|| cni_arg("MAC"))
    }
}

/// containerd capitalizes the names, which the parsers of Go do not notice.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PortMapping {
    #[serde(alias = "HostPort")]
    pub(crate) host_port: std::num::NonZeroU16,
    #[serde(alias = "ContainerPort")]
    pub(crate) container_port: std::num::NonZeroU16,
    #[serde(default, alias = "Protocol")]
    pub(crate) protocol: Protocol,
    #[serde(
        default,
        rename = "hostIP",
        alias = "HostIP",
        deserialize_with = "optional_address"
    )]
    pub(crate) host_ip: Option<IpAddr>,
}

fn optional_address<'de, D: serde::Deserializer<'de>>(
    input: D,
) -> Result<Option<IpAddr>, D::Error> {
    let text = Option::<String>::deserialize(input)?.filter(|text| !text.is_empty());
    let parsed = text.map(|text| text.parse().map(|ip: IpAddr| ip.to_canonical()));
    parsed.transpose().map_err(serde::de::Error::custom)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Protocol {
    #[default]
    #[serde(alias = "TCP", alias = "")]
    Tcp,
    #[serde(alias = "UDP")]
    Udp,
    #[serde(alias = "SCTP")]
    Sctp,
}

/// An interface of a sandbox.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Attachment {
    #[serde(rename = "containerID")]
    pub(crate) container_id: String,
    pub(crate) ifname: String,
}

impl Attachment {
    pub(crate) fn from_environment() -> Result<Attachment, Error> {
        let read = |name, is_valid: fn(&str) -> bool| {
            let value = Some(variable(name)?).filter(|value| is_valid(value));
            value.ok_or(Error::Variable(name))
        };
        Ok(Attachment {
            container_id: read("CNI_CONTAINERID", is_identifier)?,
            ifname: read("CNI_IFNAME", is_link_name)?,
        })
    }

    /// The name of its port of the bridge. It follows from the attachment, so that DEL needs
    /// neither the namespace nor a result. The hash is FNV-1a.
    pub(crate) fn port_name(&self) -> String {
        let bytes = self
            .container_id
            .bytes()
            .chain([0])
            .chain(self.ifname.bytes());
        let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        format!("veth{:011x}", (hash ^ hash >> 44) & 0xfff_ffff_ffff)
    }
}

pub(crate) fn variable(name: &'static str) -> Result<String, Error> {
    let value = std::env::var(name).ok().filter(|value| !value.is_empty());
    value.ok_or(Error::Variable(name))
}

fn cni_arg(key: &str) -> Option<String> {
    let args = variable("CNI_ARGS").ok()?;
    let mut pairs = args.split(';').filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(name, value)| *name == key && !value.is_empty())?;
    Some(value.to_owned())
}

fn is_identifier(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

fn is_link_name(text: &str) -> bool {
    (1..=LINK_NAME_BYTES_MAX).contains(&text.len())
        && ![".", ".."].contains(&text)
        && text
            .chars()
            .all(|c| c.is_ascii_graphic() && !"/:%\"\\*".contains(c))
}
