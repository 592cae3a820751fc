//! The checks before an upgrade, and its preparation: the release on the masters, and a snapshot.

use std::collections::BTreeSet;

use kontiki_api::catalogue;
use kontiki_api::object::{name, namespace};
use kontiki_base::{error_chain, files};
use kontiki_cluster::{Observed, UpgradeCheck, UpgradePlan, is_older, some_of};
use kontiki_json::Value;
use kontiki_machine::boot_entry::{KERNEL_FILE, ROOT_FILE};
use kontiki_machine::release::{MANIFEST_FILE, PROGRAM_FILE, ReleaseManifest, SIGNATURE_FILE};
use kontiki_model::metadata;
use kontiki_model::policy_v1::PodDisruptionBudget;
use kontiki_monitoring::member_problem;
use kontiki_pushedimages::release::{
    DOCUMENT_BYTES_MAX, ReleaseFiles, SignedManifest, UPGRADE_FILES,
};
use kontiki_reconcile::{CallError, Client, ListParams};

use crate::download::download;
use crate::machines::KnownMachine;
use crate::operator::Operator;
use crate::record::Record;

/// A release that is not on the masters yet, with the URL of its directory.
pub(crate) struct RemoteRelease(String, SignedManifest, ReleaseManifest);

/// An upgrade or a rollback that is being checked.
pub(crate) struct Upgrade<'a> {
    pub(crate) operator: &'a Operator,
    pub(crate) client: &'a Client,
    pub(crate) record: &'a Record,
    pub(crate) machines: &'a [KnownMachine],
    pub(crate) version: &'a str,
    pub(crate) release_url: Option<&'a str>,
}

/// The result of a check that has found these obstacles.
fn unless(obstacles: &[String], fine: impl Into<String>) -> Result<String, String> {
    obstacles
        .is_empty()
        .then(|| fine.into())
        .ok_or_else(|| some_of(obstacles, "; "))
}

async fn download_document(url: &str, name: &str) -> Result<Vec<u8>, String> {
    let mut content = Vec::new();
    download(&format!("{url}/{name}"), DOCUMENT_BYTES_MAX, &mut content).await?;
    Ok(content)
}

/// The release for the architecture of a machine.
fn release_for<'a>(releases: &'a [ReleaseManifest], of: &Observed) -> Option<&'a ReleaseManifest> {
    releases.iter().find(|r| r.architecture == of.architecture)
}

impl Upgrade<'_> {
    fn is_rollback(&self) -> bool {
        is_older(self.version, &self.record.current.version)
    }

    /// The machines that run another release, with their reports.
    fn changing(&self) -> impl Iterator<Item = (&KnownMachine, &Observed)> {
        let machines = self.machines.iter().filter(|m| m.takes_part());
        let reports = machines.filter_map(|m| Some((m, m.observed()?)));
        reports.filter(|(_, observed)| observed.version != self.version)
    }

    /// Runs all checks, and changes nothing. A rollback needs only its release: the cluster may be
    /// in trouble.
    pub(crate) async fn plan(&self) -> Result<(UpgradePlan, Vec<RemoteRelease>), CallError> {
        let (mut plan, mut releases, mut remote) = (UpgradePlan::default(), Vec::new(), Vec::new());
        let mut check = |name: &str, result| {
            plan.checks.push(UpgradeCheck {
                name: name.to_owned(),
                result,
            });
        };
        let version = self.version;
        let lacking = self.changing().filter(|(_, o)| !o.has_version(version));
        let architectures: BTreeSet<&str> = lacking.map(|(_, o)| &*o.architecture).collect();
        if architectures.is_empty() {
            check("release", Ok(format!("all machines have {version}")));
        }
        for architecture in architectures {
            let found = self.find_release(architecture, &mut remote).await;
            let trusted = format!("{version} for {architecture} has a trusted signature");
            check("release", found.clone().map(|_| trusted));
            releases.extend(found);
        }
        check("versions", self.check_skew(&releases));
        if !releases.is_empty() {
            check("disks", self.check_disks(&releases));
        }
        if !self.is_rollback() {
            check("masters", self.check_masters());
            check("removed APIs", self.check_removed_apis(&releases).await?);
            check("disruption budgets", self.check_budgets().await?);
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
        Ok((plan, remote))
    }

    async fn find_release(
        &self,
        architecture: &str,
        remote: &mut Vec<RemoteRelease>,
    ) -> Result<ReleaseManifest, String> {
        let (parts, version) = (&self.operator.parts, self.version);
        let verify =
            |signed: &SignedManifest| match signed.verify(&(parts.release_keys)(), version)? {
                release if release.architecture == architecture => Ok(release),
                release => Err(format!(
                    "the release is for {}, and machines need one for {architecture}",
                    release.architecture
                )),
            };
        let missing = match parts.masters.find_release(version, architecture).await {
            Ok(signed) => return verify(&signed),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => String::new(),
            Err(e) => format!(" ({})", error_chain(&e)),
        };
        let url = self.release_url.ok_or_else(|| {
            format!("the masters have no release {version} for {architecture}{missing}: push it with `kontiki upgrade push DIR`, or set spec.releaseURL")
        })?;
        let url = url
            .trim_end_matches('/')
            .replace("{version}", version)
            .replace("{architecture}", architecture);
        let manifest = download_document(&url, MANIFEST_FILE).await?;
        let signature = download_document(&url, SIGNATURE_FILE).await?;
        let signed = SignedManifest {
            manifest,
            signature: String::from_utf8_lossy(&signature).into_owned(),
        };
        let release = verify(&signed)?;
        remote.push(RemoteRelease(url, signed, release.clone()));
        Ok(release)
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
                obstacles.push(format!(
                    "{} runs {}, and the release needs {required} or later: upgrade to that first, or delete the Machine if it is lost",
                    machine.name, observed.version
                ));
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
                obstacles.push(format!(
                    "{} needs {missing}, which the release does not have",
                    machine.name
                ));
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
                obstacles.push(format!(
                    "{} has {} MiB free, and needs {} MiB",
                    machine.name,
                    free >> 20,
                    needed.div_ceil(1 << 20)
                ));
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

    /// Objects record the version in which each of their managers has last written them.
    async fn check_removed_apis(
        &self,
        releases: &[ReleaseManifest],
    ) -> Result<Result<String, String>, CallError> {
        let mut obstacles = Vec::new();
        let removed: BTreeSet<&String> = releases.iter().flat_map(|r| &r.removed_apis).collect();
        for api in removed {
            let (api_version, plural) = api.rsplit_once('/').unwrap_or_default();
            let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
            let Some(resource) = catalogue::by_name(group, version, plural) else {
                continue;
            };
            let objects: Vec<Value> = self.client.list(resource, ListParams::default()).await?;
            for object in objects {
                let mut managers = metadata(&object).managed_fields().iter();
                if let Some(entry) = managers
                    .find(|m| m.api_version().get() == api_version && m.subresource().is_empty())
                {
                    let manager = entry.manager().get();
                    obstacles.push(format!(
                        "{manager} writes {} as {api}, which the release removes",
                        qualified_name(&object)
                    ));
                }
            }
        }
        Ok(unless(
            &obstacles,
            "no object was written in an API that the release removes",
        ))
    }

    async fn check_budgets(&self) -> Result<Result<String, String>, CallError> {
        if !self
            .changing()
            .any(|(machine, observed)| observed.is_image() && machine.node.is_some())
        {
            return Ok(Ok("no node is drained".into()));
        }
        let resource = catalogue::by_name("policy", "v1", "poddisruptionbudgets")
            .expect("it is in the catalogue");
        let budgets: Vec<Value> = self.client.list(resource, ListParams::default()).await?;

        let blocking = budgets.iter().filter(|b| {
            let status = PodDisruptionBudget::of(b).status();
            status.disruptions_allowed().get() == 0 && status.current_healthy().get() > 0
        });
        let obstacles = blocking.map(|b| {
            format!(
                "the PodDisruptionBudget {} allows no eviction, and would block a drain",
                qualified_name(b)
            )
        });
        Ok(unless(&Vec::from_iter(obstacles), "all allow an eviction"))
    }

    /// Downloads the releases to this master, and takes a snapshot. Returns its name.
    pub(crate) async fn prepare(
        &self,
        releases: Vec<RemoteRelease>,
    ) -> Result<Option<String>, String> {
        let dir = &self.operator.parts.download_dir;
        for release in releases {
            let added = self.download_release(&release).await;
            let _removed_next_time = std::fs::remove_dir_all(dir);
            added?;
        }
        if self.is_rollback() {
            return Ok(self.record.snapshot.clone());
        }
        let (_, snapshots) = self.operator.started().map_err(|e| e.to_string())?;
        let snapshot = snapshots.take_now().await;
        let snapshot = snapshot.map_err(|e| {
            format!(
                "the snapshot before the upgrade has failed: {}",
                error_chain(&e)
            )
        })?;
        Ok(Some(snapshot.to_string()))
    }

    async fn download_release(
        &self,
        RemoteRelease(url, signed, release): &RemoteRelease,
    ) -> Result<(), String> {
        let dir = &self.operator.parts.download_dir;
        let failed =
            |e: std::io::Error| format!("cannot keep the release in {}: {e}", dir.display());
        std::fs::create_dir_all(dir).map_err(failed)?;
        files::replace(&dir.join(MANIFEST_FILE), &signed.manifest, 0o600).map_err(failed)?;
        files::replace(&dir.join(SIGNATURE_FILE), &signed.signature, 0o600).map_err(failed)?;
        for (name, file) in UPGRADE_FILES
            .iter()
            .filter_map(|name| Some((name, release.files.get(*name)?)))
        {
            let mut to = tokio::fs::File::create(dir.join(name))
                .await
                .map_err(failed)?;
            download(&format!("{url}/{name}"), file.bytes, &mut to).await?;
        }
        let downloaded = ReleaseFiles::read(dir).map_err(failed)?;
        let added = self.operator.parts.images.add_release(downloaded).await;
        added.map_err(|e| format!("the release at {url} cannot be used: {e}"))
    }
}

fn qualified_name(object: &Value) -> String {
    format!("{}/{}", namespace(object), name(object))
        .trim_start_matches('/')
        .to_owned()
}
