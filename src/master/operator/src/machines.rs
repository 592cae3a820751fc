//! Puts together what the leader knows of each machine, and cordons nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use kontiki_api::catalogue::known;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::{ObjectMeta, Resource, model};
use kontiki_base::Architecture;
use kontiki_cluster::rollout::{DrainState, MachineState, RaftMember, Standing};
use kontiki_cluster::untrusted::clean_text;
use kontiki_cluster::{Machine, RETRY_ANNOTATION, RaftStatus, SKIP_ANNOTATION, machines};
use kontiki_json::Value;
use kontiki_membership::join_request::format_member_id;
use kontiki_monitoring::member_problem;
use kontiki_raft::{MemberRole, MemberStatus};
use kontiki_reconcile::drain::{REQUEST_ANNOTATION, STATUS_ANNOTATION};
use kontiki_reconcile::views::NodeView as Node;
use kontiki_reconcile::{CallError, Client, ListParams, PatchKind};

use crate::operator::Operator;

pub(crate) const FINALIZER: &str = "kontiki.dev/remove-machine";
/// Marks a Node that is drained for a reboot. The value says whether it was cordoned before.
const CORDON_ANNOTATION: &str = "kontiki.dev/was-cordoned";
/// A master with more entries to apply does not count as available.
const LAG_MAX: u64 = 1000;

/// The status and the message of the condition `Ready`.
pub(crate) fn readiness(node: &Node) -> (&str, &str) {
    let ready = node.condition("Ready");
    ready.map_or(("Unknown", "it has no status yet"), |c| {
        (c.status.as_str(), &c.message)
    })
}

pub(crate) fn is_cordoned_for_reboot(node: &Node) -> bool {
    node.metadata.annotations.contains_key(CORDON_ANNOTATION)
}

/// The patch that begins or ends the drain for a reboot. Both end any earlier request for
/// replacements, also on a Node that stays cordoned.
pub(crate) fn cordon_patch(node: &Node, is_cordoned: bool) -> Value {
    let before = node.metadata.annotations.get(CORDON_ANNOTATION);
    let was_cordoned = before.is_some_and(|value| value == "true");
    let annotation = is_cordoned.then(|| node.spec.unschedulable.to_string());
    model!(core_v1::Node, {
        "metadata": {"annotations": {
            CORDON_ANNOTATION: annotation, REQUEST_ANNOTATION: null, STATUS_ANNOTATION: null,
        }},
        "spec": {"unschedulable": is_cordoned || was_cordoned},
    })
}

/// Why a machine is not ready.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unready {
    Absent,
    NotMember,
    Unhealthy,
    Unreachable,
    NotReady,
}

impl Unready {
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::Absent => "Absent",
            Self::NotMember => "NotMember",
            Self::Unhealthy => "Unhealthy",
            Self::Unreachable => "Unreachable",
            Self::NotReady => "NotReady",
        }
    }
}

/// The Machine, the Node and the Raft member of one name.
pub(crate) struct KnownMachine {
    pub(crate) name: String,
    pub(crate) object: Option<Arc<Machine>>,
    pub(crate) node: Option<Arc<Node>>,
    pub(crate) member: Option<MemberStatus>,
}

/// All Machines, and all masters, by name.
pub(crate) fn combine(
    objects: Vec<Arc<Machine>>,
    node: impl Fn(&str) -> Option<Arc<Node>>,
    members: &[MemberStatus],
) -> Vec<KnownMachine> {
    let objects: BTreeMap<String, _> = objects
        .into_iter()
        .map(|m| (m.metadata.name.clone(), m))
        .collect();
    let names: BTreeSet<&String> = objects
        .keys()
        .chain(members.iter().map(|m| &m.member.name))
        .collect();
    let machine = |name: &String| KnownMachine {
        name: name.clone(),
        object: objects.get(name).cloned(),
        node: node(name),
        // A master that repairs itself is a member twice for a moment.
        member: members
            .iter()
            .filter(|m| m.member.name == *name)
            .max_by_key(|m| m.healthy)
            .cloned(),
    };
    names.into_iter().map(machine).collect()
}

/// As [`combine`], from the API.
pub(crate) async fn list(
    operator: &Operator,
    client: &Client,
) -> Result<Vec<KnownMachine>, CallError> {
    let objects = client.list(machines(), ListParams::default()).await?;
    let nodes: Vec<Arc<Node>> = client.list(known::nodes(), ListParams::default()).await?;
    let nodes: BTreeMap<&str, _> = nodes.iter().map(|n| (&*n.metadata.name, n)).collect();
    let node = |name: &str| nodes.get(name).copied().cloned();
    Ok(combine(objects, node, &operator.members().await?))
}

impl KnownMachine {
    pub(crate) fn observed(&self) -> Option<&kontiki_cluster::Observed> {
        self.object.as_ref()?.status.observed.as_ref()
    }

    /// Whether its report is from an earlier epoch, at whose end the release was removed from it.
    pub(crate) fn has_outdated_report(&self) -> bool {
        self.observed().is_some_and(|o| o.version.is_empty())
    }

    /// Whether it is neither a master nor a node: it has left, or has not joined yet.
    pub(crate) fn is_absent(&self) -> bool {
        self.member.is_none() && self.node.is_none()
    }

    pub(crate) fn is_deleting(&self) -> bool {
        self.object
            .as_ref()
            .is_some_and(|m| m.metadata.is_deleting())
    }

    /// Whether rollouts have to reach it. A Node without a report is one of another kubelet.
    pub(crate) fn takes_part(&self) -> bool {
        self.member.is_some()
            || !self.is_deleting() && self.node.is_some() && self.observed().is_some()
    }

    /// See [`Standing::Skipped`].
    pub(crate) fn is_skipped(&self) -> bool {
        let intent = self
            .object
            .as_ref()
            .and_then(|m| m.metadata.annotations.get(SKIP_ANNOTATION));
        let is_unknown = self
            .observed()
            .is_some_and(|o| o.architecture.parse::<Architecture>().is_err());
        self.member.is_none() && (is_unknown || intent.is_some_and(|value| value == "true"))
    }

    /// Adds the way around a worker to an obstacle that it causes.
    pub(crate) fn with_remedy(&self, obstacle: String) -> String {
        if self.member.is_some() {
            return obstacle;
        }
        let name = &self.name;
        format!(
            "{obstacle}. If the fault is that of {name} and not of the change, go on without it: run `kubectl annotate machine.kontiki.dev {name} {SKIP_ANNOTATION}=true`, and try again"
        )
    }

    /// Whether the leader asks it for its health checks.
    pub(crate) fn is_measured(&self) -> bool {
        let role = self.observed().and_then(|o| o.role);
        role.is_some_and(kontiki_config::machine::MachineRole::runs_pods)
            && self.node.is_some()
            && self.takes_part()
            && self.is_available()
    }

    /// The reason and the message of its condition `Ready`, unless it is ready.
    pub(crate) fn problem(&self) -> Option<(Unready, String)> {
        let role = self.observed().and_then(|o| o.role);
        let was_master = role.is_some_and(kontiki_config::machine::MachineRole::is_master);
        match (&self.member, &self.node) {
            (None, None) => {
                return Some((Unready::Absent, "it has not joined, or has left".into()));
            }
            (None, _) if was_master => {
                return Some((Unready::NotMember, "it was removed from the masters".into()));
            }
            (Some(member), _) => match member_problem(member) {
                Some(problem) if member.healthy => return Some((Unready::Unhealthy, problem)),
                Some(problem) => return Some((Unready::Unreachable, problem)),
                None => {}
            },
            _ => {}
        }
        let name = &self.name;
        if self.has_outdated_report() {
            let why = format!(
                "{name} has not reported since the restore or recovery: it is off, lacks the address of a master, or has to join again"
            );
            return Some((Unready::Unreachable, why));
        }
        match readiness(self.node.as_ref()?) {
            ("True", _) => None,
            ("False", why) => Some((
                Unready::NotReady,
                format!("the Node {name} is not ready: {}", clean_text(why)),
            )),
            _ => Some((
                Unready::Unreachable,
                format!("the Node {name} does not report"),
            )),
        }
    }

    /// Whether it runs: a master follows the log, and a worker reports.
    pub(crate) fn is_available(&self) -> bool {
        match &self.member {
            Some(m) => member_problem(m).is_none() && m.lag.is_some_and(|lag| lag < LAG_MAX),
            None => matches!(self.problem(), None | Some((Unready::NotReady, _))),
        }
    }

    pub(crate) fn raft_status(&self) -> Option<RaftStatus> {
        self.member.as_ref().map(|member| RaftStatus {
            id: format_member_id(member.id),
            role: match member.role {
                _ if member.leader => "leader",
                MemberRole::Voter => "voter",
                MemberRole::Learner => "learner",
            }
            .to_owned(),
            lag: member.lag.unwrap_or_default() / 100 * 100,
        })
    }

    /// The input of the plan, without the parts that the leader remembers.
    pub(crate) fn state(&self) -> MachineState {
        let object = self.object.as_deref();
        MachineState {
            name: self.name.clone(),
            member: self.member.as_ref().map(|m| RaftMember {
                is_leader: m.leader,
                is_voter: m.role == MemberRole::Voter,
            }),
            has_node: self.node.is_some(),
            is_available: self.is_available(),
            observed: self
                .observed()
                .filter(|_| !self.has_outdated_report())
                .cloned(),
            assigned: object.and_then(|m| m.status.assigned.clone()),
            own_options: object.map_or_default(|m| m.spec.options.clone()),
            retry: object
                .and_then(|m| m.metadata.annotations.get(RETRY_ANNOTATION).cloned())
                .unwrap_or_default(),
            drain: DrainState::NotStarted,
            unchanged_for: std::time::Duration::ZERO,
            standing: if self.is_skipped() {
                Standing::Skipped
            } else {
                Standing::Awaited
            },
        }
    }

    /// Whether the Machine of a node that has left has been there long enough to be deleted. One
    /// with options of its own was declared, and stays.
    pub(crate) fn is_abandoned(&self, now: Timestamp) -> bool {
        let is_old = |c: &Condition| {
            let since = c.last_transition_time.as_ref();
            let age = since.and_then(|t| Some(now.duration_since(t.parse().ok()?)));
            c.reason == "Absent" && age.is_some_and(|age| age > SignedDuration::from_mins(10))
        };
        let is_unused = |m: &Arc<Machine>| {
            m.spec.options.is_empty()
                && conditions::find(&m.status.conditions, "Ready").is_some_and(is_old)
        };
        self.is_absent() && self.observed().is_some() && self.object.as_ref().is_some_and(is_unused)
    }
}

/// Sends a merge patch to a cluster-scoped object.
pub(crate) async fn merge_patch(
    client: &Client,
    resource: &'static Resource,
    name: &str,
    patch: &Value,
) -> Result<Value, CallError> {
    let patched = client.patch(resource, ("", name), "", PatchKind::Merge, patch);
    patched.await
}

/// Adds or removes the finalizer.
pub(crate) async fn set_finalizer(
    client: &Client,
    resource: &'static Resource,
    metadata: &ObjectMeta,
    (name, is_set): (&str, bool),
) -> Result<Value, CallError> {
    let mut finalizers: Vec<&str> = metadata.finalizers.iter().map(String::as_str).collect();
    finalizers.retain(|f| *f != name);
    finalizers.extend(is_set.then_some(name));
    let changed = model!(meta_v1::ObjectMeta, {
        "finalizers": finalizers, "resourceVersion": metadata.resource_version,
    });
    let patch = Value::from_iter([("metadata", changed)]);
    merge_patch(client, resource, &metadata.name, &patch).await
}
