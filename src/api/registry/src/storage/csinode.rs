//! The API server's strategy for CSINodes: validation and table cells.

use std::collections::HashMap;

use jiff::Timestamp;
use kontiki_api::names;
use kontiki_json::Value;
use kontiki_model::Report;
use kontiki_model::storage_v1::CSINode;

use crate::pod_spec::volumes::storage::validate_csi_driver_name;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::seen::Seen;
use crate::validation::values::validate_non_negative;

pub(crate) struct CsiNode;

/// The limit for the node ID of a driver.
const NODE_ID_BYTES_MAX: usize = 256;

impl Strategy for CsiNode {
    fn options(&self) -> KindOptions {
        KindOptions {
            allow_unconditional_update: false,
            returns_deleted_object: true,
            ..KindOptions::default()
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let mut seen = Seen::new();
        for driver in CSINode::of(object).spec().drivers().iter() {
            validate_csi_driver_name(&mut errors, driver.name());
            errors.check_unique(driver.name(), &mut seen);
            if errors.check_not_empty(driver.node_id())
                && driver.node_id().get().len() > NODE_ID_BYTES_MAX
            {
                errors.invalid(
                    driver.node_id(),
                    format!("must be {NODE_ID_BYTES_MAX} characters or less"),
                );
            }
            validate_non_negative(&mut errors, driver.allocatable().count());
            let mut keys = Seen::new();
            for key in driver
                .topology_keys()
                .iter()
                .map(|key| key.reported_as(driver))
            {
                errors.check_not_empty(key);
                errors.check_unique(key, &mut keys);
                errors.check_text(key, names::qualified_name_errors);
            }
        }
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [drivers, old] = [new, old].map(|node| CSINode::of(node).spec().drivers());
        let old_by_name =
            HashMap::<_, _>::from_iter(old.iter().map(|driver| (driver.name().get(), driver)));
        for driver in drivers.iter() {
            if let Some(old) = old_by_name.get(driver.name().get())
                && !(driver.node_id().equals(old.node_id())
                    && driver.topology_keys().equals(old.topology_keys()))
            {
                errors.invalid(driver.reported_as(drivers), "field is immutable");
            }
        }
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![CSINode::of(object).spec().drivers().len().into()]
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::assert_create_errors;
    use crate::testing::defaulted;
    use crate::testing::{empty_cluster_context, error_paths};

    #[test]
    fn drivers_need_a_node_id() {
        let o = json!({"spec": {"drivers": [{"name": "d"}, {"name": "d", "nodeID": "n", "allocatable": {"count": -1}}]}});
        assert_eq!(
            error_paths(&CsiNode.validate(&empty_cluster_context(), &o)),
            [
                "spec.drivers[0].nodeID",
                "spec.drivers[1].name",
                "spec.drivers[1].allocatable.count"
            ]
        );
        let with_node_id = |id: &str| json!({"spec": {"drivers": [{"name": "d", "nodeID": id}]}});
        assert_eq!(
            error_paths(&CsiNode.validate_update(
                &empty_cluster_context(),
                &with_node_id("a"),
                &with_node_id("b")
            )),
            ["spec.drivers"]
        );
    }

    #[test]
    fn rules_follow_upstream() {
        let kind = &CsiNode;
        let base = defaulted(
            kind,
            json!({"spec": {"drivers": [{"name": "a", "nodeID": "n"}]}}),
        );
        let cases = r#"
            {"name": "a b"} => ~.name Invalid;
            {"topologyKeys": ["", ""]} => ~ Required, ~ Duplicate, ~ Invalid;
        "#;
        assert_create_errors(kind, &base, "/spec/drivers/0", cases);
    }
}
