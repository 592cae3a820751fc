//! Creates, renews and deletes this master's identity Lease in `kube-system`, which holds the
//! address of its API server.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_api::object;
use kontiki_base::{Backoff, Clock, Tasks, error_chain};
use kontiki_cost::Mutex;
use kontiki_json::{Value, json};
use kontiki_model::{metadata, metadata_mut};
use kontiki_reconcile::sites::{EXTERNAL_ADDRESS_ANNOTATION, Location, SITE_ANNOTATION};
use kontiki_reconcile::{Api, CallError, Client, PatchKind};
use sha2::{Digest, Sha256};
use uuid::Uuid;

use super::{ADDRESS_ANNOTATION, IDENTITY_LABEL, LEASE_NAMESPACE, MANAGER, MEMBER_ID_ANNOTATION};

/// The `leaseDurationSeconds` of upstream's identity Leases. It has no effect here.
const DURATION_SECONDS: u64 = 3600;
/// The interval of renewals. It is long, as each one is a write on every master.
const RENEW_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);
/// How long deleting the Lease may delay the shutdown.
const DEREGISTER_TIME_MAX: Duration = Duration::from_millis(500);
/// The bytes of the hostname's hash in the name of the Lease.
const HASH_BYTES: usize = 16;

/// The identity of a master.
#[derive(Clone, Debug)]
pub struct Master {
    /// Its node's name.
    pub name: String,
    /// Its member id in the store; `None` in a cluster with one master.
    pub member_id: Option<u64>,
    /// The address for clients in the cluster.
    pub address: SocketAddr,
    /// The address for clients in other sites.
    pub external_address: Option<IpAddr>,
    /// Its site.
    pub site: Option<String>,
}

/// Renews the Lease of a master until it is deregistered.
pub struct MasterRegistration {
    client: Client,
    lease_name: String,
    /// The uid of the Lease, once it is written.
    lease_uid: Arc<Mutex<Option<String>>>,
    /// The task that renews the Lease.
    renewal: Tasks,
}

impl std::fmt::Debug for MasterRegistration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MasterRegistration")
            .field("lease", &self.lease_name)
            .finish_non_exhaustive()
    }
}

impl MasterRegistration {
    /// Writes and renews the Lease in the background until the tasks are stopped.
    pub fn start(
        master: &Master,
        api: &Arc<dyn Api>,
        clock: Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> MasterRegistration {
        // `MANAGER` is the field manager of the writes.
        let client = Client::new(api.clone(), MANAGER);
        let (lease, renewal) = (lease_name_for_host(&master.name), tasks.child());
        let written: Arc<Mutex<Option<String>>> = Arc::default();
        let holder = format!("{lease}_{}", Uuid::new_v4());
        let (task_client, written_uid, master) = (client.clone(), written.clone(), master.clone());
        let token = renewal.token().clone();
        let name = lease.clone();
        // The parent task group waits for the task, and the child group cancels it.
        tasks.spawn_transient("master-lease", async move {
            let renew = async {
                let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
                loop {
                    let now = object::micro_time_text(clock.now());
                    let lease = build_lease(&name, &holder, &master, &now);
                    let pause = match write(&task_client, &name, &lease).await {
                        Ok(response) => {
                            *written_uid.lock() = Some(object::uid(&response).to_owned());
                            backoff.reset();
                            RENEW_INTERVAL
                        }
                        Err(e) => {
                            tracing::debug!(
                                error = error_chain(&e),
                                "the identity Lease is not written yet"
                            );
                            backoff.next_delay()
                        }
                    };
                    tokio::time::sleep(pause).await;
                }
            };
            tokio::select! {
                () = token.cancelled() => {}
                () = renew => {}
            }
        });
        MasterRegistration {
            client,
            lease_name: lease,
            lease_uid: written,
            renewal,
        }
    }

    /// Stops the renewal and deletes the Lease, before this master stops.
    pub async fn deregister(&self) {
        self.renewal.token().cancel();
        let Some(uid) = self.lease_uid.lock().take() else {
            return;
        };
        let options = kontiki_reconcile::DeleteOptions::for_uid(&uid);
        let deleted =
            self.client
                .delete(known::leases(), LEASE_NAMESPACE, &self.lease_name, &options);
        match tokio::time::timeout(DEREGISTER_TIME_MAX, deleted).await {
            Ok(Ok(())) => {}
            Ok(Err(e)) => {
                tracing::debug!(
                    error = error_chain(&e),
                    "the identity Lease cannot be deleted"
                );
            }
            Err(_) => {
                tracing::debug!("timed out deleting the identity Lease");
            }
        }
    }
}

/// The name of the Lease: a hash of the hostname, as upstream's.
fn lease_name_for_host(host: &str) -> String {
    let hash = Sha256::digest(host.as_bytes());
    format!("apiserver-{}", base32(&hash[..HASH_BYTES]))
}

/// RFC 4648's base32 in lower case, without padding.
fn base32(bytes: &[u8]) -> String {
    const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    // Each character encodes five bits; `bit_count` is the number of bits in `bits` that are not
    // encoded yet.
    let (mut out, mut bits, mut bit_count) = (String::new(), 0_u32, 0_u32);
    for b in bytes {
        bits = (bits << 8) | u32::from(*b);
        bit_count += 8;
        while bit_count >= 5 {
            bit_count -= 5;
            out.push(char::from(ALPHABET[(bits >> bit_count & 31) as usize]));
        }
    }
    if bit_count > 0 {
        out.push(char::from(
            ALPHABET[(bits << (5 - bit_count) & 31) as usize],
        ));
    }
    out
}

fn build_lease(name: &str, holder: &str, master: &Master, now: &str) -> Value {
    let mut annotations = json!({});
    // No pod reaches a loopback address, and endpoints may not have one.
    if !master.address.ip().is_loopback() && !master.address.ip().is_unspecified() {
        annotations[ADDRESS_ANNOTATION] = master.address.to_string().into();
    }
    let location = Location {
        address: master.address.ip(),
        external_address: master.external_address,
        site: master.site.clone(),
    };
    for (key, value) in location.annotations() {
        if let Some(value) = value {
            annotations[key] = value.into();
        }
    }
    if let Some(id) = master.member_id {
        annotations[MEMBER_ID_ANNOTATION] = format!("{id:016x}").into();
    }
    let r = known::leases();
    json!({
        "apiVersion": r.api_version(), "kind": r.kind,
        "metadata": {
            "name": name, "namespace": LEASE_NAMESPACE, "annotations": annotations,
            "labels": {IDENTITY_LABEL.0: IDENTITY_LABEL.1, "kubernetes.io/hostname": master.name},
        },
        "spec": {"holderIdentity": holder, "leaseDurationSeconds": DURATION_SECONDS, "renewTime": now},
    })
}

/// Creates or updates the Lease. No other component writes it.
async fn write(client: &Client, name: &str, lease: &Value) -> Result<Value, CallError> {
    let (r, mut patch) = (known::leases(), lease.clone());
    // A merge patch removes only what it names. An earlier run may have had these settings.
    for key in [SITE_ANNOTATION, EXTERNAL_ADDRESS_ANNOTATION] {
        if !metadata(lease).annotations().entry(key).is_set() {
            metadata_mut(&mut patch)
                .annotations()
                .insert(key, Value::Null);
        }
    }
    match client
        .patch(r, (LEASE_NAMESPACE, name), "", PatchKind::Merge, &patch)
        .await
    {
        Err(e) if e.is_not_found() => client.create(r, LEASE_NAMESPACE, lease).await,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_names_are_hashes_of_hostnames() {
        assert_eq!(base32(b"foobar"), "mzxw6ytboi");
        assert_eq!(base32(b"f"), "my");
        let name = lease_name_for_host("master-1");
        assert_eq!(name.len(), "apiserver-".len() + 26);
        assert_ne!(name, lease_name_for_host("master-2"));
    }

    #[test]
    fn a_loopback_address_is_not_published() {
        let lease_for = |ip: [u8; 4]| {
            let master = Master {
                name: "m".into(),
                member_id: Some(0xab),
                address: SocketAddr::from((ip, 6443)),
                external_address: None,
                site: None,
            };
            build_lease("n", "h", &master, "now")["metadata"]["annotations"].clone()
        };
        assert_eq!(
            lease_for([10, 0, 0, 1]),
            json!({ADDRESS_ANNOTATION: "10.0.0.1:6443", MEMBER_ID_ANNOTATION: "00000000000000ab"})
        );
        assert_eq!(
            lease_for([127, 0, 0, 1]),
            json!({MEMBER_ID_ANNOTATION: "00000000000000ab"})
        );
    }
}
