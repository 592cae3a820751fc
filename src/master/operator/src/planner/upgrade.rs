//! The checks before an upgrade.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_cluster::{Observed, UpgradeBlocked, UpgradeCheck, UpgradePlan, is_older, some_of};
use kontiki_machine::boot_entry::{KERNEL_FILE, ROOT_FILE};
use kontiki_machine::release::{PROGRAM_FILE, ReleaseManifest};
use kontiki_monitoring::member_problem;
use kontiki_pushedimages::release::UPGRADE_FILES;

use crate::machines::KnownMachine;
use crate::record::Record;

/// An upgrade or a rollback that is being checked.
pub(crate) struct Upgrade<'a> {
    pub(crate) record: &'a Record,
    pub(crate) machines: &'a [KnownMachine],
    pub(crate) version: &'a str,
}

/// What the checks need beside the machines.
#[derive(Default)]
pub(crate) struct UpgradeFacts {
    /// For each of [`Upgrade::architectures`], the release or the error of the search.
    pub(crate) releases: BTreeMap<String, Result<ReleaseManifest, String>>,
    pub(crate) removed_api_uses: Vec<String>,
    pub(crate) blocking_budgets: Vec<String>,
}

impl UpgradeFacts {
    pub(crate) fn found_releases(&self) -> Vec<ReleaseManifest> {
        self.releases.values().flatten().cloned().collect()
    }
}

/// The result of a check that has found these obstacles.
fn unless(obstacles: &[String], fine: impl Into<String>) -> Result<String, String> {
    obstacles
        .is_empty()
        .then(|| fine.into())
        .ok_or_else(|| some_of(obstacles, "; "))
}

/// The release for the architecture of a machine.
fn release_for<'a>(releases: &'a [ReleaseManifest], of: &Observed) -> Option<&'a ReleaseManifest> {
    releases.iter().find(|r| r.architecture == of.architecture)
}

impl Upgrade<'_> {
    /// Those for which a release is needed.
    pub(crate) fn architectures(&self) -> BTreeSet<&str> {
        let lacking = self
            .changing()
            .filter(|(_, o)| !o.has_version(self.version));
        lacking.map(|(_, o)| &*o.architecture).collect()
    }

    pub(crate) fn drains(&self) -> bool {
        self.changing()
            .any(|(m, o)| o.is_image() && m.node.is_some())
    }

    pub(crate) fn is_rollback(&self) -> bool {
        is_older(self.version, &self.record.current.version)
    }

    /// The machines that run another release, with their reports.
    fn changing(&self) -> impl Iterator<Item = (&KnownMachine, &Observed)> {
        let machines = self
            .machines
            .iter()
            .filter(|m| m.takes_part() && !m.is_skipped());
        let reports = machines.filter_map(|m| Some((m, m.observed()?)));
        reports.filter(|(_, observed)| observed.version != self.version)
    }

    /// Runs all checks, and changes nothing. A rollback needs only its release: the cluster may be
    /// in trouble.
    pub(crate) fn plan(&self, facts: &UpgradeFacts) -> UpgradePlan {
        let mut plan = UpgradePlan::default();
        let releases = facts.found_releases();
        let mut check = |name: &str, result: Result<String, String>| {
            plan.checks.push(UpgradeCheck {
                name: name.to_owned(),
                result: result.map_err(UpgradeBlocked),
            });
        };
        let version = self.version;
        if facts.releases.is_empty() {
            check("release", Ok(format!("all machines have {version}")));
        }
        for (architecture, found) in &facts.releases {
            let trusted = format!(
                "this master trusts the signature of {version} for {architecture}; the keys of other machines are checked when they download it"
            );
            let needing = self
                .changing()
                .filter(|(_, o)| o.architecture == *architecture && !o.has_version(version));
            let first = needing.min_by_key(|(m, _)| m.member.is_none());
            check(
                "release",
                match (found.clone(), first) {
                    (Err(why), Some((machine, _))) => Err(machine.with_remedy(why)),
                    (found, _) => found.map(|_| trusted),
                },
            );
        }
        check("versions", self.check_skew(&releases));
        if !releases.is_empty() {
            check("disks", self.check_disks(&releases));
        }
        if !self.is_rollback() {
            check("masters", self.check_masters());
            check(
                "removed APIs",
                unless(
                    &facts.removed_api_uses,
                    "no object was written in an API that the release removes",
                ),
            );
            let fine = match self.drains() {
                true => "all allow an eviction",
                false => "no node is drained",
            };
            check("disruption budgets", unless(&facts.blocking_budgets, fine));
        }
        let mut order: Vec<_> = self.changing().collect();
        order.sort_by_key(|(m, _)| {
            (
                m.member.is_some() == self.is_rollback(),
                m.member.as_ref().is_some_and(|m| m.leader),
            )
        });
        plan.steps.extend(order.iter().map(|(machine, observed)| {
            let how = match (machine.is_available(), observed.is_image()) {
                (false, _) => "when it is back",
                (true, true) => "with a drain and a reboot",
                (true, false) => "with a restart; its pods go on",
            };
            format!("{}: {} to {version}, {how}", machine.name, observed.version)
        }));
        plan
    }

    fn check_skew(&self, releases: &[ReleaseManifest]) -> Result<String, String> {
        let (finalized, mut obstacles) = (&self.record.finalized, Vec::new());
        if is_older(self.version, finalized) {
            obstacles.push(format!(
                "the cluster was finalized at {finalized}, and {} may not read its state",
                self.version
            ));
        }
        for (machine, observed) in self.changing() {
            let required = release_for(releases, observed).map(|r| r.upgrades_from.to_string());
            if let Some(required) = required.filter(|r| is_older(&observed.version, r)) {
                obstacles.push(machine.with_remedy(format!(
                    "{} runs {}, and the release needs {required} or later: upgrade to that first, or delete the Machine if it is lost",
                    machine.name, observed.version
                )));
            }
        }
        unless(
            &obstacles,
            format!("every machine can change to {}", self.version),
        )
    }

    fn check_disks(&self, releases: &[ReleaseManifest]) -> Result<String, String> {
        let size = |release: &ReleaseManifest, names: &[&str]| {
            let files = names.iter().filter_map(|n| release.files.get(*n));
            files.map(|f| f.bytes).sum::<u64>()
        };
        let mut obstacles = Vec::new();
        let lacking = self
            .changing()
            .filter(|(_, o)| !o.has_version(self.version));
        for (machine, observed) in lacking.filter(|(m, _)| m.is_available()) {
            let Some(release) = release_for(releases, observed) else {
                continue;
            };
            let own: &[&str] = if observed.is_image() {
                &[KERNEL_FILE, ROOT_FILE]
            } else {
                &[PROGRAM_FILE]
            };
            if let Some(missing) = own.iter().find(|name| !release.files.contains_key(**name)) {
                obstacles.push(machine.with_remedy(format!(
                    "{} needs {missing}, which the release does not have",
                    machine.name
                )));
            }
            // A master also keeps the releases for the others.
            let kept = releases
                .iter()
                .filter(|_| machine.member.is_some())
                .map(|r| size(r, &UPGRADE_FILES));
            let needed = size(release, own) + kept.sum::<u64>();
            let free = observed
                .disks
                .first()
                .map(|disk| disk.capacity_bytes / 100 * 100u64.saturating_sub(disk.used_percent));
            if let Some(free) = free.filter(|free| *free < needed) {
                obstacles.push(machine.with_remedy(format!(
                    "{} has {} MiB free, and needs {} MiB",
                    machine.name,
                    free >> 20,
                    needed.div_ceil(1 << 20)
                )));
            }
        }
        unless(&obstacles, "all machines have room for the release")
    }

    fn check_masters(&self) -> Result<String, String> {
        let (mut masters, mut obstacles) = (0, Vec::new());
        for machine in self.machines {
            let Some(member) = &machine.member else {
                continue;
            };
            masters += 1;
            let silent = || {
                format!(
                    "master {} makes no report: upgrade it by hand",
                    machine.name
                )
            };
            let is_silent = machine.observed().is_none();
            obstacles.extend(member_problem(member).or_else(|| is_silent.then(silent)));
        }
        let fine = match masters {
            ..3 => {
                "the API is away while the leader restarts, as there are fewer than three masters"
                    .to_owned()
            }
            n => format!("{n} masters are healthy, and one restarts at a time"),
        };
        unless(&obstacles, fine)
    }
}
