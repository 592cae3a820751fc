//! Decides which namespaces may serve a hostname. No I/O.
//!
//! Requests carry the cookies and passwords of their hostname, whichever path they have. So the
//! namespace that has had the hostname longest owns it, and others need its consent.

use std::collections::BTreeSet;

use kontiki_api::host_claims::{SHARE_HOSTS_ANNOTATION, list_items};

use crate::problem::Problem;

/// The reason of the Event about a hostname that an object may not serve.
pub const NOT_OWNER_REASON: &str = "HostOwnedByOtherNamespace";

/// The claim of an Ingress, a listener or a route on a hostname.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostClaim<'a> {
    /// When the object got the hostname, as RFC 3339 in UTC.
    pub since: &'a str,
    /// The namespace of the object; for a route that of its Gateway.
    pub namespace: &'a str,
    /// The other namespaces that may use the hostname, separated by commas.
    pub shared_with: &'a str,
}

/// The namespaces that may serve a hostname.
#[derive(Debug, Default)]
pub struct HostOwners {
    hostname: String,
    /// `None` if every namespace may.
    allowed: Option<BTreeSet<String>>,
}

impl HostOwners {
    /// The namespace of the oldest claim, and those that its claims name. The empty hostname, which
    /// stands for all, has no owner.
    pub fn of(hostname: &str, claims: &[HostClaim<'_>]) -> HostOwners {
        let oldest = claims.iter().min().filter(|_| !hostname.is_empty());
        let allowed = oldest.map(|oldest| {
            let own = claims.iter().filter(|c| c.namespace == oldest.namespace);
            let names = own.flat_map(|claim| list_items(claim.shared_with));
            names
                .chain([oldest.namespace])
                .map(str::to_owned)
                .collect::<BTreeSet<_>>()
        });
        HostOwners {
            hostname: hostname.to_owned(),
            allowed: allowed.filter(|names| !names.contains("*")),
        }
    }

    /// Whether the namespace may serve the hostname.
    pub fn allows(&self, namespace: &str) -> bool {
        self.allowed
            .as_ref()
            .is_none_or(|names| names.contains(namespace))
    }

    /// The report for an object that may not serve the hostname. It does not reveal the owner.
    pub fn problem(&self, namespace: &str) -> Problem {
        let message = format!(
            "host {:?} is not served: another namespace had it first. That one can share it with the annotation {SHARE_HOSTS_ANNOTATION}={namespace} on its Ingress or Gateway",
            self.hostname
        );
        Problem::new(NOT_OWNER_REASON, message)
    }
}
