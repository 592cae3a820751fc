//! The condition `AddonsApplied` of the ClusterConfig. No I/O.

use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::core_v1::ConditionStatus;
use kontiki_cluster::untrusted::clean_text;
use kontiki_cluster::{ADDON_FILE_ANNOTATION, Addon, some_of};

use crate::machines::KnownMachine;

const ADDONS_APPLIED: &str = "AddonsApplied";

/// The reasons for which the condition is false. The first that applies is that of the condition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    Failed,
    InvalidFile,
    Installing,
    SkippedFile,
}

impl Obstacle {
    fn reason(self) -> &'static str {
        match self {
            Obstacle::Failed => "Failed",
            Obstacle::InvalidFile => "InvalidFile",
            Obstacle::Installing => "Installing",
            Obstacle::SkippedFile => "SkippedFile",
        }
    }
}

fn obstacle_of(addon: &Addon) -> Option<(Obstacle, String)> {
    let (obstacle, why) = match conditions::find(&addon.status.conditions, "Applied") {
        Some(applied) if applied.status == ConditionStatus::True => return None,
        Some(applied) if applied.reason == "Failed" => (Obstacle::Failed, &*applied.message),
        Some(applied) => (Obstacle::Installing, &*applied.message),
        None => (Obstacle::Installing, "it is not applied yet"),
    };
    let file = addon.metadata.annotations.get(ADDON_FILE_ANNOTATION);
    let file = file.map_or_else(String::new, |path| format!(" of {path}"));
    let message = format!("Addon {}{file}: {why}", addon.metadata.name);
    Some((obstacle, clean_text(&message)))
}

pub(crate) fn condition(
    addons: &[Arc<Addon>],
    known: &[KnownMachine],
    now: Timestamp,
) -> Condition {
    let mut obstacles = Vec::from_iter(addons.iter().filter_map(|addon| obstacle_of(addon)));
    for machine in known.iter().filter(|machine| machine.takes_part()) {
        for file in machine.observed().iter().flat_map(|o| &o.addon_files) {
            let obstacle = match file.is_skipped || machine.member.is_none() {
                true => Obstacle::SkippedFile,
                false => Obstacle::InvalidFile,
            };
            let message = format!("{} on {}: {}", file.path, machine.name, file.problem);
            obstacles.push((obstacle, message));
        }
    }
    obstacles.sort();
    let Some((first, _)) = obstacles.first() else {
        let message = match addons.len() {
            0 => "there are no Addons",
            _ => "all Addons are applied",
        };
        return Condition::new(ADDONS_APPLIED, "True", "Applied", message, now);
    };
    let message = some_of(obstacles.iter().map(|(_, message)| message), "; ");
    Condition::new(ADDONS_APPLIED, "False", first.reason(), message, now)
}

#[cfg(test)]
mod tests {
    use kontiki_json::{from_value, json};

    use super::*;

    #[test]
    fn the_worst_obstacle_is_the_reason_and_comes_first() {
        let addon = |name: &str, status: &str, reason: &str| -> Arc<Addon> {
            let applied =
                json!({"type": "Applied", "status": status, "reason": reason, "message": "why"});
            let addon = json!({"metadata": {"name": name}, "status": {"conditions": [applied]}});
            Arc::new(from_value(addon).expect("an Addon"))
        };
        let files = json!([{"path": "addons/a.yaml", "problem": "no"}]);
        let machine = json!({"status": {"observed": {"addonFiles": files}}});
        let worker = [KnownMachine {
            name: "w1".into(),
            object: Some(Arc::new(from_value(machine).expect("a Machine"))),
            node: Some(Arc::default()),
            member: None,
        }];
        let all = [
            addon("a", "True", "Applied"),
            addon("b", "False", "Installing"),
            addon("c", "False", "Failed"),
        ];
        let now = Timestamp::now();
        assert_eq!(condition(&all[..1], &[], now).status, ConditionStatus::True);
        let reasons = [1, 2, 3].map(|count| condition(&all[..count], &worker, now).reason);
        assert_eq!(reasons, ["SkippedFile", "Installing", "Failed"]);
        assert_eq!(
            condition(&all, &worker, now).message,
            "Addon c: why; Addon b: why; addons/a.yaml on w1: no"
        );
    }
}
