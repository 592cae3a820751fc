//! The client side of controllers, as in client-go: informers, work queues, events and the
//! controller runtime over an abstract API.
//!
//! Entry points: [`Api`] (in process on masters, HTTPS elsewhere), [`Client`] (typed calls over
//! it), [`Informer`] (a cache that list and watch keep current), [`SharedInformerFactory`]
//! (informers that several controllers share), [`WorkQueue`], [`Reconciler`] and [`run`] (the
//! controller runtime). [`volumes`] and [`devices`] have the views of storage and device kinds that
//! the scheduler and the controllers share.
//!
//! Invariants: an informer holds views: structs with only the fields that their readers need. An
//! object that cannot be decoded is logged, counted and left out; other objects are not affected.
//! This crate depends on no transport and no store.

#![cfg_attr(not(test), deny(clippy::disallowed_macros))]

pub mod api;
// The CustomResourceDefinitions that Kontiki installs itself.
pub mod builtin_crds;
// Collects the changes that informers report, for a consumer that processes them in batches.
mod change_tracker;
pub mod client;
pub mod controller;
mod decode;
pub mod devices;
pub mod drain;
pub mod events;
pub mod fake;
pub mod history;
pub mod informer;
mod node_components;
mod node_events;
mod node_patcher;
pub mod pod;
pub mod shared_informer_factory;
pub mod sites;
pub mod views;
pub mod volume_indexes;
pub mod volumes;
pub mod work_queue;

pub use api::{
    Api, CallError, ExtensionResources, ListPage, ListParams, PatchKind, Request, Verb, WatchEvent,
    WatchParams, WatchStream, if_exists,
};
pub use change_tracker::ChangeTracker;
pub use client::{Client, DeleteOptions, NO_SUBRESOURCE, Preconditions};
pub use controller::{Action, Reconciler, run};
pub use events::{EventRecorder, EventType, ObjectRef};
pub use informer::{Informer, InformerEvent, Selection, View};
pub use node_components::{COMPONENT_FAILED, NodeComponents};
pub use node_events::NodeEvents;
pub use node_patcher::{NodeField, NodePatcher};
pub use shared_informer_factory::{
    AnyInformer, MetadataEvent, OwnershipView, SharedInformerFactory,
};
pub use work_queue::WorkQueue;

/// Registers the metrics of all informers and work queues of the process.
pub fn register_metrics(metrics: &kontiki_base::Metrics) {
    decode::register_metrics(metrics);
    work_queue::metrics::register(metrics);
}
