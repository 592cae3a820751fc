//! The Job that runs Helm for an Addon, with its values and its rights. No I/O.

use kontiki_api::catalogue::{self, known};
use kontiki_api::core_v1::DNSPolicy;
use kontiki_api::object::{list, text};
use kontiki_api::{Resource, model};
use kontiki_cluster::{API_VERSION, Addon, AddonChart};
use kontiki_json::Value;
use kontiki_model::core_v1::PodSpec;
use kontiki_model::metadata_mut;
use sha2::{Digest, Sha256};

pub(super) const NAMESPACE: &str = "kube-system";
/// On the Job: the hash of the `spec.helm` that it installs.
pub(super) const HASH_ANNOTATION: &str = "kontiki.dev/helm-hash";
/// The Helm project publishes no image. The Job has all rights, so this one is named by its digest.
const DEFAULT_IMAGE: &str =
    "alpine/helm:4.3.0@sha256:a6cf54599ccb99d90cf0712b30f03fdb3cab062e6b94e0418cc4db7e8a1464b2";
/// Helm's own limit for each hook is five minutes.
const DEADLINE_SECONDS: u32 = 900;
/// The user `nobody`.
const USER_ID: u32 = 65534;

pub(super) struct HelmJob<'a> {
    /// The name of the Job and of the objects that it needs.
    pub(super) name: String,
    /// Their `ownerReferences`, for an Addon whose finalizer is removed by hand.
    owners: Value,
    pub(super) release: &'a str,
    pub(super) chart: &'a AddonChart,
    pub(super) hash: String,
}

/// The state of the pod's container.
fn state(pod: Option<&Value>) -> &Value {
    let statuses = pod.map_or(&[][..], |pod| list(pod, &["status", "containerStatuses"]));
    statuses
        .first()
        .map_or(&Value::Null, |status| &status["state"])
}

impl<'a> HelmJob<'a> {
    pub(super) fn new(addon: &'a Addon, chart: &'a AddonChart) -> HelmJob<'a> {
        // With the UID, the hash tells nothing about the values of another Addon.
        let hashed = Value::serialized(&(&addon.metadata.uid, chart)).to_string();
        HelmJob {
            // With the UID no object of a user has this name. That of a Job has 63 characters at
            // most.
            name: format!(
                "addon-{:.48}-{:.8}",
                addon.metadata.name.replace('.', "-"),
                addon.metadata.uid
            ),
            owners: model!(List<meta_v1::OwnerReference>, [{
                "apiVersion": API_VERSION, "kind": "Addon",
                "name": addon.metadata.name, "uid": addon.metadata.uid,
            }]),
            release: chart.release_name.as_ref().unwrap_or(&addon.metadata.name),
            chart,
            hash: hex::encode(Sha256::digest(hashed)),
        }
    }

    fn command(&self) -> Vec<String> {
        let chart = self.chart;
        // The kubelet would replace `$(NAME)` with the value of a variable.
        let literal = |text: &str| text.replace('$', "$$");
        let mut command = vec!["helm", "upgrade", "--install", self.release];
        // Without `--reset-values`, Helm keeps the old values if the new ones are empty. With
        // server-side apply, one `kubectl scale` would make every later upgrade fail.
        command.extend([
            "--create-namespace",
            "--reset-values",
            "--server-side=false",
            "--values=/values/values.yaml",
        ]);
        let mut command = Vec::from_iter(command.into_iter().map(str::to_owned));
        command.extend([
            literal(&chart.chart),
            format!("--namespace={}", chart.namespace),
        ]);
        for (flag, value) in [("repo", &chart.repository), ("version", &chart.version)] {
            command.extend(
                value
                    .iter()
                    .map(|value| format!("--{flag}={}", literal(value))),
            );
        }
        if chart.login_secret.is_some() {
            command.extend(["username", "password"].map(|key| format!("--{key}=$({key})")));
        }
        command
    }

    /// `api_server` is the address and the port of a master, in place of the Service `kubernetes`.
    fn pod_spec(&self, api_server: Option<(String, String)>) -> Value {
        let mut env = vec![model!(core_v1::EnvVar, {"name": "HOME", "value": "/tmp"})];
        if let Some(name) = &self.chart.login_secret {
            env.extend(["username", "password"].map(|key| {
                model!(core_v1::EnvVar, {
                    "name": key, "valueFrom": {"secretKeyRef": {"name": name, "key": key}},
                })
            }));
        }
        if let Some((host, port)) = api_server {
            env.push(model!(core_v1::EnvVar, {"name": "KUBERNETES_SERVICE_HOST", "value": host}));
            env.push(model!(core_v1::EnvVar, {"name": "KUBERNETES_SERVICE_PORT", "value": port}));
        }
        let mut spec = model!(core_v1::PodSpec, {
            "serviceAccountName": self.name,
            "restartPolicy": "Never",
            "securityContext": {
                "runAsNonRoot": true, "runAsUser": USER_ID,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "containers": [{
                "name": "helm",
                "image": self.chart.image.as_deref().unwrap_or(DEFAULT_IMAGE),
                "command": self.command(),
                "workingDir": "/tmp",
                "env": env,
                "terminationMessagePolicy": "FallbackToLogsOnError",
                "securityContext": {
                    "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
                },
                "volumeMounts": [
                    {"name": "values", "mountPath": "/values"},
                    {"name": "tmp", "mountPath": "/tmp"},
                ],
            }],
            "volumes": [
                {"name": "values", "secret": {"secretName": self.name}},
                {"name": "tmp", "emptyDir": {}},
            ],
        });
        if self.chart.bootstrap {
            let mut spec = PodSpec::of_mut(&mut spec);
            spec.host_network().set(true);
            spec.dns_policy().set(DNSPolicy::Default);
            let taints = [
                "node.kubernetes.io/not-ready",
                "node.kubernetes.io/network-unavailable",
                "node.cloudprovider.kubernetes.io/uninitialized",
            ];
            for key in taints {
                let toleration = model!(core_v1::Toleration, {"key": key, "operator": "Exists"});
                spec.tolerations().push_json(toleration);
            }
        }
        spec
    }

    /// The objects to create, the Job last. See [`HelmJob::pod_spec`] for `api_server`.
    pub(super) fn objects(
        &self,
        api_server: Option<(String, String)>,
    ) -> [(&'static Resource, Value); 4] {
        let rbac = "rbac.authorization.k8s.io";
        let bindings =
            catalogue::by_name(rbac, "v1", "clusterrolebindings").expect("it is in the catalogue");
        let metadata = model!(meta_v1::ObjectMeta, {
            "name": self.name, "namespace": NAMESPACE, "ownerReferences": self.owners,
        });
        let mut job = model!(batch_v1::Job, {
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": metadata,
            "spec": {
                "backoffLimit": 0, "activeDeadlineSeconds": DEADLINE_SECONDS,
                "template": {"spec": self.pod_spec(api_server)},
            },
        });
        metadata_mut(&mut job)
            .annotations()
            .insert(HASH_ANNOTATION, self.hash.as_str());
        let binding = model!(rbac_v1::ClusterRoleBinding, {
            "apiVersion": format!("{rbac}/v1"),
            "kind": "ClusterRoleBinding",
            "metadata": {"name": self.name, "ownerReferences": self.owners},
            "roleRef": {"apiGroup": rbac, "kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"kind": "ServiceAccount", "name": self.name, "namespace": NAMESPACE}],
        });
        let account = model!(core_v1::ServiceAccount, {
            "apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata,
        });
        let secret = model!(core_v1::Secret, {
            "apiVersion": "v1", "kind": "Secret", "metadata": metadata,
            "stringData": {"values.yaml": self.chart.values},
        });
        [
            (known::serviceaccounts(), account),
            (bindings, binding),
            (known::secrets(), secret),
            (known::jobs(), job),
        ]
    }

    /// What a Job that has not ended is doing, for the Addon's condition.
    pub(super) fn progress(&self, pod: Option<&Value>) -> String {
        let conditions = pod.map_or(&[][..], |pod| list(pod, &["status", "conditions"]));
        let unscheduled = conditions
            .iter()
            .find(|c| c["type"] == "PodScheduled" && c["status"] == "False");
        let waiting = unscheduled.unwrap_or(&state(pod)["waiting"]);
        match text(waiting, &["message"]) {
            "" => format!("the Job {NAMESPACE}/{} runs Helm", self.name),
            why => format!("the Job {NAMESPACE}/{} waits: {why}", self.name),
        }
    }

    /// Why the Job has failed, for the Addon's condition.
    pub(super) fn failure(&self, pod: Option<&Value>) -> String {
        let output = text(state(pod), &["terminated", "message"]);
        match output
            .find("Error: ")
            .map_or(output, |start| &output[start..])
            .trim()
        {
            "" => format!(
                "Helm has not finished; see `kubectl describe -n {NAMESPACE} job {}`",
                self.name
            ),
            error => format!("Helm: {error}"),
        }
    }
}
