//! The values of CEL's opaque types, which Kubernetes' libraries define: URL, quantity, IP, CIDR,
//! semver and format.

pub(crate) mod format;
pub(crate) mod net;
pub(crate) mod semver;

use kontiki_api::Quantity;
use kontiki_api::go_url::Url;

/// A value of a type of Kubernetes' libraries.
#[derive(Debug, PartialEq)]
pub enum Opaque {
    /// A URL.
    Url(Url),
    /// A quantity of a resource.
    Quantity(Quantity),
    /// An IP address.
    Ip(std::net::IpAddr),
    /// An address with the length of a prefix.
    Cidr(net::Cidr),
    /// A semantic version.
    Semver(semver::Version),
    /// A named format of text.
    Format(format::NamedFormat),
}

impl Opaque {
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Opaque::Url(_) => "kubernetes.URL",
            Opaque::Quantity(_) => "kubernetes.Quantity",
            Opaque::Ip(_) => "net.IP",
            Opaque::Cidr(_) => "net.CIDR",
            Opaque::Semver(_) => "kubernetes.Semver",
            Opaque::Format(_) => "kubernetes.NamedFormat",
        }
    }

    /// The length of the text in the value.
    pub(crate) fn text_len(&self) -> usize {
        match self {
            Opaque::Url(url) => {
                let parts = [&url.scheme, &url.host, &url.path, &url.query, &url.fragment];
                parts.into_iter().chain(&url.user).map(String::len).sum()
            }
            Opaque::Semver(version) => version.0.pre.len() + version.0.build.len(),
            _ => 0,
        }
    }

    /// The size that costs are based on.
    pub(crate) fn size(&self) -> u64 {
        match self {
            Opaque::Ip(ip) => u64::from(net::address_bits(*ip) / 8),
            Opaque::Cidr(cidr) => u64::from(cidr.prefix_length).div_ceil(8),
            _ => 1,
        }
    }
}
