//! Validates the parts of a machine config that types cannot express: formats of names, conflicting
//! fields, and fields that a role requires.

use std::collections::BTreeSet;
use std::path::{Component, Path};

use kontiki_api::{names, node_labels};

use super::document::{
    ClusterConfig, DisksConfig, FileConfig, InitConfig, KeyPair, LinkConfig, MachineConfig,
    MachineRole, ProxyConfig,
};
use crate::field_error::{FieldErrors, field_path};
use crate::forms::{self, host_of, is_host, is_pem};
use crate::secret::SecretString;
use crate::sections::{Cloud, CloudSettings, NodeSettings};

/// The start of the kernel arguments with which a machine can be configured.
pub const KERNEL_ARGUMENT_PREFIX: &str = "kontiki.";
/// The number of hex digits in a CA pin, which is the SHA-256 hash of the CA's public key.
const PIN_DIGITS: usize = 64;
/// Valid MTUs; IPv4 needs at least 576.
const MTU_BYTES: std::ops::RangeInclusive<u32> = 576..=65_535;
const VLAN_IDS: std::ops::RangeInclusive<u16> = 1..=4094;
/// Writable directories; the rest of the file system is read-only.
const WRITABLE_DIRS: [&str; 4] = ["/etc/cni/net.d", "/opt/cni/bin", "/run", "/var"];
/// Directories that Kontiki manages itself.
const RESERVED_DIRS: [&str; 3] = ["/etc/kontiki", "/run/kontiki", "/var/lib/kontiki"];

impl FieldErrors {
    /// Adds errors for an invalid certificate or key.
    fn check_key_pair(&mut self, path: &str, certificate: &str, key: &SecretString) {
        self.check_certificate(field_path(path, "certificate"), certificate);
        if !is_pem(key.expose(), "PRIVATE KEY") {
            self.add(
                field_path(path, "key"),
                "not a private key; paste the text of a PEM file (PKCS #8)",
            );
        }
    }

    fn check_certificate(&mut self, path: impl std::fmt::Display, certificate: &str) {
        if let Err(why) = forms::certificate(certificate) {
            self.add(path, why);
        }
    }

    /// Adds the first message of an upstream name check, if there is one.
    fn add_first_message(&mut self, path: &str, value: &str, messages: &[String]) {
        if let Some(e) = messages.first() {
            self.add(path, format!("{value:?} is not valid: {e}"));
        }
    }
}

/// All errors of a document whose types are valid.
pub(super) fn validate(config: &MachineConfig) -> FieldErrors {
    let mut errors = FieldErrors::default();
    validate_cluster(config, &mut errors);
    validate_settings(config, &mut errors);
    validate_network(config, &mut errors);
    validate_disks(&config.disks, &mut errors);
    for (name, r) in &config.registries {
        r.check(name, &mut errors);
        if r.credentials_secret.is_some() {
            errors.add(
                field_path("registries", name) + ".credentialsSecret",
                "only the ClusterConfig can name a Secret; use `username` and `password`",
            );
        }
    }
    for (i, server) in config.time.servers.iter().enumerate() {
        if !is_host(server) {
            errors.add(
                format!("time.servers[{i}]"),
                format!("{server:?} is not the name or the address of a server"),
            );
        }
    }
    for (i, argument) in config.kernel.arguments.iter().enumerate() {
        if argument.is_empty() || argument.contains(char::is_whitespace) {
            errors.add(
                format!("kernel.arguments[{i}]"),
                format!("{argument:?} is not a single argument; use one list item for each"),
            );
        } else if argument.starts_with(KERNEL_ARGUMENT_PREFIX) {
            errors.add(
                format!("kernel.arguments[{i}]"),
                "arguments of Kontiki are not allowed here, because every pod can read them; use the other fields of this document",
            );
        }
    }
    for name in config.kernel.sysctls.keys() {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-/".contains(c);
        if !name.contains(['.', '/']) || !name.chars().all(is_plain) || name.contains("..") {
            errors.add(
                field_path("kernel.sysctls", name),
                "not a kernel setting; write it as vm.max_map_count",
            );
        }
    }
    validate_files(&config.files, &mut errors);
    for (name, manifests) in &config.addons {
        let path = field_path("addons", name);
        errors.add_first_message(&path, name, &names::dns1123_label_errors(name));
        if !config.role.is_master() {
            errors.add(path, "only masters apply addons");
        } else if let Some(error) =
            kontiki_schema::yaml::parse_documents(manifests).find_map(Result::err)
        {
            errors.add(path, format!("not YAML: {error}"));
        }
    }
    if let Some(api) = &config.machine_api {
        errors.check_certificate("machineAPI.ca", &api.ca);
        errors.check_key_pair("machineAPI", &api.certificate, &api.key);
    }
    errors
}

fn validate_disks(disks: &DisksConfig, errors: &mut FieldErrors) {
    let mut all = vec![
        ("disks.state".to_owned(), disks.state.as_ref()),
        (
            "disks.localVolumes".to_owned(),
            disks.local_volumes.as_ref(),
        ),
    ];
    for (name, disk) in &disks.mounts {
        let path = field_path("disks.mounts", name);
        errors.add_first_message(&path, name, &names::dns1123_label_errors(name));
        all.push((path, Some(disk)));
    }
    let mut seen = BTreeSet::new();
    for (path, disk) in all {
        let Some(disk) = disk else { continue };
        if !disk.starts_with("/dev") {
            errors.add(
                path,
                format!("{disk:?} is not a disk; write it as /dev/vdb"),
            );
        } else if !seen.insert(disk) {
            errors.add(path, format!("{disk:?} has another use already"));
        }
    }
    let initiator = disks.iscsi.as_ref().and_then(|i| i.initiator_name.as_ref());
    let is_plain = |c: char| c.is_ascii_alphanumeric() || ".-:".contains(c);
    if initiator.is_some_and(|name| !name.contains('.') || !name.chars().all(is_plain)) {
        errors.add(
            "disks.iscsi.initiatorName",
            "not an iSCSI name; write it as iqn.2026-01.com.example:worker-1",
        );
    }
}

fn validate_cluster(config: &MachineConfig, errors: &mut FieldErrors) {
    let (role, cluster) = (config.role, &config.cluster);
    for (i, endpoint) in cluster.endpoints.iter().enumerate() {
        if host_of(endpoint).is_none() {
            errors.add(
                format!("cluster.endpoints[{i}]"),
                format!("{endpoint:?} is not the address of a master; write it as HOST:6443"),
            );
        }
    }
    if let Some(pin) = &cluster.ca_pin {
        let digits = pin.strip_prefix("sha256:").unwrap_or_default();
        if digits.len() != PIN_DIGITS || !digits.bytes().all(|b| b.is_ascii_hexdigit()) {
            errors.add(
                "cluster.caPin",
                format!("{pin:?} is not a pin; write it as sha256: and {PIN_DIGITS} hex digits"),
            );
        }
    }
    if let Some(t) = &cluster.token {
        validate_token("cluster.token", t, errors);
    }
    let Some(init) = &cluster.init else {
        validate_join(config, errors);
        return;
    };
    if role == MachineRole::Worker {
        errors.add(
            "cluster.init",
            "a worker cannot bootstrap a cluster; remove this field, or change the role",
        );
    }
    if cluster.token.is_some() {
        errors.add(
            "cluster.token",
            "a machine that bootstraps a cluster has `cluster.init.masterToken` instead; remove this field",
        );
    }
    validate_bootstrap(cluster, init, errors);
}

/// Checks the fields that a machine needs to join a cluster.
fn validate_join(config: &MachineConfig, errors: &mut FieldErrors) {
    let (role, cluster) = (config.role, &config.cluster);
    if config.joins_as_instance() && config.settings.get(NodeSettings::name).is_some() {
        errors.add(
            NodeSettings::name,
            "a worker without `cluster.token` has the name of its instance; remove this field",
        );
    }
    let command = if role.is_master() {
        "`kontiki token create --role server --print-join-command` on a master"
    } else {
        "`kontiki token create --print-join-command` on a master"
    };
    let alternative = if role.is_master() {
        "; to bootstrap a cluster of this machine alone, set `cluster.init: {}`"
    } else {
        ""
    };
    for (name, is_missing, description) in [
        (
            "endpoints",
            cluster.endpoints.is_empty(),
            "the addresses of the masters as HOST:6443",
        ),
        (
            "token",
            cluster.token.is_none() && !config.joins_as_instance(),
            "the token with which the machine joins",
        ),
        (
            "caPin",
            cluster.ca_pin.is_none(),
            "the pin of the cluster's CA",
        ),
    ] {
        if is_missing {
            errors.add(
                format!("cluster.{name}"),
                format!("required: {description}; {command} prints it{alternative}"),
            );
        }
    }
}

fn validate_bootstrap(cluster: &ClusterConfig, init: &InitConfig, errors: &mut FieldErrors) {
    if let Some(KeyPair { certificate, key }) = &init.ca {
        errors.check_key_pair("cluster.init.ca", certificate, key);
    } else if cluster.ca_pin.is_some() {
        errors.add(
            "cluster.caPin",
            "a new cluster has no CA yet; set `cluster.init.ca`, or remove the pin",
        );
    }
    for (name, t) in [
        ("masterToken", &init.master_token),
        ("workerToken", &init.worker_token),
    ] {
        if let Some(t) = t {
            validate_token(&format!("cluster.init.{name}"), t, errors);
        }
    }
    let id = |t: &Option<SecretString>| {
        let id = t.as_ref().and_then(|t| t.expose().split('.').next());
        id.map(str::to_owned)
    };
    if init.master_token.is_some() && id(&init.master_token) == id(&init.worker_token) {
        errors.add(
            "cluster.init.workerToken",
            "its first six characters equal those of `masterToken`; use another token",
        );
    }
}

fn validate_token(path: &str, value: &SecretString, errors: &mut FieldErrors) {
    if let Err(why) = forms::token(value.expose()) {
        errors.add(path, why);
    }
}

fn validate_settings(config: &MachineConfig, errors: &mut FieldErrors) {
    for (setting, _) in config.settings.iter().filter(|(s, _)| s.is_set_by_image) {
        errors.add(setting, "the node image sets this itself; remove it");
    }
    let (cloud, identity) = (CloudSettings::name, CloudSettings::worker_identity);
    let has_identities = config
        .settings
        .get_or_default(cloud)
        .is_some_and(Cloud::has_identities);
    if config.settings.value(&identity).is_some() && !has_identities {
        errors.add(identity, format!("needs aws or google in {cloud}"));
    }
    crate::check::check_labels(&config.settings, errors);
    let labels = config.settings.get_or_default(NodeSettings::labels);
    for key in labels.keys().filter(|k| !node_labels::kubelet_may_set(k)) {
        errors.add(
            field_path(&NodeSettings::labels.to_string(), key),
            "a node may not set this label on itself; use `kubectl label node`",
        );
    }
}

fn validate_network(config: &MachineConfig, errors: &mut FieldErrors) {
    let mut seen = BTreeSet::new();
    for (i, l) in config.network.links.iter().enumerate() {
        let path = format!("network.links[{i}]");
        validate_link(&path, l, errors);
        validate_virtual_link(&path, l, &config.network.links, errors);
        let name = l.name.as_ref().or(l.mac.as_ref());
        if let Some(name) = name
            && !seen.insert(name.to_lowercase())
        {
            errors.add(path, format!("duplicate link {name}; merge the list items"));
        }
    }
    if let Some(proxy) = &config.network.proxy {
        validate_proxy(proxy, errors);
    }
    for (i, domain) in config.network.search_domains.iter().enumerate() {
        let path = format!("network.searchDomains[{i}]");
        errors.add_first_message(&path, domain, &names::dns1123_subdomain_errors(domain));
    }
}

fn validate_proxy(proxy: &ProxyConfig, errors: &mut FieldErrors) {
    let url = proxy.url.trim_end_matches('/').split_once("://");
    let is_valid = url.is_some_and(|(scheme, rest)| {
        ["http", "https"].contains(&scheme) && (host_of(rest).is_some() || is_host(rest))
    });
    if !is_valid {
        errors.add(
            "network.proxy.url",
            "not the URL of a proxy; write it as http://proxy.example.com:3128, with the login in `username` and `password`",
        );
    }
    if proxy.username.is_some() != proxy.password.is_some() {
        errors.add(
            "network.proxy",
            "user name and password must be set together",
        );
    }
}

/// Checks a bond or a VLAN, and the use that these make of a link.
fn validate_virtual_link(
    path: &str,
    link: &LinkConfig,
    all: &[LinkConfig],
    errors: &mut FieldErrors,
) {
    let is_this = |selector: &String| {
        let mut own = link.name.iter().chain(&link.mac);
        own.any(|own| own.eq_ignore_ascii_case(selector))
    };
    let carries_vlan = all.iter().flat_map(|l| &l.vlan).any(|v| is_this(&v.link));
    if link.dhcp == Some(false) && link.addresses.is_empty() && !carries_vlan {
        errors.add(
            format!("{path}.addresses"),
            "required without `dhcp`: an address such as 192.0.2.10/24",
        );
    }
    let mut members = all.iter().flat_map(|l| &l.bond).flat_map(|b| &b.members);
    if members.any(is_this) {
        errors.add(
            path,
            "a member of a bond has no settings; move them to the bond",
        );
    }
    if link.bond.is_some() && link.vlan.is_some() {
        errors.add(
            path,
            "a link is a `bond` or a `vlan`; use one list item for each",
        );
    } else if (link.bond.is_some() || link.vlan.is_some()) && link.mac.is_some() {
        errors.add(format!("{path}.mac"), "a new link has a `name` instead");
    }
    if link.bond.as_ref().is_some_and(|b| b.members.is_empty()) {
        errors.add(
            format!("{path}.bond.members"),
            "required: at least one card",
        );
    }
    if link
        .vlan
        .as_ref()
        .is_some_and(|v| !VLAN_IDS.contains(&v.id))
    {
        errors.add(format!("{path}.vlan.id"), "not between 1 and 4094");
    }
}

fn validate_link(path: &str, link: &LinkConfig, errors: &mut FieldErrors) {
    match (&link.name, &link.mac) {
        (None, None) => errors.add(path, "required: the `name` or the `mac` of the link"),
        (Some(_), Some(_)) => errors.add(
            path,
            "a link is selected by its `name` or its `mac`; remove one of them",
        ),
        (Some(name), None) => {
            if let Err(why) = forms::link_name(name) {
                errors.add(format!("{path}.name"), why);
            }
        }
        (None, Some(mac)) if !is_mac(mac) => errors.add(
            format!("{path}.mac"),
            format!("{mac:?} is not a MAC address; write it as 52:54:00:12:34:56"),
        ),
        _ => {}
    }
    if let Some(mtu) = link.mtu
        && !MTU_BYTES.contains(&mtu)
    {
        let (least, most) = MTU_BYTES.into_inner();
        errors.add(
            format!("{path}.mtu"),
            format!("{mtu} is not between {least} and {most}"),
        );
    }
    for (i, route) in link.routes.iter().enumerate() {
        // The addresses of a DHCP lease are not known here.
        if !link.uses_dhcp() && !link.addresses.iter().any(|a| a.contains(&route.via)) {
            errors.add(
                format!("{path}.routes[{i}].via"),
                format!(
                    "{} is not in the network of any address of the link",
                    route.via
                ),
            );
        }
    }
}

fn validate_files(files: &[FileConfig], errors: &mut FieldErrors) {
    let mut seen = BTreeSet::new();
    for (i, file) in files.iter().enumerate() {
        let (path, file_path) = (format!("files[{i}].path"), file.path.display());
        let below = |dirs: &[&str]| dirs.iter().any(|d| file.path.starts_with(d));
        if !is_normalized(&file.path) || !below(&WRITABLE_DIRS) {
            errors.add(
                path,
                format!(
                    "{file_path} is not writable; use a path below {}",
                    WRITABLE_DIRS.join(", ")
                ),
            );
        } else if below(&RESERVED_DIRS) {
            errors.add(
                path,
                format!("{file_path} is managed by Kontiki; use the other fields of this document"),
            );
        } else if !seen.insert(&file.path) {
            errors.add(path, format!("duplicate path {file_path}"));
        }
    }
}

fn is_mac(text: &str) -> bool {
    let parts: Vec<&str> = text.split(':').collect();
    let hex = |p: &&str| p.len() == 2 && p.bytes().all(|b| b.is_ascii_hexdigit());
    parts.len() == 6 && parts.iter().all(hex)
}

/// Whether the path is absolute and has no `.` and `..` components.
fn is_normalized(path: &Path) -> bool {
    path.is_absolute()
        && path
            .components()
            .all(|c| matches!(c, Component::RootDir | Component::Normal(_)))
}
