//! Tracks the health of the service proxy, and builds the responses of `/healthz` and `/livez` as
//! kube-proxy does. No I/O.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_base::{Clock, DualStack, IpFamily};
use kontiki_json::{Value, json};
use parking_lot::Mutex;

/// The proxy is unhealthy if a change is not programmed within this time.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);
/// The cluster autoscaler adds this taint before it removes a node.
pub(crate) const TO_BE_DELETED_TAINT: &str = "ToBeDeletedByClusterAutoscaler";

#[derive(Debug)]
struct HealthState {
    /// The time of the oldest change that is not programmed.
    pending_since: Option<Timestamp>,
    last_updated: Timestamp,
    /// Whether load balancers should use this node.
    is_eligible: bool,
}

/// The path of a health request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProxyHealthPath {
    /// `/healthz`, which also fails if load balancers should not use this node.
    Healthz,
    /// `/livez`.
    Livez,
}

/// The result of a health request, and the body of its response.
#[derive(Debug)]
pub(crate) struct ProxyHealthReport {
    pub(crate) is_ok: bool,
    pub(crate) body: Value,
}

/// A shared handle to the health state.
#[derive(Clone)]
pub(crate) struct ProxyHealth {
    families: DualStack<IpFamily>,
    clock: Arc<dyn Clock>,
    state: Arc<Mutex<HealthState>>,
}

impl ProxyHealth {
    pub(crate) fn new(families: DualStack<IpFamily>, clock: Arc<dyn Clock>) -> ProxyHealth {
        let state = HealthState {
            pending_since: None,
            last_updated: clock.now(),
            is_eligible: true,
        };
        ProxyHealth {
            families,
            clock,
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Records that there is a change to program.
    pub(crate) fn record_pending_change(&self) {
        let now = self.clock.now();
        self.state.lock().pending_since.get_or_insert(now);
    }

    /// Records that all changes are programmed.
    pub(crate) fn record_updated(&self) {
        let mut state = self.state.lock();
        state.pending_since = None;
        state.last_updated = self.clock.now();
    }

    pub(crate) fn set_eligible_for_load_balancers(&self, is_eligible: bool) {
        self.state.lock().is_eligible = is_eligible;
    }

    pub(crate) fn is_healthy(&self) -> bool {
        let now = self.clock.now();
        let age = |since: Timestamp| now.duration_since(since).unsigned_abs();
        let state = self.state.lock();
        state
            .pending_since
            .is_none_or(|since| age(since) < SYNC_TIMEOUT)
    }

    /// Returns the result and response body of a health endpoint.
    #[allow(clippy::disallowed_macros, reason = "the answer to a health check")]
    pub(crate) fn report(&self, path: ProxyHealthPath) -> ProxyHealthReport {
        let is_healthz = path == ProxyHealthPath::Healthz;
        let is_healthy = self.is_healthy();
        let now = self.clock.now();
        let state = self.state.lock();
        let is_ok = is_healthy && (state.is_eligible || !is_healthz);
        let updated = state.last_updated.to_string();
        // As upstream: a healthy proxy reports the current time, because clients check that
        // `lastUpdated` is recent.
        let last_updated = if is_ok {
            now.to_string()
        } else {
            updated.clone()
        };
        let mut body = json!({
            "lastUpdated": last_updated, "currentTime": now.to_string(), "healthy": is_healthy,
            "status": {},
        });
        for family in self.families {
            body["status"][family.name()] = json!({"lastUpdated": updated, "healthy": is_healthy});
        }
        if is_healthz {
            body["nodeEligible"] = state.is_eligible.into();
        }
        ProxyHealthReport { is_ok, body }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::FakeClock;

    use super::*;

    #[test]
    fn the_proxy_is_unhealthy_if_a_change_is_pending_too_long() {
        let clock = FakeClock::at(Timestamp::UNIX_EPOCH);
        let health = ProxyHealth::new(IpFamily::V4.into(), Arc::new(clock.clone()));
        health.record_pending_change();
        clock.advance(SYNC_TIMEOUT / 2);
        health.record_pending_change();
        assert!(health.is_healthy());
        clock.advance(SYNC_TIMEOUT / 2);
        assert!(!health.is_healthy(), "the first change has waited too long");
        health.record_updated();
        assert!(health.is_healthy());
        health.set_eligible_for_load_balancers(false);
        assert_eq!(
            (
                health.report(ProxyHealthPath::Healthz).is_ok,
                health.report(ProxyHealthPath::Livez).is_ok
            ),
            (false, true)
        );
    }
}
