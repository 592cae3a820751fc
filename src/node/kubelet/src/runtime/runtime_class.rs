//! Looks up the runtime handler for a pod in the informer cache of RuntimeClasses.

use kontiki_api::{ObjectMeta, Resource, catalogue, view};
use kontiki_reconcile::Informer;

use crate::pod::view::Pod;

/// `node.k8s.io/v1` RuntimeClass.
#[view(of = node_v1::RuntimeClass)]
#[allow(missing_docs, reason = "the fields are node.k8s.io/v1's")]
pub(crate) struct RuntimeClass {
    pub metadata: ObjectMeta,
    pub handler: String,
}

kontiki_reconcile::impl_view!(RuntimeClass);

/// `runtimeclasses.node.k8s.io`
pub(crate) fn resource() -> &'static Resource {
    catalogue::by_name("node.k8s.io", "v1", "runtimeclasses").expect("it is in resources.tsv")
}

/// The handler of a pod's RuntimeClass; empty for the runtime's default.
///
/// # Errors
/// The RuntimeClass does not exist.
pub(crate) fn handler(classes: &Informer<RuntimeClass>, pod: &Pod) -> Result<String, String> {
    let name = pod.spec.runtime_class_name.as_deref().unwrap_or_default();
    if name.is_empty() {
        return Ok(String::new());
    }
    match classes.get("", name) {
        Some(class) => Ok(class.handler.clone()),
        None => Err(format!("RuntimeClass {name:?} not found")),
    }
}
