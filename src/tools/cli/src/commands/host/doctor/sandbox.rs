//! The namespace of one acceptance test: its pods, the waits for them, and its removal.
//!
//! A run renews an annotation of its namespace. That tells the namespace of a killed run from that
//! of a run elsewhere.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use jiff::{SignedDuration, Timestamp};
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::{PersistentVolumeReclaimPolicy, PodPhase};
use kontiki_api::{ObjectMeta, OpenEnum, model, view};
use kontiki_client::RestClient;
use kontiki_json::Value;
use kontiki_reconcile::volumes::PersistentVolume;
use kontiki_reconcile::{Client, DeleteOptions, ListParams, NO_SUBRESOURCE, PatchKind, if_exists};
use kontiki_why::{Explanation, Verdict};
use tokio::time::{Instant, sleep, timeout};

use super::get_bounded;
use crate::raw;
use crate::report::clean_text;

const NAME_PREFIX: &str = "kontiki-acceptance-";
const LABEL: &str = "kontiki.dev/acceptance-test";
const RENEWED_ANNOTATION: &str = "kontiki.dev/renewed-at";
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
const ABANDONED_AFTER: SignedDuration = SignedDuration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A short `--timeout` does not shorten the cleanup.
pub(super) const CLEANUP_TIMEOUT_MIN: Duration = Duration::from_mins(1);
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(15);
const LOG_BYTES_MAX: usize = 4 << 10;
/// The pods of a killed run end by themselves after this many steps' time.
const POD_LIFETIME_STEPS: u32 = 10;
/// The reasons of a waiting container after which the test does not wait for the kubelet's retry.
const IMAGE_FAILURES: [&str; 3] = ["ErrImagePull", "ImagePullBackOff", "InvalidImageName"];
const NOBODY: i64 = 65534;
/// The port of the web servers.
pub(super) const PORT: i32 = 8080;

/// Any object.
#[view(unchecked)]
pub(super) struct Named {
    pub(super) metadata: ObjectMeta,
}

#[view(of = core_v1::Pod)]
struct Pod {
    status: PodStatus,
}

#[view(of = core_v1::PodStatus)]
struct PodStatus {
    phase: OpenEnum<PodPhase>,
    #[serde(rename = "podIP")]
    pod_ip: String,
    container_statuses: Vec<ContainerStatus>,
}

#[view(of = core_v1::ContainerStatus)]
struct ContainerStatus {
    ready: bool,
    state: ContainerState,
}

#[view(of = core_v1::ContainerState)]
struct ContainerState {
    waiting: Waiting,
}

#[view(of = core_v1::ContainerStateWaiting)]
struct Waiting {
    reason: String,
}

/// A pod that runs a shell script. The script has a directory `/data`, and the name of the
/// namespace in `$TOKEN`.
#[derive(Debug, Default)]
pub(super) struct TestPod<'a> {
    pub(super) name: String,
    /// The scheduler chooses one of these.
    pub(super) nodes: Vec<&'a str>,
    pub(super) script: &'a str,
    pub(super) arguments: Vec<String>,
    /// Whether it listens on [`PORT`]. Other pods run to their end.
    pub(super) is_server: bool,
    /// The claim for `/data`, which is otherwise empty.
    pub(super) claim: Option<&'a str>,
}

/// The namespace of this run.
pub(super) struct Sandbox {
    pub(super) rest: RestClient,
    pub(super) api: Client,
    pub(super) namespace: String,
    pub(super) timeout: Duration,
    image: String,
    created: (Timestamp, Instant),
}

impl Sandbox {
    pub(super) async fn create(rest: &RestClient, image: &str, limit: Duration) -> Result<Sandbox> {
        let api = raw::api_client(rest);
        let namespace = model!(core_v1::Namespace, {
            "apiVersion": "v1", "kind": "Namespace",
            "metadata": {
                "generateName": NAME_PREFIX,
                "labels": {LABEL: "true", "pod-security.kubernetes.io/enforce": "restricted"},
            },
        });
        let created = timeout(limit, api.create(known::namespaces(), "", &namespace)).await;
        let created = created.context("the API does not answer")??;
        let Named { metadata } = serde::Deserialize::deserialize(&created)?;
        let time = metadata.creation_timestamp.unwrap_or_default().parse()?;
        Ok(Sandbox {
            rest: rest.clone(),
            api,
            namespace: metadata.name,
            timeout: limit,
            image: image.to_owned(),
            created: (time, Instant::now()),
        })
    }

    /// The time of the masters, from which the clock of this machine may differ.
    fn now(&self) -> Timestamp {
        self.created.0 + self.created.1.elapsed()
    }

    /// Shows that this run is alive, and never returns.
    pub(super) async fn renew(&self) {
        loop {
            sleep(RENEW_INTERVAL).await;
            let patch = model!(core_v1::Namespace, {
                "metadata": {"annotations": {RENEWED_ANNOTATION: self.now().to_string()}},
            });
            let (resource, key) = (known::namespaces(), ("", &*self.namespace));
            let renewed = (self.api).patch(resource, key, NO_SUBRESOURCE, PatchKind::Merge, &patch);
            if let Err(error) = renewed.await {
                tracing::debug!(%error, "cannot renew the namespace");
            }
        }
    }

    /// Repeats `attempt` until it succeeds, for the time of a step.
    pub(super) async fn until<T>(&self, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
        until(self.timeout, attempt).await
    }

    /// Creates a pod, and waits until it is ready if it is a server, else until it has succeeded.
    /// Returns its address.
    ///
    /// # Errors
    /// The message has the cause.
    pub(super) async fn run_pod(&self, pod: &TestPod<'_>) -> Result<String> {
        let (pods, object) = (known::pods(), self.pod_object(pod));
        let observe = async || {
            let found = self.api.get_opt(pods, &self.namespace, &pod.name).await?;
            let Some(Pod { status }) = found else {
                // This is refused until the namespace has its ServiceAccount.
                self.api.create(pods, &self.namespace, &object).await?;
                bail!("the pod was just created");
            };
            let container = status.container_statuses.first();
            let lacks_image =
                container.is_some_and(|c| IMAGE_FAILURES.contains(&&*c.state.waiting.reason));
            let is_done = match pod.is_server {
                true => container.is_some_and(|c| c.ready) && !status.pod_ip.is_empty(),
                false => status.phase == PodPhase::Succeeded,
            };
            if is_done {
                Ok(Some(status.pod_ip))
            } else if lacks_image || status.phase == PodPhase::Failed {
                Ok(None)
            } else {
                bail!("the pod is still {}", status.phase)
            }
        };
        let error = match self.until(observe).await {
            Ok(Some(address)) => return Ok(address),
            Ok(None) => anyhow!("the pod has failed"),
            Err(error) => error,
        };
        let cause = match self.last_log_line(&pod.name).await {
            Some(line) => Some(line),
            None => self.why(&format!("pod/{}", pod.name)).await,
        };
        Err(cause.map_or(error, |cause| anyhow!(cause)))
    }

    fn pod_object(&self, pod: &TestPod<'_>) -> Value {
        let command = ["busybox", "sh", "-ec", pod.script, "sh"].map(str::to_owned);
        let command = [&command[..], &pod.arguments].concat();
        // A term takes only one name.
        let terms = Vec::from_iter(pod.nodes.iter().map(|node| {
            model!(core_v1::NodeSelectorTerm, {
                "matchFields": [{"key": "metadata.name", "operator": "In", "values": [*node]}],
            })
        }));
        let volume = match pod.claim {
            Some(claim) => model!(core_v1::Volume, {
                "name": "data", "persistentVolumeClaim": {"claimName": claim},
            }),
            None => model!(core_v1::Volume, {"name": "data", "emptyDir": {}}),
        };
        let probe = pod.is_server.then(|| {
            model!(core_v1::Probe, {
                "httpGet": {"port": Value::from(PORT)}, "periodSeconds": 1, "timeoutSeconds": 5,
            })
        });
        let role = if pod.is_server { "server" } else { "client" };
        let lifetime = (self.timeout * POD_LIFETIME_STEPS).as_secs().cast_signed();
        model!(core_v1::Pod, {
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": pod.name, "labels": {"role": role}},
            "spec": {
                "restartPolicy": "Never",
                "activeDeadlineSeconds": lifetime,
                // A node that does not answer must not hold up the cleanup.
                "terminationGracePeriodSeconds": 0,
                "automountServiceAccountToken": false,
                "tolerations": [{"operator": "Exists"}],
                "affinity": {"nodeAffinity": {
                    "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms},
                }},
                "securityContext": {
                    "runAsNonRoot": true, "runAsUser": NOBODY, "runAsGroup": NOBODY,
                    "fsGroup": NOBODY, "seccompProfile": {"type": "RuntimeDefault"},
                },
                "containers": [{
                    "name": "test", "image": self.image, "command": command,
                    "env": [{"name": "TOKEN", "value": self.namespace}],
                    // A quota refuses pods without them.
                    "resources": {
                        "requests": {"cpu": "1m", "memory": "8Mi"},
                        "limits": {"cpu": "200m", "memory": "64Mi"},
                    },
                    "readinessProbe"?: probe,
                    "volumeMounts": [{"name": "data", "mountPath": "/data"}],
                    "securityContext": {
                        "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
                    },
                }],
                "volumes": [volume],
            },
        })
    }

    async fn last_log_line(&self, pod: &str) -> Option<String> {
        let pod = known::pods().path(Some(&self.namespace), Some(pod));
        let path = format!("{pod}/log?tailLines=1&limitBytes={LOG_BYTES_MAX}");
        let log = get_bounded(&self.rest, &path, LOG_BYTES_MAX);
        let log = timeout(DIAGNOSIS_TIMEOUT, log).await.ok()?.ok()?;
        let line = clean_text(String::from_utf8_lossy(&log).trim()).to_string();
        (!line.is_empty()).then_some(line)
    }

    /// What `kontiki why` finds wrong with an object of the namespace.
    pub(super) async fn why(&self, object: &str) -> Option<String> {
        let namespace = &self.namespace;
        let path = format!("/kontiki/v1/why?object={object}&namespace={namespace}");
        let answer = timeout(DIAGNOSIS_TIMEOUT, raw::get(&self.rest, &path)).await;
        let Explanation { finding, .. } = serde_json::from_slice(&answer.ok()?.ok()?.body).ok()?;
        let text = match &*finding.remedy {
            "" => finding.message,
            remedy => format!("{}. {remedy}", finding.message.trim_end_matches('.')),
        };
        (finding.verdict != Verdict::NoFault).then(|| clean_text(&text).to_string())
    }

    /// Removes this namespace and those of killed runs, with their volumes. Returns their names.
    pub(super) async fn remove(&self) -> Result<Vec<String>> {
        let limit = self.timeout.max(CLEANUP_TIMEOUT_MIN);
        let labelled = ListParams {
            label_selector: format!("{LABEL}=true"),
            ..ListParams::default()
        };
        let list = async || Ok(self.api.list(known::namespaces(), labelled.clone()).await?);
        let mut all: Vec<Named> = until(limit, list)
            .await
            .with_context(|| format!("the namespace {} remains", self.namespace))?;
        all.retain(|n| n.metadata.name == self.namespace || is_abandoned(&n.metadata, self.now()));
        let removals = all.into_iter().map(async |Named { metadata }| {
            let removed = until(limit, async || self.remove_namespace(&metadata).await).await;
            removed.with_context(|| format!("cannot remove {}", metadata.name))?;
            Ok(metadata.name)
        });
        let removed = futures::future::join_all(removals).await;
        removed.into_iter().collect()
    }

    /// Fails until the namespace and its volumes are gone.
    async fn remove_namespace(&self, namespace: &ObjectMeta) -> Result<()> {
        let (resource, name) = (known::namespaces(), &namespace.name);
        let volumes = discard_volumes(&self.api, name).await?;
        if let Some(Named { metadata }) = self.api.get_opt(resource, "", name).await? {
            if !metadata.is_deleting() {
                let options = DeleteOptions::for_uid(&namespace.uid);
                if_exists(self.api.delete(resource, "", name, &options).await)?;
            }
            bail!("it is still terminating; `kontiki why namespace/{name}` says why");
        }
        match volumes.first() {
            Some(volume) => bail!("its volume remains; `kontiki why pv/{volume}` says why"),
            None => Ok(()),
        }
    }
}

/// Repeats `attempt` until it succeeds. At the deadline, the result has its last error.
async fn until<T>(limit: Duration, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let mut last_error = anyhow!("the API does not answer");
    let attempts = async {
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(error) => last_error = error,
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let result = timeout(limit, Box::pin(attempts)).await;
    result.map_err(|_| last_error.context(format!("after {} s", limit.as_secs())))
}

/// Whether a namespace with the label is that of a run that has ended.
fn is_abandoned(namespace: &ObjectMeta, now: Timestamp) -> bool {
    let renewed = namespace.annotations.get(RENEWED_ANNOTATION);
    let alive_at = renewed.or(namespace.creation_timestamp.as_ref());
    let age = alive_at.and_then(|time| Some(now.duration_since(time.parse().ok()?)));
    namespace.generate_name == NAME_PREFIX && age.is_some_and(|age| age > ABANDONED_AFTER)
}

pub(super) async fn volumes(api: &Client) -> Result<Vec<PersistentVolume>> {
    let all = api.list(known::persistentvolumes(), ListParams::default());
    Ok(all.await?)
}

/// Lets the volumes that were provisioned for a namespace be deleted with their claims, also if
/// their class retains volumes. Returns their names.
async fn discard_volumes(api: &Client, namespace: &str) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for PersistentVolume { metadata, spec, .. } in volumes(api).await? {
        // Provisioners name a volume after the uid of its claim.
        let is_own = spec.claim_ref.is_some_and(|claim| {
            claim.namespace == namespace
                && !claim.uid.is_empty()
                && metadata.name.ends_with(&claim.uid)
        });
        if !is_own {
            continue;
        }
        if spec.persistent_volume_reclaim_policy != PersistentVolumeReclaimPolicy::Delete {
            let patch = model!(core_v1::PersistentVolume, {
                "spec": {"persistentVolumeReclaimPolicy": PersistentVolumeReclaimPolicy::Delete},
            });
            let (resource, key) = (known::persistentvolumes(), ("", &*metadata.name));
            let patched = api.patch(resource, key, NO_SUBRESOURCE, PatchKind::Merge, &patch);
            if_exists(patched.await)?;
        }
        names.push(metadata.name);
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_namespace_of_a_run_that_has_ended_is_abandoned() {
        let now = "2027-01-01T12:00:00Z".parse().expect("a time");
        let mut namespace = ObjectMeta {
            creation_timestamp: Some("2027-01-01T11:00:00Z".into()),
            ..ObjectMeta::default()
        };
        assert!(!is_abandoned(&namespace, now), "a user has named it");
        namespace.generate_name = NAME_PREFIX.into();
        assert!(is_abandoned(&namespace, now));
        let renewed = "2027-01-01T11:59:30Z".into();
        (namespace.annotations).insert(RENEWED_ANNOTATION.into(), renewed);
        assert!(!is_abandoned(&namespace, now), "its run is alive");
    }
}
