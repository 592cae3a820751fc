//! The objects that earlier masters have written themselves.

/// The CAs of the front proxy in the ConfigMap `extension-apiserver-authentication`, as PEM. The
/// first masters put the cluster's CA there, whose clients could then speak for any user.
pub fn front_proxy_cas(mut stored: Vec<String>, cluster_cas: &[String]) -> Vec<String> {
    stored.retain(|certificate| !cluster_cas.contains(certificate));
    stored
}
