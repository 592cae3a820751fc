//! How changes reach the machines, and the checks that decide whether they go on.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use kontiki_json::{Map, Value, json};
use serde::{Deserialize, Serialize};

use crate::field_error::FieldErrors;
use crate::setting::Section;
use crate::value::{SettingValue, is_not, named_value, text_of};

/// A check of one node. Causes are ordered before their consequences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HealthCheck {
    /// The leader reaches the kubelet, as `exec` and `logs` do.
    Kubelet,
    /// The node's watch has the same Node as the API.
    Watch,
    /// All of its components run, and the container runtime answers.
    Components,
    /// It is ready, has no pressure, and has resources for pods.
    Capacity,
    /// Full packets reach the pod range of another node, and its pods answer.
    PodNetwork,
    /// The Service `kubernetes` accepts a connection.
    Services,
    /// The cluster's DNS resolves that Service.
    #[serde(rename = "DNS")]
    Dns,
    /// The gateway serves the ports of Ingresses.
    Gateway,
    /// A probe pod is scheduled to the node, and starts.
    PodStart,
    /// A check of a later release.
    #[serde(other)]
    Unknown,
}

impl fmt::Display for HealthCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HealthCheck::Dns => f.write_str("DNS"),
            other => write!(f, "{other:?}"),
        }
    }
}

named_value!(HealthCheck, "CHECK", [
    "Kubelet" => HealthCheck::Kubelet,
    "Watch" => HealthCheck::Watch,
    "Components" => HealthCheck::Components,
    "Capacity" => HealthCheck::Capacity,
    "PodNetwork" => HealthCheck::PodNetwork,
    "Services" => HealthCheck::Services,
    "DNS" => HealthCheck::Dns,
    "Gateway" => HealthCheck::Gateway,
    "PodStart" => HealthCheck::PodStart,
]);

/// How many workers change at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaveSize {
    /// So many.
    Number(u32),
    /// This share of all workers.
    Percent(u32),
}

impl SettingValue for WaveSize {
    const PLACEHOLDER: &'static str = "N|N%";

    fn read(value: &Value) -> Result<WaveSize, FieldErrors> {
        let text = text_of(value).unwrap_or_default();
        let size = match text.strip_suffix('%') {
            Some(percent) => (percent.parse().ok())
                .filter(|percent| (1..=100).contains(percent))
                .map(WaveSize::Percent),
            None => text.parse().ok().map(WaveSize::Number),
        };
        size.ok_or_else(|| is_not(value, "a number, or a percentage from 1% to 100%"))
    }

    fn write(&self) -> Value {
        match *self {
            WaveSize::Number(n) => n.into(),
            WaveSize::Percent(n) => format!("{n}%").into(),
        }
    }

    fn schema() -> Value {
        json!({"x-kubernetes-int-or-string": true, "pattern": "^[1-9][0-9]?%$|^100%$"})
    }
}

crate::settings! {
    /// How changes reach the machines.
    #[section("rollout", Leader)]
    pub struct RolloutSettings {
        /// While it is true, no further machine changes
        #[setting(Cluster, Live, flag(None))]
        pub paused: bool = "false",
        /// How many workers change at a time after the first one, as a number or a percentage
        #[setting(Cluster, Live, flag(None))]
        pub max_unavailable: WaveSize = "10%",
        /// Time in which a machine has to be healthy again, or it undoes the change
        #[setting(Cluster, Live, range(10, 3600), flag(None))]
        pub trial_seconds: u32 = "60",
        /// How long the checks of the nodes are watched after each master and each wave of workers
        #[setting(Cluster, Live, range(0, 3600), flag(None))]
        pub soak_seconds: u32 = "30",
        /// Health checks that neither undo a change nor count for the condition Healthy
        #[setting(Cluster, Live, flag(None))]
        pub ignored_checks: BTreeSet<HealthCheck>,
        /// Time in which the pods have to leave a node that reboots
        #[setting(Cluster, Live, range(10, 86_400), flag(None))]
        pub drain_timeout_seconds: u32 = "600",
    }
}

impl Default for RolloutSettings {
    fn default() -> RolloutSettings {
        RolloutSettings::read(&Map::new()).expect("the defaults are valid")
    }
}

/// Invalid values have their defaults: a ClusterConfig that cannot be read could not be corrected.
impl<'de> Deserialize<'de> for RolloutSettings {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<RolloutSettings, D::Error> {
        let document = |fields: Map| Map::from_iter([("rollout".to_owned(), fields.into())]);
        let mut fields = Map::deserialize(from)?;
        fields.retain(|name, value| {
            let alone = Map::from_iter([(name.clone(), value.clone())]);
            RolloutSettings::read(&document(alone)).is_ok()
        });
        RolloutSettings::read(&document(fields)).map_err(serde::de::Error::custom)
    }
}

impl RolloutSettings {
    /// How many of so many workers change at a time; at least one.
    pub fn wave_size(&self, workers: usize) -> usize {
        let size = match self.max_unavailable {
            WaveSize::Number(n) => n as usize,
            WaveSize::Percent(percent) => workers * percent as usize / 100,
        };
        size.max(1)
    }

    /// `soak_seconds`.
    pub fn soak_time(&self) -> Duration {
        Duration::from_secs(self.soak_seconds.into())
    }

    /// `trial_seconds`.
    pub fn trial_time(&self) -> Duration {
        Duration::from_secs(self.trial_seconds.into())
    }
}
