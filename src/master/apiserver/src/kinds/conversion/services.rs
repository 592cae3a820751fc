//! [`ServiceReader`]: reads the Services and EndpointSlices of conversion webhooks from the watch
//! cache. It owns references to the caches, so that watches can use it after their request handler
//! has returned.

use std::sync::Arc;

use kontiki_api::{ObjectReader, PodReferences};
use kontiki_json::Value;

use crate::storage::cache::{Cache, CacheFilter};

/// Reads Services and EndpointSlices, and nothing else.
pub(super) struct ServiceReader {
    pub(super) services: Arc<Cache>,
    pub(super) endpoint_slices: Arc<Cache>,
}

impl ServiceReader {
    fn cache(&self, plural: &str) -> Option<&Arc<Cache>> {
        match plural {
            "services" => Some(&self.services),
            "endpointslices" => Some(&self.endpoint_slices),
            _ => None,
        }
    }

    fn for_each_matching(&self, plural: &str, filter: &CacheFilter, visit: &mut dyn FnMut(&Value)) {
        let entries = self.cache(plural).map(|c| c.snapshot(filter).entries);
        let entries = entries.into_iter().flatten();
        entries.for_each(|entry| visit(&entry.decode()));
    }
}

impl ObjectReader for ServiceReader {
    fn get(&self, _group: &str, plural: &str, namespace: &str, name: &str) -> Option<Value> {
        Some(self.cache(plural)?.get(namespace, name)?.decode())
    }

    fn for_each(&self, _group: &str, plural: &str, visit: &mut dyn FnMut(&Value)) {
        self.for_each_matching(plural, &CacheFilter::default(), visit);
    }

    fn for_each_in_namespace(
        &self,
        _group: &str,
        plural: &str,
        namespace: &str,
        visit: &mut dyn FnMut(&Value),
    ) {
        self.for_each_matching(plural, &CacheFilter::namespaced(namespace), visit);
    }

    fn any_pod_on_node(
        &self,
        _node: &str,
        _fits: &mut dyn FnMut(&PodReferences<'_>) -> bool,
    ) -> bool {
        false
    }
}
