//! The defaults that depend on the host or on other settings.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use ipnet::IpNet;
use kontiki_base::{DualStack, HasIpFamily, IpFamily, ip};
use kontiki_json::Map;

use crate::field_error::FieldErrors;
use crate::sections::*;
use crate::setting::Key;
use crate::settings::Settings;
use crate::value::SettingValue;

/// The default ranges in IPv6. The settings have those in IPv4.
const SERVICE_RANGE_V6: &str = "fd00:10:96::/112";
const POD_RANGE_V6: &str = "fd00:10:244::/56";

/// The properties of a host that serve as defaults.
#[derive(Clone, Debug, Default)]
pub struct HostFacts {
    /// The host name; `None` if it is not valid UTF-8.
    pub name: Option<String>,
    /// For each family the source address of the default route, else the first address that is not
    /// loopback or link-local.
    pub addresses: Vec<IpAddr>,
    /// All addresses that are not loopback or link-local, with their prefix lengths.
    pub networks: Vec<IpNet>,
    /// The directory in which CNI plugins are installed.
    pub cni_bin_dir: Option<PathBuf>,
    /// The containerd of the release.
    pub containerd: Option<PathBuf>,
    /// The file with resolvers that pods can reach.
    pub resolv_conf: Option<PathBuf>,
}

impl HostFacts {
    /// A host that stands for any, in checks without one. No range and no machine has its
    /// addresses.
    pub fn any() -> HostFacts {
        HostFacts {
            name: Some("any".into()),
            addresses: vec![[240, 0, 0, 1].into(), [0x100, 0, 0, 0, 0, 0, 0, 1].into()],
            ..HostFacts::default()
        }
    }

    /// With the addresses of [`HostFacts::any`] if this host has none.
    pub fn or_any_address(mut self) -> HostFacts {
        if self.addresses.is_empty() {
            self.addresses = HostFacts::any().addresses;
        }
        self
    }

    /// A host for tests, named `Raft-1` and with the address 192.0.2.1.
    pub fn fake() -> HostFacts {
        HostFacts {
            name: Some("Raft-1".to_owned()),
            addresses: vec![[192, 0, 2, 1].into()],
            cni_bin_dir: Some("/usr/lib/cni".into()),
            ..HostFacts::default()
        }
    }

    /// Whether a link of the host has this address.
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.networks.iter().any(|net| net.addr() == address)
    }
}

/// Sets a setting that is not set, and returns its value.
fn fill<T: SettingValue>(values: &mut Settings, key: Key<T>, default: T) -> T {
    let value = values.get(key).unwrap_or(default);
    values.set(key, &value);
    value
}

/// Adds the computed defaults to valid values.
///
/// # Errors
/// The host lacks a name or an address.
pub(crate) fn compute(values: &mut Settings, host: &HostFacts) -> Result<(), FieldErrors> {
    // The families come from the ranges, else from the node's addresses, else from the host.
    let given_ips = values.get(NodeSettings::ip);
    let ranges = values.get(NetworkSettings::service_cidr);
    let ranges = ranges.or_else(|| values.get(NetworkSettings::pod_cidr));
    let host_family = host.addresses.iter().map(IpAddr::family).min();
    let families = (ranges.map(DualStack::families))
        .or(given_ips.map(DualStack::families))
        .unwrap_or_else(|| host_family.unwrap_or_default().into());
    let mut fill_ranges = |key: Key<DualStack<IpNet>>, v6: &str| {
        let default = |family| match family {
            IpFamily::V4 => key.read(&Map::new()).expect("a range").primary(),
            IpFamily::V6 => v6.parse().expect("a range"),
        };
        fill(values, key, families.map(default))
    };
    let services = fill_ranges(NetworkSettings::service_cidr, SERVICE_RANGE_V6).primary();
    fill_ranges(NetworkSettings::pod_cidr, POD_RANGE_V6);
    // As in kubeadm.
    fill(
        values,
        NetworkSettings::dns_address,
        ip::nth_address(services, 10),
    );

    let node_ips = node_ips(families, given_ips, host)?;
    values.set(NodeSettings::ip, &node_ips);
    let advertised = fill(values, ApiSettings::advertise_address, node_ips.primary());
    fill(values, StoreSettings::peer_address, advertised);
    // A socket on `::` accepts IPv4, too.
    let widest = node_ips.families().get(IpFamily::V6).unwrap_or_default();
    fill(values, NodeSettings::bind_address, widest.unspecified());
    let port = values
        .get_or_default(ProxySettings::healthz_bind_address)
        .port();
    let healthz = SocketAddr::new(widest.unspecified(), port);
    fill(values, ProxySettings::healthz_bind_address, healthz);
    values.set(ApiSettings::virtual_ip, &values.virtual_ip());

    let name = values.get(NodeSettings::name).or_else(|| host.name.clone());
    let missing = || FieldErrors::at(NodeSettings::name, "required: the host name is not UTF-8");
    values.set(
        NodeSettings::name,
        &name.ok_or_else(missing)?.to_lowercase(),
    );

    // The URL in the cluster's domain stays accepted, so that running pods keep their access when
    // the cluster gets a public one.
    let domain = values.get_or_default(NetworkSettings::domain);
    let in_cluster = format!("https://kubernetes.default.svc.{domain}");
    let mut issuers = values.get_or_default(AuthenticationSettings::service_account_issuers);
    if !issuers.contains(&in_cluster) {
        issuers.push(in_cluster);
    }
    values.set(AuthenticationSettings::service_account_issuers, &issuers);

    let high = values.get_or_default(KubeletSettings::image_gc_high_threshold_percent);
    let low = values.get_or_default(KubeletSettings::image_gc_low_threshold_percent);
    fill(
        values,
        KubeletSettings::image_gc_low_threshold_percent,
        low.min(high),
    );
    compute_paths(values, host);
    Ok(())
}

fn compute_paths(values: &mut Settings, host: &HostFacts) {
    let snapshots = values.get_or_default(Config::data_dir).join("snapshots");
    fill(
        values,
        BackupSettings::destination,
        snapshots.to_string_lossy().into_owned(),
    );
    let static_pods = values
        .get_or_default(Config::config_dir)
        .join("static-pods");
    fill(values, KubeletSettings::static_pod_path, Some(static_pods));
    fill(values, RuntimeSettings::containerd, host.containerd.clone());
    if let Some(file) = &host.resolv_conf {
        fill(values, KubeletSettings::resolv_conf, file.clone());
    }
    // A second node on the host leaves the standard directory to the first.
    let run_dir = values.get_or_default(Config::run_dir);
    let is_second = run_dir != Settings::default().get_or_default(Config::run_dir);
    if let Some(dir) = host.cni_bin_dir.as_ref().filter(|_| is_second)
        && values.get_or_default(NetworkSettings::cni) == Cni::Kontiki
    {
        fill(values, RuntimeSettings::cni_bin_dir, dir.clone());
    }
}

/// Returns a node address for each family of the cluster, primary first. A given address of another
/// family is kept as the second.
fn node_ips(
    families: DualStack<IpFamily>,
    given: Option<DualStack<IpAddr>>,
    host: &HostFacts,
) -> Result<DualStack<IpAddr>, FieldErrors> {
    let find = |family: IpFamily| {
        let mut candidates = (given.into_iter().flatten()).chain(host.addresses.iter().copied());
        let missing = || format!("required: no {family} address was found for this node");
        let found = candidates.find(|address| address.family() == family);
        found.ok_or_else(|| FieldErrors::at(NodeSettings::ip, missing()))
    };
    let primary = find(families.primary())?;
    let secondary = families.secondary().map(find).transpose()?;
    let other = given.and_then(|ips| ips.get(primary.family().other()));
    Ok(DualStack::new(primary, secondary.or(other)))
}
