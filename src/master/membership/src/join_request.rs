//! The request with which a machine joins as a master, the response with the cluster's keys, and
//! the checks of the request. No I/O.

use std::net::SocketAddr;

use kontiki_api::{ApiError, Reason};
use kontiki_config::Settings;
use kontiki_json::Value;
use kontiki_raft::MemberStatus;
use serde::{Deserialize, Serialize};

use crate::settings::ClusterSettings;

/// The maximum skew between masters, in minor versions.
const SKEW_MINORS_MAX: u64 = 1;
/// The `Retry-After` for a machine that replaces a master which has just stopped but is still
/// considered healthy.
const REPLACE_RETRY_SECONDS: u32 = 1;

/// The body of a request to join as a master.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinRequest {
    /// The node name of the machine.
    pub name: String,
    /// The machine's version, as `kontiki version` prints it.
    pub version: String,
    /// The machine's address for Raft peers, as `IP:PORT`.
    pub peer_address: String,
    /// The pin of the machine's key for Raft peers.
    pub peer_key_pin: String,
    /// The machine's member id, if an interrupted join has left one on its disk.
    #[serde(default)]
    pub node_id: Option<String>,
    /// The cluster settings that the machine's options set explicitly.
    #[serde(default)]
    pub settings: Settings,
    /// Always [`FEATURES`].
    #[serde(default)]
    pub features: Vec<String>,
}

/// Masters of 0.2 refuse a request without these. Later ones go by the cluster version alone.
pub const FEATURES: [&str; 3] = [
    "encryptedSecrets",
    "serviceAccountKeys",
    "rsaServiceAccountKeys",
];

/// The response to an accepted join request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinResponse {
    /// The cluster's id.
    pub cluster_id: String,
    /// The keys that all masters share, as [`kontiki_pki::ClusterKeys`] writes them.
    pub keys: Value,
    /// The Raft peer addresses of the masters, in the order in which the machine contacts them to
    /// become a member.
    pub seeds: Vec<String>,
    /// The settings of the cluster.
    pub settings: ClusterSettings,
}

/// The id of a member as operators see it: 16 hexadecimal digits.
pub fn format_member_id(id: u64) -> String {
    format!("{id:016x}")
}

/// Checks a request, and returns the peer addresses of the masters that the machine can contact.
///
/// # Errors
/// The machine may not join; the message has the remedy.
pub fn check_and_list_peer_addresses(
    request: &JoinRequest,
    members: &[MemberStatus],
    settings: &ClusterSettings,
    version: &str,
) -> Result<Vec<String>, ApiError> {
    if let Some(error) = kontiki_api::names::dns1123_subdomain_errors(&request.name).first() {
        return Err(ApiError::bad_request(format!(
            "the name {:?} is not valid: {error}",
            request.name
        )));
    }
    if request.peer_address.parse::<SocketAddr>().is_err() {
        let message = format!("the peer address {:?} is not IP:PORT", request.peer_address);
        return Err(ApiError::bad_request(message));
    }
    if !is_supported_skew(&request.version, version) {
        return Err(ApiError::bad_request(format!(
            "{} cannot join: it runs {}, and this master {version}; masters may be one minor version apart, so run the version of \
             the cluster and update afterwards",
            request.name, request.version
        )));
    }
    let hash = request.peer_key_pin.strip_prefix("sha256:");
    if !hash.is_some_and(|hash| hash.len() == 64 && hash.bytes().all(|b| b.is_ascii_hexdigit())) {
        return Err(ApiError::bad_request(format!(
            "{} cannot join: the pin of its key for peers is not sha256:HEX",
            request.name
        )));
    }
    let conflicts = settings.conflicts(&request.settings);
    if !conflicts.is_empty() {
        return Err(ApiError::bad_request(format!(
            "{} asks for settings that this cluster does not have: {}; omit these options",
            request.name,
            conflicts.join("; ")
        )));
    }
    let is_same_machine = |member: &MemberStatus| {
        request.node_id.as_deref() == Some(format_member_id(member.id).as_str())
    };
    for member in members
        .iter()
        .filter(|member| member.healthy && !is_same_machine(member))
    {
        let (name, address) = (&member.member.name, &member.member.address);
        let (same_name, same_address) = (*name == request.name, *address == request.peer_address);
        if !same_name && !same_address {
            continue;
        }
        let id = format_member_id(member.id);
        let mut error = ApiError::new(
            Reason::Conflict,
            format!(
                "{} at {} cannot join: a master {name} at {address} ({id}) is a running member; choose another {}, or stop that one \
                 and remove it with `kontiki members remove {id}`",
                request.name,
                request.peer_address,
                if same_name {
                    "--node-name"
                } else {
                    "--store-peer-address"
                },
            ),
        );
        if same_name && same_address {
            // The machine listens at this address itself, so the old master has stopped and is
            // about to be detected as unhealthy.
            error.0.retry_after_seconds = REPLACE_RETRY_SECONDS;
        }
        return Err(error);
    }
    let mut others: Vec<&MemberStatus> = members
        .iter()
        .filter(|member| member.member.address != request.peer_address)
        .collect();
    others.sort_by_key(|member| (!member.healthy, !member.leader, member.role, member.id));
    if others.is_empty() {
        let message = format!(
            "the only member has the address {} itself",
            request.peer_address
        );
        return Err(ApiError::bad_request(message));
    }
    Ok(others
        .iter()
        .map(|member| member.member.address.clone())
        .collect())
}

/// Whether masters with these versions, as in `v1.36.2+kontiki0.1.0`, may form a cluster.
fn is_supported_skew(a: &str, b: &str) -> bool {
    let parse = |v: &str| -> Option<(u64, u64)> {
        let mut parts = v.strip_prefix('v')?.split('.');
        Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
    };
    match (parse(a), parse(b)) {
        (Some(a), Some(b)) => a.0 == b.0 && a.1.abs_diff(b.1) <= SKEW_MINORS_MAX,
        _ => false,
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::testing::{VERSION, member, request};

    fn seeds(request: &JoinRequest, members: &[MemberStatus]) -> Result<Vec<String>, ApiError> {
        check_and_list_peer_addresses(request, members, &ClusterSettings::fake(), VERSION)
    }

    #[test]
    fn seeds_begin_with_the_leader_and_end_with_unhealthy_masters() {
        let members = [member(2, false), member(3, true), member(1, true)];
        assert_eq!(
            seeds(&request(4), &members).expect("it may join"),
            ["192.0.2.1:2380", "192.0.2.3:2380", "192.0.2.2:2380"]
        );
    }

    #[test]
    fn only_unhealthy_members_are_replaced() {
        let members = [member(1, true), member(2, true)];
        let e = seeds(&request(2), &members).expect_err("it is healthy");
        // The member may have just stopped: the request is retried.
        assert_eq!((e.reason(), e.0.retry_after_seconds), (Reason::Conflict, 1));
        let mut renamed = request(2);
        renamed.name = "m9".into();
        let e = seeds(&renamed, &members).expect_err("its address is taken");
        assert!(
            e.to_string()
                .contains("choose another --store-peer-address"),
            "{e}"
        );
        let mut moved = request(2);
        moved.peer_address = "192.0.2.9:2380".into();
        let e = seeds(&moved, &members).expect_err("its name is taken");
        assert!(
            e.to_string()
                .contains("`kontiki members remove 0000000000000002`"),
            "{e}"
        );
        assert_eq!(e.0.retry_after_seconds, 0);
        // An unhealthy member is replaced, and is not among the seeds.
        let members = [member(1, true), member(2, false)];
        assert_eq!(
            seeds(&request(2), &members).expect("it may join"),
            ["192.0.2.1:2380"]
        );
        // A machine can continue its own interrupted join.
        let mut same = request(2);
        same.node_id = Some(format_member_id(2));
        assert!(seeds(&same, &[member(1, true), member(2, true)]).is_ok());
    }

    #[test]
    fn incompatible_versions_settings_and_names_are_refused() {
        for (v, is_supported) in [
            ("v1.36.9", true),
            ("v1.35.0+kontiki0.0.9", true),
            ("v1.37.0", true),
            ("v1.38.0", false),
            ("v1.34.7", false),
            ("v2.36.0", false),
            ("1.36", false),
        ] {
            assert_eq!(is_supported_skew(v, VERSION), is_supported, "{v}");
        }
        let error_after = |f: &dyn Fn(&mut JoinRequest)| {
            let mut r = request(2);
            f(&mut r);
            seeds(&r, &[member(1, true)])
                .expect_err("refused")
                .to_string()
        };
        let e = error_after(&|r| r.version = "v1.38.0".into());
        assert!(
            e.contains("runs v1.38.0") && e.contains("one minor version apart"),
            "{e}"
        );
        let e = error_after(&|r| {
            r.settings = Settings::parse("network: {podCIDR: 10.1.0.0/16}").expect("valid");
        });
        assert!(
            e.contains("network.podCIDR is 10.244.0.0/16 and not 10.1.0.0/16"),
            "{e}"
        );
        assert!(error_after(&|r| r.name = "a_b".into()).contains("\"a_b\""));
        assert!(error_after(&|r| r.peer_address = "here".into()).contains("\"here\""));
    }
}
