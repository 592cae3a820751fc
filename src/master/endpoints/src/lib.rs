//! Serves Kontiki's own HTTP endpoints below `/kontiki/v1/`: `servers` (a machine joins as a
//! master), `members`, `snapshot`, `recovery-file`, `secrets`, `service-accounts`, `images` and
//! `volume-backups`.
//!
//! Entry point: [`KontikiHttpEndpoints`], which the API server calls.
//!
//! Invariants: the API server has already authenticated and authorized each request.

mod images;
mod secrets;
mod server_tokens;
mod service_accounts;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::TryStreamExt;
use kontiki_api::{ApiError, Reason};
use kontiki_customendpoints::{CustomEndpoints, EndpointRequest, EndpointResponse};
use kontiki_json::{Value, json};
use kontiki_membership::join_request::{self, JoinRequest, JoinResponse, format_member_id};
use kontiki_membership::{ClusterSettings, cluster_version};
use kontiki_monitoring::{member_problem, quorum_problem};
use kontiki_pki::ClusterKeys;
use kontiki_raft::{ClusterError, MemberRole, MemberStatus, RaftStore, Store, StoreError};
use kontiki_snapshot::SnapshotError;
use kontiki_snapshot::source::SnapshotSource;
use kontiki_storage::encryption::EncryptedStore;
use kontiki_storage::service_account_keys::ServiceAccountKeys;

pub use images::PushedImages;
pub use server_tokens::ServerTokens;

/// The path from which a snapshot is downloaded.
pub const SNAPSHOT_PATH: &str = "/kontiki/v1/snapshot";

/// A member that refuses this one answers at once. One that is down delays a listing by this much.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(200);

/// The members of the Raft cluster.
#[async_trait]
pub trait Membership: Send + Sync + 'static {
    /// The cluster's id.
    fn cluster_id(&self) -> String;
    /// The members.
    async fn members(&self) -> Result<Vec<MemberStatus>, ClusterError>;
    /// The members as this master finds them without a leader.
    async fn probe_members(&self) -> Vec<MemberStatus>;
    /// Why the store refuses new objects, if it does.
    fn growth_refusal(&self) -> Option<String> {
        None
    }
    /// The [cluster version](kontiki_membership::cluster_version).
    fn cluster_version(&self) -> Option<semver::Version> {
        None
    }
    /// Lets the machine with this key join.
    async fn invite(&self, key_pin: &str) -> Result<(), ClusterError>;
    /// Removes a member.
    async fn remove(&self, id: u64) -> Result<(), ClusterError>;
}

#[async_trait]
impl Membership for RaftStore {
    fn cluster_id(&self) -> String {
        RaftStore::cluster_id(self).to_owned()
    }

    async fn members(&self) -> Result<Vec<MemberStatus>, ClusterError> {
        RaftStore::members(self).await
    }

    async fn probe_members(&self) -> Vec<MemberStatus> {
        RaftStore::probe_members(self).await
    }

    async fn invite(&self, key_pin: &str) -> Result<(), ClusterError> {
        Ok(RaftStore::invite(self, key_pin).await?)
    }

    async fn remove(&self, id: u64) -> Result<(), ClusterError> {
        self.remove_member(id).await
    }

    fn growth_refusal(&self) -> Option<String> {
        Store::growth_refusal(self)
    }

    fn cluster_version(&self) -> Option<semver::Version> {
        cluster_version::read(self)
    }
}

/// Serves the endpoints.
pub struct KontikiHttpEndpoints {
    /// The version of this master, as `kontiki version` prints it.
    pub version: &'static str,
    /// The members of the cluster.
    pub membership: Arc<dyn Membership>,
    /// The tokens with which masters join.
    pub tokens: Arc<ServerTokens>,
    /// The keys that are sent to joining masters.
    pub keys: ClusterKeys,
    /// The settings that are sent to joining masters.
    pub settings: ClusterSettings,
    /// Whether this master listens for Raft peers.
    pub accepts_peers: bool,
    /// `None` refuses requests for snapshots.
    pub snapshots: Option<Arc<SnapshotSource>>,
    /// `None` refuses requests about the encryption of Secrets.
    pub encryption: Option<Arc<EncryptedStore>>,
    /// `None` refuses requests about the keys of tokens.
    pub service_account_keys: Option<Arc<ServiceAccountKeys>>,
    /// The images that were pushed to the cluster.
    pub images: Arc<PushedImages>,
    /// Lists the backups of volumes.
    pub volume_backups: Option<Arc<dyn CustomEndpoints>>,
    /// Answers all other paths.
    pub others: Option<Arc<dyn CustomEndpoints>>,
}

#[async_trait]
impl CustomEndpoints for KontikiHttpEndpoints {
    async fn handle(&self, call: EndpointRequest) -> Result<EndpointResponse, ApiError> {
        let parts: Vec<&str> = call.path.trim_end_matches('/').splitn(2, '/').collect();
        match (call.method.as_str(), parts.as_slice()) {
            (_, ["images", ..]) => self.images.answer(&call, &*self.membership).await,
            ("GET", ["volume-backups"]) if let Some(backups) = &self.volume_backups => {
                backups.handle(call).await
            }
            ("POST", ["servers"]) => self.join(&call).await,
            ("GET", ["members"]) => {
                let (members, lost_quorum) = self.members_and_quorum_problem().await?;
                let has_quorum = lost_quorum.is_none();
                let others = members.iter().filter(|m| has_quorum || m.healthy);
                let problems = lost_quorum
                    .into_iter()
                    .chain(others.filter_map(member_problem));
                let problems: Vec<String> =
                    problems.chain(self.membership.growth_refusal()).collect();
                let members: Vec<Value> = members.iter().map(to_json).collect();
                Ok(EndpointResponse::json(&json!({
                    "clusterId": self.membership.cluster_id(), "members": members,
                    "hasQuorum": has_quorum, "problems": problems,
                })))
            }
            ("DELETE", ["members", member]) => {
                let members = self.members().await?;
                let removed = find_member(&members, member)?;
                self.membership
                    .remove(removed.id)
                    .await
                    .map_err(|e| api_error(&e))?;
                tracing::info!(
                    name = removed.member.name,
                    address = removed.member.address,
                    by = call.user,
                    "a master was removed"
                );
                Ok(EndpointResponse::json(
                    &json!({"removed": to_json(removed)}),
                ))
            }
            ("GET", ["snapshot"]) => match &self.snapshots {
                Some(source) => {
                    tracing::info!(by = call.user, "a snapshot is taken");
                    let stream = source.start_snapshot().map_err(|e| match e {
                        SnapshotError::Busy(_) => {
                            ApiError::new(Reason::TooManyRequests, e.to_string())
                        }
                        _ => ApiError::internal(e),
                    })?;
                    let chunks = Box::pin(stream.chunks.map_err(Into::into));
                    Ok(EndpointResponse::stream("application/octet-stream", chunks))
                }
                None => Err(ApiError::bad_request(
                    "snapshots are not available on this master",
                )),
            },
            (_, ["secrets" | "recovery-file"] | ["secrets", _]) => match &self.encryption {
                Some(encryption) => {
                    let members = self.members().await?;
                    secrets::answer(&call, encryption, &members).await
                }
                None => Err(ApiError::bad_request(
                    "Secret encryption is not enabled on this master",
                )),
            },
            (_, ["service-accounts"] | ["service-accounts", _]) => {
                match &self.service_account_keys {
                    Some(keys) => service_accounts::answer(&call, keys).await,
                    None => Err(ApiError::bad_request(
                        "this master does not support rotating service account keys",
                    )),
                }
            }
            (_, ["servers"] | ["members"] | ["members", _] | ["snapshot"]) => {
                Err(method_not_allowed())
            }
            _ => match &self.others {
                Some(others) => others.handle(call).await,
                None => Err(unknown_endpoint(&call)),
            },
        }
    }
}

impl KontikiHttpEndpoints {
    async fn members(&self) -> Result<Vec<MemberStatus>, ApiError> {
        match self.members_and_quorum_problem().await? {
            (_, Some(problem)) => Err(ApiError::new(Reason::ServiceUnavailable, problem)),
            (members, None) => Ok(members),
        }
    }

    /// The members as the leader knows them, or without a quorum as this master finds them.
    async fn members_and_quorum_problem(
        &self,
    ) -> Result<(Vec<MemberStatus>, Option<String>), ApiError> {
        let mut listed = self.membership.members().await;
        let probe = || self.membership.probe_members();
        // A leader that has lost its quorum still lists the members. A new one has not heard from
        // them yet, so only the probe decides.
        if !listed.as_ref().is_ok_and(|m| quorum_problem(m).is_none()) {
            let probed = probe().await;
            if let Some(problem) = quorum_problem(&probed) {
                return Ok((probed, Some(problem)));
            }
        } else if listed.iter().flatten().any(|m| !m.healthy) {
            // The leader cannot tell a member that refuses it from one that is down.
            let probed = tokio::time::timeout(REFUSAL_TIMEOUT, probe()).await;
            for silent in listed.iter_mut().flatten().filter(|m| !m.healthy) {
                let found = probed.iter().flatten().find(|m| m.id == silent.id);
                silent.problem = (silent.problem.take()).or_else(|| found?.problem.clone());
            }
        }
        Ok((listed.map_err(|e| api_error(&e))?, None))
    }

    async fn join(&self, call: &EndpointRequest) -> Result<EndpointResponse, ApiError> {
        let request: JoinRequest = serde_json::from_slice(&call.body).map_err(|e| {
            ApiError::bad_request(format!("the body is not a valid join request: {e}"))
        })?;
        if !self.accepts_peers {
            return Err(ApiError::bad_request(
                "this master was started with --store-peer-port 0: no other master can reach it",
            ));
        }
        let members = self.members().await?;
        let seeds = join_request::check_and_list_peer_addresses(
            &request,
            &members,
            &self.settings,
            self.version,
        )?;
        cluster_version::check(self.membership.cluster_version().as_ref(), &request.version)
            .map_err(|e| ApiError::bad_request(e.to_string()))?;
        self.tokens.admit(&call.user, &request, &members).await?;
        let invited = self.membership.invite(&request.peer_key_pin).await;
        invited.map_err(|e| api_error(&e))?;
        tracing::info!(
            name = request.name,
            address = request.peer_address,
            by = call.user,
            "sending the cluster's keys to a joining master"
        );
        let keys = serde_json::from_str(&self.keys.to_json()).map_err(ApiError::internal)?;
        let response = JoinResponse {
            cluster_id: self.membership.cluster_id(),
            keys,
            seeds,
            settings: self.settings.clone(),
        };
        let value = kontiki_json::to_value(&response).map_err(ApiError::internal)?;
        Ok(EndpointResponse::json(&value))
    }
}

/// The member with this name or id.
fn find_member<'a>(
    members: &'a [MemberStatus],
    name_or_id: &str,
) -> Result<&'a MemberStatus, ApiError> {
    let named: Vec<_> = members
        .iter()
        .filter(|m| m.member.name == name_or_id)
        .collect();
    match named.as_slice() {
        [one] => Ok(one),
        [] => members
            .iter()
            .find(|m| format_member_id(m.id) == name_or_id)
            .ok_or_else(|| {
                let member = name_or_id.to_owned();
                api_error(&ClusterError::NotFound { member })
            }),
        several => {
            let ids: Vec<String> = several.iter().map(|m| format_member_id(m.id)).collect();
            let message = format!(
                "there are {} members {name_or_id:?}; name one by its id: {}",
                ids.len(),
                ids.join(", ")
            );
            Err(ApiError::new(Reason::Conflict, message))
        }
    }
}

fn to_json(member: &MemberStatus) -> Value {
    json!({
        "id": format_member_id(member.id),
        "name": member.member.name,
        "address": member.member.address,
        "role": match member.role {
            MemberRole::Voter => "voter",
            MemberRole::Learner => "learner",
        },
        "leader": member.leader,
        "lagEntries": member.lag,
        "lastContactMs": member.last_contact.map(|d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX)),
        "healthy": member_problem(member).is_none(),
    })
}

/// The error for a response that cannot be put together after its request has succeeded. Clients
/// repeat a request after a 503, so a change must not end with one.
fn response_error(call: &EndpointRequest, error: ApiError) -> ApiError {
    if call.method.is_safe() {
        return error;
    }
    let why = format!("the change was made, but its result cannot be read: {error}");
    ApiError::new(Reason::InternalError, why)
}

fn method_not_allowed() -> ApiError {
    let why = "the server does not allow this method on the requested resource";
    ApiError::new(Reason::MethodNotAllowed, why)
}

fn unknown_endpoint(call: &EndpointRequest) -> ApiError {
    let why = format!("there is no endpoint {:?}", call.path);
    ApiError::new(Reason::NotFound, why)
}

fn api_error(e: &ClusterError) -> ApiError {
    let reason = match e {
        ClusterError::Refused { .. } => Reason::Conflict,
        ClusterError::NotFound { .. } => Reason::NotFound,
        ClusterError::Store(StoreError::OutcomeUnknown { .. }) => Reason::Timeout,
        ClusterError::Store(_) => Reason::ServiceUnavailable,
    };
    ApiError::new(reason, e.to_string())
}

#[cfg(test)]
mod tests {
    use kontiki_membership::testing::{VERSION, member, request};
    use parking_lot::Mutex;

    use super::*;

    #[test]
    fn members_are_found_by_name_or_id() {
        let mut members = vec![member(1, true), member(2, true)];
        assert_eq!(find_member(&members, "m2").expect("there").id, 2);
        assert_eq!(
            find_member(&members, "0000000000000001").expect("there").id,
            1
        );
        let e = find_member(&members, "m3").expect_err("none");
        assert_eq!(e.reason(), Reason::NotFound);
        members[0].member.name = "m2".into();
        let e = find_member(&members, "m2").expect_err("two");
        assert!(
            e.to_string().contains("0000000000000001, 0000000000000002"),
            "{e}"
        );
    }

    #[derive(Default)]
    struct FakeMembership {
        invited: Mutex<Vec<String>>,
        removed: Mutex<Vec<u64>>,
        is_cut_off: Mutex<bool>,
    }

    #[async_trait]
    impl Membership for FakeMembership {
        fn cluster_id(&self) -> String {
            "c1".into()
        }

        async fn members(&self) -> Result<Vec<MemberStatus>, ClusterError> {
            Ok(vec![member(1, true), member(2, false)])
        }

        async fn probe_members(&self) -> Vec<MemberStatus> {
            vec![member(1, true), member(2, !*self.is_cut_off.lock())]
        }

        async fn invite(&self, key_pin: &str) -> Result<(), ClusterError> {
            self.invited.lock().push(key_pin.to_owned());
            Ok(())
        }

        async fn remove(&self, id: u64) -> Result<(), ClusterError> {
            if id == 1 {
                let reason = "it would break the quorum".to_owned();
                return Err(ClusterError::Refused { reason });
            }
            self.removed.lock().push(id);
            Ok(())
        }
    }

    #[tokio::test]
    async fn endpoints_respond_with_json_or_a_status() {
        let membership = Arc::new(FakeMembership::default());
        let endpoints = KontikiHttpEndpoints {
            membership: membership.clone(),
            tokens: Arc::default(),
            keys: ClusterKeys::create().expect("keys"),
            settings: ClusterSettings::fake(),
            version: VERSION,
            accepts_peers: true,
            snapshots: None,
            encryption: None,
            service_account_keys: None,
            images: images::tests::without_blobs(),
            volume_backups: None,
            others: None,
        };
        let call = async |method: &str, path: &str, body: Value| {
            let call = EndpointRequest {
                method: method.parse().expect("a method"),
                path: path.into(),
                query: vec![],
                user: "u".into(),
                groups: vec![],
                body: body.to_string().into(),
            };
            endpoints.handle(call).await.map(|a| match a.content {
                kontiki_customendpoints::EndpointContent::Full(b) => {
                    serde_json::from_slice::<Value>(&b).expect("JSON")
                }
                kontiki_customendpoints::EndpointContent::Stream(_) => {
                    panic!("no stream")
                }
            })
        };
        let list = call("GET", "members", Value::Null).await.expect("a list");
        assert_eq!(list["clusterId"], "c1");
        assert_eq!(
            list["members"][0],
            json!({"id": "0000000000000001", "name": "m1", "address": "192.0.2.1:2380", "role": "voter", "leader": true,
                   "lagEntries": 0, "lastContactMs": 20, "healthy": true})
        );
        let e = call("DELETE", "members/m1", Value::Null)
            .await
            .expect_err("refused");
        assert_eq!(
            (e.reason(), e.to_string().as_str()),
            (Reason::Conflict, "it would break the quorum")
        );
        let removal = call("DELETE", "members/m2", Value::Null)
            .await
            .expect("removed");
        assert_eq!(
            (
                &removal["removed"]["name"],
                membership.removed.lock().as_slice()
            ),
            (&json!("m2"), &[2][..])
        );
        let join_response = call(
            "POST",
            "servers",
            kontiki_json::to_value(request(3)).expect("JSON"),
        )
        .await
        .expect("it may join");
        assert_eq!(*membership.invited.lock(), [request(3).peer_key_pin]);
        let join_response: JoinResponse =
            kontiki_json::from_value(join_response).expect("an answer");
        assert_eq!(
            ClusterKeys::from_json(&join_response.keys.to_string()).expect("keys"),
            endpoints.keys
        );
        assert_eq!(
            (join_response.cluster_id.as_str(), join_response.seeds.len()),
            ("c1", 2)
        );
        let e = call("POST", "servers", json!({}))
            .await
            .expect_err("no request");
        assert_eq!(e.reason(), Reason::BadRequest);
        let e = call("PUT", "members", Value::Null)
            .await
            .expect_err("no such method");
        assert_eq!(e.reason(), Reason::MethodNotAllowed);
        let e = call("GET", "other", Value::Null)
            .await
            .expect_err("no such path");
        assert_eq!(e.reason(), Reason::NotFound);

        assert_eq!(list["hasQuorum"], json!(true));
        *membership.is_cut_off.lock() = true;
        let list = call("GET", "members", Value::Null).await.expect("a list");
        assert_eq!(list["hasQuorum"], json!(false));
        let e = call("DELETE", "members/m2", Value::Null)
            .await
            .expect_err("no quorum");
        for text in [list["problems"].to_string(), e.to_string()] {
            assert!(
                text.contains("`kontiki recover`") && !text.contains("members remove"),
                "{text}"
            );
        }
    }
}
