//! Estimates the cost of a request in flow control seats (units of concurrency). Lists and the
//! initial events of watches cost more with the size of their objects in the watch cache.

use kontiki_api::field::selector;

use crate::engine::request::{RequestQuery, ResourcePath};
use crate::kinds::kind::Kind;

/// A list takes one seat per this many bytes of objects, as in upstream.
const BYTES_PER_SEAT: usize = 100_000;
/// The maximum number of seats of a list. The response is streamed, so a longer list needs no more
/// memory.
const LIST_SEATS_MAX: usize = 10;

/// The seats of a request for a resource.
pub(crate) fn estimated_seats(
    kind: &Kind,
    path: &ResourcePath,
    query: &RequestQuery,
    verb: &str,
) -> u32 {
    let sends_objects = match verb {
        "list" => true,
        "watch" => {
            matches!(query.get("resourceVersion"), "" | "0") || query.flag("sendInitialEvents")
        }
        _ => false,
    };
    if !sends_objects || !path.name.is_empty() || is_indexed_selector(query.get("fieldSelector")) {
        return 1;
    }
    let limit = query.get("limit").parse().unwrap_or(0);
    let limit = if limit == 0 { usize::MAX } else { limit };
    let bytes_max = BYTES_PER_SEAT * LIST_SEATS_MAX;
    let bytes = kind
        .cache
        .total_object_bytes_up_to(&path.namespace, limit, bytes_max);
    let seats = bytes.div_ceil(BYTES_PER_SEAT).clamp(1, LIST_SEATS_MAX);
    u32::try_from(seats).expect("the seat count is capped")
}

/// Whether the selector names an object, or the node of pods: there are indexes for both.
fn is_indexed_selector(field_selector: &str) -> bool {
    if field_selector.is_empty() {
        return false;
    }
    let selector = selector::Selector::parse(field_selector);
    let has_exact =
        |s: &selector::Selector, field| s.required_value(field).is_some_and(|v| !v.is_empty());
    selector.is_ok_and(|s| has_exact(&s, "metadata.name") || has_exact(&s, "spec.nodeName"))
}
