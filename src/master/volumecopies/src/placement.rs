//! Chooses the node for a copy of volumes, with the filters of the scheduler.

use std::sync::Arc;

use futures::future::join_all;
use kontiki_api::local_volumes::VOLUMES_ROOT_ANNOTATION;
use kontiki_reconcile::pod::Pod;
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::volumes::StorageClass;
use kontiki_scheduler::Profile;
use kontiki_scheduler::cache::SchedulerCache;
use kontiki_scheduler::plugins::CycleState;
use kontiki_scheduler::select_node::count_reasons;

use crate::cluster::{Cluster, Member};
use crate::error::{CopyError, Result};
use crate::nodes::is_up;

/// The nodes that are asked for their free space.
const CANDIDATES_MAX: usize = 16;

/// Whether each node can take the volumes, or why not.
pub(crate) struct Candidates(Vec<(String, std::result::Result<(), String>)>);

fn has_volumes(node: &NodeView) -> bool {
    is_up(node)
        && node
            .metadata
            .annotations
            .contains_key(VOLUMES_ROOT_ANNOTATION)
}

fn is_in_topology(class: &StorageClass, node: &NodeView) -> bool {
    let terms = &class.allowed_topologies;
    terms.is_empty()
        || terms.iter().any(|term| {
            term.match_label_expressions.iter().all(|required| {
                let value = node.metadata.labels.get(&required.key);
                value.is_some_and(|value| required.values.contains(value))
            })
        })
}

/// A pod as its successor would be, apart from its volumes and devices.
fn successor(pod: &Pod) -> Arc<Pod> {
    let mut pod = pod.clone();
    let spec = Arc::make_mut(&mut pod.spec);
    spec.pvcs.clear();
    spec.resource_claims.clear();
    pod.node_name.clear();
    Arc::new(pod)
}

impl Candidates {
    pub(crate) fn allows(&self, node: &str) -> bool {
        self.0.iter().any(|(name, fit)| name == node && fit.is_ok())
    }

    pub(crate) fn require(&self, node: &str) -> Result<()> {
        let why = match self.0.iter().find(|(name, _)| name == node) {
            Some((_, Ok(()))) => return Ok(()),
            Some((_, Err(why))) => why,
            None => "it is not in the cluster",
        };
        Err(CopyError::Refused(format!(
            "{node} cannot take the volume: {why}"
        )))
    }

    pub(crate) fn allowed(&self) -> impl Iterator<Item = &str> {
        let allowed = self.0.iter().filter(|(_, fit)| fit.is_ok());
        allowed.map(|(name, _)| &**name)
    }

    pub(crate) fn exclude(&mut self, node: &str, why: &str) {
        for (_, fit) in self.0.iter_mut().filter(|(name, _)| name == node) {
            *fit = Err(why.to_owned());
        }
    }

    fn refusal(&self) -> CopyError {
        let reasons = self.0.iter().filter_map(|(_, fit)| fit.as_ref().err());
        let reasons = count_reasons(self.0.len(), reasons.map(String::as_str));
        CopyError::Refused(format!(
            "no node can take the volume: {}",
            reasons.trim_end_matches('.')
        ))
    }
}

impl Cluster {
    /// The nodes that can store files.
    pub(crate) fn storage_candidates(&self) -> Candidates {
        let nodes = self.storage.nodes.list().into_iter();
        let fit = |node: &NodeView| match self.is_leaving(&node.metadata.name) {
            true => Err("node(s) were being removed".into()),
            false => has_volumes(node).ok_or_else(|| "node(s) were not ready".into()),
        };
        let mut all = Vec::from_iter(nodes.map(|node| (node.metadata.name.clone(), fit(&node))));
        all.sort();
        Candidates(all)
    }

    /// The nodes on which all of these pods could run with volumes of these classes.
    pub(crate) fn candidates(&self, pods: &[Arc<Pod>], classes: &[&str]) -> Candidates {
        let mut cache = SchedulerCache::default();
        for node in self.storage.nodes.list() {
            cache.update_node(Arc::new(NodeView::clone(&node).into()));
        }
        let is_leaving = |pod: &Pod| pods.iter().any(|p| p.metadata.uid == pod.metadata.uid);
        for pod in self.pods.list() {
            if !pod.node_name.is_empty() && !pod.is_terminated() && !is_leaving(&pod) {
                cache.assign(pod.clone(), &pod.node_name);
            }
        }
        let mut successors = Vec::from_iter(pods.iter().map(|pod| successor(pod)));
        successors.extend(pods.is_empty().then(Arc::default));
        let classes = Vec::from_iter(classes.iter().filter_map(|name| self.classes.get("", name)));
        let (mut candidates, profile) = (self.storage_candidates(), Profile::default());
        for pod in &successors {
            let state = CycleState::new(pod, &cache, &profile);
            for (name, fit) in candidates.0.iter_mut().filter(|(_, fit)| fit.is_ok()) {
                let (Some(info), Some(node)) = (cache.node(name), self.node(name)) else {
                    *fit = Err("node(s) were not ready".into());
                    continue;
                };
                let state = state.as_ref().map_err(Clone::clone);
                let filtered = state.and_then(|state| state.filter(info));
                *fit = filtered.map_err(|r| Vec::from_iter(r.reasons.iter()).join(", "));
                if !classes.iter().all(|class| is_in_topology(class, &node)) {
                    *fit = Err("node(s) were not in the allowedTopologies of the class".into());
                }
            }
        }
        candidates
    }

    /// The other nodes that could take over some volumes and their pods.
    pub(crate) fn candidates_for(&self, members: &[Member]) -> Candidates {
        let classes = Vec::from_iter(members.iter().map(|m| m.claim.class()));
        let mut candidates = self.candidates(&self.pods_of(members), &classes);
        candidates.exclude(members[0].node(), "node(s) have it now");
        candidates
    }

    /// The allowed node with most free space.
    pub(crate) async fn roomiest(&self, candidates: &Candidates, volume: &str) -> Result<String> {
        let mut names = Vec::from_iter(candidates.allowed());
        rand::seq::SliceRandom::shuffle(&mut names[..], &mut rand::rng());
        let asked = names.into_iter().take(CANDIDATES_MAX).map(async |name| {
            let inspection = self.storage.node(name).inspect(volume).await?;
            Ok((inspection.free_bytes, name))
        });
        let answers: Vec<Result<_>> = join_all(Vec::from_iter(asked)).await;
        match answers.iter().flatten().max() {
            Some((_, name)) => Ok((*name).to_owned()),
            None => {
                Err((answers.into_iter().find_map(Result::err)).unwrap_or(candidates.refusal()))
            }
        }
    }
}
