//! Limits the memory of request bodies, per user. No I/O.
//!
//! A user may hold at most as much as remains free. A user who sends thousands of unfinished bodies
//! therefore gets at most half of the memory.

use std::collections::HashMap;
use std::sync::Arc;

use kontiki_cost::{Mutex, ProcessMemory};

/// The minimum charge for a body, which covers the stream that it arrives on.
const BODY_BYTES_MIN: u64 = 16 << 10;
/// The charge for a body without a `Content-Length`; longer bodies are rejected.
const BODY_BYTES_UNKNOWN: u64 = 3 << 20;

/// Counts the bytes of bodies by user.
#[derive(Debug, Default)]
pub(super) struct BodyBudget(Mutex<BodyBytes>, Arc<ProcessMemory>);

#[derive(Debug, Default)]
struct BodyBytes {
    total: u64,
    by_user: HashMap<Box<str>, u64>,
}

/// The memory reserved for a body. Dropping this releases it.
#[derive(Debug)]
pub(super) struct BodyReservation {
    budget: Arc<BodyBudget>,
    user: Box<str>,
    bytes: u64,
}

impl BodyBudget {
    pub(super) fn new(memory: Arc<ProcessMemory>) -> Arc<BodyBudget> {
        Arc::new(BodyBudget(Mutex::default(), memory))
    }

    /// Reserves memory for a body of this length. Returns `None` if the user would hold more than
    /// remains free.
    pub(super) fn reserve(
        self: &Arc<Self>,
        user: &str,
        length: Option<u64>,
    ) -> Option<BodyReservation> {
        let bytes = length.unwrap_or(BODY_BYTES_UNKNOWN);
        let bytes = bytes.clamp(BODY_BYTES_MIN, BODY_BYTES_UNKNOWN);
        let mut used = self.0.lock();
        let user_bytes = used.by_user.get(user).copied().unwrap_or(0);
        if user_bytes + bytes > self.1.request_bodies_bytes_max().saturating_sub(used.total) {
            return None;
        }
        used.total += bytes;
        *used.by_user.entry(user.into()).or_default() += bytes;
        Some(BodyReservation {
            budget: self.clone(),
            user: user.into(),
            bytes,
        })
    }
}

impl Drop for BodyReservation {
    fn drop(&mut self) {
        let mut used = self.budget.0.lock();
        used.total -= self.bytes;
        if let Some(user_bytes) = used.by_user.get_mut(&self.user) {
            *user_bytes -= self.bytes;
            if *user_bytes == 0 {
                used.by_user.remove(&self.user);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_with_many_bodies_leave_room_for_others() {
        let budget = Arc::new(BodyBudget::default());
        let mut held = Vec::new();
        for user in ["a", "b", "c"] {
            let before = held.len();
            while let Some(reserved) = budget.reserve(user, None) {
                held.push(reserved);
            }
            assert!(held.len() - before >= 10, "{user}");
        }
        assert!(budget.reserve("a", Some(10)).is_none());
        assert!(budget.reserve("kubelet", Some(500)).is_some());
        drop(held);
        let used = budget.0.lock();
        assert!(used.total == 0 && used.by_user.is_empty());
    }
}
