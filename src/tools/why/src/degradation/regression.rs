//! The changes that have come into effect between the last good requests and the first bad ones.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use kontiki_api::networking_v1::PolicyType;
use kontiki_model::apps_v1::StatefulSet;
use kontiki_networkpolicy::views::PolicyView;
use kontiki_reconcile::history::{Change, ChangeVerb};

use super::traffic::Onset;
use crate::changes;
use crate::configuration::{self, ConfigAccess};
use crate::inquiry::{self, Inquiry, RunningPod};
use crate::objects::Pod;
use crate::owners::{self, Workload};
use crate::suspects::{BEHAVIOUR, Edit, LEAD_TIME, Suspect};

/// The workloads whose histories are read.
const WORKLOADS_MAX: usize = 12;
/// The times in objects have whole seconds, and the gateways learn of a ready pod within another.
const READY_TIME: SignedDuration = SignedDuration::from_secs(2);
/// The first pod of a rollout follows its change within this time.
const FIRST_POD_TIME: SignedDuration = SignedDuration::from_secs(45);
/// A file in a volume follows its ConfigMap or Secret within this time.
const VOLUME_TIME: SignedDuration = SignedDuration::from_secs(90);
/// Any other change takes effect within this time.
const EFFECT_TIME: SignedDuration = SignedDuration::from_secs(5);
const TICK: SignedDuration = SignedDuration::from_micros(1);
/// The fields of a pod that decide what it reads and whom it asks.
const POD_FIELDS: [&str; 5] = [
    "volumes",
    "securityContext",
    "dnsPolicy",
    "dnsConfig",
    "hostAliases",
];

fn touches(change: &Change, prefix: &str) -> bool {
    change.fields.iter().any(|f| f.path.starts_with(prefix))
}

/// The last rollout whose pods have answered good requests. They had all earlier changes.
async fn last_good_rollout(
    inquiry: &Inquiry,
    owner: &Workload,
    first_pod: Timestamp,
    onset: &Onset,
) -> Option<Timestamp> {
    let metadata = &owner.object.metadata;
    let history = changes::read(inquiry, [owner.kind, &metadata.namespace, &metadata.name]).await;
    let is_rollout = |c: &&Change| c.verb == ChangeVerb::Create || touches(c, "spec.template.");
    let mut rollouts = history.iter().filter(is_rollout).peekable();
    let strategy = owner.object.read::<StatefulSet>().spec().update_strategy();
    let was_held = |rollout: &Change| {
        let mut later = history.iter().take_while(|c| c.time >= rollout.time);
        strategy.type_().get() == "OnDelete"
            || later.any(|c| touches(c, "spec.paused") || touches(c, "spec.updateStrategy."))
    };
    // The rollout that has made the present pods is the one in question.
    rollouts.next_if(|c| {
        c.verb != ChangeVerb::Create && (first_pod < c.time + FIRST_POD_TIME || was_held(c))
    });
    let good = rollouts.find(|c| c.time < onset.last_good || c.verb == ChangeVerb::Create);
    good.map(|change| change.time)
}

/// `pods` have one controller. `oldest` is the creation of the oldest pod of any.
async fn of_workload(
    inquiry: &Inquiry,
    pods: &[&Pod],
    oldest: Timestamp,
    onset: &Onset,
) -> Vec<Suspect> {
    let Some(pod) = pods.iter().copied().max_by_key(|pod| pod.created_at()) else {
        return Vec::new();
    };
    let owner = owners::of_pod(inquiry, &pod.metadata).await;
    // Pods that have all answered good requests prove what they were started with.
    let new = pods.iter().filter(|pod| {
        let ready_at = pod.readiness_changed_at().unwrap_or(Timestamp::MAX);
        ready_at >= onset.last_good - READY_TIME && pod.started_at() >= onset.last_good - LEAD_TIME
    });
    let first = new.min_by_key(|pod| pod.started_at());
    let first = first.filter(|pod| pod.started_at() <= onset.first_bad);
    let mut all = Vec::new();
    let mut read_at_start = None;
    if let Some(first) = first {
        let mut proven = first.previous_start();
        if let (None, Some(owner)) = (proven, &owner) {
            proven = last_good_rollout(inquiry, owner, first.created_at(), onset).await;
            let creation = Suspect::object(owner.kind, &owner.object.metadata, &[]);
            // A workload that has joined others, which have answered the good requests.
            let window =
                (onset.last_good - FIRST_POD_TIME).max(oldest + EFFECT_TIME)..=onset.first_bad;
            all.push(creation.with(Edit::Created).within(window));
        }
        let proven = proven.unwrap_or(first.created_at() - LEAD_TIME);
        let window = proven + TICK..=(first.started_at() + READY_TIME).min(onset.first_bad);
        let containers = pod.containers();
        let fields = containers.map(|c| Suspect::container(pod, c.name().get(), &BEHAVIOUR));
        let fields = fields.chain([Suspect::pod_spec(pod, &POD_FIELDS)]);
        all.extend(fields.map(|suspect| suspect.within(window.clone())));
        read_at_start = Some(window);
    }
    let containers = pod.containers();
    for reference in containers.flat_map(|c| configuration::references(pod, c)) {
        let live = (reference.access == ConfigAccess::Volume)
            .then(|| onset.last_good - VOLUME_TIME..=onset.first_bad);
        let keys = Suspect::keys(pod, &reference).with(Edit::Rewritten);
        let windows = read_at_start.clone().into_iter().chain(live);
        all.extend(windows.map(|window| keys.clone().within(window)));
    }
    // Pods that are removed leave their Services at once.
    all.extend(owner.map(|owner| {
        let replicas = Suspect::object(owner.kind, &owner.object.metadata, &["spec.replicas"]);
        at(onset, replicas.with(Edit::Reduced))
    }));
    all
}

/// For a change that takes effect at once.
pub(super) fn at(onset: &Onset, suspect: Suspect) -> Suspect {
    suspect.within(onset.last_good - EFFECT_TIME..=onset.first_bad)
}

/// The policies that restrict the connections which these pods open.
async fn of_policies(inquiry: &Inquiry, namespace: &str, pods: &[RunningPod]) -> Vec<Suspect> {
    let resource = inquiry::resource("networking.k8s.io", "networkpolicies");
    let policies = inquiry.list::<PolicyView>(resource, namespace, "").await;
    let restricts = |policy: &&PolicyView| {
        let selector = policy.spec.pod_selector.to_selector();
        let mut own = pods.iter().map(|p| &p.pod.metadata);
        (policy.spec.policy_types.iter()).any(|t| *t == PolicyType::Egress)
            && selector.is_ok_and(|s| own.any(|m| m.namespace == namespace && s.matches(&m.labels)))
    };
    let suspect = |policy: &PolicyView| {
        Suspect::object("NetworkPolicy", &policy.metadata, &["spec"]).with(Edit::AnyWrite)
    };
    let policies = policies.unwrap_or_default();
    policies.iter().filter(restricts).map(suspect).collect()
}

/// What decides how these pods answer, and which of them the Services in their chains select.
pub(super) async fn suspects(
    inquiry: &Inquiry,
    pods: &[RunningPod],
    onset: &Onset,
) -> Vec<Suspect> {
    let mut groups: BTreeMap<&str, Vec<&Pod>> = BTreeMap::new();
    for RunningPod { pod, .. } in pods {
        groups.entry(super::group(pod)).or_default().push(pod);
    }
    let mut all = Vec::new();
    let oldest = pods
        .iter()
        .map(|p| p.pod.created_at())
        .min()
        .unwrap_or_default();
    for pods in groups.values().take(WORKLOADS_MAX) {
        all.extend(of_workload(inquiry, pods, oldest, onset).await);
    }
    let links = pods.iter().flat_map(|running| &running.chain);
    let services = links.filter(|link| link.kind == "Service");
    for (namespace, name) in BTreeSet::from_iter(services.map(|l| (&l.namespace, &l.name))) {
        let paths = ["spec.selector", "spec.ports"];
        all.push(at(
            onset,
            Suspect::named("Service", namespace, name, &paths),
        ));
    }
    for namespace in BTreeSet::from_iter(pods.iter().map(|p| &p.pod.metadata.namespace)) {
        let policies = of_policies(inquiry, namespace, pods).await;
        all.extend(policies.into_iter().map(|suspect| at(onset, suspect)));
    }
    all
}
