//! The table cells of `Scale`, the subresource of workloads. `Scale` objects are not stored.

use jiff::Timestamp;
use kontiki_json::Value;
use kontiki_model::autoscaling_v1;

use crate::strategy::Strategy;

/// The API server's strategy for `Scale`: only table cells.
pub struct Scale;

impl Strategy for Scale {
    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let scale = autoscaling_v1::Scale::of(object);
        Vec::from([scale.spec().replicas(), scale.status().replicas()].map(|n| n.get().into()))
    }
}
