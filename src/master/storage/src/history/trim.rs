//! Decides which entries go when the history is full.
//!
//! The user with the largest share loses entries first; of that user the client with the largest
//! share; and of that client the repeated changes of one object, and then the oldest. So a tool
//! that writes in a loop displaces its own entries.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use jiff::Timestamp;

use super::index::Found;

/// A client's changes of one object beyond this many are repetitions.
const CHANGES_OF_OBJECT_MAX: u64 = 20;

/// Sorts entries by what their group has up to and with them.
fn sort_by_sum<'a, G: Eq + Hash>(
    entries: &mut [(u64, &'a Found)],
    group: impl Fn(&'a Found) -> G,
    weight: impl Fn(&Found) -> u64,
    rank: impl Fn(u64) -> u64,
) {
    let mut sums = HashMap::new();
    for (key, entry) in &mut *entries {
        let sum = sums.entry(group(entry)).or_insert(0);
        *sum += weight(entry);
        *key = rank(*sum);
    }
    entries.sort_by_key(|(key, _)| *key);
}

/// The entries that have expired, or do not fit into the limits. `all` is ordered by revision.
pub(super) fn select_removals(
    all: &[Found],
    expired_until: Timestamp,
    (bytes_max, entries_max): (u64, usize),
) -> Vec<Found> {
    let is_expired = |entry: &&Found| entry.id.time() <= expired_until;
    let current = all.iter().rev().filter(|entry| !is_expired(entry));
    let mut ranked = Vec::from_iter(current.map(|entry| (0, entry)));
    // A small entry takes one of a limited number of places.
    let weight = |entry: &Found| u64::from(entry.bytes).max(bytes_max / entries_max as u64);
    let client = |entry: &Found| Arc::as_ptr(&entry.author);
    let object = |entry: &Found| (client(entry), Arc::as_ptr(&entry.scope), entry.name_hash);
    let is_repeated = |count| u64::from(count > CHANGES_OF_OBJECT_MAX);
    sort_by_sum(&mut ranked, object, |_| 1, is_repeated);
    // An undo finds what a namespace or a definition has had by their own, older deletion.
    let has_contents = |entry: &Found| {
        entry.is_deletion
            && ["namespaces", "customresourcedefinitions"].contains(&&*entry.scope.resource)
    };
    ranked.sort_by_key(|(is_repeated, entry)| (*is_repeated, !has_contents(entry)));
    sort_by_sum(&mut ranked, client, weight, |sum| sum);
    sort_by_sum(&mut ranked, |entry| &*entry.author.user, weight, |sum| sum);
    let mut bytes = 0;
    let fitting = ranked.iter().take(entries_max).take_while(|(_, entry)| {
        bytes += u64::from(entry.bytes);
        bytes <= bytes_max
    });
    let displaced = ranked[fitting.count()..].iter().map(|(_, entry)| *entry);
    let expired = all.iter().filter(is_expired);
    expired.chain(displaced).cloned().collect()
}
