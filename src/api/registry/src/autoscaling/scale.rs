//! The table columns of `Scale`, the subresource of workloads. `Scale` objects are not stored.

use jiff::Timestamp;
use kontiki_model::autoscaling_v1;
use serde_json::Value;

use crate::printers::{
    AGE, Column, NAME_DESCRIPTION, integer_column, row_with_name_and_age, string_column,
};
use crate::strategy::{KindOptions, Strategy};

/// The API server's strategy for `Scale`: only table columns.
pub struct Scale;

static COLUMNS: [Column; 4] = [
    string_column("Name", NAME_DESCRIPTION),
    integer_column(
        "Desired",
        "replicas is the desired number of instances for the scaled object.",
    ),
    integer_column(
        "Available",
        "replicas is the actual number of observed instances of the scaled object.",
    ),
    AGE,
];

impl Strategy for Scale {
    fn options(&self) -> KindOptions {
        KindOptions::default()
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let scale = autoscaling_v1::Scale::of(object);
        row_with_name_and_age(
            object,
            now,
            [scale.spec().replicas(), scale.status().replicas()].map(|n| n.get().into()),
        )
    }
}
