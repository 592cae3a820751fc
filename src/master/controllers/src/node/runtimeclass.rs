//! The RuntimeClass controller: creates a RuntimeClass for each runtime that a Node has a label
//! for. Its node selector keeps pods off other nodes.
//!
//! It never changes or deletes one, and does not react to a deletion, so administrators and charts
//! can replace a class with their own.

use async_trait::async_trait;
use kontiki_api::catalogue::{self, known};
use kontiki_api::model;
use kontiki_api::names::dns1123_label_errors;
use kontiki_json::Value;
use kontiki_reconcile::views::RUNTIME_LABEL_PREFIX;
use kontiki_reconcile::{Action, CallError, InformerEvent, Reconciler, WorkQueue};

use crate::cached_client::CachedClient;
use crate::context::ControllerContext;
use crate::views::{NodeView, PartialObjectMetadata};

const WORKERS: usize = 1;
const FIELD_MANAGER: &str = "runtimeclass-controller";
/// Nodes choose their labels. With this many classes, no further ones are created.
const CLASSES_MAX: usize = 128;

struct RuntimeClassController {
    classes: CachedClient<PartialObjectMetadata>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let resource = catalogue::by_name("node.k8s.io", "v1", "runtimeclasses");
    let classes = context.cached_client(resource.expect("it is in the catalogue"), FIELD_MANAGER);
    let queue: WorkQueue<String> = WorkQueue::default();
    let q = queue.clone();
    context
        .informer::<NodeView>(known::nodes())
        .add_event_handler(move |e| {
            if !matches!(e, InformerEvent::Deleted(_)) && e.changes(runtimes) {
                for name in runtimes(e.object()) {
                    q.add(name);
                }
            }
        });
    context.run(&queue, WORKERS, RuntimeClassController { classes });
}

fn runtimes(node: &NodeView) -> Vec<String> {
    let labels = node.metadata.labels.keys();
    let names = labels.filter_map(|key| key.strip_prefix(RUNTIME_LABEL_PREFIX));
    let names = names.filter(|name| dns1123_label_errors(name).is_empty());
    names.take(CLASSES_MAX).map(str::to_owned).collect()
}

fn runtime_class(name: &str) -> Value {
    let label = format!("{RUNTIME_LABEL_PREFIX}{name}");
    model!(node_v1::RuntimeClass, {
        "apiVersion": "node.k8s.io/v1",
        "kind": "RuntimeClass",
        "metadata": {"name": name},
        "handler": name,
        "scheduling": {"nodeSelector": {label.as_str(): "true"}},
    })
}

#[async_trait]
impl Reconciler<String> for RuntimeClassController {
    fn name(&self) -> &'static str {
        "runtimeclass"
    }

    async fn reconcile(&self, name: &String) -> Result<Action, CallError> {
        self.classes.wait_for_sync().await;
        if self.classes.get("", name).is_some() {
            return Ok(Action::AwaitChange);
        }
        if self.classes.list().len() >= CLASSES_MAX {
            tracing::warn!(
                name,
                "a runtime gets no RuntimeClass, as there are {CLASSES_MAX}; create it yourself"
            );
        } else {
            self.classes.ensure("", &runtime_class(name)).await?;
        }
        Ok(Action::AwaitChange)
    }
}
