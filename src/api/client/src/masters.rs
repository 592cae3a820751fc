//! [`MasterList`]: the known masters (API servers), in the order of preference. [`watch_masters`]
//! watches the EndpointSlice of the Service `kubernetes` for changes of the list.

use std::sync::Arc;

use kontiki_api::catalogue::known;
use kontiki_base::Tasks;
use kontiki_reconcile::sites::{Location, masters_seen_from};
use kontiki_reconcile::views::{EndpointSliceView, EndpointView};
use kontiki_reconcile::{Api, Informer, InformerEvent, Selection};
use parking_lot::Mutex;

use crate::SetupError;

/// The maximum number of masters that are read from the cluster's EndpointSlice.
const LISTED_MASTERS_MAX: usize = 16;

/// The masters, in the order in which requests try them.
pub(crate) struct MasterList {
    configured: Vec<http::Uri>,
    order: Mutex<Vec<http::Uri>>,
}

impl MasterList {
    /// A list of the configured masters.
    pub(crate) fn new(configured: Vec<http::Uri>) -> MasterList {
        let order = Mutex::new(configured.clone());
        MasterList { configured, order }
    }

    /// Moves these masters, which the cluster listed before the last restart, to the front, because
    /// the configured masters may no longer exist.
    pub(crate) fn move_to_front(&self, masters: Vec<http::Uri>) {
        let mut order = self.order.lock();
        let configured = std::mem::take(&mut *order);
        for m in masters.into_iter().chain(configured) {
            if !order.contains(&m) {
                order.push(m);
            }
        }
    }

    /// The configured masters.
    pub(crate) fn configured(&self) -> &[http::Uri] {
        &self.configured
    }

    /// All masters, the preferred one first.
    pub(crate) fn ordered(&self) -> Vec<http::Uri> {
        self.order.lock().clone()
    }

    /// Moves a master that responded to the front.
    pub(crate) fn mark_available(&self, master: &http::Uri) {
        let mut order = self.order.lock();
        if let Some(at) = order.iter().position(|m| m == master) {
            order[..=at].rotate_right(1);
        }
    }

    /// Moves a master that failed to the end.
    pub(crate) fn mark_failed(&self, master: &http::Uri) {
        let mut order = self.order.lock();
        if let Some(at) = order.iter().position(|m| m == master) {
            order[at..].rotate_left(1);
        }
    }

    /// Replaces the list with the masters that the cluster lists. Configured masters stay, and
    /// known masters keep their order.
    pub(crate) fn update(&self, listed: &[http::Uri]) {
        if listed.is_empty() {
            return;
        }
        let mut order = self.order.lock();
        let is_current = |m: &http::Uri| listed.contains(m) || self.configured.contains(m);
        let mut next: Vec<http::Uri> = order.iter().filter(|m| is_current(m)).cloned().collect();
        for m in listed.iter().chain(&self.configured) {
            if !next.contains(m) {
                next.push(m.clone());
            }
        }
        *order = next;
    }
}

impl std::fmt::Debug for MasterList {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.ordered()).finish()
    }
}

/// Parses the address of a master.
pub(crate) fn parse_address(text: &str) -> Result<http::Uri, SetupError> {
    let invalid = |why: String| SetupError::InvalidMasterAddress {
        master: text.to_owned(),
        why,
    };
    let uri: http::Uri = text
        .parse()
        .map_err(|e: http::uri::InvalidUri| invalid(e.to_string()))?;
    if uri.scheme_str() != Some("https") || uri.authority().is_none() {
        return Err(invalid("expected https://HOST:PORT".into()));
    }
    Ok(uri)
}

/// Calls `on_change` with the masters that the cluster lists for a machine at `location`, now and
/// with each change, until the task group ends.
pub(crate) fn watch_masters(
    api: &Arc<dyn Api>,
    location: Location,
    tasks: &Tasks,
    on_change: impl Fn(Vec<http::Uri>) + Send + Sync + 'static,
) {
    let informer: Informer<EndpointSliceView> = Informer::default();
    informer.add_event_handler(move |e| {
        if !matches!(e, InformerEvent::Deleted(_)) {
            on_change(listed_masters(&masters_seen_from(e.object(), &location)));
        }
    });
    let selection = Selection {
        namespace: "default".into(),
        field_selector: "metadata.name=kubernetes".into(),
        ..Selection::default()
    };
    informer.run(tasks, api, known::endpointslices(), selection);
}

fn listed_masters(slice: &EndpointSliceView) -> Vec<http::Uri> {
    let Some(port) = slice.ports.iter().find_map(|p| p.port) else {
        return Vec::new();
    };
    let uri = |e: &EndpointView| {
        let ip = e.addresses.first()?.parse().ok()?;
        parse_address(&format!("https://{}", std::net::SocketAddr::new(ip, port))).ok()
    };
    let ready = slice
        .endpoints
        .iter()
        .filter(|e| e.conditions.ready != Some(false));
    ready.filter_map(uri).take(LISTED_MASTERS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn uris(names: &[&str]) -> Vec<http::Uri> {
        let to_uri = |n: &&str| parse_address(&format!("https://{n}:6443")).expect("an address");
        names.iter().map(to_uri).collect()
    }

    #[test]
    fn available_masters_are_first_and_failed_ones_last() {
        let m = MasterList::new(uris(&["a", "b", "c"]));
        m.mark_available(&uris(&["c"])[0]);
        assert_eq!(m.ordered(), uris(&["c", "a", "b"]));
        m.mark_failed(&uris(&["c"])[0]);
        assert_eq!(m.ordered(), uris(&["a", "b", "c"]));
        m.mark_failed(&uris(&["b"])[0]);
        assert_eq!(m.ordered(), uris(&["a", "c", "b"]));
    }

    #[test]
    fn listed_masters_replace_others_except_configured_ones() {
        let m = MasterList::new(uris(&["balancer"]));
        m.update(&uris(&["a", "b"]));
        assert_eq!(m.ordered(), uris(&["balancer", "a", "b"]));
        m.mark_available(&uris(&["b"])[0]);
        m.update(&uris(&["b", "c"]));
        assert_eq!(m.ordered(), uris(&["b", "balancer", "c"]));
        m.update(&[]);
        assert_eq!(m.ordered().len(), 3, "an empty list is ignored");
    }

    #[test]
    fn preferred_masters_are_removed_when_they_are_no_longer_listed() {
        let m = MasterList::new(uris(&["a"]));
        m.move_to_front(uris(&["b", "a", "c"]));
        assert_eq!(m.ordered(), uris(&["b", "a", "c"]));
        m.update(&uris(&["c", "d"]));
        assert_eq!(m.ordered(), uris(&["a", "c", "d"]));
    }

    #[test]
    fn masters_come_from_ready_endpoints() {
        let slice = json!({
            "metadata": {"name": "kubernetes"},
            "endpoints": [{"addresses": ["10.0.0.1"]}, {"addresses": ["fd00::1"], "conditions": {"ready": true}},
                          {"addresses": ["10.0.0.3"], "conditions": {"ready": false}}],
            "ports": [{"port": 6443}],
        });
        let slice: EndpointSliceView = kontiki_json::from_value(slice).expect("a slice");
        let want = ["https://10.0.0.1:6443/", "https://[fd00::1]:6443/"];
        let have: Vec<String> = listed_masters(&slice)
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(have, want);
    }
}
