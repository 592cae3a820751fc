//! [`ServicesByNamespace`]: the selectors of all Services. The default topology spread constraints
//! use them for pods without their own constraints.

use std::collections::{BTreeMap, HashMap};

use kontiki_api::labels::Selector;
pub use kontiki_reconcile::views::ServiceView as Service;

use super::selectors::SelectorIndex;
use crate::cache_update::CacheUpdate;
use crate::pod::Pod;

#[derive(Debug, Default)]
struct ServicesOfNamespace {
    ids: HashMap<String, usize>,
    /// The selector of each Service; empty for a deleted one.
    selectors: Vec<BTreeMap<String, String>>,
    free_ids: Vec<usize>,
    index: SelectorIndex,
}

impl ServicesOfNamespace {
    fn remove(&mut self, name: &str) {
        if let Some(id) = self.ids.remove(name) {
            let old = std::mem::take(&mut self.selectors[id]);
            self.index.remove(&Selector::from_map(&old), id);
            self.free_ids.push(id);
        }
    }

    fn insert(&mut self, name: &str, selector: &BTreeMap<String, String>) {
        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.selectors.push(BTreeMap::new());
            self.selectors.len() - 1
        });
        self.index.insert(&Selector::from_map(selector), id);
        self.selectors[id].clone_from(selector);
        self.ids.insert(name.to_owned(), id);
    }
}

/// The Services with a selector, by namespace.
#[derive(Debug, Default)]
pub struct ServicesByNamespace(HashMap<String, ServicesOfNamespace>);

impl ServicesByNamespace {
    /// Stores a Service, or removes a deleted one.
    pub fn set(&mut self, service: &Service, update: CacheUpdate) {
        let (metadata, selector) = (&service.metadata, &service.spec.selector);
        if let Some(services) = self.0.get_mut(&metadata.namespace) {
            services.remove(&metadata.name);
            if services.ids.is_empty() {
                self.0.remove(&metadata.namespace);
            }
        }
        if update == CacheUpdate::Store && !selector.is_empty() {
            let services = self.0.entry(metadata.namespace.clone()).or_default();
            services.insert(&metadata.name, selector);
        }
    }

    /// The union of the selectors of the Services that select a pod; empty if there is no such
    /// Service.
    pub fn merged_selector_for(&self, pod: &Pod) -> BTreeMap<String, String> {
        let labels = &pod.metadata.labels;
        let Some(services) = self.0.get(&pod.metadata.namespace) else {
            return BTreeMap::new();
        };
        let selectors = services
            .index
            .candidates(labels)
            .map(|id| &services.selectors[id]);
        let selecting = selectors.filter(|s| s.iter().all(|(k, v)| labels.get(k) == Some(v)));
        selecting
            .flatten()
            .map(|(k, v)| (k.clone(), v.clone()))
            .collect()
    }
}
