//! Reads the host's DNS resolvers from its `resolv.conf`.

use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The maximum number of resolvers. Further entries are ignored, as in the C library.
const RESOLVERS_MAX: usize = 3;
const DNS_PORT: u16 = 53;

/// The default file.
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The file in which systemd-resolved lists its upstream resolvers.
const SYSTEMD_RESOLV_CONF: &str = "/run/systemd/resolve/resolv.conf";

/// The file with resolvers that pods can reach: `/etc/resolv.conf`, or systemd-resolved's file
/// where the former has only loopback addresses.
pub fn default_resolv_conf_path() -> PathBuf {
    let resolvers = |path: &str| read(Path::new(path));
    choose_file(&resolvers(RESOLV_CONF), &resolvers(SYSTEMD_RESOLV_CONF)).into()
}

fn choose_file(etc_resolvers: &[SocketAddr], systemd_resolvers: &[SocketAddr]) -> &'static str {
    let is_local = |all: &[SocketAddr]| all.iter().all(|a| a.ip().is_loopback());
    if is_local(etc_resolvers) && !is_local(systemd_resolvers) {
        SYSTEMD_RESOLV_CONF
    } else {
        RESOLV_CONF
    }
}

/// The resolvers of a file, whose comments can have any encoding.
fn read(path: &Path) -> Vec<SocketAddr> {
    let bytes = std::fs::read(path).unwrap_or_default();
    parse(&String::from_utf8_lossy(&bytes))
}

/// Parses a `resolv.conf`.
fn parse(text: &str) -> Vec<SocketAddr> {
    let mut found = Vec::new();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        if words.next() != Some("nameserver") {
            continue;
        }
        let address = words.next().and_then(address);
        if let Some(address) = address
            && !address.ip().is_unspecified()
            && !found.contains(&address)
        {
            found.push(address);
        }
    }
    found.truncate(RESOLVERS_MAX);
    found
}

/// Parses an address, possibly a link-local one with its interface, such as `fe80::1%eth0`.
fn address(text: &str) -> Option<SocketAddr> {
    let Some((ip, link)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse::<IpAddr>().ok()?, DNS_PORT));
    };
    let ifindex = || {
        let file = format!("/sys/class/net/{link}/ifindex");
        std::fs::read_to_string(file).ok()?.trim().parse().ok()
    };
    let scope = link.parse().ok().or_else(ifindex)?;
    Some(SocketAddrV6::new(ip.parse().ok()?, DNS_PORT, 0, scope).into())
}

/// A `resolv.conf` and its content.
#[derive(Debug)]
pub(crate) struct ResolvConf {
    path: PathBuf,
    modified: Option<SystemTime>,
    resolvers: Vec<SocketAddr>,
}

impl ResolvConf {
    /// A file that has not been read yet.
    pub(crate) fn new(path: PathBuf) -> ResolvConf {
        ResolvConf {
            path,
            modified: None,
            resolvers: Vec::new(),
        }
    }

    /// The resolvers in the file, which is read again only when it has changed. Without a file
    /// there are none.
    pub(crate) fn resolvers(&mut self) -> &[SocketAddr] {
        let metadata = std::fs::metadata(&self.path);
        let modified = metadata.and_then(|m| m.modified()).ok();
        if modified.is_none() || modified != self.modified {
            self.modified = modified;
            self.resolvers = read(&self.path);
        }
        &self.resolvers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolvers_are_read() {
        let text = "# comment\nsearch a b\nnameserver 192.0.2.1 # x\nnameserver fe80::1%lo\nnameserver fe80::1%none\n\
                    nameserver bad\nnameserver 192.0.2.1\nnameserver 0.0.0.0\nnameserver 192.0.2.2\nnameserver 192.0.2.3\n";
        let want = ["192.0.2.1:53", "[fe80::1%1]:53", "192.0.2.2:53"];
        assert_eq!(parse(text), want.map(|a| a.parse().expect("valid")));
    }

    #[test]
    fn a_loopback_stub_is_skipped_if_there_are_other_resolvers() {
        let stub = [SocketAddr::from(([127, 0, 0, 53], 53))];
        let real = [SocketAddr::from(([192, 0, 2, 1], 53))];
        for (etc_resolvers, systemd_resolvers, expected) in [
            (&stub[..], &real[..], SYSTEMD_RESOLV_CONF),
            (&[], &real, SYSTEMD_RESOLV_CONF),
            (&stub, &[], RESOLV_CONF),
            (&real, &real, RESOLV_CONF),
        ] {
            assert_eq!(choose_file(etc_resolvers, systemd_resolvers), expected);
        }
    }

    #[test]
    fn a_changed_file_is_read_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("resolv.conf");
        let mut file = ResolvConf::new(path.clone());
        assert!(file.resolvers().is_empty());
        std::fs::write(&path, "nameserver 192.0.2.1\n").expect("writable");
        assert_eq!(file.resolvers().len(), 1);
        std::fs::remove_file(&path).expect("the file exists");
        assert!(file.resolvers().is_empty());
    }

    #[test]
    fn a_comment_in_another_encoding_hides_no_resolver() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("resolv.conf");
        std::fs::write(&path, b"# Z\xfcrich\nnameserver 192.0.2.1\n").expect("writable");
        assert_eq!(ResolvConf::new(path).resolvers().len(), 1);
    }
}
