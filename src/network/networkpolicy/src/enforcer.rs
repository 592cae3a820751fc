//! The NetworkPolicy reconcile loop: watches policies, pods, Namespaces and Nodes, and writes the
//! resulting changes to the node's nftables tables.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::catalogue::{self, Resource, known};
use kontiki_base::budget::NamespaceBudgets;
use kontiki_base::{Backoff, IpFamily, Tasks, error_chain};
use kontiki_host::{Nft, NftError, nft};
use kontiki_reconcile::SharedInformerFactory;
use kontiki_reconcile::{EventRecorder, Informer, InformerEvent, ObjectRef, Selection};
use tokio::time::Instant;

use crate::config::NetworkPolicyConfig;
use crate::enforcer_progress::{ChangedObject, EnforcerPhase, EnforcerProgress};
use crate::plan::{
    HOOK_CHAIN, ObjectName, PolicyPlan, TABLE_NAME, TableOptions, block_unused_family_commands,
};
use crate::size;
use crate::views::{NamespaceView, PeerNodeView, PodView, PolicyView};

const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(200);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// The resource `networkpolicies`.
pub(crate) fn resource() -> &'static Resource {
    catalogue::by_name("networking.k8s.io", "v1", "networkpolicies")
        .expect("networkpolicies are in resources.tsv")
}

/// Watches the policies, and enforces them while there are any.
#[derive(Clone)]
pub(crate) struct Enforcer {
    pub(crate) config: NetworkPolicyConfig,
    pub(crate) informers: SharedInformerFactory,
    pub(crate) nft: Arc<dyn Nft>,
    pub(crate) tasks: Tasks,
    pub(crate) policies: Informer<PolicyView>,
    pub(crate) progress: Arc<EnforcerProgress>,
    pub(crate) recorder: EventRecorder,
}

/// The informers for the objects that the plan needs besides policies. They run only while there
/// are policies.
struct WatchedObjects {
    pods: Informer<PodView>,
    namespaces: Informer<NamespaceView>,
    nodes: Informer<PeerNodeView>,
}

/// The state of the tables in the kernel.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TableState {
    /// The tables may be left from an earlier process, or incomplete.
    Unknown,
    /// The tables do not exist.
    Absent,
    /// The tables match the plan.
    Current,
}

/// The state while there are policies.
struct Enforcement<'a> {
    enforcer: &'a Enforcer,
    objects: WatchedObjects,
    /// For each address family, the plan: the content of its nftables table, computed from the
    /// objects.
    plans: Vec<(PolicyPlan, TableOptions)>,
    table_state: TableState,
    /// The table of each family when it was last replaced.
    written_tables: Vec<nft::WrittenTable>,
    budgets: NamespaceBudgets<ObjectName>,
}

impl Enforcer {
    pub(crate) async fn run(self) {
        self.progress.phase.send_replace(EnforcerPhase::Starting);
        self.policies.wait_for_sync().await;
        loop {
            if self.policies.is_empty() {
                self.remove_table().await;
                self.progress.phase.send_replace(EnforcerPhase::Idle);
                loop {
                    let (_, change_number) = self.progress.changes.take();
                    if !self.policies.is_empty() {
                        break;
                    }
                    self.progress
                        .last_programmed_change
                        .send_replace(change_number);
                    self.progress.changes.changed().await;
                }
                self.progress.phase.send_replace(EnforcerPhase::Starting);
            }
            let watches = self.tasks.child();
            let objects = self.start_informers(&watches).await;
            let options = TableOptions {
                node_pod_cidr: None,
                bridge: self.config.bridge.clone(),
                log_dropped: self.config.log_dropped,
            };
            let plan_of = |family| {
                (
                    PolicyPlan::new(&self.config.node_name, family),
                    options.clone(),
                )
            };
            let enforcement = Enforcement {
                enforcer: &self,
                objects,
                plans: self.config.families.into_iter().map(plan_of).collect(),
                table_state: TableState::Unknown,
                written_tables: Vec::new(),
                budgets: NamespaceBudgets::new(size::BUDGET),
            };
            enforcement.run().await;
            watches.stop().await;
            self.progress.assigned_addresses.lock().clear();
        }
    }

    async fn remove_table(&self) {
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        while let Err(e) = cleanup(&*self.nft).await {
            tracing::warn!(
                error = error_chain(&e),
                "deleted network policies are still enforced"
            );
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Watches pods, Namespaces and Nodes, and waits for the caches to sync.
    async fn start_informers(&self, tasks: &Tasks) -> WatchedObjects {
        let (pods, progress) = (Informer::<PodView>::default(), self.progress.clone());
        pods.add_event_handler(move |e| {
            if !matches!(e, InformerEvent::Updated { old, new } if old.is_equivalent(new)) {
                let metadata = &e.object().metadata;
                let name = ObjectName::new(&metadata.namespace, &metadata.name);
                progress.changes.add(ChangedObject::Pod(name));
            }
        });
        let (namespaces, progress) = (self.informers.namespaces(tasks), self.progress.clone());
        namespaces.add_event_handler(move |e| {
            let name = e.object().metadata.name.clone();
            progress.changes.add(ChangedObject::Namespace(name));
        });
        let (nodes, progress) = (self.informers.peer_nodes(tasks), self.progress.clone());
        nodes.add_event_handler(move |e| {
            if !matches!(e, InformerEvent::Updated { old, new } if old.is_equivalent(new)) {
                let name = e.object().metadata.name.clone();
                progress.changes.add(ChangedObject::Node(name));
            }
        });
        pods.run(
            tasks,
            self.informers.api(),
            known::podaddresses(),
            Selection::default(),
        );
        pods.wait_for_sync().await;
        namespaces.wait_for_sync().await;
        nodes.wait_for_sync().await;
        WatchedObjects {
            pods,
            namespaces,
            nodes,
        }
    }
}

impl Enforcement<'_> {
    /// Runs until there have been no policies for a while.
    async fn run(mut self) {
        let (enforcer, progress) = (self.enforcer, &self.enforcer.progress);
        let mut last_policy = Instant::now();
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        // The other informers are new, and have reported all objects as changes.
        let all = enforcer.policies.list().into_iter();
        self.apply_policies(
            all.map(|p| ObjectName::new(&p.metadata.namespace, &p.metadata.name))
                .collect(),
        );
        loop {
            let started = Instant::now();
            let (changes, change_number) = progress.changes.take();
            let policies = changes.iter().filter_map(|change| match change {
                ChangedObject::Policy(name) => Some(name.clone()),
                _ => None,
            });
            self.apply_policies(policies.collect());
            for change in &changes {
                self.apply(change);
            }
            if let Err(e) = self.program().await {
                self.table_state = TableState::Unknown;
                tracing::error!(
                    error = error_chain(&e),
                    "network policies could not be programmed, programming all of them again"
                );
                // Later changes may remove the cause of the failure.
                tokio::time::sleep(backoff.next_delay()).await;
                continue;
            }
            backoff.reset();
            if !changes.is_empty() {
                tracing::debug!(changes = changes.len(), took = ?started.elapsed(), "network policies are enforced");
            }
            progress.last_programmed_change.send_replace(change_number);
            let pods = self.objects.pods.clone();
            progress.phase.send_if_modified(|activity| {
                let is_new = matches!(activity, EnforcerPhase::Starting);
                if is_new {
                    *activity = EnforcerPhase::Enforcing(pods);
                }
                is_new
            });
            if !enforcer.policies.is_empty() {
                last_policy = Instant::now();
            } else if last_policy.elapsed() >= enforcer.config.watch_idle_timeout {
                return;
            }
            let timeout = nft::CHECK_INTERVAL.min(enforcer.config.watch_idle_timeout);
            let _changed_or_elapsed =
                tokio::time::timeout(timeout, progress.changes.changed()).await;
            self.check_table_exists();
        }
    }

    /// Plans these policies again, and those for which they take or leave room in their namespace.
    fn apply_policies(&mut self, mut names: BTreeSet<ObjectName>) {
        let policies = &self.enforcer.policies;
        for name in &names {
            let policy = policies.get(&name.namespace, &name.name);
            let charged = policy.as_ref().map(|p| {
                (
                    p.metadata.creation_timestamp.as_deref().unwrap_or_default(),
                    size::size(&p.spec),
                )
            });
            self.budgets.set(&name.namespace, name, charged);
        }
        names.extend(self.budgets.allocate());
        for name in &names {
            let policy = policies.get(&name.namespace, &name.name).map(|policy| {
                let size = size::size(&policy.spec);
                let Err(reason) = self.budgets.check(&name.namespace, name, size) else {
                    return policy;
                };
                let message = format!("it isolates its pods, but allows nothing: {reason}. Use fewer rules, peers and ports");
                self.enforcer.recorder.warning(ObjectRef::new(resource(), &policy.metadata), "TooLarge", message);
                Arc::new(size::without_rules(&policy))
            });
            for (plan, _) in &mut self.plans {
                plan.set_policy(name, policy.as_deref());
            }
        }
    }

    /// Plans the change of an object other than a policy.
    fn apply(&mut self, change: &ChangedObject) {
        let (enforcer, objects) = (self.enforcer, &self.objects);
        match change {
            ChangedObject::Policy(_) => {}
            ChangedObject::Namespace(name) => {
                let namespace = objects.namespaces.get("", name);
                let labels = namespace.as_ref().map(|n| &n.metadata.labels);
                for (plan, _) in &mut self.plans {
                    plan.set_namespace(name, labels);
                }
            }
            ChangedObject::Pod(name) => {
                let pod = objects.pods.get(&name.namespace, &name.name);
                let assigned = self.assigned_addresses(name, pod.as_deref());
                for (plan, _) in &mut self.plans {
                    plan.set_pod(name, pod.as_ref(), assigned.as_deref());
                }
            }
            ChangedObject::Node(name) => {
                let node = objects.nodes.get("", name);
                let is_local_node = *name == enforcer.config.node_name;
                for (plan, options) in &mut self.plans {
                    plan.set_node(name, node.as_deref());
                    let range = node.as_ref().and_then(|n| n.pod_range(plan.family()));
                    // A recreated Node has no range for a moment.
                    if is_local_node && range.is_some() && range != options.node_pod_cidr {
                        options.node_pod_cidr = range;
                        self.table_state = TableState::Unknown;
                    }
                }
            }
        }
    }

    /// The addresses of a new pod that the kubelet has passed to `NetworkPolicies::admit_pod`
    /// before it starts the containers, as long as they are not in the pod's status.
    fn assigned_addresses(&self, name: &ObjectName, pod: Option<&PodView>) -> Option<Vec<IpAddr>> {
        let mut by_pod = self.enforcer.progress.assigned_addresses.lock();
        let set = |ips: &[IpAddr]| ips.iter().copied().collect::<BTreeSet<_>>();
        let is_obsolete = |ips: &Vec<IpAddr>| pod.is_none_or(|p| set(&p.addresses) == set(ips));
        if by_pod.get(name).is_some_and(is_obsolete) {
            by_pod.remove(name);
        }
        by_pod.get(name).cloned()
    }

    /// Programs the plan into the kernel.
    async fn program(&mut self) -> Result<(), NftError> {
        let enforcer = self.enforcer;
        let nft = &enforcer.nft;
        if enforcer.policies.is_empty() {
            if self.table_state != TableState::Absent {
                cleanup(&**nft).await?;
                self.table_state = TableState::Absent;
            }
            return Ok(());
        }
        if self.table_state != TableState::Current {
            let plans = self.plans.iter_mut();
            let mut script: String = plans
                .map(|(plan, options)| plan.replacement_script(options))
                .collect();
            let families = enforcer.config.families;
            if families.secondary().is_none() {
                script += &block_unused_family_commands(
                    families.primary().other(),
                    &enforcer.config.bridge,
                );
            }
            nft.run(&script).await?;
            self.table_state = TableState::Current;
            let families = enforcer.config.families.into_iter().map(nft::family_name);
            self.written_tables = families
                .map(|family| nft::WrittenTable::record(&**nft, family, TABLE_NAME, HOOK_CHAIN))
                .collect();
            return Ok(());
        }
        for (plan, _) in &mut self.plans {
            let changes = plan.take_changes();
            if !changes.changes_only_elements() {
                nft.run(&changes.script()).await?;
            } else if !changes.is_empty() {
                nft.change_elements(
                    changes.family,
                    TABLE_NAME,
                    &changes.deleted_elements,
                    &changes.added_elements,
                )
                .await?;
            }
        }
        Ok(())
    }

    /// Writes the table again if another program has removed or replaced it.
    fn check_table_exists(&mut self) {
        let is_lost = |table: &nft::WrittenTable| table.is_lost(&*self.enforcer.nft);
        if self.table_state == TableState::Current && self.written_tables.iter().any(is_lost) {
            tracing::warn!(
                "another program removed the table of the network policies, writing it again"
            );
            self.table_state = TableState::Unknown;
        }
    }
}

/// Removes the tables from this machine.
///
/// # Errors
/// nftables failed.
pub async fn cleanup(nft: &dyn Nft) -> Result<(), NftError> {
    let [v4, v6] = IpFamily::ALL.map(|family| nft::qualified_table_name(family, TABLE_NAME));
    nft.delete_tables(&[&v4, &v6]).await
}
