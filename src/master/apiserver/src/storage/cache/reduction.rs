//! [`Reduction`]: the few fields of an object that every node reads. Watchers of that form get no
//! event for a change of other fields. No I/O.

use kontiki_json::{Map, Value};

/// The fields that are kept of an object, or of each object of a list. A field without fields of
/// its own is kept whole.
#[derive(Clone, Copy)]
struct Kept(&'static str, &'static [Kept]);

const fn whole(field: &'static str) -> Kept {
    Kept(field, &[])
}

const VERSION: Kept = whole("resourceVersion");
const CONTAINER: &[Kept] = &[whole("ports"), whole("restartPolicy")];
const POD: &[Kept] = &[
    whole("apiVersion"),
    whole("kind"),
    Kept(
        "metadata",
        &[
            whole("name"),
            whole("namespace"),
            whole("uid"),
            VERSION,
            whole("creationTimestamp"),
            whole("labels"),
        ],
    ),
    Kept(
        "spec",
        &[
            whole("nodeName"),
            whole("hostNetwork"),
            Kept("containers", CONTAINER),
            Kept("initContainers", CONTAINER),
        ],
    ),
    Kept("status", &[whole("phase"), whole("podIPs")]),
];
const NODE: &[Kept] = &[
    whole("apiVersion"),
    whole("kind"),
    Kept(
        "metadata",
        &[
            whole("name"),
            whole("uid"),
            VERSION,
            whole("creationTimestamp"),
            whole("deletionTimestamp"),
            whole("labels"),
            whole("annotations"),
        ],
    ),
    Kept(
        "spec",
        &[whole("podCIDR"), whole("podCIDRs"), whole("taints")],
    ),
    Kept("status", &[whole("addresses")]),
];

/// The reduced form of a resource, which has at most one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reduction {
    /// What NetworkPolicies select a pod by: labels, addresses and named ports.
    Pod,
    /// What nodes know of each other: `PeerNodeView`.
    Node,
}

impl Reduction {
    fn fields(self) -> &'static [Kept] {
        match self {
            Reduction::Pod => POD,
            Reduction::Node => NODE,
        }
    }

    pub(crate) fn apply(self, object: &Value) -> Value {
        keep(object, self.fields(), None)
    }

    /// Whether the reduced forms differ in more than their resourceVersion.
    pub(super) fn differs(self, old: &Value, new: &Value) -> bool {
        let [old, new] = [old, new].map(|object| keep(object, self.fields(), Some(VERSION.0)));
        old != new
    }
}

fn keep(value: &Value, fields: &[Kept], except: Option<&str>) -> Value {
    if fields.is_empty() || value.is_null() {
        return value.clone();
    }
    if let Some(items) = value.as_array() {
        return items
            .iter()
            .map(|item| keep(item, fields, except))
            .collect();
    }
    let fields = fields.iter().filter(|field| Some(field.0) != except);
    let kept = fields.filter_map(|Kept(name, inner)| {
        Some(((*name).to_owned(), keep(value.get(name)?, inner, except)))
    });
    Value::Object(kept.collect::<Map>())
}
