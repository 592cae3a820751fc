//! Reads what the checks of an upgrade need, and prepares it: the release, and a snapshot.

use std::collections::BTreeSet;

use kontiki_api::catalogue;
use kontiki_api::object::{name, namespace};
use kontiki_base::{error_chain, files};
use kontiki_controllers::apps::drain_surge::is_met_by_surge;
use kontiki_http::download;
use kontiki_json::Value;
use kontiki_machine::release::{MANIFEST_FILE, ReleaseManifest, SIGNATURE_FILE};
use kontiki_model::metadata;
use kontiki_model::policy_v1::PodDisruptionBudgetStatus;
use kontiki_pushedimages::release::{
    DOCUMENT_BYTES_MAX, ReleaseFiles, SignedManifest, UPGRADE_FILES,
};
use kontiki_reconcile::views::PodDisruptionBudget;
use kontiki_reconcile::{CallError, Client, ListParams};

use crate::operator::Operator;
use crate::planner::upgrade::{Upgrade, UpgradeFacts};

/// A release that is not on the masters yet, with the URL of its directory.
pub(crate) struct RemoteRelease(String, SignedManifest, ReleaseManifest);

async fn download_document(url: &str, name: &str) -> Result<Vec<u8>, String> {
    let mut content = Vec::new();
    let url = format!("{url}/{name}");
    let downloaded = download(&url, DOCUMENT_BYTES_MAX, &mut content).await;
    downloaded.map(|()| content).map_err(|e| e.to_string())
}

impl Operator {
    /// Reads what the checks of an upgrade need, and changes nothing.
    pub(crate) async fn inspect_upgrade(
        &self,
        client: &Client,
        upgrade: &Upgrade<'_>,
        release_url: Option<&str>,
    ) -> Result<(UpgradeFacts, Vec<RemoteRelease>), CallError> {
        let mut facts = UpgradeFacts::default();
        let mut remote = Vec::new();
        for architecture in upgrade.architectures() {
            let found = self.find_release(upgrade.version, release_url, architecture, &mut remote);
            facts.releases.insert(architecture.to_owned(), found.await);
        }
        if !upgrade.is_rollback() {
            facts.removed_api_uses =
                Self::removed_api_uses(client, &facts.found_releases()).await?;
            if upgrade.drains() {
                facts.blocking_budgets = Self::blocking_budgets(client).await?;
            }
        }
        Ok((facts, remote))
    }

    async fn find_release(
        &self,
        version: &str,
        release_url: Option<&str>,
        architecture: &str,
        remote: &mut Vec<RemoteRelease>,
    ) -> Result<ReleaseManifest, String> {
        let parts = &self.parts;
        let verify = |signed: &SignedManifest| match signed
            .verify(&(parts.release_keys)(), version)
            .map_err(|e| e.to_string())?
        {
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
        let url = release_url.ok_or_else(|| {
            format!("the masters have no release {version} for {architecture}{missing}: push it with `kontiki upgrade push DIR`, or set spec.releaseURL")
        })?;
        let mut url = url
            .trim_end_matches('/')
            .replace("{version}", version)
            .replace("{architecture}", architecture);
        // The top of a published release has a directory for each architecture.
        let manifest = match download_document(&url, MANIFEST_FILE).await {
            Ok(manifest) => manifest,
            Err(e) => {
                url = format!("{url}/{architecture}");
                let manifest = download_document(&url, MANIFEST_FILE).await;
                manifest.map_err(|second| format!("{e}; {second}"))?
            }
        };
        let signature = download_document(&url, SIGNATURE_FILE).await?;
        let signed = SignedManifest {
            manifest,
            signature: String::from_utf8_lossy(&signature).into_owned(),
        };
        let release = verify(&signed)?;
        remote.push(RemoteRelease(url, signed, release.clone()));
        Ok(release)
    }

    /// Objects record the version in which each of their managers has last written them.
    async fn removed_api_uses(
        client: &Client,
        releases: &[ReleaseManifest],
    ) -> Result<Vec<String>, CallError> {
        let mut obstacles = Vec::new();
        let removed: BTreeSet<&String> = releases.iter().flat_map(|r| &r.removed_apis).collect();
        for api in removed {
            let (api_version, plural) = api.rsplit_once('/').unwrap_or_default();
            let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
            let Some(resource) = catalogue::by_name(group, version, plural) else {
                continue;
            };
            let objects: Vec<Value> = client.list(resource, ListParams::default()).await?;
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
        Ok(obstacles)
    }

    async fn blocking_budgets(client: &Client) -> Result<Vec<String>, CallError> {
        let resource = catalogue::by_name("policy", "v1", "poddisruptionbudgets")
            .expect("it is in the catalogue");
        let budgets: Vec<PodDisruptionBudget> =
            client.list(resource, ListParams::default()).await?;
        let mut obstacles = Vec::new();
        for budget in &budgets {
            let status = PodDisruptionBudgetStatus::of(&budget.status);
            let blocks =
                status.disruptions_allowed().get() == 0 && status.current_healthy().get() > 0;
            if blocks && !is_met_by_surge(client, budget).await? {
                obstacles.push(format!(
                    "the PodDisruptionBudget {} allows no eviction, and would block a drain",
                    budget.metadata.key()
                ));
            }
        }
        Ok(obstacles)
    }

    /// Downloads the releases to this master, and takes a snapshot. Returns its name.
    pub(crate) async fn prepare_upgrade(
        &self,
        releases: Vec<RemoteRelease>,
        takes_snapshot: bool,
    ) -> Result<Option<String>, String> {
        let dir = &self.parts.download_dir;
        for release in releases {
            let added = self.download_release(&release).await;
            let _removed_next_time = std::fs::remove_dir_all(dir);
            added?;
        }
        if !takes_snapshot {
            return Ok(None);
        }
        let (_, snapshots) = self.started().map_err(|e| e.to_string())?;
        let snapshot = snapshots
            .take_now(kontiki_snapshot::schedule::Lifetime::Kept)
            .await;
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
        let dir = &self.parts.download_dir;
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
            let downloaded = download(&format!("{url}/{name}"), file.bytes, &mut to).await;
            downloaded.map_err(|e| e.to_string())?;
        }
        let downloaded = ReleaseFiles::read(dir).map_err(failed)?;
        let added = self.parts.images.add_release(downloaded).await;
        added.map_err(|e| format!("the release at {url} cannot be used: {e}"))
    }
}

fn qualified_name(object: &Value) -> String {
    format!("{}/{}", namespace(object), name(object))
        .trim_start_matches('/')
        .to_owned()
}
