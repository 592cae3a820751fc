//! The API server's strategy for ComponentStatuses, which are deprecated and never stored.

use jiff::Timestamp;
use kontiki_json::Value;
use kontiki_model::core_v1;
use kontiki_model::core_v1::ConditionStatus;

use crate::strategy::{KindOptions, Strategy};

pub(crate) struct ComponentStatus;

impl Strategy for ComponentStatus {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["cs"],
            deprecation_warning: Some("v1 ComponentStatus is deprecated in v1.19+"),
            ..KindOptions::default()
        }
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let condition = core_v1::ComponentStatus::of(object).conditions().item(0);
        let status = match condition.status() {
            s if s.is_empty() => "Unknown",
            s if s.is(ConditionStatus::True) => "Healthy",
            _ => "Unhealthy",
        };
        [status, condition.message().get(), condition.error().get()]
            .map(Value::from)
            .into()
    }
}
