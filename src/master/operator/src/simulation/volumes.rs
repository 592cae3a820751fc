//! Local volumes, their users, and a stand-in for the controller of VolumeMoves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kontiki_api::conditions;
use kontiki_api::object::time_text;
use kontiki_cluster::UP_TO_DATE;
use kontiki_cluster::volume_copies::Arrival;
use kontiki_cluster::volume_operations::{FAILED, PENDING, RUNNING, SUCCEEDED, VolumeMove};
use kontiki_cluster::volumes::{ABANDON_ANNOTATION, abandoned_claims};
use kontiki_json::{Value, from_value, json};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::world::{Checked, World};
use crate::volumes::{LocalVolume, VolumeFacts, claim_of};

const VOLUMES_MAX: usize = 6;

/// Hosts are given by their indices.
struct Volume {
    is_provisioned: bool,
    /// What its PersistentVolume says.
    node: usize,
    fallback: Option<usize>,
    /// Where its only complete directory really is.
    data: usize,
    /// The hosts with whose removal the administrator has given it up.
    abandoned_on: BTreeSet<usize>,
}

/// No restore of the cluster rewinds them.
pub(super) struct Volumes {
    /// Its own, so that the operations of a seed do not depend on the volumes.
    rng: SmallRng,
    pub(super) count_max: usize,
    by_claim: BTreeMap<String, Volume>,
    /// By their names.
    pub(super) moves: BTreeMap<String, VolumeMove>,
}

impl Volumes {
    pub(super) fn new(seed: u64) -> Volumes {
        Volumes {
            rng: SmallRng::seed_from_u64(!seed),
            count_max: VOLUMES_MAX,
            by_claim: BTreeMap::new(),
            moves: BTreeMap::new(),
        }
    }
}

impl World {
    pub(super) fn volume_facts(&self) -> VolumeFacts {
        let local = self.volumes.by_claim.iter().map(|(claim, volume)| {
            let mut local = LocalVolume {
                node: self.hosts[volume.node].name.clone(),
                is_provisioned: volume.is_provisioned,
                ..LocalVolume::default()
            };
            local.copies.arrival = volume.fallback.map(|host| Arrival {
                tree: String::new(),
                is_restored: false,
                fallback: Some(self.hosts[host].name.clone()),
            });
            (claim.clone(), local)
        });
        VolumeFacts {
            local: local.collect(),
            moves: self.volumes.moves.values().cloned().map(Arc::new).collect(),
            ..VolumeFacts::default()
        }
    }

    pub(super) fn create_move(&mut self, object: Value) -> Checked {
        let mut new: VolumeMove = from_value(object).unwrap();
        if new.spec.force {
            return Err("a move would ignore disruption budgets".into());
        }
        new.metadata.creation_timestamp = Some(time_text(self.time()));
        new.status.phase = PENDING.into();
        self.volumes
            .moves
            .entry(new.metadata.name.clone())
            .or_insert(new);
        Ok(())
    }

    /// No machine is removed with the only copy of a volume that was not abandoned.
    pub(super) fn check_volumes_have_left(&self, name: &str) -> Checked {
        let host = self.index_of(name);
        let mut all = self.volumes.by_claim.iter();
        match all.find(|(_, v)| v.data == host && !v.abandoned_on.contains(&host)) {
            Some((claim, _)) => Err(format!("{name} is removed with the only copy of {claim}")),
            None => Ok(()),
        }
    }

    fn schedulable_hosts(&self, except: Option<usize>) -> Vec<usize> {
        let is_schedulable = |index: &usize| {
            let node = self.store.nodes.get(&self.hosts[*index].name);
            self.is_connected(*index) && node.is_some_and(|node| !node.spec.unschedulable)
        };
        let others = (0..self.hosts.len()).filter(|index| Some(*index) != except);
        others.filter(is_schedulable).collect()
    }

    /// One step of the users, the nodes and the controllers.
    pub(super) fn run_volumes(&mut self) -> Checked {
        if self.leader.is_none() {
            return Ok(());
        }
        self.use_volumes()?;
        for (name, mut volume_move) in std::mem::take(&mut self.volumes.moves) {
            let mut owners = volume_move.metadata.owner_references.iter();
            let is_collected = match owners.next() {
                Some(owner) => !self.store.machines.contains_key(&owner.name),
                None => volume_move.status.is_finished(),
            };
            if !is_collected {
                self.advance_move(&mut volume_move);
                self.volumes.moves.insert(name, volume_move);
            }
        }
        let connected = Vec::from_iter((0..self.hosts.len()).map(|i| self.is_connected(i)));
        for volume in self.volumes.by_claim.values_mut() {
            if self.volumes.rng.random_ratio(1, 3)
                && let Some(fallback) = volume.fallback.take()
            {
                volume.node = if connected[volume.node] {
                    volume.node
                } else {
                    fallback
                };
                volume.data = volume.node;
            }
        }
        Ok(())
    }

    fn use_volumes(&mut self) -> Checked {
        let hosts = self.schedulable_hosts(None);
        let volumes = &mut self.volumes;
        let count = volumes.by_claim.len();
        if count < volumes.count_max
            && volumes.rng.random_ratio(1, 4)
            && let Some(&host) = hosts.choose(&mut volumes.rng)
        {
            let volume = Volume {
                is_provisioned: volumes.rng.random_ratio(7, 8),
                node: host,
                fallback: None,
                data: host,
                abandoned_on: BTreeSet::new(),
            };
            volumes.by_claim.insert(format!("shop/v{count}"), volume);
        }
        if count > 0 && volumes.rng.random_ratio(1, 10) {
            let claim = format!("v{}", volumes.rng.random_range(0..count));
            let metadata = json!({"name": claim, "namespace": "shop"});
            self.create_move(json!({"metadata": metadata, "spec": {"claim": claim}}))?;
        }
        Ok(())
    }

    fn advance_move(&mut self, volume_move: &mut VolumeMove) {
        let claim = claim_of(volume_move);
        let volume = &self.volumes.by_claim[&claim];
        let source = volume.node;
        let status = &mut volume_move.status;
        if status.is_finished() || volume.fallback.is_some() {
            return;
        }
        let from = volume_move.spec.from_node.as_ref();
        let target = status.node.as_ref().map(|name| self.index_of(name));
        let (phase, message) = match target {
            _ if from.is_some_and(|name| *name != self.hosts[source].name) => (SUCCEEDED, ""),
            _ if !volume.is_provisioned => (FAILED, "it is not provisioned"),
            None if !self.is_connected(source) => (PENDING, "its node is not ready"),
            None => match self
                .schedulable_hosts(Some(source))
                .choose(&mut self.volumes.rng)
            {
                Some(&target) => {
                    status.node = Some(self.hosts[target].name.clone());
                    (RUNNING, "copying")
                }
                None => (FAILED, "no node can take its pods"),
            },
            Some(target) if !self.is_connected(source) || !self.is_connected(target) => {
                (FAILED, "a node is down")
            }
            Some(target) => match self.volumes.rng.random_range(0..8) {
                0 => (FAILED, "the disk is full"),
                1..=3 if target != source => {
                    let volume = self.volumes.by_claim.get_mut(&claim).unwrap();
                    volume.node = target;
                    volume.fallback = Some(source);
                    (SUCCEEDED, "")
                }
                _ => (RUNNING, "copying"),
            },
        };
        status.phase = phase.into();
        status.message = message.into();
        if status.is_finished() {
            status.completion_time = Some(time_text(self.time()));
            if from.is_some() {
                self.count(format_args!("outcome: the move of a removal has {phase}"));
            }
        }
    }

    /// Gives up a volume that really cannot move, if its Machine names it and the way to do so.
    pub(super) fn abandon_volume(&mut self) -> Option<&'static str> {
        let (claim, host, list) = self.volumes.by_claim.iter().find_map(|(claim, volume)| {
            let host = volume.node;
            let machine = self.store.machines.get(&self.hosts[host].name)?;
            let message = &conditions::find(&machine.status.conditions, UP_TO_DATE)?.message;
            let is_named = message.split_once(ABANDON_ANNOTATION)?.1.contains(claim);
            let is_stuck = !volume.is_provisioned
                || !self.is_connected(host)
                || self.schedulable_hosts(Some(host)).is_empty();
            let mut list = abandoned_claims(&machine.metadata);
            (is_named && is_stuck && list.insert(claim))
                .then(|| (claim.clone(), host, Vec::from_iter(list).join(",")))
        })?;
        self.volumes
            .by_claim
            .get_mut(&claim)?
            .abandoned_on
            .insert(host);
        self.annotate(host, ABANDON_ANNOTATION, &list);
        Some("abandon a volume")
    }
}
