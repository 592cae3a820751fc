//! Builds the object references for events about pods and containers. No I/O.

use kontiki_api::catalogue::known;
use kontiki_reconcile::events::ObjectRef;

use crate::pod::view::Pod;

/// Returns the reference to a pod.
pub fn pod_ref(pod: &Pod) -> ObjectRef {
    ObjectRef::new(known::pods(), &pod.metadata)
}

/// Returns the reference to a container of a pod.
pub fn container_ref(p: &Pod, name: &str) -> ObjectRef {
    let mut lists = p.container_lists().into_iter();
    let found = lists.find(|(_, l)| l.iter().any(|c| c.name == name));
    let list = found.map_or("containers", |(list, _)| list);
    ObjectRef {
        field_path: format!("spec.{list}{{{name}}}"),
        ..pod_ref(p)
    }
}
