//! Reduces a pod to its form in the resource `podaddresses`: labels, addresses and named ports.
//! No I/O.

use kontiki_api::object::list;
use kontiki_json::{Map, Value, json};

fn only(object: &Value, fields: &[&str]) -> Value {
    let field = |name: &&str| Some(((*name).to_owned(), object.get(name)?.clone()));
    Value::Object(fields.iter().filter_map(field).collect::<Map>())
}

/// The fields of a pod that NetworkPolicies depend on.
pub(super) fn reduce(pod: &Value) -> Value {
    let mut spec = only(&pod["spec"], &["nodeName", "hostNetwork"]);
    for field in ["containers", "initContainers"] {
        let containers = list(pod, &["spec", field]).iter();
        spec[field] = containers
            .map(|c| only(c, &["ports", "restartPolicy"]))
            .collect();
    }
    let metadata = [
        "name",
        "namespace",
        "uid",
        "resourceVersion",
        "creationTimestamp",
        "labels",
    ];
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": only(&pod["metadata"], &metadata),
        "spec": spec,
        "status": only(&pod["status"], &["phase", "podIPs"]),
    })
}
