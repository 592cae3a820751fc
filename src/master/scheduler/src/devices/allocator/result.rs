//! Builds the `AllocationResult` of a ResourceClaim from the picked devices: results, configuration
//! and node selector. No I/O.
//!
//! A *pick* assigns a *candidate* (a device that the node can access) to an *alternative* (a
//! request with `exactly`, or a subrequest).

use kontiki_api::ObjectMeta;
use kontiki_api::core_v1::NodeSelectorOperator;
use kontiki_api::node_selector::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use kontiki_api::resource_v1::AllocationConfigSource;
use kontiki_reconcile::devices::{
    AllocatedDevice, AllocatedDevices, AllocationConfiguration, AllocationResult,
};

use super::fit::applies_to_request;
use super::{Alternative, Pick, Search};

impl Search<'_> {
    pub(super) fn allocation_result(&self, claim: usize, node: &ObjectMeta) -> AllocationResult {
        let is_for_claim = |p: &&Pick| self.alternatives[p.alternative].claim_index == claim;
        let picks: Vec<&Pick> = self.picks.iter().filter(is_for_claim).collect();
        AllocationResult {
            devices: AllocatedDevices {
                results: picks.iter().map(|p| self.allocated_device(p)).collect(),
                config: self.configuration(claim, &picks),
            },
            node_selector: self.node_selector(&picks, node),
            allocation_timestamp: None,
        }
    }

    fn allocated_device(&self, pick: &Pick) -> AllocatedDevice {
        let (a, c) = (
            &self.alternatives[pick.alternative],
            &self.candidates[pick.candidate],
        );
        let device = c.device.spec();
        AllocatedDevice {
            request: a.name.clone(),
            driver: c.pool.driver.clone(),
            pool: c.pool.name.clone(),
            device: device.name.clone(),
            admin_access: a.spec.admin_access,
            tolerations: a.spec.tolerations.clone(),
            binding_conditions: device.binding_conditions.clone(),
            binding_failure_conditions: device.binding_failure_conditions.clone(),
            // The empty id is a placeholder, which `bind_devices` replaces with a random UUID.
            share_id: device.allow_multiple_allocations.then(String::new),
            consumed_capacity: pick.consumed_capacity.clone(),
        }
    }

    /// The configuration of the DeviceClasses, then of the claim. Entries only for subrequests that
    /// were not chosen are omitted.
    fn configuration(&self, claim: usize, picks: &[&Pick]) -> Vec<AllocationConfiguration> {
        let mut used: Vec<&Alternative<'_>> = picks
            .iter()
            .map(|p| &self.alternatives[p.alternative])
            .collect();
        used.dedup_by_key(|a| a.request_index);
        let mut configs = Vec::new();
        for (i, a) in used.iter().enumerate() {
            let has_class = |b: &&&Alternative<'_>| b.class.metadata.name == a.class.metadata.name;
            if used[..i].iter().any(|b| has_class(&b)) {
                continue;
            }
            // An empty list stands for all requests.
            let is_for_all = used.iter().all(|b| has_class(&b));
            configs.extend(a.class.spec.config.iter().map(|c| {
                AllocationConfiguration {
                    source: AllocationConfigSource::FromClass.into(),
                    requests: used
                        .iter()
                        .filter(|b| !is_for_all && has_class(b))
                        .map(|b| b.name.clone())
                        .collect(),
                    opaque: c.opaque.clone(),
                }
            }));
        }
        let claim_configs = self.claims[claim].spec.devices.config.iter();
        let claim_configs = claim_configs.filter(|c| {
            c.requests.is_empty()
                || used
                    .iter()
                    .any(|a| applies_to_request(&c.requests, &a.name))
        });
        configs.extend(claim_configs.map(|c| AllocationConfiguration {
            source: AllocationConfigSource::FromClaim.into(),
            requests: c.requests.clone(),
            opaque: c.opaque.clone(),
        }));
        configs
    }

    /// Selects the nodes that have all of the devices; `None` for all nodes.
    fn node_selector(&self, picks: &[&Pick], node: &ObjectMeta) -> Option<NodeSelector> {
        let add = |to: &mut Vec<NodeSelectorRequirement>, from: &[NodeSelectorRequirement]| {
            for requirement in from {
                if !to.contains(requirement) {
                    to.push(requirement.clone());
                }
            }
        };
        let mut term = NodeSelectorTerm::default();
        for device in picks.iter().map(|p| self.candidates[p.candidate].device) {
            let nodes = device.node_selection();
            if nodes.node_name.is_some() || device.spec().binds_to_node {
                let name = NodeSelectorRequirement {
                    key: "metadata.name".into(),
                    operator: NodeSelectorOperator::In.into(),
                    values: vec![node.name.clone()],
                };
                (term.match_expressions, term.match_fields) = (Vec::new(), vec![name]);
                break;
            }
            let mut terms = nodes
                .node_selector
                .iter()
                .flat_map(|s| &s.node_selector_terms);
            if let Some(matching) = terms.find(|t| t.matches(node)) {
                add(&mut term.match_expressions, &matching.match_expressions);
                add(&mut term.match_fields, &matching.match_fields);
            }
        }
        (term != NodeSelectorTerm::default()).then(|| NodeSelector {
            node_selector_terms: vec![term],
        })
    }
}
