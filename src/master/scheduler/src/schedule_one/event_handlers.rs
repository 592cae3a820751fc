//! Updates the scheduler's cache and queue from informer events (upstream's `eventhandlers.go`).

use std::sync::Arc;

use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::{Informer, InformerEvent, View};
use tokio::time::Instant;

use super::{SchedulerState, SchedulingLoop};
use crate::cache::SchedulerCache;
use crate::cache_update::CacheUpdate;
use crate::cluster_event::ClusterEvent;
use crate::node::SchedulerNode;
use crate::pod::Pod;
use crate::{SchedulerInformers, StorageInformers};

impl SchedulingLoop {
    /// Registers handlers for the objects that determine where pods can run.
    pub(crate) fn add_event_handlers(self: &Arc<Self>, informers: &SchedulerInformers) {
        self.add_handler(&informers.pods, SchedulingLoop::on_pod_event);
        self.add_handler(&informers.nodes, |_, state, event| {
            on_node_event(state, event);
        });
        self.add_handler(&informers.namespaces, |_, state, event| {
            let m = &event.object().metadata;
            let labels = (cache_update(event) == CacheUpdate::Store).then(|| m.labels.clone());
            state.cache.set_namespace(&m.name, labels);
        });
        self.add_handler(&informers.services, |_, state, event| {
            state
                .cache
                .services
                .set(event.object(), cache_update(event));
        });
        self.add_storage_event_handlers(&informers.storage);
        self.add_device_event_handlers(informers);
    }

    fn add_device_event_handlers(self: &Arc<Self>, informers: &SchedulerInformers) {
        self.add_cache_handler(&informers.resource_claims, |c, claim, update| {
            Some(if c.devices.set_claim(claim, update) {
                ClusterEvent::DevicesChanged
            } else {
                ClusterEvent::ResourceClaimChanged(claim.clone())
            })
        });
        self.add_cache_handler(&informers.device_classes, |c, class, update| {
            c.devices.set_class(class, update);
            Some(ClusterEvent::DevicesChanged)
        });
        self.add_cache_handler(&informers.resource_slices, |c, slice, update| {
            c.devices.set_slice(slice, update);
            Some(ClusterEvent::DevicesChanged)
        });
        self.add_cache_handler(&informers.device_taint_rules, |c, rule, update| {
            let may_free_devices = c.devices.set_taint_rule(rule, update);
            may_free_devices.then_some(ClusterEvent::DevicesChanged)
        });
    }

    fn add_storage_event_handlers(self: &Arc<Self>, storage: &StorageInformers) {
        self.add_cache_handler(&storage.claims, |c, claim, update| {
            c.storage.set_claim(claim, update);
            Some(ClusterEvent::PvcChanged(claim.clone()))
        });
        self.add_cache_handler(&storage.volumes, |c, volume, update| {
            c.storage.set_volume(volume, update);
            Some(ClusterEvent::PersistentVolumeChanged)
        });
        self.add_cache_handler(&storage.classes, |c, class, update| {
            c.storage.set_class(class, update);
            Some(ClusterEvent::StorageClassChanged(class.clone()))
        });
        self.add_cache_handler(&storage.csi_nodes, |c, node, update| {
            c.storage.csi.set_node(node, update);
            Some(ClusterEvent::CsiChanged)
        });
        self.add_cache_handler(&storage.csi_drivers, |c, driver, update| {
            c.storage.csi.set_driver(driver, update);
            Some(ClusterEvent::CsiChanged)
        });
        self.add_cache_handler(&storage.csi_capacities, |c, capacity, update| {
            c.storage.csi.set_capacity(capacity, update);
            Some(ClusterEvent::CsiChanged)
        });
        self.add_cache_handler(&storage.attachments, |c, attachment, update| {
            c.storage.csi.set_attachment(attachment, update);
            // Only the deletion of an attachment can make a pod schedulable.
            (update == CacheUpdate::Remove).then_some(ClusterEvent::CsiChanged)
        });
    }

    /// Applies an informer's events to the cache with `set`, and retries the pods that the change
    /// may help.
    fn add_cache_handler<V: View + Clone>(
        self: &Arc<Self>,
        informer: &Informer<V>,
        set: fn(&mut SchedulerCache, &Arc<V>, CacheUpdate) -> Option<ClusterEvent>,
    ) {
        self.add_handler(informer, move |this, state, event| {
            if let Some(change) = set(&mut state.cache, event.object(), cache_update(event)) {
                state.queue.retry_on_event(change, Instant::now());
            }
            this.volumes_or_devices_changed.send_replace(());
        });
    }

    /// Queues the events of an informer, and wakes the loop, which applies them. A scheduling cycle
    /// holds the state for long, and must not delay the controllers that share the informer.
    fn add_handler<V: View + Clone>(
        self: &Arc<Self>,
        informer: &Informer<V>,
        apply: impl Fn(&Self, &mut SchedulerState, &InformerEvent<V>) + Copy + Send + Sync + 'static,
    ) {
        let this = self.clone();
        informer.add_event_handler(move |event| {
            let event = event.clone();
            this.pending_events
                .lock()
                .push(Box::new(move |this, state| apply(this, state, &event)));
            this.queue_changed.notify_one();
        });
    }

    fn on_pod_event(&self, state: &mut SchedulerState, event: &InformerEvent<Pod>) {
        let (pod, now) = (event.object(), Instant::now());
        let uid = &pod.metadata.uid;
        let SchedulerState { cache, queue, .. } = state;

        let old = match event {
            InformerEvent::Updated { old, .. } => Some(old),
            _ => None,
        };
        if matches!(event, InformerEvent::Deleted(_)) || pod.is_terminated() {
            self.volumes_or_devices_changed.send_replace(());
            queue.remove(uid);
            if cache.remove_pod(uid).is_some() {
                queue.retry_on_event(ClusterEvent::PodRemoved(pod.clone()), now);
            }
        } else if !pod.node_name.is_empty() {
            queue.remove(uid);
            cache.assign(pod.clone(), &pod.node_name);
            match old.filter(|o| !o.node_name.is_empty()) {
                None => queue.retry_on_event(ClusterEvent::PodAssigned(pod.clone()), now),
                Some(old) if !old.has_same_scheduling_effect(pod) => {
                    let (old, new) = (old.clone(), pod.clone());
                    queue.retry_on_event(ClusterEvent::PodUpdated { old, new }, now);
                }
                Some(_) => {}
            }
        } else if self.profile(pod).is_some() && !pod.metadata.is_deleting() {
            if cache.node_of(uid).is_some() {
                // The pod is being bound, and the informer shows its previous state.
                return;
            }
            // The nomination may not have been written yet.
            let had_nomination = old.is_some_and(|o| !o.nominated_node_name.is_empty());
            if had_nomination || !pod.nominated_node_name.is_empty() {
                cache.nominate(pod);
            }
            if pod.is_gated() {
                queue.remove(uid);
            } else {
                queue.update(pod.clone(), now);
            }
        } else {
            queue.remove(uid);
            if cache.remove_pod(uid).is_some() {
                queue.retry_on_event(ClusterEvent::PodRemoved(pod.clone()), now);
            }
        }
        if let Some(nominated) = ended_nomination(event) {
            queue.retry_on_event(ClusterEvent::PodRemoved(nominated.clone()), now);
        }
    }
}

fn on_node_event(state: &mut SchedulerState, event: &InformerEvent<NodeView>) {
    let name = &event.object().metadata.name;
    let old = state.cache.node(name).and_then(|info| info.node.clone());
    let change = if let InformerEvent::Deleted(_) = event {
        state.cache.remove_node(name);
        old.map(ClusterEvent::NodeRemoved)
    } else {
        let new = Arc::new(SchedulerNode::from(NodeView::clone(event.object())));
        state.cache.update_node(new.clone());
        let differs = old
            .as_ref()
            .is_none_or(|old| new.differs_for_scheduling(old));
        differs.then_some(ClusterEvent::NodeChanged { old, new })
    };
    if let Some(change) = change {
        state.queue.retry_on_event(change, Instant::now());
    }
}

fn cache_update<V>(event: &InformerEvent<V>) -> CacheUpdate {
    match event {
        InformerEvent::Added(_) | InformerEvent::Updated { .. } => CacheUpdate::Store,
        InformerEvent::Deleted(_) => CacheUpdate::Remove,
    }
}

/// The previous state of a pod that no longer claims its nominated node. Other pods may wait for
/// the resources that were kept for it.
fn ended_nomination(event: &InformerEvent<Pod>) -> Option<&Arc<Pod>> {
    let (old, new) = match event {
        InformerEvent::Added(_) => return None,
        InformerEvent::Updated { old, new } => (old, Some(new)),
        InformerEvent::Deleted(old) => (old, None),
    };
    let node = &old.nominated_node_name;
    if node.is_empty() || !old.node_name.is_empty() {
        return None;
    }
    let is_kept = new.is_some_and(|new| match &*new.node_name {
        "" => new.nominated_node_name == *node && !new.metadata.is_deleting(),
        assigned => assigned == node,
    });
    (!is_kept).then_some(old)
}

#[cfg(test)]
mod tests {
    use kontiki_base::{Clock, Metrics, SystemClock, Tasks};
    use kontiki_reconcile::fake::FakeApi;
    use kontiki_reconcile::{Client, EventRecorder};

    use super::*;
    use crate::metrics::SchedulerMetrics;

    #[tokio::test]
    async fn an_informer_does_not_wait_for_a_scheduling_cycle() {
        let (clock, tasks): (Arc<dyn Clock>, _) = (Arc::new(SystemClock), Tasks::default());
        let fake = FakeApi::new(clock.clone());
        let informers = SchedulerInformers::new(&fake.informers(&tasks), tasks.token());
        let client = Client::new(fake.api(), "test");
        let recorder = EventRecorder::start(&tasks, client.clone(), "test", "", clock.clone());
        let metrics = SchedulerMetrics::register(&Metrics::default());
        let scheduler =
            SchedulingLoop::new(Vec::new(), &informers, client, recorder, metrics, clock);
        scheduler.add_event_handlers(&informers);
        let mut node = NodeView::default();
        node.metadata.name = "a".into();
        let cycle = scheduler.lock_state();
        let (delivered, delivery) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            informers.nodes.insert(node);
            delivered.send(())
        });
        delivery
            .recv_timeout(std::time::Duration::from_secs(60))
            .expect("the event is delivered");
        drop(cycle);
        assert!(scheduler.lock_state().cache.node("a").is_some());
    }
}
