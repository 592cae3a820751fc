//! The API server's strategy for ComponentStatuses, which are deprecated and never stored.

use jiff::Timestamp;
use kontiki_api::object::name;
use kontiki_model::core_v1;
use kontiki_model::core_v1::ConditionStatus;
use serde_json::Value;

use crate::printers::{Column, NAME, string_column};
use crate::strategy::{KindOptions, Strategy};

pub(crate) struct ComponentStatus;

static COLUMNS: [Column; 4] = [
    NAME,
    string_column("Status", "Status of the component conditions"),
    string_column("Message", "Message of the component conditions"),
    string_column("Error", "Error of the component conditions"),
];

impl Strategy for ComponentStatus {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["cs"],
            deprecation_warning: Some("v1 ComponentStatus is deprecated in v1.19+"),
            ..KindOptions::default()
        }
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn row(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let condition = core_v1::ComponentStatus::of(object).conditions().item(0);
        let status = match condition.status() {
            s if s.is_empty() => "Unknown",
            s if s.is(ConditionStatus::True) => "Healthy",
            _ => "Unhealthy",
        };
        [
            name(object),
            status,
            condition.message().get(),
            condition.error().get(),
        ]
        .map(Value::from)
        .into()
    }
}
