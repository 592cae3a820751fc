//! The API server's strategy for ComponentStatuses, which are deprecated and never stored.

use jiff::Timestamp;
use kontiki_api::object::{list, name, text};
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
        let condition = list(object, &["conditions"]).first();
        let field = |name| condition.map_or("", |condition| text(condition, &[name]));
        let status = match field("status") {
            "" => "Unknown",
            "True" => "Healthy",
            _ => "Unhealthy",
        };
        let cells = [name(object), status, field("message"), field("error")];
        cells.map(Value::from).into()
    }
}
