//! Tracks the runtime events whose change is not yet visible in the runtime's lists. While any are
//! pending, the pod lifecycle event generator relists (lists all sandboxes and containers) at short
//! intervals. No I/O.

use std::collections::HashMap;
use std::time::Duration;

use super::ListedItems;
use crate::runtime::cri::events::{RuntimeChange, RuntimeEvent};
use crate::runtime::runtime_status::ContainerState;

/// The delay after the first relist that does not show an event's change. It doubles with each
/// further relist.
const RELIST_DELAY_INITIAL: Duration = Duration::from_millis(5);
const RELIST_DELAY_MAX: Duration = Duration::from_secs(1);
/// An event is dropped after this many relists (about 13 seconds), because its sandbox or container
/// may never be listed.
const RELISTS_MAX: u32 = 20;
/// The maximum number of pending events. A further event causes only one relist.
const EVENTS_MAX: usize = 4096;

/// The latest pending event of each sandbox and container, by its id.
#[derive(Debug, Default)]
pub(super) struct PendingEvents(HashMap<String, PendingEvent>);

#[derive(Debug)]
struct PendingEvent {
    change: RuntimeChange,
    relists: u32,
}

impl PendingEvents {
    /// Adds an event, which stays until a relist shows it.
    pub(super) fn add(&mut self, e: RuntimeEvent) {
        if self.0.len() < EVENTS_MAX || self.0.contains_key(&e.id) {
            let event = PendingEvent {
                change: e.change,
                relists: 0,
            };
            self.0.insert(e.id, event);
        }
    }

    /// Drops the events whose change a relist shows. Returns the delay until the next relist if
    /// events remain.
    pub(super) fn observe_relist(&mut self, listed: &ListedItems) -> Option<Duration> {
        self.0.retain(|id, e| {
            e.relists += 1;
            let phase = listed.get(id).map(|s| s.phase);
            !is_visible(e.change, phase) && e.relists < RELISTS_MAX
        });
        let relists = self.0.values().map(|e| e.relists).min()?;
        let delay = RELIST_DELAY_INITIAL * 2u32.saturating_pow(relists - 1);
        Some(delay.min(RELIST_DELAY_MAX))
    }
}

/// Whether an item has reached the phase that follows from a change, or a later one.
fn is_visible(change: RuntimeChange, phase: Option<ContainerState>) -> bool {
    match change {
        RuntimeChange::Created => phase.is_some(),
        RuntimeChange::Started => phase.is_some_and(|p| p != ContainerState::Created),
        RuntimeChange::Exited => phase.is_none_or(|p| p == ContainerState::Exited),
        RuntimeChange::Removed => phase.is_none(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::pleg::ListedItem;

    fn listed(phase: ContainerState) -> ListedItems {
        let pod_uid = "u".to_owned();
        [("c".to_owned(), ListedItem { pod_uid, phase })].into()
    }

    #[test]
    fn an_event_is_pending_until_a_relist_shows_it() {
        let all = [
            (
                RuntimeChange::Created,
                ListedItems::new(),
                listed(ContainerState::Created),
            ),
            (
                RuntimeChange::Started,
                listed(ContainerState::Created),
                listed(ContainerState::Running),
            ),
            (
                RuntimeChange::Exited,
                listed(ContainerState::Running),
                listed(ContainerState::Exited),
            ),
            (
                RuntimeChange::Removed,
                listed(ContainerState::Exited),
                ListedItems::new(),
            ),
        ];
        for (change, before, after) in all {
            let mut pending = PendingEvents::default();
            assert_eq!(pending.observe_relist(&before), None);
            pending.add(RuntimeEvent {
                id: "c".into(),
                change,
            });
            let delays = [
                pending.observe_relist(&before),
                pending.observe_relist(&before),
                pending.observe_relist(&before),
            ];
            let ms = |n| Some(Duration::from_millis(n));
            assert_eq!(delays, [ms(5), ms(10), ms(20)], "{change:?}");
            assert_eq!(pending.observe_relist(&after), None, "{change:?}");
        }
    }

    #[test]
    fn an_event_about_an_unlisted_container_is_dropped() {
        let mut pending = PendingEvents::default();
        pending.add(RuntimeEvent {
            id: "c".into(),
            change: RuntimeChange::Started,
        });
        let delays: Vec<Duration> =
            std::iter::from_fn(|| pending.observe_relist(&ListedItems::new()))
                .take(100)
                .collect();
        assert_eq!(delays.len() + 1, RELISTS_MAX as usize);
        assert_eq!(delays.last(), Some(&RELIST_DELAY_MAX));
    }
}
