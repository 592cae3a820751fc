//! [`Inquiry`]: reads objects for the rules, and records the chain that they follow.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use kontiki_api::catalogue::{self, known};
use kontiki_api::{ApiError, ObjectMeta, Resource};
use kontiki_gateway::observations::TrafficSlot;
use kontiki_json::Value;
use kontiki_model::core_v1::PodPhase;
use kontiki_reconcile::history::{Change, HistoryPage, HistoryQuery};
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::{Api, CallError, Client, ListParams};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::configuration;
use crate::objects::{Event, Pod, created_at};
use crate::suspects::Suspect;

/// Warnings of this age are shown if no cause is found.
const RECENT: SignedDuration = SignedDuration::from_mins(10);
/// No further object is read after this time in a phase, as users choose how many there are.
const TIME_MAX: Duration = Duration::from_secs(4);
/// So many running pods are checked for being slow or stale.
const RUNNING_PODS_MAX: usize = 256;
const NOTES_MAX: usize = 5;
/// So many nodes are asked whether they are still there.
const NODES_MAX: usize = 8;
const UNREADABLE: &str = "the next object cannot be read: ";
/// The finalizers that Kubernetes removes by itself, when other objects are gone.
const OWN_FINALIZERS: [&str; 5] = [
    "kubernetes.io/pv-protection",
    "kubernetes.io/pvc-protection",
    "batch.kubernetes.io/job-tracking",
    "foregroundDeletion",
    "orphan",
];

/// How an inquiry has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// All checks have passed.
    NoFault,
    /// Something is under way, and nothing has failed yet.
    Waiting,
    /// The cause is known.
    Cause,
    /// The rules, or the rights of the user, do not suffice.
    Unknown,
}

/// A verdict with its sentences.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// How sure it is.
    pub verdict: Verdict,
    /// The cause, or what is waited for, or what is not known.
    pub message: String,
    /// What to do; may be empty.
    pub remedy: String,
    /// Whether the answer differs by the client, which was not named.
    #[serde(skip)]
    pub(crate) depends_on_client: bool,
    #[serde(skip)]
    pub(crate) evidence: Box<Evidence>,
}

/// What is wrong, in a word.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Trouble {
    #[default]
    Broken,
    Slow,
    Stale,
    AtRisk,
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Trouble::Broken => "broken",
            Trouble::Slow => "slow",
            Trouble::Stale => "stale",
            Trouble::AtRisk => "at risk",
        })
    }
}

/// What requests or probes show, and a limit or an outdated value may explain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Symptom {
    Slowness,
    Errors,
}

/// What leads from a finding to a deeper cause, and to a change.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    pub(crate) trouble: Trouble,
    pub(crate) symptom: Option<Symptom>,
    /// The start, if it was measured.
    pub(crate) since: Option<Timestamp>,
    pub(crate) suspects: Vec<Suspect>,
    /// Set if more work for a pod within this time would explain the finding.
    pub(crate) more_load_within: Option<RangeInclusive<Timestamp>>,
    pub(crate) is_about_disk: bool,
    /// Set if the node's CPUs are taken, and the container's wait for them cannot be measured.
    pub(crate) is_wait_unmeasured: bool,
    /// Set if the same measurements can come from a healthy container.
    pub(crate) is_guess: bool,
    /// Set if the measurements are too few to put the finding down to a change.
    pub(crate) is_tentative: bool,
    /// The pod, the container and the resource whose limit the finding is about.
    pub(crate) limit: Option<(Pod, String, &'static str)>,
    /// The revision of the change that the message names.
    pub(crate) revision: Option<u64>,
}

/// A running pod, with the chain that has first led to it.
#[derive(Clone)]
pub(crate) struct RunningPod {
    pub(crate) pod: Pod,
    pub(crate) chain: Vec<ChainLink>,
    /// The UIDs of the Ingresses and routes that lead to it.
    pub(crate) routes: Vec<String>,
}

/// What the gateways have measured for an Ingress or a route.
pub(crate) struct RouteTraffic {
    pub(crate) kind: &'static str,
    pub(crate) metadata: ObjectMeta,
    /// It ends with the route, or with the object to which that leads.
    pub(crate) chain: Vec<ChainLink>,
    pub(crate) slots: Vec<TrafficSlot>,
    pub(crate) unreachable_endpoint: Option<SocketAddr>,
    /// Whether the route also has backends that were not asked about.
    pub(crate) is_shared: bool,
    /// The ready pods of those.
    pub(crate) other_pods: Vec<Pod>,
}

/// The image of a running container that names a tag.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunningImage {
    /// As in the pod's spec.
    pub name: String,
    /// That of its index, its manifest or its configuration, as in `sha256:ba78…`.
    pub digest: String,
    /// The name of a pod that runs it.
    pub pod: String,
    /// What to do if the tag now names another image.
    pub remedy: String,
}

/// An object on the way to a finding.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs, reason = "they identify an object")]
pub struct ChainLink {
    pub kind: String,
    pub namespace: String,
    pub name: String,
    /// Its state in a few words.
    pub state: String,
    #[serde(skip)]
    pub(crate) uid: String,
}

/// The answer of `/kontiki/v1/why`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Explanation {
    /// The objects, from the one that was asked for to the one with the finding.
    pub chain: Vec<ChainLink>,
    /// The result.
    #[serde(flatten)]
    pub finding: Finding,
    /// Further facts, such as lines of a log.
    pub notes: Vec<String>,
    /// The images of the pods, for a client that knows what their tags name now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<RunningImage>,
}

impl Explanation {
    /// Reports that the tag of an image now names another one. That is the finding, unless there
    /// is one already.
    pub fn add_outdated_image(&mut self, image: &RunningImage) {
        let message = format!(
            "the pod {} runs an image with another digest than the one that was last pushed as {}",
            image.pod, image.name
        );
        match self.finding.verdict {
            Verdict::NoFault => self.finding = Finding::cause(message, &image.remedy),
            _ => self.notes.push(format!("also: {message}")),
        }
    }
}

impl ChainLink {
    fn new(kind: &str, metadata: &ObjectMeta, state: String) -> ChainLink {
        ChainLink {
            kind: kind.to_owned(),
            namespace: metadata.namespace.clone(),
            name: metadata.name.clone(),
            state: match metadata.is_deleting() {
                true => "is being deleted".into(),
                false => state,
            },
            uid: metadata.uid.clone(),
        }
    }
}

/// The result of a rule: `Ok` if it has found nothing.
pub(crate) type Outcome<T = ()> = Result<T, Finding>;

impl Finding {
    pub(crate) fn cause(message: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding {
            verdict: Verdict::Cause,
            message: message.into(),
            remedy: remedy.into(),
            depends_on_client: false,
            evidence: Box::default(),
        }
    }

    pub(crate) fn waiting(message: impl Into<String>) -> Finding {
        Finding {
            verdict: Verdict::Waiting,
            ..Finding::cause(message, "")
        }
    }

    pub(crate) fn unknown(message: impl Into<String>) -> Finding {
        Finding {
            verdict: Verdict::Unknown,
            ..Finding::cause(message, "")
        }
    }

    pub(crate) fn is_cause(&self) -> bool {
        self.verdict == Verdict::Cause
    }

    pub(crate) fn suspecting(mut self, suspects: impl IntoIterator<Item = Suspect>) -> Finding {
        self.evidence.suspects.extend(suspects);
        self
    }

    /// The change that has lowered the limit is a suspect.
    pub(crate) fn about_limit(
        mut self,
        pod: &Pod,
        container: &str,
        resource: &'static str,
    ) -> Finding {
        self.evidence.limit = Some((pod.clone(), container.to_owned(), resource));
        self.suspecting([Suspect::limit(pod, container, resource)])
    }

    pub(crate) fn doubted_unless(mut self, is_certain: bool) -> Finding {
        if !is_certain {
            self.verdict = Verdict::Unknown;
        }
        self
    }

    pub(crate) fn since(mut self, time: Timestamp) -> Finding {
        self.evidence.since = Some(time);
        self
    }

    pub(crate) fn slow(mut self) -> Finding {
        self.evidence.trouble = Trouble::Slow;
        self
    }

    pub(crate) fn at_risk(mut self) -> Finding {
        self.evidence.trouble = Trouble::AtRisk;
        self
    }

    pub(crate) fn slow_disk(mut self) -> Finding {
        self.evidence.is_about_disk = true;
        self.slow()
    }

    pub(crate) fn stale(mut self) -> Finding {
        self.evidence.trouble = Trouble::Stale;
        self
    }

    pub(crate) fn with_symptom(mut self, symptom: Symptom) -> Finding {
        self.evidence.symptom = Some(symptom);
        self
    }

    pub(crate) fn with_remedy(self, remedy: impl Into<String>) -> Finding {
        Finding {
            remedy: remedy.into(),
            ..self
        }
    }
}

impl From<CallError> for Finding {
    fn from(error: CallError) -> Finding {
        Finding::unknown(format!("{UNREADABLE}{error}"))
    }
}

pub(crate) fn view<T: DeserializeOwned>(object: &Value) -> Outcome<T> {
    T::deserialize(object)
        .map_err(|e| Finding::unknown(format!("the object cannot be decoded: {e}")))
}

/// The error of a request that the master has allowed, and the node has not answered.
pub(crate) fn silence<T>(result: &Result<T, CallError>) -> Option<&str> {
    match result {
        Err(CallError::Unavailable { reason, .. }) => Some(reason),
        _ => None,
    }
}

/// A built-in resource in the version `v1`.
pub(crate) fn resource(group: &str, plural: &str) -> &'static Resource {
    catalogue::by_name(group, "v1", plural).expect("it is in the catalogue")
}

/// `-n NAMESPACE NAME`, for the commands in remedies.
pub(crate) fn arguments(metadata: &ObjectMeta) -> String {
    match &*metadata.namespace {
        "" => metadata.name.clone(),
        namespace => format!("-n {namespace} {}", metadata.name),
    }
}

/// How long ago an object was created.
pub(crate) fn age(metadata: &ObjectMeta) -> SignedDuration {
    Timestamp::now().duration_since(created_at(metadata))
}

pub(crate) struct Inquiry {
    pub(crate) client: Client,
    pub(crate) chain: Vec<ChainLink>,
    pub(crate) notes: Vec<String>,
    /// How many connections to pods were checked.
    pub(crate) connections: usize,
    /// Whether a NetworkPolicy may apply to those connections.
    pub(crate) has_policies: bool,
    /// The addresses of Services that a node should reach, with that node.
    pub(crate) service_addresses: Vec<(String, SocketAddr)>,
    /// The running pods that have not been checked for being slow or stale yet.
    pub(crate) running_pods: Vec<RunningPod>,
    seen_pods: BTreeSet<String>,
    pub(crate) routes: Vec<RouteTraffic>,
    /// The traffic of each route that leads only to the pods that were asked about.
    pub(crate) own_traffic: Vec<Vec<TrafficSlot>>,
    pub(crate) images: Vec<RunningImage>,
    /// Those of the subject's namespace, or else of the subject; the newest first.
    pub(crate) recent_changes: Vec<Change>,
    /// Findings that count only if nothing fails now, each with its chain.
    pub(crate) deferred: Vec<(Vec<ChainLink>, Finding)>,
    /// What could not be checked, and why.
    unchecked: BTreeMap<String, String>,
    /// The kinds and names of the objects that were met.
    related: BTreeSet<(String, String)>,
    /// A ready pod of each node on which the verdict relies.
    ready_pods: BTreeMap<String, Pod>,
    started_at: Instant,
}

impl Inquiry {
    pub(crate) fn new(api: Arc<dyn Api>) -> Inquiry {
        Inquiry {
            client: Client::new(api, "kontiki"),
            chain: Vec::new(),
            notes: Vec::new(),
            connections: 0,
            has_policies: false,
            service_addresses: Vec::new(),
            running_pods: Vec::new(),
            seen_pods: BTreeSet::new(),
            routes: Vec::new(),
            own_traffic: Vec::new(),
            images: Vec::new(),
            recent_changes: Vec::new(),
            deferred: Vec::new(),
            unchecked: BTreeMap::new(),
            related: BTreeSet::new(),
            ready_pods: BTreeMap::new(),
            started_at: Instant::now(),
        }
    }

    /// Adds an object to the chain. One whose deletion is held up by a controller's finalizer ends
    /// it.
    pub(crate) fn enter(
        &mut self,
        kind: &str,
        metadata: &ObjectMeta,
        state: impl Into<String>,
    ) -> Outcome {
        self.chain
            .push(ChainLink::new(kind, metadata, state.into()));
        self.relate(kind, &metadata.name);
        let finalizer = metadata
            .finalizers
            .iter()
            .find(|f| !OWN_FINALIZERS.contains(&f.as_str()));
        match finalizer.filter(|_| metadata.is_deleting()) {
            Some(finalizer) => Err(Finding::cause(
                format!(
                    "the {kind} {} stays until its finalizer {finalizer} is removed",
                    metadata.name
                ),
                format!(
                    "Check the controller that has set the finalizer. If it is gone for good, remove the finalizer with `kubectl edit {} {}`; what the controller would clean up then stays.",
                    kind.to_lowercase(),
                    arguments(metadata)
                ),
            )),
            None => Ok(()),
        }
    }

    /// The kind of the object that was asked about.
    pub(crate) fn subject_kind(&self) -> &str {
        self.chain.first().map_or("", |link| &link.kind)
    }

    /// The namespace that was asked about, or that of the object. Empty if there is none.
    pub(crate) fn subject_namespace(&self) -> &str {
        self.chain.first().map_or("", |link| match &*link.kind {
            "Namespace" => &link.name,
            _ => &link.namespace,
        })
    }

    /// Notes an object whose recent changes are worth listing.
    pub(crate) fn relate(&mut self, kind: &str, name: &str) {
        self.related.insert((kind.to_owned(), name.to_owned()));
    }

    pub(crate) fn is_related(&self, kind: &str, name: &str) -> bool {
        self.related.contains(&(kind.to_owned(), name.to_owned()))
    }

    /// Notes a pod that follows the present chain, if it runs.
    pub(crate) fn add_running_pod(&mut self, pod: &Pod) {
        let uid = &pod.metadata.uid;
        let routes = self
            .chain
            .iter()
            .filter(|link| matches!(&*link.kind, "Ingress" | "HTTPRoute"));
        let routes = Vec::from_iter(routes.map(|link| link.uid.clone()));
        if self.seen_pods.contains(uid) {
            let known = self
                .running_pods
                .iter_mut()
                .find(|p| p.pod.metadata.uid == *uid);
            return known
                .into_iter()
                .for_each(|known| known.routes.extend(routes.clone()));
        }
        if self.seen_pods.len() >= RUNNING_PODS_MAX {
            let why = format!("there are more than {RUNNING_PODS_MAX}");
            return self.note_unchecked("whether further pods are slow or stale", &why);
        }
        self.seen_pods.insert(uid.clone());
        for reference in pod
            .containers()
            .flat_map(|c| configuration::references(pod, c))
        {
            self.relate(reference.kind.resource().kind, &reference.name);
        }
        for volume in pod.spec().volumes().iter() {
            if let Some(claim) = volume.persistent_volume_claim().claim_name().opt() {
                self.relate("PersistentVolumeClaim", claim);
            }
        }
        if pod.is_in(PodPhase::Running) && !pod.metadata.is_deleting() {
            let state = if pod.is_ready() {
                "is ready"
            } else {
                "is not ready"
            };
            let mut chain = self.chain.clone();
            chain.push(ChainLink::new("Pod", &pod.metadata, state.into()));
            self.running_pods.push(RunningPod {
                pod: pod.clone(),
                chain,
                routes,
            });
        }
    }

    /// Only the first reason is kept.
    pub(crate) fn note_unchecked(&mut self, what: &str, why: &str) {
        let why = why.trim_start_matches(UNREADABLE);
        self.unchecked
            .entry(what.to_owned())
            .or_insert_with(|| why.to_owned());
    }

    /// Gives the next phase its own time.
    pub(crate) fn extend_deadline(&mut self) {
        self.started_at = Instant::now();
    }

    /// `None` if the history cannot be read.
    pub(crate) async fn history(&self, query: HistoryQuery) -> Option<HistoryPage> {
        self.check_time().ok()?;
        self.client.api().history(query).await.ok()
    }

    pub(crate) fn check_time(&self) -> Outcome {
        (self.started_at.elapsed() < TIME_MAX)
            .then_some(())
            .ok_or_else(|| Finding::unknown("there is too much to check"))
    }

    /// Reads an object of the query.
    pub(crate) async fn require<T: DeserializeOwned>(
        &self,
        resource: &'static Resource,
        namespace: &str,
        name: &str,
    ) -> Result<T, ApiError> {
        let namespace = if resource.namespaced { namespace } else { "" };
        let found = self.client.get(resource, namespace, name).await;
        found.map_err(|e| {
            e.api_error()
                .cloned()
                .unwrap_or_else(|| ApiError::internal(e))
        })
    }

    /// `None` if the object does not exist.
    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        resource: &'static Resource,
        namespace: &str,
        name: &str,
    ) -> Outcome<Option<T>> {
        self.check_time()?;
        Ok(self.client.get_opt(resource, namespace, name).await?)
    }

    pub(crate) async fn list<T: DeserializeOwned + Send>(
        &self,
        resource: &'static Resource,
        namespace: &str,
        label_selector: &str,
    ) -> Outcome<Vec<T>> {
        self.check_time()?;
        let params = ListParams {
            namespace: namespace.to_owned(),
            label_selector: label_selector.to_owned(),
            ..ListParams::default()
        };
        Ok(self.client.list(resource, params).await?)
    }

    /// The objects of a resource that the cluster need not have, nor the user be allowed to read.
    pub(crate) async fn list_if_served(
        &mut self,
        resource: &'static Resource,
        namespace: &str,
    ) -> Vec<Value> {
        let params = ListParams {
            namespace: namespace.to_owned(),
            ..ListParams::default()
        };
        let listed = self.client.list(resource, params).await;
        listed.unwrap_or_else(|error| {
            if !error.is_not_found() {
                self.note_unchecked(resource.plural, &error.to_string());
            }
            Vec::new()
        })
    }

    /// The Events of an object, newest first.
    pub(crate) async fn events(&self, namespace: &str, uid: &str) -> Outcome<Vec<Event>> {
        let params = ListParams {
            namespace: namespace.to_owned(),
            field_selector: format!("involvedObject.uid={uid}"),
            ..ListParams::default()
        };
        let mut events: Vec<Event> = self.client.list(known::events(), params).await?;
        // Times have whole seconds.
        events.sort_by_key(|e| std::cmp::Reverse((e.time, e.revision)));
        Ok(events)
    }

    /// A part of a kubelet's diagnostics. Without an answer, a note says why.
    pub(crate) async fn ask_node<T: DeserializeOwned>(
        &mut self,
        node: &str,
        part: &str,
    ) -> Option<T> {
        let path = format!("/diagnostics/{part}");
        let answer = match self.check_time() {
            Ok(()) => self
                .client
                .api()
                .get_from_kubelet(node, &path)
                .await
                .map_err(|e| e.to_string()),
            Err(finding) => Err(finding.message),
        };
        let decoded =
            answer.and_then(|body| serde_json::from_slice(&body).map_err(|e| e.to_string()));
        decoded.map_err(|why| self.note_unasked(&why)).ok()
    }

    /// The answers of the first ready nodes, each with the node's name.
    pub(crate) async fn ask_nodes<T: DeserializeOwned>(&mut self, part: &str) -> Vec<(String, T)> {
        let nodes = self.list::<NodeView>(known::nodes(), "", "").await;
        let mut nodes = nodes
            .map_err(|f| self.note_unasked(&f.message))
            .unwrap_or_default();
        nodes.retain(NodeView::is_ready);
        if nodes.len() > NODES_MAX {
            self.note_unasked(&format!(
                "only {NODES_MAX} of {} nodes were asked",
                nodes.len()
            ));
        }
        let mut answers = Vec::new();
        for node in nodes.into_iter().take(NODES_MAX) {
            let answer = self.ask_node(&node.metadata.name, part).await;
            answers.extend(answer.map(|answer| (node.metadata.name, answer)));
        }
        answers
    }

    fn note_unasked(&mut self, why: &str) {
        self.note_unchecked(
            "what the gateways and service proxies of all nodes see",
            why,
        );
    }

    /// Notes that the verdict relies on a pod's status, if that is ready.
    pub(crate) fn rely_on(&mut self, pod: &Pod) {
        if pod.is_ready() && self.ready_pods.len() < NODES_MAX {
            let node = pod.node_name().to_owned();
            self.ready_pods.entry(node).or_insert_with(|| pod.clone());
        }
    }

    /// The nodes of the ready pods that were seen.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &str> {
        self.ready_pods.keys().map(String::as_str)
    }

    /// The pods of a lost node look ready for most of a minute, so their nodes are asked. The log
    /// is what a user of one namespace may ask for.
    pub(crate) async fn confirm_ready_pods(&mut self) -> Outcome {
        for (node, pod) in std::mem::take(&mut self.ready_pods) {
            let metadata = &pod.metadata;
            let container = pod.spec().containers().item(0).name().get();
            let key = (&*metadata.namespace, &*metadata.name);
            if let Some(error) =
                silence(&self.client.api().tail_log(key, container, false, 0).await)
            {
                return Err(Finding::unknown(format!(
                    "the pod {} looks ready, but its node {node} does not confirm that and may be down: {error}",
                    metadata.name
                ))
                .with_remedy(format!("`kontiki why node/{node}`")));
            }
        }
        Ok(())
    }

    pub(crate) async fn conclude(mut self, outcome: Outcome) -> Explanation {
        let message = match self.unchecked.is_empty() {
            true => "no problems found. If an application still fails, check its logs",
            false => "no problems found, but not everything could be checked",
        };
        let finding = outcome.err().unwrap_or(Finding {
            verdict: Verdict::NoFault,
            ..Finding::cause(message, "")
        });
        if let Some(last) = self.chain.last().filter(|_| !finding.is_cause()) {
            let events = self.events(&last.namespace, &last.uid).await;
            let events = events.unwrap_or_default();
            let notes = events
                .iter()
                .filter(|e| e.is_warning && Timestamp::now().duration_since(e.time) < RECENT)
                .filter(|e| !finding.message.contains(&e.message))
                .map(|e| format!("recent warning {}: {}", e.reason, e.message));
            self.notes.extend(notes.take(NOTES_MAX));
        }
        let unchecked = self.unchecked.iter();
        self.notes
            .extend(unchecked.map(|(what, why)| format!("not checked: {what} ({why})")));
        Explanation {
            chain: self.chain,
            finding,
            notes: self.notes,
            images: self.images,
        }
    }
}
