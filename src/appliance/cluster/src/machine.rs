//! A view of Machines. `definitions.txt` describes their fields.

#![allow(missing_docs, reason = "the fields are those of the definition")]

use std::collections::BTreeSet;

use jiff::Timestamp;
use kontiki_api::conditions::Condition;
use kontiki_api::well_known::NODE_USER_PREFIX;
use kontiki_api::{ObjectMeta, view};
use kontiki_config::Settings;
use kontiki_config::machine::MachineRole;
use kontiki_json::Value;
use kontiki_pki::CertificateSummary;
use serde::{Deserialize, Serialize};

use crate::untrusted::clean_field;
use kontiki_config::HealthCheck;

/// The deletion of a Machine removes its machine only if this annotation is `true`.
pub const REMOVE_ANNOTATION: &str = "kontiki.dev/remove";
/// With the value `true`, rollouts neither wait for this worker nor fail because of it.
pub const SKIP_ANNOTATION: &str = "kontiki.dev/skip";

#[view(of = "Machine")]
pub struct Machine {
    pub metadata: ObjectMeta,
    pub spec: MachineSpec,
    pub status: MachineStatus,
}

kontiki_reconcile::impl_view!(Machine);

#[view(of = "Machine.spec")]
pub struct MachineSpec {
    #[serde(flatten)]
    pub options: Settings,
}

/// The machine writes `observed`, and the leader all other fields.
#[view(of = "Machine.status", PartialEq, Serialize)]
pub struct MachineStatus {
    #[serde(skip_serializing, deserialize_with = "report_or_none")]
    pub observed: Option<Observed>,
    pub assigned: Option<Assignment>,
    pub stage: Option<StageRequest>,
    pub finalized_version: String,
    pub ignored_checks: BTreeSet<HealthCheck>,
    pub raft: Option<RaftStatus>,
    pub conditions: Vec<Condition>,
}

/// A node must not hide its Machine from the leader with a report that cannot be decoded.
fn report_or_none<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Observed>, D::Error> {
    let report = clean_field("observed", &Value::deserialize(from)?);
    Ok(Observed::deserialize(&report).ok())
}

/// What a machine should run.
#[view(of = "assignment", PartialEq, Eq, Serialize)]
pub struct Assignment {
    pub profile: String,
    pub version: String,
    pub options: Settings,
    pub attempt: String,
    pub trial_seconds: u32,
    pub awaited_user: Option<String>,
}

impl Assignment {
    /// Whether a machine runs the same with both.
    pub fn has_same_effect(&self, other: &Assignment) -> bool {
        (&self.profile, &self.version, &self.options)
            == (&other.profile, &other.version, &other.options)
    }
}

#[view(of = "Machine.status.stage", PartialEq, Eq, Serialize)]
pub struct StageRequest {
    pub version: String,
    pub attempt: String,
}

#[view(of = "Machine.status.raft", PartialEq, Eq, Serialize)]
pub struct RaftStatus {
    pub id: String,
    pub role: String,
    pub lag: u64,
}

#[view(of = "Machine.status.observed", PartialEq, Serialize)]
pub struct Observed {
    pub role: Option<MachineRole>,
    pub system: String,
    pub architecture: String,
    pub version: String,
    pub other_versions: Vec<String>,
    pub profile: String,
    pub options: Settings,
    pub local_options: Settings,
    pub is_on_trial: bool,
    pub has_seen_awaited_user: bool,
    pub failure: Option<AssignmentFailure>,
    pub stage_failure: Option<StageFailure>,
    pub ignored_options: Vec<String>,
    pub addon_files: Vec<AddonFileReport>,
    pub certificates: Vec<MachineCertificate>,
    pub clients: Vec<SeenClient>,
    pub disks: Vec<DiskReport>,
    pub backup: Option<BackupReport>,
}

impl Observed {
    /// Whether the machine has confirmed this assignment.
    pub fn runs(&self, assignment: &Assignment) -> bool {
        (&self.profile, &self.version, &self.options)
            == (
                &assignment.profile,
                &assignment.version,
                &assignment.options,
            )
            && !self.is_on_trial
    }

    /// Why the machine has refused or undone this assignment.
    pub fn failure_of(&self, assignment: &Assignment) -> Option<&str> {
        let failure = self
            .failure
            .as_ref()
            .filter(|f| f.assignment == *assignment);
        failure.map(|f| f.message.as_str())
    }

    /// Whether the machine runs this release, or has staged it.
    pub fn has_version(&self, version: &str) -> bool {
        self.version == version || self.other_versions.iter().any(|v| v == version)
    }

    /// Whether another release needs a reboot.
    pub fn is_image(&self) -> bool {
        self.system == "image"
    }
}

#[view(of = "Machine.status.observed.failure", PartialEq, Eq, Serialize)]
pub struct AssignmentFailure {
    pub assignment: Assignment,
    pub message: String,
}

#[view(of = "Machine.status.observed.stageFailure", PartialEq, Eq, Serialize)]
pub struct StageFailure {
    pub request: StageRequest,
    pub message: String,
    pub is_retried: bool,
}

#[view(of = "Machine.status.observed.certificates", PartialEq, Eq, Serialize)]
pub struct MachineCertificate {
    pub name: String,
    #[serde(flatten)]
    pub certificate: CertificateSummary,
}

#[view(of = "Machine.status.observed.clients", PartialEq, Eq, Serialize)]
pub struct SeenClient {
    pub address: String,
    pub last_seen: Timestamp,
    #[serde(flatten)]
    pub certificate: CertificateSummary,
}

impl SeenClient {
    /// The newest entry of each user at each address, the most recent first.
    pub fn newest_of(all: impl IntoIterator<Item = SeenClient>) -> Vec<SeenClient> {
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|c| std::cmp::Reverse((c.last_seen, c.certificate.ca_generation)));
        let mut seen = BTreeSet::new();
        all.retain(|c| seen.insert((c.certificate.user.clone(), c.address.clone())));
        all
    }
}

#[view(of = "Machine.status.observed.addonFiles", PartialEq, Eq, Serialize)]
pub struct AddonFileReport {
    pub path: String,
    pub problem: String,
    pub is_skipped: bool,
}

#[view(of = "Machine.status.observed.disks", PartialEq, Eq, Serialize)]
pub struct DiskReport {
    pub path: String,
    pub capacity_bytes: u64,
    pub used_percent: u64,
}

#[view(of = "Machine.status.observed.backup", PartialEq, Eq, Serialize)]
pub struct BackupReport {
    pub snapshot: Option<String>,
    pub time: Option<Timestamp>,
    pub interval_seconds: u64,
    pub problem: Option<String>,
}

impl Machine {
    /// Whether the deletion of this object is meant to remove the machine from the cluster.
    pub fn allows_removal(&self) -> bool {
        let intent = self.metadata.annotations.get(REMOVE_ANNOTATION);
        intent.is_some_and(|value| value == "true")
    }

    /// What a master has reported. Only the leader says which machines are masters.
    pub fn report_of_master(&self) -> Option<&Observed> {
        self.status.raft.as_ref().and(self.status.observed.as_ref())
    }

    /// The clients that the masters have seen. A worker could invent some, or hide them behind
    /// newer entries.
    pub fn seen_clients(machines: &[Machine]) -> Vec<SeenClient> {
        let reports = machines.iter().filter_map(Machine::report_of_master);
        SeenClient::newest_of(reports.flat_map(|report| report.clients.clone()))
    }

    /// The machines and clients that the retirement of all CAs before this generation would lock
    /// out.
    pub fn users_of_earlier_cas(
        machines: &[Machine],
        revoked: &kontiki_pki::RevocationList,
        generation: u32,
    ) -> Vec<String> {
        let reports = machines
            .iter()
            .filter_map(|m| Some((&m.metadata.name, m.status.observed.as_ref()?)));
        let is_old = |c: &CertificateSummary| c.ca_generation < generation;
        let behind = reports
            .clone()
            .filter(|(_, o)| o.certificates.iter().any(|c| is_old(&c.certificate)));
        let is_machine = |user: &str| {
            reports
                .clone()
                .any(|(name, _)| user.strip_prefix(NODE_USER_PREFIX) == Some(name))
        };
        let mut clients = Machine::seen_clients(machines);
        clients.retain(|c| {
            is_old(&c.certificate)
                && !is_machine(&c.certificate.user)
                && !revoked.contains(&c.certificate)
        });
        let clients = clients.iter().map(|c| {
            format!(
                "{} at {} (last seen {})",
                c.certificate.user, c.address, c.last_seen
            )
        });
        behind
            .map(|(name, _)| format!("the machine {name}"))
            .chain(clients)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::{from_value, json};

    use super::*;

    #[test]
    fn a_worker_neither_hides_nor_invents_users_of_an_earlier_ca() {
        let client = |user: &str, year: u32, generation: u32| json!({"user": user, "address": "a", "lastSeen": format!("{year}-01-01T00:00:00Z"), "caGeneration": generation});
        let of_master = json!({"clients": [client("jane", 2027, 1)]});
        let of_worker =
            json!({"role": "master", "clients": [client("jane", 2099, 2), client("joe", 2099, 1)]});
        let machines: Vec<Machine> = from_value(json!([
            {"status": {"raft": {"id": "1"}, "observed": of_master}},
            {"status": {"observed": of_worker}},
        ]))
        .unwrap();
        assert_eq!(
            machines[1].status.observed.as_ref().unwrap().clients.len(),
            2
        );
        assert_eq!(
            Machine::users_of_earlier_cas(&machines, &Default::default(), 2),
            ["jane at a (last seen 2027-01-01T00:00:00Z)"]
        );
    }
}
