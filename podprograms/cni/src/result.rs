//! The result of ADD.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::Deserialize;
use serde_json::{Value, json};

/// An entry of `ips`.
pub(crate) fn ip(
    version: &str,
    address: IpNet,
    gateway: Option<IpAddr>,
    interface: usize,
) -> Value {
    let mut entry = json!({"address": address, "interface": interface});
    if let Some(gateway) = gateway {
        entry["gateway"] = json!(gateway);
    }
    if version.starts_with("0.") {
        entry["version"] = json!(if address.addr().is_ipv4() { "4" } else { "6" });
    }
    entry
}

/// The fields of `prevResult` that the plugin reads.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct PreviousResult {
    pub(crate) interfaces: Vec<Interface>,
    pub(crate) ips: Vec<Ip>,
}

#[derive(Deserialize)]
pub(crate) struct Interface {
    pub(crate) name: String,
    #[serde(default)]
    sandbox: String,
}

#[derive(Deserialize)]
pub(crate) struct Ip {
    pub(crate) address: IpNet,
    pub(crate) interface: Option<usize>,
}

impl PreviousResult {
    /// The position of an interface of the pod.
    pub(crate) fn position(&self, ifname: &str) -> Option<usize> {
        let mut all = self.interfaces.iter();
        all.position(|interface| interface.name == ifname && !interface.sandbox.is_empty())
    }
}
