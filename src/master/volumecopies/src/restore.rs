//! Runs a VolumeRestore, and finds the volumes that a restored cluster lacks.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::PersistentVolumeAccessMode;
use kontiki_api::local_volumes::{
    HOLD_ANNOTATION, PROVISIONER, STATE_ANNOTATION, VOLUME_NAME_PREFIX, VolumeState,
    is_volume_or_snapshot_name,
};
use kontiki_api::{Quantity, model};
use kontiki_base::CancellationToken;
use kontiki_cluster::volume_copies::LastBackup;
use kontiki_cluster::volume_operations::{RestoreSpec, VolumeRestore, volume_restores};
use kontiki_model::metadata_mut;
use kontiki_reconcile::volumes::{PersistentVolumeClaim, new_local_volume};
use kontiki_volumejobs::protocol::Job;
use tokio::time::{Instant, sleep};

use crate::catalog::{Catalog, FoundBackup, tag};
use crate::cluster::{Cluster, Member, VolumeRecord, names};
use crate::error::{CopyError, Result};
use crate::handover::{Ending, NewDirectory};
use crate::locks::Lane;
use crate::nodes::{Access, is_up};
use crate::planner::NodeState;
use crate::progress::Reporter;

const BINDING_TIMEOUT: Duration = Duration::from_secs(10);
const BINDING_POLL_INTERVAL: Duration = Duration::from_millis(25);

fn refused<T>(why: String) -> Result<T> {
    Err(CopyError::Refused(why))
}

/// The backup that a request means. `last` is the last good one of its claim, if that exists.
fn choose<'a>(
    catalog: &'a Catalog,
    (namespace, spec): (&str, &RestoreSpec),
    last: Option<&LastBackup>,
    cluster: &str,
) -> Result<&'a FoundBackup> {
    let claim = spec.from_claim.as_ref().unwrap_or(&spec.claim);
    let mut found = Vec::from_iter(catalog.backups.iter());
    found.retain(|backup| backup.tag(tag::NAMESPACE) == namespace);
    if let Some(id) = &spec.backup {
        found.retain(|backup| backup.id.to_string().starts_with(id));
    }
    if spec.backup.is_none() || spec.from_claim.is_some() {
        found.retain(|backup| backup.tag(tag::CLAIM) == claim);
    }
    // A rehearsal of a restore has backups of the same claims.
    let is_last =
        |b: &&&FoundBackup| last.is_some_and(|l| l.repository.ends_with(&b.repository.name));
    let origin = found.iter().find(is_last).map(|backup| backup.cluster());
    if let Some(own) = [Some(cluster), origin]
        .into_iter()
        .flatten()
        .find(|c| found.iter().any(|b| b.cluster() == *c))
    {
        found.retain(|backup| backup.cluster() == own);
    }
    let list = format!("`kontiki volume backups -n {namespace}` lists them");
    if BTreeSet::from_iter(found.iter().map(|backup| backup.cluster())).len() > 1 {
        return refused(format!(
            "several clusters have backups of {claim}, so name one; {list}"
        ));
    }
    let problems = catalog.problems.iter().map(|(_, why)| &**why);
    let problems = kontiki_cluster::some_of(problems, "; ");
    match (found.last(), last.filter(|_| spec.backup.is_none())) {
        // An older one must not take its place unnoticed.
        (Some(newest), Some(last)) if newest.snapshot.time < last.time => refused(format!(
            "the last backup, {} in {}, cannot be read ({problems}); name an older one; {list}",
            last.id, last.repository
        )),
        (Some(newest), _) => Ok(newest),
        (None, _) if !problems.is_empty() => {
            refused(format!("no such backup was found: {problems}"))
        }
        (None, _) => match &spec.backup {
            Some(id) => refused(format!("the namespace has no backup {id}; {list}")),
            None => refused(format!("there is no backup of the claim {claim}; {list}")),
        },
    }
}

impl Cluster {
    /// Returns the last message.
    pub(crate) async fn run_restore(
        &self,
        request: &VolumeRestore,
        reporter: &Reporter,
    ) -> Result<String> {
        let (spec, uid) = (&request.spec, &request.metadata.uid);
        let namespace = &request.metadata.namespace;
        let find = || self.member_of_claim(namespace, &spec.claim);
        if let Ok(member) = find() {
            let copies = member.copies();
            if copies.arrival.is_some() {
                return Err(CopyError::Waiting("the volume is held".into()));
            }
            if copies.last_operation.as_ref() == Some(uid) {
                return Ok(format!("the volume is restored on {}", member.node()));
            }
            self.check_overwrite(request, &member).await?;
        }
        if spec.from_standby {
            let locked = names(&self.group(&find()?));
            let _guard = self.locks.lock(Lane::Placement, &locked).await;
            reporter.step("the standby takes over");
            self.take_over(&find()?, &self.group(&find()?), Some(uid), reporter)
                .await?;
            return Ok(format!("the standby on {} has taken over", find()?.node()));
        }
        let token = self.tasks.token().child_token();
        let _cancel = token.drop_guard_ref();
        reporter.step("looking for the backup");
        let backup = self.find_backup(request, reporter, &token).await?;
        let name = self.ensure_volume(request, &backup, reporter).await?;

        reporter.step("waiting for other copies");
        let _placement = self.locks.lock(Lane::Placement, &[name]).await;
        let member = find()?;
        let mut repositories = vec![member.name().to_owned(), backup.volume().to_owned()];
        repositories.sort();
        repositories.dedup();
        let _repositories = self.locks.lock(Lane::Backup, &repositories).await;
        let _turn = self.transfers.acquire().await;
        let node = self
            .restore_node(request, &member.claim, Some(&member), &backup)
            .await?;
        reporter.update(|status| status.node = Some(node.clone()));
        reporter.step(format!("restoring on {node}"));
        let tree = backup.snapshot.tree;
        let job = Job::Restore {
            volume: member.name().to_owned(),
            key: backup.repository.key.clone(),
            tree,
            block_bytes: backup.tag(tag::BLOCK_BYTES).parse().unwrap_or_default(),
        };
        let backends = [backup.repository.backend.clone()];
        let target = self.storage.node(&node);
        target
            .run_with(job, (&backends, Access::Read), reporter)
            .await?;

        let (members, old) = ([member.clone()], member.node());
        self.hold(&member, uid).await?;
        // The disk may have come back meanwhile.
        let has_data = self.check_overwrite(request, &find()?).await?;
        let is_up = self.node_state(old) == NodeState::Up;
        // A pod that waits for the data on that node can stay.
        if old != node || target.inspect(member.name()).await?.is_mounted {
            let ending = if is_up { Ending::Delete } else { Ending::Force };
            reporter.step("stopping its pods, if it has any");
            self.end_pods(&members, ending).await?;
        }
        let new = NewDirectory {
            node: &node,
            tree,
            is_restored: true,
            operation: uid,
        };
        self.switch(&member, &new, has_data && is_up).await?;
        self.arrive(member.name(), reporter).await?;
        let (id, time) = (backup.id.short(), backup.snapshot.time);
        let message = format!("the backup {id} of {time:.0} is restored on {node}");
        (self.events).normal(member.reference(), "VolumeRestored", message.clone());
        Ok(message)
    }

    /// A repeated attempt keeps its backup.
    async fn find_backup(
        &self,
        request: &VolumeRestore,
        reporter: &Reporter,
        token: &CancellationToken,
    ) -> Result<FoundBackup> {
        let (namespace, mut spec) = (&request.metadata.namespace, request.spec.clone());
        spec.backup = spec.backup.or(reporter.status().backup);
        let source =
            self.member_of_claim(namespace, spec.from_claim.as_ref().unwrap_or(&spec.claim));
        let last = source.ok().and_then(|member| member.copies().backup);
        let catalog = self.storage.catalog(token).await;
        let chosen = choose(
            &catalog,
            (namespace, &spec),
            last.as_ref(),
            &self.storage.cluster,
        );
        let backup = chosen.map_err(|error| {
            match catalog.is_incomplete_for_now && spec.backup.is_some() {
                true => CopyError::Waiting(error.message()),
                false => error,
            }
        })?;
        reporter.update(|status| status.backup = Some(backup.id.short()));
        Ok(backup.clone())
    }

    /// Whether the volume may have data, which the request then has to give up.
    async fn check_overwrite(&self, request: &VolumeRestore, member: &Member) -> Result<bool> {
        let (node, claim) = (member.node(), &member.claim.metadata);
        let is_unfilled = member.volume.hold() == Some(&request.metadata.uid)
            && member.copies().cluster.is_empty();
        let (has_data, why) = match self.node_state(node) {
            NodeState::Up => {
                let inspection = self.storage.node(node).inspect(member.name()).await?;
                (inspection.has_data, "")
            }
            NodeState::Gone => (false, ""),
            _ => (
                !is_unfilled && self.lists_directory(node, member.name()) != Some(false),
                ", which is not ready and may still run its pod",
            ),
        };
        if has_data && request.spec.overwrite.as_ref() != Some(&claim.uid) {
            return refused(format!(
                "the claim {} has data on {node}{why}; restore into a new claim, or replace the data with --overwrite (spec.overwrite: {})",
                claim.name, claim.uid
            ));
        }
        Ok(has_data)
    }

    /// Creates the claim and its held volume if they are missing, and returns the name of that.
    async fn ensure_volume(
        &self,
        request: &VolumeRestore,
        backup: &FoundBackup,
        reporter: &Reporter,
    ) -> Result<String> {
        let (namespace, name) = (&request.metadata.namespace, &request.spec.claim);
        let (claims, uid) = (known::persistentvolumeclaims(), &request.metadata.uid);
        let found: Option<PersistentVolumeClaim> =
            self.client.get_opt(claims, namespace, name).await?;
        let class = found
            .as_ref()
            .map_or(backup.tag(tag::CLASS), |claim| claim.class());
        let local = self
            .classes
            .get("", class)
            .filter(|c| c.provisioner == PROVISIONER);
        let no_class = format!(
            "there is no StorageClass {class:?} of {PROVISIONER}; create it, or the claim with another"
        );
        let claim = match found {
            Some(claim) => claim,
            None if local.is_none() => return refused(no_class),
            None => {
                let mode = match backup.tag(tag::ACCESS_MODE) {
                    "ReadWriteOncePod" => PersistentVolumeAccessMode::ReadWriteOncePod,
                    _ => PersistentVolumeAccessMode::ReadWriteOnce,
                };
                // With the name of its volume, it cannot be provisioned empty.
                let claim = model!(core_v1::PersistentVolumeClaim, {
                    "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
                    "spec": {
                        "accessModes": [mode],
                        "storageClassName": backup.tag(tag::CLASS),
                        "resources": {"requests": {"storage": backup.tag(tag::CAPACITY)}},
                        "volumeName": format!("{VOLUME_NAME_PREFIX}{uid}"),
                    },
                });
                self.client.create(claims, namespace, &claim).await?;
                self.client.get(claims, namespace, name).await?
            }
        };
        let needed = backup.tag(tag::CAPACITY).parse::<Quantity>().ok();
        if claim.requested_size() < needed {
            let size = backup.tag(tag::CAPACITY);
            return refused(format!(
                "the backup is of a volume of {size}, and the claim {name} requests less"
            ));
        }
        let volume = match &*claim.spec.volume_name {
            "" => format!("{VOLUME_NAME_PREFIX}{}", claim.metadata.uid),
            volume => volume.to_owned(),
        };
        let exists = self.volumes.get("", &volume).is_some();
        if !exists && volume.starts_with(VOLUME_NAME_PREFIX) && is_volume_or_snapshot_name(&volume)
        {
            let class = local.ok_or(CopyError::Refused(no_class))?;
            let node = self.restore_node(request, &claim, None, backup).await?;
            reporter.update(|status| status.node = Some(node.clone()));
            let object = self
                .node(&node)
                .and_then(|n| new_local_volume(&volume, &claim, &class, &n.metadata));
            let mut object = object.ok_or_else(|| CopyError::Waiting(format!("{node} is gone")))?;
            // If the restore fails, the volume is lost, and no empty one takes its place.
            for (key, value) in [
                (HOLD_ANNOTATION, &**uid),
                (STATE_ANNOTATION, VolumeState::Used.as_str()),
            ] {
                metadata_mut(&mut object).annotations().insert(key, value);
            }
            self.client
                .create(known::persistentvolumes(), "", &object)
                .await?;
        }
        let deadline = Instant::now() + BINDING_TIMEOUT;
        loop {
            match self.member_of_claim(namespace, name) {
                Ok(member) => return Ok(member.name().to_owned()),
                Err(error) if Instant::now() > deadline => return Err(error),
                Err(_) => sleep(BINDING_POLL_INTERVAL).await,
            }
        }
    }

    async fn restore_node(
        &self,
        request: &VolumeRestore,
        claim: &PersistentVolumeClaim,
        member: Option<&Member>,
        backup: &FoundBackup,
    ) -> Result<String> {
        let present = member
            .map(Member::node)
            .filter(|n| self.node_state(n) == NodeState::Up);
        let named = request.spec.node.as_deref();
        if let Some(present) = present.filter(|present| named.is_none_or(|n| n == *present)) {
            return Ok(present.to_owned());
        }
        let mut pods = self.users(&claim.metadata);
        pods.retain(|pod| !pod.is_terminated());
        let mut candidates = self.candidates(&pods, &[claim.class()]);
        let mates = pods.iter().flat_map(|pod| pod.pvc_names());
        let mates = mates.flat_map(|name| self.member_of_claim(&claim.metadata.namespace, name));
        let recorded = member
            .into_iter()
            .flat_map(|member| self.companions(member));
        let mut mates =
            Vec::from_iter(mates.chain(recorded.filter_map(|v| self.member_of_volume(&v))));
        mates.retain(|mate| {
            mate.claim.metadata.uid != claim.metadata.uid
                && self.node_state(mate.node()) == NodeState::Up
        });
        if let Some(named) = named {
            if self.node_state(named) == NodeState::Down {
                return Err(CopyError::Waiting(format!("the node {named} is not ready")));
            }
            if let Some(mate) = mates.iter().find(|mate| mate.node() != named) {
                return refused(format!(
                    "its pod also uses the claim {} on {}; restore it there, and then move both",
                    mate.claim.metadata.name,
                    mate.node()
                ));
            }
            // Its future pod may tolerate what keeps others away.
            let candidates = if pods.is_empty() {
                self.storage_candidates()
            } else {
                candidates
            };
            return candidates.require(named).map(|()| named.to_owned());
        }
        let origin = member.map_or(&*backup.snapshot.hostname, Member::node);
        let mut wishes = Vec::from_iter(mates.iter().map(|mate| mate.node().to_owned()));
        wishes.push(origin.to_owned());
        let successors = self.successors.lock().clone();
        wishes.extend(successors.get(origin).cloned());
        if let Some(node) = wishes.into_iter().find(|node| candidates.allows(node)) {
            return Ok(node);
        }
        // The volumes of different nodes may be those of replicas, which cannot share one.
        if candidates
            .allowed()
            .any(|node| successors.values().all(|taken| taken != node))
        {
            successors
                .values()
                .for_each(|taken| candidates.exclude(taken, "node(s) were taken"));
        }
        let chosen = self.roomiest(&candidates, backup.volume()).await?;
        let mut successors = self.successors.lock();
        let successor = successors
            .entry(origin.to_owned())
            .or_insert(chosen.clone());
        if !candidates.allows(successor) {
            *successor = chosen;
        }
        Ok(successor.clone())
    }

    /// The snapshot of the cluster may be older than a move, and its nodes may have new disks.
    pub(crate) async fn recover(&self, member: &Member) -> Result<()> {
        let (name, copies) = (member.name(), member.copies());
        let mut nodes = self.storage.nodes.list();
        nodes.retain(|node| is_up(node) && !copies.former_nodes.contains(&node.metadata.name));
        let asked = nodes.iter().map(async |node| {
            let node = self.storage.node(&node.metadata.name);
            match node.inspect(name).await {
                Err(CopyError::Node { .. }) => Ok(None),
                found => Ok(found?.has_data.then(|| node.name.clone())),
            }
        });
        let answers: Vec<Result<_>> = join_all(Vec::from_iter(asked)).await;
        let holders = answers.into_iter().filter_map(Result::transpose);
        let holders = holders.collect::<Result<Vec<String>>>()?;
        if let [node] = &holders[..] {
            let adopt = |record: &mut VolumeRecord| {
                record.node.clone_from(node);
                record.copies.standby = None;
                record.copies.cluster.clone_from(&self.storage.cluster);
                Ok(())
            };
            self.update(name, adopt).await?;
            if node == member.node() {
                return Ok(());
            }
            let message = format!("the volume has moved to {node} after the cluster's snapshot");
            self.events
                .normal(member.reference(), "VolumeFound", message);
            return self
                .end_pods(std::slice::from_ref(member), Ending::Delete)
                .await;
        }
        // Without an earlier cluster, the volume was created again by hand.
        if holders.is_empty() && !copies.cluster.is_empty() && !self.has_standby(member).await? {
            self.request_restore(member).await?;
        }
        let members = std::slice::from_ref(member);
        (self.update_copies(members, |c| c.cluster.clone_from(&self.storage.cluster))).await
    }

    async fn has_standby(&self, member: &Member) -> Result<bool> {
        let standby = member.copies().standby.filter(|s| s.time.is_some());
        let Some(standby) = standby.filter(|s| self.node_state(&s.node) == NodeState::Up) else {
            return Ok(false);
        };
        // The second copies of a pod's volumes advance together.
        let (node, group) = (self.storage.node(&standby.node), self.group(member));
        let copies = crate::standby::prepare(&node, &group, &Reporter::default()).await?;
        let own = group
            .iter()
            .zip(copies)
            .find(|(m, _)| m.name() == member.name());
        Ok(own.is_some_and(|(_, copy)| copy.is_some_and(|copy| copy.time.is_some())))
    }

    async fn request_restore(&self, member: &Member) -> Result<()> {
        let token = self.tasks.token().child_token();
        let _cancel = token.drop_guard_ref();
        let (catalog, copies) = (self.storage.catalog(&token).await, member.copies());
        let mut own = Vec::from_iter(
            catalog
                .backups
                .iter()
                .filter(|b| b.volume() == member.name()),
        );
        if own.iter().any(|backup| backup.cluster() == copies.cluster) {
            own.retain(|backup| backup.cluster() == copies.cluster);
        }
        let Some(backup) = own.last() else {
            let mut problems = catalog.problems.iter();
            let problem =
                problems.find(|(volume, _)| volume.as_ref().is_none_or(|v| v == member.name()));
            return problem.map_or(Ok(()), |(_, why)| Err(CopyError::Waiting(why.clone())));
        };
        let claim = &member.claim.metadata;
        let name = format!("{}-{}", member.name(), self.storage.cluster);
        let request = model!("VolumeRestore", {
            "apiVersion": kontiki_cluster::API_VERSION, "kind": "VolumeRestore",
            "metadata": {"name": name},
            "spec": {"claim": claim.name, "backup": backup.id.to_string(), "node": member.node()},
        });
        match self
            .client
            .create(volume_restores(), &claim.namespace, &request)
            .await
        {
            Err(e) if !e.is_already_exists() => Err(e.into()),
            _ => Ok(()),
        }
    }
}
