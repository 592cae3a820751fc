//! [`DeviceTaintRule`]: a typed view of a taint that an administrator adds to devices.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use kontiki_api::conditions::Condition;
use kontiki_api::taints::Taint;
use kontiki_api::{ObjectMeta, view};

/// A DeviceTaintRule.
#[view(of = resource_v1::DeviceTaintRule)]
pub struct DeviceTaintRule {
    pub metadata: ObjectMeta,
    pub spec: DeviceTaintRuleSpec,
    pub status: DeviceTaintRuleStatus,
}

crate::impl_view!(DeviceTaintRule);

/// The spec of a DeviceTaintRule.
#[view(of = resource_v1::DeviceTaintRuleSpec, PartialEq, Eq)]
pub struct DeviceTaintRuleSpec {
    pub device_selector: Option<DeviceTaintSelector>,
    pub taint: Taint,
}

/// The devices of a rule. A field that is not set matches all.
#[view(of = resource_v1::DeviceTaintSelector, PartialEq, Eq)]
pub struct DeviceTaintSelector {
    pub driver: Option<String>,
    pub pool: Option<String>,
    pub device: Option<String>,
}

/// The status of a DeviceTaintRule.
#[view(of = resource_v1::DeviceTaintRuleStatus)]
pub struct DeviceTaintRuleStatus {
    pub conditions: Vec<Condition>,
}

impl DeviceTaintRule {
    /// Whether the rule can select devices of a pool. A rule without a selector selects none.
    pub fn selects_pool(&self, driver: &str, pool: &str) -> bool {
        self.spec.device_selector.as_ref().is_some_and(|s| {
            s.driver.as_ref().is_none_or(|d| d == driver)
                && s.pool.as_ref().is_none_or(|p| p == pool)
        })
    }

    /// Whether the rule taints a device.
    pub fn selects(&self, driver: &str, pool: &str, device: &str) -> bool {
        let selector = self.spec.device_selector.as_ref();
        selector.is_some_and(|s| s.device.as_ref().is_none_or(|d| d == device))
            && self.selects_pool(driver, pool)
    }
}
