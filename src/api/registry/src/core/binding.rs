//! The strategy for Bindings, which assign a pod to a node and are never stored.

use crate::strategy::{KindOptions, Strategy};

pub(crate) struct Binding;

impl Strategy for Binding {
    fn options(&self) -> KindOptions {
        KindOptions {
            binds_pod_on_create: true,
            ..KindOptions::default()
        }
    }
}
