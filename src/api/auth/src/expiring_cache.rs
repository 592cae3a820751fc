//! [`ExpiringCache`]: a bounded in-memory map whose entries expire, for caching authentication and
//! authorization results. No I/O.

use std::collections::HashMap;
use std::hash::Hash;

use jiff::Timestamp;
use kontiki_cost::Mutex;
use sha2::{Digest, Sha256};

/// The hash of a credential or an authorization request. The cache holds only the hash.
pub type CacheKey = [u8; 32];

/// The key for these bytes.
pub fn cache_key(bytes: impl AsRef<[u8]>) -> CacheKey {
    Sha256::digest(bytes).into()
}

/// A map of limited size whose entries expire. When it is full, entries that have not been read for
/// the longest time are dropped.
pub struct ExpiringCache<K, V> {
    /// The maximum size of each of the two generations.
    generation_max: usize,
    generations: Mutex<Generations<K, V>>,
}

struct Generations<K, V> {
    /// The most recently written or read entries.
    young: HashMap<K, Expiring<V>>,
    /// The previous generation. It is dropped when `young` is full and replaces it.
    old: HashMap<K, Expiring<V>>,
}

struct Expiring<V> {
    value: V,
    valid_from: Timestamp,
    valid_until: Timestamp,
}

impl<K: Hash + Eq + Copy, V: Clone> ExpiringCache<K, V> {
    /// An empty cache for at most this many entries.
    pub fn new(entries_max: usize) -> ExpiringCache<K, V> {
        ExpiringCache {
            generation_max: entries_max.div_ceil(2),
            generations: Mutex::new(Generations {
                young: HashMap::new(),
                old: HashMap::new(),
            }),
        }
    }

    /// The value, unless it has expired. After the clock was set back, values from the future count
    /// as expired.
    pub fn get(&self, key: &K, now: Timestamp) -> Option<V> {
        let mut generations = self.generations.lock();
        let is_valid = |e: &Expiring<V>| e.valid_from <= now && now < e.valid_until;
        if let Some(e) = generations.young.get(key) {
            return is_valid(e).then(|| e.value.clone());
        }
        let old = generations.old.remove(key).filter(is_valid)?;
        let value = old.value.clone();
        self.insert_young(&mut generations, *key, old);
        Some(value)
    }

    /// Adds or replaces a value that is valid from `now` until `until`.
    pub fn insert(&self, key: K, value: V, now: Timestamp, until: Timestamp) {
        let entry = Expiring {
            value,
            valid_from: now,
            valid_until: until,
        };
        let mut generations = self.generations.lock();
        generations.old.remove(&key);
        self.insert_young(&mut generations, key, entry);
    }

    /// Removes all entries.
    pub fn clear(&self) {
        let mut generations = self.generations.lock();
        generations.young.clear();
        generations.old.clear();
    }

    fn insert_young(&self, g: &mut Generations<K, V>, key: K, entry: Expiring<V>) {
        if g.young.len() >= self.generation_max && !g.young.contains_key(&key) {
            g.old = std::mem::take(&mut g.young);
        }
        g.young.insert(key, entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    #[test]
    fn values_expire() {
        let cache = ExpiringCache::new(10);
        cache.insert(1, "a", at(100), at(110));
        for (now, want) in [(100, Some("a")), (109, Some("a")), (110, None), (99, None)] {
            assert_eq!(cache.get(&1, at(now)), want, "{now}");
        }
    }

    #[test]
    fn the_size_is_limited_and_entries_in_use_stay() {
        let cache = ExpiringCache::new(10);
        for key in 0..100 {
            cache.insert(key, key, at(0), at(10));
            assert_eq!(cache.get(&0, at(1)), Some(0), "after {key}");
        }
        let kept = (0..100).filter(|k| cache.get(k, at(1)).is_some()).count();
        assert!((5..=10).contains(&kept), "{kept}");
    }
}
