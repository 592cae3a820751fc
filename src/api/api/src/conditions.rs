//! Finds, sets and removes the conditions in the status of objects, as upstream's
//! `meta.SetStatusCondition` and its relatives do. `kind` is a condition's `type`: a constant such
//! as `PodConditionType::Ready`, or text.

use std::collections::BTreeMap;

use crate::enums::core_v1::ConditionStatus;
use jiff::Timestamp;
use kontiki_json::Value;
use serde::Serialize;

use crate::object::{list, text, time_text};
use crate::{OpenEnum, view};

/// A condition of any kind of object: JSON, or a typed view.
pub trait StatusCondition: PartialEq {
    /// Its `type`.
    fn kind(&self) -> &str;
    /// `True`, `False` or `Unknown`.
    fn status(&self) -> &str;
    /// Its `lastTransitionTime`, in RFC 3339.
    fn transition_time(&self) -> Option<&str>;
    /// Replaces `lastTransitionTime`.
    fn set_transition_time(&mut self, time: &str);
}

/// A condition with the fields that the conditions of the built-in kinds have between them. Empty
/// fields are not serialized.
#[view(
    of = [
        apiextensions_v1::CustomResourceDefinitionCondition,
        apps_v1::DeploymentCondition,
        apps_v1::ReplicaSetCondition,
        autoscaling_v2::HorizontalPodAutoscalerCondition,
        batch_v1::JobCondition,
        certificates_v1::CertificateSigningRequestCondition,
        core_v1::NamespaceCondition,
        core_v1::NodeCondition,
        core_v1::PersistentVolumeClaimCondition,
        core_v1::PodCondition,
        meta_v1::Condition,
    ],
    PartialEq, Eq, Serialize, omit_empty
)]
#[allow(missing_docs, reason = "the fields are those of the Kubernetes API")]
pub struct Condition {
    #[serde(rename = "type")]
    pub kind: String,
    pub status: OpenEnum<ConditionStatus>,
    pub last_heartbeat_time: Option<String>,
    pub last_probe_time: Option<String>,
    pub last_update_time: Option<String>,
    pub last_transition_time: Option<String>,
    pub reason: String,
    pub message: String,
    /// Other fields, which are written back as they were read.
    #[serde(flatten)]
    pub other: BTreeMap<String, Value>,
}

impl Condition {
    /// A condition that has had its status since `now`.
    pub fn new(
        kind: impl AsRef<str>,
        status: impl Into<OpenEnum<ConditionStatus>>,
        reason: &str,
        message: impl Into<String>,
        now: Timestamp,
    ) -> Condition {
        Condition {
            kind: kind.as_ref().to_owned(),
            status: status.into(),
            reason: reason.to_owned(),
            message: message.into(),
            last_transition_time: Some(time_text(now)),
            ..Condition::default()
        }
    }

    /// Whether it has this type.
    pub fn is(&self, kind: impl AsRef<str>) -> bool {
        self.kind == kind.as_ref()
    }
}

impl From<bool> for ConditionStatus {
    fn from(is_true: bool) -> ConditionStatus {
        if is_true {
            ConditionStatus::True
        } else {
            ConditionStatus::False
        }
    }
}

impl StatusCondition for Condition {
    fn kind(&self) -> &str {
        &self.kind
    }

    fn status(&self) -> &str {
        self.status.as_str()
    }

    fn transition_time(&self) -> Option<&str> {
        self.last_transition_time.as_deref()
    }

    fn set_transition_time(&mut self, time: &str) {
        self.last_transition_time = Some(time.to_owned());
    }
}

impl StatusCondition for Value {
    fn kind(&self) -> &str {
        text(self, &["type"])
    }

    fn status(&self) -> &str {
        text(self, &["status"])
    }

    fn transition_time(&self) -> Option<&str> {
        self["lastTransitionTime"].as_str()
    }

    fn set_transition_time(&mut self, time: &str) {
        self["lastTransitionTime"] = time.into();
    }
}

/// The list `status.conditions` of an object; empty if it has none.
pub fn of(object: &Value) -> &[Value] {
    list(object, &["status", "conditions"])
}

/// The condition of this type.
pub fn find<C: StatusCondition>(conditions: &[C], kind: impl AsRef<str>) -> Option<&C> {
    conditions.iter().find(|c| c.kind() == kind.as_ref())
}

/// Whether the condition of this type has the status `True`.
pub fn is_true(conditions: &[impl StatusCondition], kind: impl AsRef<str>) -> bool {
    find(conditions, kind).is_some_and(|c| c.status() == ConditionStatus::True.as_ref())
}

/// Returns `new` with the transition time that it has in `old`, if it has the same status there.
pub fn keep_transition_time<C: StatusCondition>(old: &[C], mut new: C) -> C {
    let same = find(old, new.kind()).filter(|c| c.status() == new.status());
    if let Some(time) = same.and_then(C::transition_time).filter(|t| !t.is_empty()) {
        new.set_transition_time(time);
    }
    new
}

/// Replaces the condition of the same type, or appends it. Its transition time changes only with
/// its status. Returns whether the list has changed.
pub fn set<C: StatusCondition>(conditions: &mut Vec<C>, new: C) -> bool {
    let new = keep_transition_time(conditions, new);
    match conditions.iter_mut().find(|c| c.kind() == new.kind()) {
        Some(old) if *old == new => return false,
        Some(old) => *old = new,
        None => conditions.push(new),
    }
    true
}

/// Removes the condition of this type.
pub fn remove(conditions: &mut Vec<impl StatusCondition>, kind: impl AsRef<str>) {
    conditions.retain(|c| c.kind() != kind.as_ref());
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn the_transition_time_changes_only_with_the_status() {
        let ready = |status, reason, time| json!({"type": "Ready", "status": status, "reason": reason, "lastTransitionTime": time});
        let other = json!({"type": "Other"});
        let mut all = vec![ready("True", "a", "1"), other.clone()];
        assert!(!set(&mut all, ready("True", "a", "2")));
        assert!(set(&mut all, ready("True", "b", "2")) && is_true(&all, "Ready"));
        assert_eq!(all, [ready("True", "b", "1"), other.clone()]);
        assert!(set(&mut all, ready("False", "b", "3")) && !is_true(&all, "Ready"));
        assert_eq!(all, [ready("False", "b", "3"), other]);
        remove(&mut all, "Ready");
        assert_eq!(find(&all, "Ready"), None);
    }
}
