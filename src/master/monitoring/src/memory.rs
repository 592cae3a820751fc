//! Tells this master how much memory it has, which master has the least, and whose is full.
//!
//! Each master records its limit in the store, under its name. The record counts for as long as the
//! master is a member, also while it is down: it has to hold the same objects when it returns.

use std::time::Duration;

use kontiki_base::error_chain;
use kontiki_cost::ProcessMemory;
use kontiki_host::cgroups::KernelCgroups;
use kontiki_raft::{KeyValue, MemberStatus, Op, Range, Store, StoreError, Txn};

/// The name of a master follows. The value is its limit in bytes, as decimal text.
const PREFIX: &str = "/masters/memory/";
/// The name of a master whose memory is full follows. The record expires unless it is renewed.
const FULL_PREFIX: &str = "/masters/memory-full/";
const FULL_TTL: Duration = Duration::from_secs(30);
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The memory of a master that starts now.
pub fn master_memory() -> ProcessMemory {
    ProcessMemory::new(KernelCgroups::default().own_memory_limit_bytes())
}

/// Measures the memory, and exchanges its limit with the `members`, unless they are unknown.
pub(crate) async fn update(
    memory: &ProcessMemory,
    store: &dyn Store,
    own_name: &str,
    members: &[MemberStatus],
) {
    let limit_bytes = KernelCgroups::default().own_memory_limit_bytes();
    memory.record(limit_bytes, kontiki_host::malloc::anonymous_bytes());
    let names = Vec::from_iter(members.iter().map(|m| m.member.name.as_str()));
    if names.contains(&own_name)
        && let Err(e) = exchange(memory, store, own_name, &names).await
    {
        let error = error_chain(&e);
        tracing::debug!(error, "the memory of this master is not recorded yet");
    }
}

async fn exchange(
    memory: &ProcessMemory,
    store: &dyn Store,
    own_name: &str,
    members: &[&str],
) -> Result<(), StoreError> {
    let records = store.range(Range::prefix(PREFIX), None, 0)?.kvs;
    let records = Vec::from_iter(records.iter().filter_map(parse));
    let is_peer = |(_, name): &&(u64, &str)| *name != own_name && members.contains(name);
    let smallest = records.iter().filter(is_peer).min();
    memory.record_smallest_peer(smallest.map(|(bytes, name)| (*bytes, (*name).to_owned())));
    exchange_shortage(memory, store, own_name, members).await?;
    if records.contains(&(memory.limit_bytes(), own_name)) {
        return Ok(());
    }
    let key = |name: &str| format!("{PREFIX}{name}").into();
    let removed = records.iter().filter(|(_, name)| !members.contains(name));
    let mut ops = Vec::from_iter(removed.map(|(_, name)| Op::Delete { key: key(name) }));
    ops.push(Op::Put {
        key: key(own_name),
        value: memory.limit_bytes().to_string().into(),
        ttl: None,
    });
    write(store, ops).await
}

/// Without this, the others would accept objects for which the leader has no room: it also has the
/// caches of the controllers.
async fn exchange_shortage(
    memory: &ProcessMemory,
    store: &dyn Store,
    own_name: &str,
    members: &[&str],
) -> Result<(), StoreError> {
    let key = |name: &str| format!("{FULL_PREFIX}{name}");
    let records = store.range(Range::prefix(FULL_PREFIX), None, 0)?.kvs;
    let is_full = |name: &str| records.iter().any(|record| record.key == key(name));
    let mut peers = members.iter().filter(|name| **name != own_name);
    memory.record_full_peer(
        peers
            .find(|name| is_full(name))
            .map(|name| (*name).to_owned()),
    );
    let key = key(own_name).into();
    let op = match memory.own_shortage() {
        Some(_) if members.len() > 1 => Op::Put {
            key,
            value: "".into(),
            ttl: Some(FULL_TTL),
        },
        _ if is_full(own_name) => Op::Delete { key },
        _ => return Ok(()),
    };
    write(store, vec![op]).await
}

async fn write(store: &dyn Store, ops: Vec<Op>) -> Result<(), StoreError> {
    let preconditions = Vec::new();
    let written = tokio::time::timeout(WRITE_TIMEOUT, store.txn(Txn { preconditions, ops }));
    written.await.map_or(Ok(()), |outcome| outcome.map(drop))
}

fn parse(record: &KeyValue) -> Option<(u64, &str)> {
    let name = std::str::from_utf8(&record.key)
        .ok()?
        .strip_prefix(PREFIX)?;
    Some((std::str::from_utf8(&record.value).ok()?.parse().ok()?, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_masters_refuse_growth_while_the_memory_of_one_is_full() {
        let (store, both) = (kontiki_raft::memory(), ["leader", "follower"]);
        let leader = ProcessMemory::measured_by(1 << 30, || 1 << 29);
        let follower = ProcessMemory::measured_by(4 << 30, || 1 << 28);
        let shortage_of_follower = async || {
            exchange(&leader, &store, "leader", &both).await.unwrap();
            exchange(&follower, &store, "follower", &both)
                .await
                .unwrap();
            follower.shortage()
        };
        let of_leader = kontiki_cost::MemoryShortage::Peer("leader".into());
        assert_eq!(shortage_of_follower().await, Some(of_leader));
        leader.record(4 << 30, 0);
        assert_eq!(shortage_of_follower().await, None);
    }

    #[tokio::test]
    async fn the_smallest_member_limits_the_others_until_it_is_removed() {
        let store = kontiki_raft::memory();
        let (small, large) = (ProcessMemory::new(1 << 30), ProcessMemory::new(8 << 30));
        let (own_quota, both) = (large.state_quota_bytes(), ["small", "large"]);
        exchange(&small, &store, "small", &both).await.unwrap();
        exchange(&large, &store, "large", &both).await.unwrap();
        assert_eq!(large.state_quota_bytes(), small.state_quota_bytes());
        let revision = store.applied_revision();
        exchange(&large, &store, "large", &both[1..]).await.unwrap();
        assert_eq!(large.state_quota_bytes(), own_quota);
        assert_eq!(store.applied_revision(), revision);
    }
}
