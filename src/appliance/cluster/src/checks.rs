//! The checks of what users depend on, and the report in which a node returns their results.

use std::fmt;
use std::time::Duration;

use kontiki_config::HealthCheck;
use serde::{Deserialize, Serialize};

/// The time in which a node finishes its checks. A master waits three seconds for a kubelet.
pub const CHECK_TIME_MAX: Duration = Duration::from_secs(2);
const PART: &str = "health";
/// No name of a node contains it.
const SEPARATOR: &str = "_";

/// A check that has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckFailure {
    /// The check.
    pub check: HealthCheck,
    /// What was found, and the remedy. It has no times or counts, as each change is a write.
    pub message: String,
}

impl fmt::Display for CheckFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the check {} fails: {}", self.check, self.message)
    }
}

/// The answer of a kubelet at `/diagnostics/health`. A check that does not apply passes.
#[kontiki_api::view(unchecked, PartialEq, Eq, Serialize)]
pub struct HealthReport {
    /// The checks that have failed.
    pub failures: Vec<CheckFailure>,
    /// An image that the node has, for probe pods.
    pub pause_image: String,
}

impl HealthReport {
    /// The part of a kubelet's diagnostics that has the report, with pings to these nodes.
    /// Addresses of their pods may follow.
    pub fn part(peers: &[&str]) -> String {
        [&[PART][..], peers].concat().join(SEPARATOR)
    }

    /// The reverse of [`HealthReport::part`]; `None` for another part.
    pub fn peers_in(part: &str) -> Option<Vec<&str>> {
        let mut words = part.split(SEPARATOR);
        (words.next() == Some(PART)).then(|| words.collect())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn a_check_of_a_later_release_still_fails() {
        let report = json!({"failures": [{"check": "Later", "message": "m"}]});
        let report: HealthReport = kontiki_json::from_value(report).expect("a report");
        assert_eq!(report.failures[0].check, HealthCheck::Unknown);
    }

    #[test]
    fn a_part_names_its_peers() {
        for peers in [vec![], vec!["a.example", "b-1"]] {
            let part = HealthReport::part(&peers);
            assert_eq!(HealthReport::peers_in(&part), Some(peers));
        }
        assert_eq!(HealthReport::peers_in("checks"), None);
    }
}
