//! Dynamic resource allocation (DRA): drivers prepare the devices of a pod's ResourceClaims before
//! its sandbox is created, and unprepare them when the claim's last pod on this node has
//! terminated. Reads ResourceClaims, calls drivers and writes a checkpoint file for each pod.
//!
//! Invariants: a claim is in the [`checkpoint`] of a pod from before a driver is called to prepare
//! it until the driver has unprepared it. A device is not prepared for a claim while it is prepared
//! for another claim. A driver that hangs delays only the pods that use its devices.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_base::error_chain;
use kontiki_json::Value;
use kontiki_model::core_v1::{self, PodStatus, ResourceHealth};
use kontiki_reconcile::Client;
use kontiki_reconcile::devices::{
    AllocatedDevice, ExtendedResourceClaimStatus, PodResourceClaim, ResourceClaim,
};
use parking_lot::Mutex;

use crate::config::KubeletConfig;
use crate::pod::view::{Container, Pod};
use crate::volumes::PathLocks;

mod checkpoint;
pub(crate) mod client;
mod drivers;
pub(crate) mod health;
#[cfg(test)]
mod tests;

use checkpoint::{ClaimRecord, PreparedDevice};
use drivers::DraDrivers;

/// The claims of the pods of this node (upstream's `dra.Manager`).
pub(crate) struct DraManager {
    pub(crate) drivers: Arc<DraDrivers>,
    pods_dir: PathBuf,
    client: Client,
    /// The claims of pods that have any, by the pod's uid.
    records: Mutex<HashMap<String, Vec<ClaimRecord>>>,
    /// One lock for each claim, by claim UID.
    locks: PathLocks,
}

impl DraManager {
    /// Loads the checkpoints from before the kubelet's restart. An unreadable file is logged, and
    /// drivers are not called for its claims.
    pub(crate) fn open(config: &KubeletConfig, client: Client) -> DraManager {
        let pods_dir = config.root_dir.join("pods");
        let mut records = HashMap::new();
        for entry in std::fs::read_dir(&pods_dir).into_iter().flatten().flatten() {
            match checkpoint::read(&entry.path()) {
                Ok(claims) if claims.is_empty() => {}
                Ok(claims) => {
                    records.insert(entry.file_name().to_string_lossy().into_owned(), claims);
                }
                Err(error) => tracing::warn!(error, "cannot read the DRA checkpoint of a pod"),
            }
        }
        let drivers = DraDrivers::new(
            &config.node_name,
            client.clone(),
            drivers::RESOURCE_SLICE_DELETION_DELAY,
        );
        DraManager {
            drivers: Arc::new(drivers),
            pods_dir,
            client,
            records: Mutex::new(records),
            locks: PathLocks::default(),
        }
    }

    /// Whether claims of a pod are still to be unprepared.
    pub(crate) fn pod_has_claims(&self, pod_uid: &str) -> bool {
        self.records.lock().contains_key(pod_uid)
    }

    /// The uids of the pods that have claims.
    pub(crate) fn uids_of_pods_with_claims(&self) -> Vec<String> {
        self.records.lock().keys().cloned().collect()
    }

    /// Adds the health of the devices of claims to the statuses of a pod's containers.
    pub(crate) fn add_device_health(&self, pod: &Pod, status: &mut Value) {
        let containers = pod.spec.containers.iter();
        for c in containers.filter(|c| !c.resources.claims.is_empty()) {
            let mut pod_status = PodStatus::of_mut(status);
            let mut statuses = pod_status.container_statuses().items();
            let Some(mut container) = statuses.find(|s| s.read().name().get() == c.name) else {
                continue;
            };
            for (name, request) in used_claims(c) {
                let found = self.claim_devices(pod, name, request).unwrap_or_default();
                let Some((_, devices)) = found.filter(|(_, devices)| !devices.is_empty()) else {
                    continue;
                };
                let mut resources: Vec<Value> = devices
                    .iter()
                    .map(|d| self.drivers.health.status(d))
                    .collect();
                let id = |health: &Value| ResourceHealth::of(health).resource_id().get().to_owned();
                resources.sort_by_key(id);
                resources.dedup_by_key(|health| id(health));
                let name = format!("claim:{name}/{request}");
                let name = name.trim_end_matches('/');
                let entry = model!(core_v1::ResourceStatus, {"name": name, "resources": resources});
                container.allocated_resources_status().push_json(entry);
            }
        }
    }

    /// Prepares all claims of a pod, whose directory has to exist.
    ///
    /// # Errors
    /// A claim cannot be read or is not reserved for the pod, or a driver is missing or fails.
    pub(crate) async fn prepare(&self, pod: &Pod) -> Result<(), String> {
        let mut claims = Vec::new();
        for entry in claim_entries(pod) {
            claims.extend(self.reserved_claim(pod, &entry).await?);
        }
        for claim in claims {
            self.prepare_claim(&pod.metadata.uid, claim).await?;
        }
        Ok(())
    }

    async fn reserved_claim(
        &self,
        pod: &Pod,
        entry: &PodResourceClaim,
    ) -> Result<Option<ClaimRecord>, String> {
        let metadata = &pod.metadata;
        if entry.needs_claim_creation() {
            return Err(format!(
                "pod {:?}: ResourceClaim not created yet",
                metadata.key()
            ));
        }
        let Some(name) = &entry.resource_claim_name else {
            return Ok(None);
        };
        let claim = self
            .client
            .get(known::resourceclaims(), &metadata.namespace, name);
        let claim: ResourceClaim = claim
            .await
            .map_err(|e| format!("fetch ResourceClaim {name}: {}", error_chain(&e)))?;
        let owned = entry.check_owner(metadata, &claim.metadata);
        owned.map_err(|e| e.to_string())?;
        if !claim.is_reserved_for(&metadata.uid) {
            return Err(format!(
                "pod {} ({}) is not allowed to use ResourceClaim {name} ({})",
                metadata.name, metadata.uid, claim.metadata.uid
            ));
        }
        Ok(Some(ClaimRecord {
            allocated: claim.allocated_devices().to_vec(),
            namespace: claim.metadata.namespace,
            name: claim.metadata.name,
            uid: claim.metadata.uid,
            prepared: None,
            is_prepared_since_kubelet_start: false,
        }))
    }

    async fn prepare_claim(&self, pod_uid: &str, mut claim: ClaimRecord) -> Result<(), String> {
        let _lock = self.locks.lock(Path::new(&claim.uid)).await;
        // A claim is not recorded while its driver is missing, because the record would block the
        // deletion of the pod.
        let mut drivers = Vec::new();
        for name in claim.drivers() {
            drivers.push((self.drivers.get(&name).await?, name));
        }
        claim.prepared = self.record_claim(pod_uid, &claim)?;
        if claim.prepared.is_none() {
            self.save(pod_uid).await?;
            let mut prepared = Vec::new();
            for (driver, name) in drivers {
                let devices = driver.prepare(&claim.to_grpc_claim()).await?;
                prepared.extend(devices.into_iter().map(|d| PreparedDevice {
                    driver: name.clone(),
                    pool: d.pool_name,
                    device: d.device_name,
                    share_id: d.share_id,
                    requests: d.request_names,
                    cdi_devices: d.cdi_device_ids,
                }));
            }
            claim.prepared = Some(prepared);
        }
        claim.is_prepared_since_kubelet_start = true;
        self.record_claim(pod_uid, &claim)?;
        self.save(pod_uid).await
    }

    /// Adds or replaces a claim of a pod, unless it conflicts with one that is still prepared.
    /// Returns the devices if this process has prepared the claim.
    fn record_claim(
        &self,
        pod_uid: &str,
        claim: &ClaimRecord,
    ) -> Result<Option<Vec<PreparedDevice>>, String> {
        let mut records = self.records.lock();
        let all_claims = || records.values().flatten();
        if let Some(conflict) = all_claims().find_map(|other| conflict(claim, other)) {
            return Err(conflict);
        }
        let current = all_claims()
            .find(|other| other.uid == claim.uid && other.is_prepared_since_kubelet_start);
        let current = current.and_then(|other| other.prepared.clone());
        let pod_claims = records.entry(pod_uid.to_owned()).or_default();
        pod_claims.retain(|other| other.uid != claim.uid);
        pod_claims.push(claim.clone());
        Ok(current)
    }

    fn claims_of(&self, pod_uid: &str) -> Vec<ClaimRecord> {
        let records = self.records.lock();
        records.get(pod_uid).cloned().unwrap_or_default()
    }

    async fn save(&self, pod_uid: &str) -> Result<(), String> {
        checkpoint::write(self.pods_dir.join(pod_uid), self.claims_of(pod_uid)).await
    }

    /// Releases the claims of a pod whose containers have exited, and unprepares the claims that no
    /// other pod uses.
    ///
    /// # Errors
    /// A driver is missing or fails. The call has to be repeated.
    pub(crate) async fn unprepare(&self, pod_uid: &str) -> Result<(), String> {
        for claim in self.claims_of(pod_uid) {
            let _lock = self.locks.lock(Path::new(&claim.uid)).await;
            if self.begin_unprepare(pod_uid, &claim.uid) {
                for name in claim.drivers() {
                    let driver = self.drivers.get(&name).await?;
                    driver.unprepare(&claim.to_grpc_claim()).await?;
                }
            }
            let mut rest = self.claims_of(pod_uid);
            rest.retain(|other| other.uid != claim.uid);
            let pod_dir = self.pods_dir.join(pod_uid);
            if pod_dir.exists() {
                checkpoint::write(pod_dir, rest.clone()).await?;
            }
            let mut records = self.records.lock();
            if rest.is_empty() {
                records.remove(pod_uid);
            } else {
                records.insert(pod_uid.to_owned(), rest);
            }
        }
        Ok(())
    }

    /// Returns whether the pod is the last user of a claim. If so, later pods have to prepare the
    /// claim again, even if unpreparing fails.
    fn begin_unprepare(&self, pod_uid: &str, claim_uid: &str) -> bool {
        let mut records = self.records.lock();
        let pod_claims = records.get_mut(pod_uid).into_iter().flatten();
        pod_claims
            .filter(|c| c.uid == claim_uid)
            .for_each(|c| c.is_prepared_since_kubelet_start = false);
        let others = records.iter().filter(|(uid, _)| *uid != pod_uid);
        !others
            .flat_map(|(_, claims)| claims)
            .any(|c| c.uid == claim_uid)
    }

    /// The names of the CDI devices of a container, each once.
    ///
    /// # Errors
    /// A claim that the container uses is not prepared.
    pub(crate) fn cdi_devices(
        &self,
        pod: &Pod,
        container: &Container,
    ) -> Result<Vec<String>, String> {
        let mut names: Vec<String> = Vec::new();
        let devices = self
            .container_devices(pod, container)?
            .into_values()
            .flatten();
        for name in devices.flat_map(|d| d.cdi_devices) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        Ok(names)
    }

    /// The devices of a container, by the name of their claim.
    ///
    /// # Errors
    /// A claim that the container uses is not prepared.
    pub(crate) fn container_devices(
        &self,
        pod: &Pod,
        container: &Container,
    ) -> Result<BTreeMap<String, Vec<PreparedDevice>>, String> {
        let mut by_claim: BTreeMap<String, Vec<PreparedDevice>> = BTreeMap::new();
        let declared = used_claims(container);
        let extended = pod.status.extended_resource_claim_status.iter();
        let extended = extended
            .flat_map(|s| &s.request_mappings)
            .filter(|m| m.container_name == container.name);
        // The scheduler can create a claim for a pod's extended resources. That claim is not in
        // `spec.resourceClaims`, so its entry name is empty.
        for (name, request) in declared.chain(extended.map(|m| ("", m.request_name.as_str()))) {
            if let Some((claim, devices)) = self.claim_devices(pod, name, request)? {
                by_claim.entry(claim).or_default().extend(devices);
            }
        }
        Ok(by_claim)
    }

    /// Returns the name of the claim that an entry of `spec.resourceClaims` refers to, with its
    /// devices for one request, or for all if the request is empty.
    fn claim_devices(
        &self,
        pod: &Pod,
        entry: &str,
        request: &str,
    ) -> Result<Option<(String, Vec<PreparedDevice>)>, String> {
        let entry = claim_entries(pod).into_iter().find(|e| e.name == entry);
        let Some(name) = entry.and_then(|e| e.resource_claim_name) else {
            return Ok(None);
        };
        let claims = self.claims_of(&pod.metadata.uid);
        let prepared = claims
            .into_iter()
            .find(|c| c.name == name)
            .and_then(|c| c.prepared);
        let mut devices =
            prepared.ok_or_else(|| format!("ResourceClaim {name} is not prepared"))?;
        // Drivers may name a subrequest, containers only a request.
        let is_request = |r: &String| r.split('/').next() == Some(request);
        devices.retain(|d| {
            request.is_empty() || d.requests.is_empty() || d.requests.iter().any(is_request)
        });
        Ok(Some((name, devices)))
    }
}

fn claim_entries(pod: &Pod) -> Vec<PodResourceClaim> {
    let statuses = &pod.status.resource_claim_statuses;
    let mut all = PodResourceClaim::with_statuses(&pod.spec.resource_claims, statuses);
    let extended = pod.status.extended_resource_claim_status.iter();
    all.extend(extended.map(ExtendedResourceClaimStatus::to_pod_resource_claim));
    all
}

/// Returns why the claim `new` cannot be prepared while `old` is, if they conflict. This happens
/// because the control plane frees the devices of a force-deleted pod before its containers have
/// exited.
fn conflict(new: &ClaimRecord, old: &ClaimRecord) -> Option<String> {
    let name = &old.name;
    if new.uid == old.uid {
        let why = "is still prepared with an earlier allocation";
        return (new.allocated != old.allocated).then(|| format!("ResourceClaim {name} {why}"));
    }
    if (&new.namespace, &new.name) == (&old.namespace, name) {
        return Some(format!(
            "old ResourceClaim with same name {name} and different UID {} still exists (previous pod force-deleted?!)",
            old.uid
        ));
    }
    let is_taken = |d: &&AllocatedDevice| {
        let mut taken = old.allocated.iter();
        d.is_exclusive() && taken.any(|t| t.is_exclusive() && t.id() == d.id())
    };
    let (driver, pool, device) = new.allocated.iter().find(is_taken)?.id();
    Some(format!(
        "device {driver}/{pool}/{device} is still prepared for another ResourceClaim"
    ))
}

/// The names of the claims that a container uses, each with a request's name, or empty for all.
fn used_claims(container: &Container) -> impl Iterator<Item = (&str, &str)> {
    let claims = container
        .resources
        .claims
        .iter()
        .map(core_v1::ResourceClaim::of);
    claims.map(|claim| (claim.name().get(), claim.request().get()))
}
