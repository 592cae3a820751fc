//! [`LastResults`]: what a controller has last computed for each large Service, so that the next
//! reconciliation handles only the pods that have changed.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::context::ControllerKey;
use crate::views::Service;

/// A smaller Service is computed again, which costs little and needs no memory.
const PODS_MIN: usize = 32;

pub(crate) struct LastResults<T>(Mutex<HashMap<ControllerKey, (Arc<Service>, T)>>);

impl<T> Default for LastResults<T> {
    fn default() -> Self {
        LastResults(Mutex::default())
    }
}

impl<T> LastResults<T> {
    /// Removes the result, and returns it unless the Service has changed or is gone. A
    /// reconciliation that fails thus leaves none.
    pub(crate) fn take(&self, key: &ControllerKey, service: Option<&Arc<Service>>) -> Option<T> {
        let (of, result) = self.0.lock().remove(key)?;
        Arc::ptr_eq(&of, service?).then_some(result)
    }

    pub(crate) fn keep(&self, key: &ControllerKey, service: Arc<Service>, pods: usize, result: T) {
        if pods >= PODS_MIN {
            self.0.lock().insert(key.clone(), (service, result));
        }
    }
}
