//! A view of the ClusterConfig. `definitions.txt` describes its fields.

#![allow(missing_docs, reason = "the fields are those of the definition")]

use jiff::Timestamp;
use kontiki_api::conditions::Condition;
use kontiki_api::{ObjectMeta, view};
use kontiki_pki::RotationPhase;
use serde::{Deserialize, Serialize};

use kontiki_config::RolloutSettings;
use kontiki_config::Settings;

/// The condition that says whether the machines run what the spec says.
pub const UP_TO_DATE: &str = "UpToDate";

/// The reasons for [`UP_TO_DATE`].
pub mod reason {
    pub const UP_TO_DATE: &str = "UpToDate";
    /// A change is being prepared, or rolled out.
    pub const PROGRESSING: &str = "Progressing";
    pub const PAUSED: &str = "Paused";
    /// A check has failed, and no machine has changed.
    pub const BLOCKED: &str = "Blocked";
    /// The change has failed, and machines are returning to the state before it.
    pub const ROLLING_BACK: &str = "RollingBack";
    /// The change has failed, and all machines that run have returned.
    pub const ROLLED_BACK: &str = "RolledBack";
    /// The change is complete, except on machines that are off or refuse it.
    pub const MACHINES_BEHIND: &str = "MachinesBehind";
}

#[view(of = "ClusterConfig")]
pub struct ClusterConfig {
    pub metadata: ObjectMeta,
    pub spec: ClusterSpec,
    pub status: ClusterStatus,
}

kontiki_reconcile::impl_view!(ClusterConfig);

// `rollout` is a section of the settings, which `definitions.txt` does not list.
#[view(unchecked)]
pub struct ClusterSpec {
    pub version: Option<String>,
    pub finalized_version: Option<String>,
    #[serde(rename = "releaseURL")]
    pub release_url: Option<String>,
    pub rollout: RolloutSettings,
    #[serde(flatten)]
    pub settings: Settings,
}

#[view(of = "ClusterConfig.status", PartialEq, Serialize)]
pub struct ClusterStatus {
    pub observed_generation: i64,
    pub observed_retry: Option<String>,
    pub version: String,
    pub target_version: Option<String>,
    pub finalized_version: String,
    pub snapshot: Option<String>,
    pub fixed: Settings,
    pub ca: CaStatus,
    pub conditions: Vec<Condition>,
}

#[view(of = "ClusterConfig.status.ca", PartialEq, Serialize)]
pub struct CaStatus {
    pub generation: u32,
    pub pin: String,
    pub not_after: Timestamp,
    pub phase: Option<RotationPhase>,
    pub is_rotating: bool,
    pub failure: Option<String>,
}

/// The answer of `/kontiki/v1/upgrade-plan`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct UpgradePlan {
    pub checks: Vec<UpgradeCheck>,
    /// What happens to the machines, in their order.
    pub steps: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UpgradeCheck {
    pub name: String,
    /// What was found.
    pub result: Result<String, UpgradeBlocked>,
}

/// A check blocks the upgrade. The text tells the user why.
#[derive(Clone, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{0}")]
pub struct UpgradeBlocked(pub String);

impl UpgradePlan {
    /// All that blocks the upgrade.
    pub fn obstacles(&self) -> Option<String> {
        let failed: Vec<&str> = self
            .checks
            .iter()
            .filter_map(|c| c.result.as_ref().err().map(|why| &*why.0))
            .collect();
        (!failed.is_empty()).then(|| failed.join("; "))
    }
}
