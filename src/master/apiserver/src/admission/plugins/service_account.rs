//! The `ServiceAccount` admission plugin: defaults the ServiceAccount of a new pod, and adds its
//! token volume and image pull secrets. It also limits the Secrets that the pod may use.

use async_trait::async_trait;
use kontiki_api::{ApiError, names};
use kontiki_auth::serviceaccount::token_request::POD_TOKEN_SECONDS;
use kontiki_json::{Value, json};
use kontiki_model::core_v1::{self, Pod, PodSpec};
use kontiki_model::pod_references::referenced_objects;
use kontiki_model::{FieldMut, metadata};

use crate::admission::{AdmissionContext, AdmissionPlugin, AdmissionRequest};

mod secrets;

pub(in crate::admission) struct ServiceAccount;

/// Where containers find the token of their service account.
const TOKEN_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The name of the token's volume, before its random suffix.
const TOKEN_VOLUME: &str = "kube-api-access-";

#[async_trait]
impl AdmissionPlugin for ServiceAccount {
    fn name(&self) -> &'static str {
        "ServiceAccount"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates("", "pods")
            || (request.is_for("", "pods") && request.subresource == "ephemeralcontainers")
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        if !request.subresource.is_empty() {
            return Ok(());
        }
        let namespace = request.namespace;
        let pod = request.object_mut();
        if metadata(pod).is_of_mirror_pod() {
            return check_mirror_pod(pod).map_err(|why| request.forbidden(why));
        }
        let name = match Pod::of(pod).spec().service_account_name().get() {
            "" => "default".to_owned(),
            name => name.to_owned(),
        };
        let Some(account) = cx.objects.get("", "serviceaccounts", namespace, &name) else {
            return Err(missing_account_error(request, &name));
        };
        let (mut pod, account) = (Pod::of_mut(pod), core_v1::ServiceAccount::of(&account));
        let mut spec = pod.spec();
        spec.service_account_name().set(&name);
        // The deprecated alias.
        spec.service_account().set(&name);
        let automount = spec.read().automount_service_account_token().opt();
        if automount.or(account.automount_service_account_token().opt()) != Some(false) {
            mount_token(&mut spec);
        }
        let pull_secrets = account.image_pull_secrets();
        if spec.read().image_pull_secrets().is_empty() && !pull_secrets.is_empty() {
            spec.image_pull_secrets().copy_from(pull_secrets);
        }
        Ok(())
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let pod = request.object.as_ref().unwrap_or(&Value::Null);
        // A webhook or a policy may have added references since the mutating phase.
        if request.subresource.is_empty() && metadata(pod).is_of_mirror_pod() {
            return check_mirror_pod(pod).map_err(|why| request.forbidden(why));
        }
        let uses = secrets::secret_uses(pod, request.subresource);
        if uses.is_empty() {
            return Ok(());
        }
        let name = Pod::of(pod).spec().service_account_name().get();
        let account = cx
            .objects
            .get("", "serviceaccounts", request.namespace, name);
        let account = account.ok_or_else(|| missing_account_error(request, name))?;
        let refusal = secrets::disallowed_reference_error(&uses, &account);
        refusal.map_or(Ok(()), |why| Err(request.forbidden(why)))
    }
}

fn missing_account_error(request: &AdmissionRequest<'_>, name: &str) -> ApiError {
    request.forbidden(format!(
        "error looking up service account {}/{name}: serviceaccount {name:?} not found",
        request.namespace
    ))
}

/// Checks that a mirror pod references no credentials, which would become readable for its node.
fn check_mirror_pod(pod: &Value) -> Result<(), &'static str> {
    if !Pod::of(pod).spec().service_account_name().is_empty() {
        return Err("a mirror pod may not reference service accounts");
    }
    let references = referenced_objects(pod);
    if references.iter().any(|r| r.starts_with("secrets/")) {
        return Err("a mirror pod may not reference secrets");
    }
    let volumes = Pod::of(pod).spec().volumes().iter();
    let mut sources = volumes.flat_map(|volume| volume.projected().sources().iter());
    if sources.any(|source| source.service_account_token().is_set()) {
        return Err("a mirror pod may not use ServiceAccountToken volume projections");
    }
    Ok(())
}

/// Mounts the token into each container that mounts nothing at its path.
fn mount_token(spec: &mut FieldMut<'_, PodSpec>) {
    // A longer name is invalid, and would be copied into each container.
    let is_token =
        |name: &str| name.starts_with(TOKEN_VOLUME) && name.len() <= names::DNS_LABEL_BYTES_MAX;
    let existing = spec.read().volumes().find(|v| is_token(v.name().get()));
    let existing_volume = existing.name().opt().map(str::to_owned);
    let volume = match &existing_volume {
        Some(name) => name.clone(),
        None => format!("{TOKEN_VOLUME}{}", names::random_suffix()),
    };
    let mut is_mounted = false;
    spec.change_lasting_containers(|mut container| {
        let mounts = container.read().volume_mounts();
        if !mounts.iter().any(|m| m.mount_path().get() == TOKEN_PATH) {
            is_mounted = true;
            let mount = json!({"name": volume, "readOnly": true, "mountPath": TOKEN_PATH});
            container.volume_mounts().push_json(mount);
        }
    });
    if !is_mounted || existing_volume.is_some() {
        return;
    }
    let source = json!({"defaultMode": 0o644, "sources": [
        {"serviceAccountToken": {"expirationSeconds": POD_TOKEN_SECONDS, "path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [{"path": "namespace",
            "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}]}},
    ]});
    spec.volumes()
        .push_json(json!({"name": volume, "projected": source}));
}

#[cfg(test)]
mod tests {
    use kontiki_api::UserInfo;
    use kontiki_api::catalogue::known;
    use kontiki_api::well_known::MIRROR_POD_ANNOTATION;

    use super::*;
    use crate::admission::testing;
    use crate::engine::options::WriteOptions;

    fn admit(spec: Value) -> Result<Value, ApiError> {
        let account = |name: &str, mut account: Value| {
            account["metadata"] = json!({"name": name});
            ("", "serviceaccounts", "ns", account)
        };
        let objects = testing::fake_reader(vec![
            account("default", json!({"imagePullSecrets": [{"name": "i"}]})),
            account("quiet", json!({"automountServiceAccountToken": false})),
        ]);
        testing::admit(&ServiceAccount, &objects, known::pods(), testing::pod(spec))
    }

    #[test]
    fn a_pod_gets_the_token_and_the_pull_secrets_of_its_account() {
        let spec = admit(json!({})).expect("admitted")["spec"].take();
        assert_eq!(spec["serviceAccount"], "default");
        assert_eq!(spec["imagePullSecrets"], json!([{"name": "i"}]));
        assert_eq!(
            spec["containers"][0]["volumeMounts"][0]["name"],
            spec["volumes"][0]["name"]
        );
        let sources = spec["volumes"][0]["projected"]["sources"].as_array();
        assert_eq!(sources.map(Vec::len), Some(3));
    }

    #[test]
    fn automount_of_the_pod_overrides_that_of_its_account() {
        let quiet = admit(json!({"serviceAccountName": "quiet"})).expect("admitted");
        assert!(quiet["spec"].get("volumes").is_none());
        let spec = json!({"serviceAccountName": "quiet", "automountServiceAccountToken": true});
        assert!(
            admit(spec).expect("admitted")["spec"]
                .get("volumes")
                .is_some()
        );
    }

    #[test]
    fn the_account_has_to_exist() {
        let refusal = admit(json!({"serviceAccountName": "nope"})).expect_err("refused");
        assert_eq!(refusal.code(), 403);
        let why = "error looking up service account ns/nope";
        assert!(refusal.0.message.contains(why), "{refusal}");
    }

    #[test]
    fn mirror_pods_reference_no_credentials() {
        let projected = |source: Value| json!({"volumes": [{"projected": {"sources": [source]}}]});
        let cases = [
            (
                json!({"serviceAccountName": "a"}),
                Some("reference service accounts"),
            ),
            (
                json!({"imagePullSecrets": [{"name": "s"}]}),
                Some("reference secrets"),
            ),
            (
                projected(json!({"secret": {"name": "s"}})),
                Some("reference secrets"),
            ),
            (
                projected(json!({"serviceAccountToken": {"path": "t"}})),
                Some("use ServiceAccountToken volume projections"),
            ),
            (projected(json!({"configMap": {"name": "c"}})), None),
        ];
        let objects = testing::fake_reader(Vec::new());
        let (options, user) = (WriteOptions::default(), UserInfo::default());
        for (spec, refusal) in cases {
            let expected =
                refusal.map(|why| format!("pods \"x\" is forbidden: a mirror pod may not {why}"));
            for hash in ["hash", ""] {
                let mut pod = testing::pod(spec.clone());
                pod["metadata"]["annotations"] = json!({MIRROR_POD_ANNOTATION: hash});
                let admitted =
                    testing::admit(&ServiceAccount, &objects, known::pods(), pod.clone());
                assert_eq!(admitted.err().map(|e| e.to_string()), expected);
                let request = testing::create_request(known::pods(), pod, &options, &user);
                let validated =
                    testing::validate(&ServiceAccount, &request, &mut testing::context(&objects));
                assert_eq!(validated.err(), expected);
            }
        }
    }

    #[test]
    fn an_account_can_limit_the_secrets_of_its_pods() {
        let validate = |enforces: &str, subresource: &'static str, spec: &Value| {
            let annotations = json!({"kubernetes.io/enforce-mountable-secrets": enforces});
            let account = json!({"metadata": {"name": "a", "annotations": annotations},
                "secrets": [{"name": "own"}], "imagePullSecrets": [{"name": "pull"}]});
            let objects = testing::fake_reader(vec![("", "serviceaccounts", "ns", account)]);
            let mut pod = testing::pod(spec.clone());
            pod["spec"]["serviceAccountName"] = "a".into();
            let (options, user) = (WriteOptions::default(), UserInfo::default());
            let mut request = testing::create_request(known::pods(), pod, &options, &user);
            request.subresource = subresource;
            testing::validate(&ServiceAccount, &request, &mut testing::context(&objects))
        };
        let specs = |secret: &str, pull_secret: &str| {
            let env = json!([{"name": "c", "env": [{"name": "E", "valueFrom": {"secretKeyRef": {"name": secret}}}]}]);
            let env_from = json!([{"name": "c", "envFrom": [{"secretRef": {"name": secret}}]}]);
            [
                ("", json!({"volumes": [{"secret": {"secretName": secret}}]})),
                ("", json!({"containers": env})),
                ("", json!({"initContainers": env_from})),
                ("", json!({"imagePullSecrets": [{"name": pull_secret}]})),
                ("ephemeralcontainers", json!({"ephemeralContainers": env})),
            ]
        };
        for (subresource, spec) in specs("own", "pull") {
            assert_eq!(validate("true", subresource, &spec), Ok(()));
        }
        for (subresource, spec) in specs("pull", "own") {
            let why = validate("true", subresource, &spec).expect_err("refused");
            assert!(
                why.contains("service account a does not reference"),
                "{why}"
            );
            assert_eq!(validate("false", subresource, &spec), Ok(()));
        }
    }
}
