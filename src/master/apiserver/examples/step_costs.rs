//! A microbenchmark of request steps that are too short to show in a profile: RBAC authorization
//! with many roles, and the cost that encryption adds to writing a Secret to an in-memory store.
//! Usage: `step_costs [BYTES]`, where `BYTES` is the size of the Secret.

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_api::UserInfo;
use kontiki_auth::authorizer::Attributes;
use kontiki_auth::authorizer::rbac::{PolicyResource, RbacAuthorizer};
use kontiki_base::Tasks;
use kontiki_json::json;
use kontiki_raft::{Observer, Op, Range, Revision, StatePart, Store, StoreChange, Txn};
use kontiki_storage::encryption::{EncryptedStore, EncryptionConfig};

const WRITES: u32 = 20_000;
const DECISIONS: u32 = 100_000;
const ROLES: usize = 1000;
/// The number of users among which the bindings are divided evenly.
const USERS: usize = 100;
const ROUNDS: usize = 5;

/// A no-op observer in place of the watch cache.
struct NoopObserver;

impl Observer for NoopObserver {
    fn replace_state(&self, _: Vec<StatePart<'_>>, _: Revision) {}
    fn apply_changes(&self, _: &[Arc<StoreChange>]) {}
}

/// The time of one write.
async fn measure_write(
    store: &dyn Store,
    value: &Bytes,
) -> Result<Duration, Box<dyn std::error::Error>> {
    let _observation = store.observe(Range::all(), Arc::new(NoopObserver))?;
    let started = Instant::now();
    for n in 0..WRITES {
        let key = Bytes::from(format!("/registry/core/secrets/ns/{}", n % 100));
        let (value, ttl) = (value.clone(), None);
        let ops = vec![Op::Put { key, value, ttl }];
        let preconditions = Vec::new();
        store.txn(Txn { preconditions, ops }).await?;
    }
    let time = started.elapsed() / WRITES;
    store.compact(store.applied_revision()).await?;
    Ok(time)
}

/// The time of a denial, which checks every rule of the user.
fn measure_denial() -> Duration {
    let rbac = RbacAuthorizer::default();
    for n in 0..ROLES {
        let name = format!("role-{n}");
        let rule = |resource| json!({"apiGroups": [""], "resources": [resource], "verbs": ["get", "list", "watch"]});
        let rules = ["pods", "services", "configmaps", "endpoints", "events"].map(rule);
        rbac.insert(
            PolicyResource::ClusterRoles,
            &json!({"metadata": {"name": name}, "rules": rules}),
        );
        let mut binding = json!({
            "metadata": {"name": name},
            "roleRef": {"kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "User", "name": format!("user-{}", n % USERS)}],
        });
        rbac.insert(PolicyResource::ClusterRoleBindings, &binding);
        binding["metadata"]["namespace"] = "ns".into();
        rbac.insert(PolicyResource::RoleBindings, &binding);
    }
    let user = UserInfo {
        name: "user-0".into(),
        groups: vec!["developers".into(), "system:authenticated".into()],
        ..UserInfo::default()
    };
    let get = |resource| Attributes {
        verb: "get",
        namespace: "ns",
        resource,
        ..Attributes::default()
    };
    assert!(
        rbac.authorize(&user, &get("pods")).is_ok(),
        "the bindings take effect"
    );
    let started = Instant::now();
    for _ in 0..DECISIONS {
        assert!(rbac.authorize(black_box(&user), &get("secrets")).is_err());
    }
    started.elapsed() / DECISIONS
}

fn median(mut all: Vec<Duration>) -> Duration {
    all.sort();
    all[all.len() / 2]
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let bytes = std::env::args().nth(1).map(|a| a.parse()).transpose()?;
    let value = Bytes::from(vec![1; bytes.unwrap_or(1024)]);
    let (dir, tasks) = (tempfile::tempdir()?, Tasks::default());
    let config = EncryptionConfig {
        // The key that encrypts the cluster's keys is derived from this one.
        peer_ca_keys_pem: vec![kontiki_pki::Ca::create("peers")?.key_pem().to_owned()],
        first_recovery_key: [1; 32].into(),
        recovery_file: dir.path().join("recovery.key"),
        member_id: 1,
    };
    let plain = Arc::new(kontiki_raft::memory());
    let encrypted = EncryptedStore::open(Arc::new(kontiki_raft::memory()), config, &tasks)?;
    let mut added = Vec::new();
    for _ in 0..ROUNDS {
        let without = measure_write(&*plain, &value).await?;
        added.push(
            measure_write(&*encrypted, &value)
                .await?
                .saturating_sub(without),
        );
    }
    let decisions = (0..ROUNDS).map(|_| measure_denial()).collect();
    let text = format!(
        "authorization with 1,000 roles and 2,000 bindings, 20 of them the user's: {:.2?} (goal 10 us)\n\
         encryption of a Secret of {} bytes: {:.2?} a write (goal 5 us)\n",
        median(decisions),
        value.len(),
        median(added),
    );
    std::io::Write::write_all(&mut std::io::stdout(), text.as_bytes())?;
    tasks.stop().await;
    Ok(())
}
