//! Decides whether VXLAN, which neither encrypts nor authenticates, may connect two sites. No I/O.

/// The annotation with a node's [`SitePolicy`].
pub(crate) const SITE_POLICY_ANNOTATION: &str = "kontiki.dev/unencrypted-sites";

/// What a node does about VXLAN to other sites. Two nodes use it only if neither refuses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SitePolicy {
    #[default]
    Refused,
    /// By the setting `network.unencryptedSites`.
    Allowed,
    /// The node used it before it was refused by default. That lasts while it has such a peer.
    Inherited,
}

impl SitePolicy {
    pub(crate) fn name(self) -> &'static str {
        match self {
            SitePolicy::Refused => "refused",
            SitePolicy::Allowed => "allowed",
            SitePolicy::Inherited => "inherited",
        }
    }

    /// The policy that a Node publishes. `has_network` is whether it has published a mode.
    pub(crate) fn published(annotation: Option<&str>, has_network: bool) -> SitePolicy {
        match annotation {
            Some("allowed") => SitePolicy::Allowed,
            Some("inherited") => SitePolicy::Inherited,
            None if has_network => SitePolicy::Inherited,
            _ => SitePolicy::Refused,
        }
    }

    /// The policy of this node, given the setting and what it has published.
    pub(crate) fn own(is_allowed: bool, published: SitePolicy) -> SitePolicy {
        match published {
            _ if is_allowed => SitePolicy::Allowed,
            SitePolicy::Inherited => SitePolicy::Inherited,
            SitePolicy::Refused | SitePolicy::Allowed => SitePolicy::Refused,
        }
    }
}
