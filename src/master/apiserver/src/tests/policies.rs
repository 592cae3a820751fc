//! Tests ResourceQuotas, Pod Security, LimitRanges, PodDisruptionBudgets and CEL admission policies
//! against an API server with an in-memory store.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use kontiki_json::{Value, json};

use super::custom_resources::{WIDGETS, define_widgets, widget};
use super::{CONFIGMAPS, TestApiServer, configmap, start_apiserver};

const NAMESPACE: &str = "/api/v1/namespaces/default";

async fn create(c: &TestApiServer, path: &str, body: Value) -> Value {
    let response = c.send_as_admin(Method::POST, path, body).await;
    assert_eq!(response.status, 201, "{:?}", response.body);
    response.json()
}

/// Starts a server with the service account that pods need.
async fn start_with_account() -> TestApiServer {
    let c = start_apiserver().await;
    let account =
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    create(&c, &format!("{NAMESPACE}/serviceaccounts"), account).await;
    c
}

fn pod(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"a": "b"}},
        "spec": {"containers": [{"name": "c", "image": "i"}]}})
}

#[tokio::test]
async fn quotas_are_charged_for_created_objects_only() {
    let c = start_apiserver().await;
    let quotas = format!("{NAMESPACE}/resourcequotas");
    let hard = json!({"configmaps": "3"});
    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q"}, "spec": {"hard": hard}});
    create(&c, &quotas, quota).await;
    let path = format!("{quotas}/q");
    let status = json!({"status": {"hard": hard, "used": {"configmaps": "1"}}});
    c.send_as_admin(Method::PATCH, &format!("{path}/status"), status)
        .await;

    let (a, b) = tokio::join!(
        c.send_as_admin(Method::POST, CONFIGMAPS, configmap("a")),
        c.send_as_admin(Method::POST, CONFIGMAPS, configmap("b")),
    );
    assert_eq!((a.status, b.status), (201, 201));
    let used = async || {
        let q = c
            .send_as_admin(Method::GET, &path, Value::Null)
            .await
            .json();
        q["status"]["used"]["configmaps"].clone()
    };
    assert_eq!(used().await, "3");
    let refused = c
        .send_as_admin(Method::POST, CONFIGMAPS, configmap("c"))
        .await;
    assert_eq!(refused.status, 403);
    assert_eq!(
        refused.json()["message"],
        "configmaps \"c\" is forbidden: exceeded quota: q, requested: configmaps=1, used: configmaps=3, limited: configmaps=3"
    );

    let status = json!({"status": {"used": {"configmaps": "2"}}});
    c.send_as_admin(Method::PATCH, &format!("{path}/status"), status)
        .await;
    let dry = format!("{CONFIGMAPS}?dryRun=All");
    assert_eq!(
        c.send_as_admin(Method::POST, &dry, configmap("c"))
            .await
            .status,
        201
    );
    assert_eq!(
        c.send_as_admin(Method::POST, CONFIGMAPS, configmap("a"))
            .await
            .status,
        409
    );
    assert_eq!(used().await, "2", "nothing was created");
    c.tasks.stop().await;
}

#[tokio::test]
async fn pods_comply_with_the_level_of_their_namespace() {
    let c = start_with_account().await;
    let pods = format!("{NAMESPACE}/pods");
    let mut bad = pod("bad");
    bad["spec"]["hostNetwork"] = true.into();
    create(&c, &pods, bad.clone()).await;
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    let labelled = json!({"metadata": {"labels": labels}});
    let relabelled = c.send_as_admin(Method::PATCH, NAMESPACE, labelled).await;
    let warnings = relabelled.headers.get_all("warning").iter();
    let warnings: Vec<&str> = warnings.filter_map(|w| w.to_str().ok()).collect();
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert_eq!(warnings[1], "299 - \"bad: host namespaces\"");

    bad["metadata"]["name"] = "worse".into();
    let refused = c.send_as_admin(Method::POST, &pods, bad.clone()).await;
    assert_eq!(refused.status, 403);
    assert_eq!(
        refused.json()["message"],
        "pods \"worse\" is forbidden: violates PodSecurity \"baseline:latest\": host namespaces (hostNetwork=true)"
    );
    create(&c, &pods, pod("good")).await;
    let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": bad});
    let deployment = json!({"metadata": {"name": "d"}, "spec": spec});
    let path = "/apis/apps/v1/namespaces/default/deployments";
    let warned = c.send_as_admin(Method::POST, path, deployment).await;
    assert_eq!(warned.status, 201, "{:?}", warned.body);
    let mut warnings = warned.headers.get_all("warning").iter();
    let has_warning = warnings.any(|w| {
        let text = w.to_str().expect("text");
        text.contains("would violate PodSecurity")
    });
    assert!(has_warning, "{:?}", warned.headers);
    c.tasks.stop().await;
}

#[tokio::test]
async fn limit_ranges_set_defaults_and_refuse_pods() {
    let c = start_with_account().await;
    let limit =
        json!({"type": "Container", "max": {"cpu": "1"}, "defaultRequest": {"cpu": "100m"}});
    let range = json!({"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "l"}, "spec": {"limits": [limit]}});
    create(&c, &format!("{NAMESPACE}/limitranges"), range).await;
    let pods = format!("{NAMESPACE}/pods");
    let created = create(&c, &pods, pod("a")).await;
    assert_eq!(
        created["spec"]["containers"][0]["resources"],
        json!({"limits": {"cpu": "1"}, "requests": {"cpu": "100m"}})
    );
    assert_eq!(created["status"]["qosClass"], "Burstable");
    let mut large = pod("b");
    large["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "2"}});
    let refused = c.send_as_admin(Method::POST, &pods, large).await;
    assert_eq!(refused.status, 403);
    let message = refused.json()["message"].to_string();
    assert!(
        message.contains("maximum cpu usage per Container is 1, but limit is 2"),
        "{message}"
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn an_eviction_from_a_cordoned_node_names_the_local_volumes_of_the_pod() {
    let c = start_with_account().await;
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "w1"}});
    create(&c, "/api/v1/nodes", node).await;
    let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["w1"]});
    let volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": "v", "finalizers": [kontiki_api::local_volumes::FINALIZER]},
        "spec": {
            "capacity": {"storage": "1Mi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": "/v"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
        },
    });
    create(&c, "/api/v1/persistentvolumes", volume).await;
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "db", "annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}, "volumeName": "v"},
    });
    create(&c, &format!("{NAMESPACE}/persistentvolumeclaims"), claim).await;
    let mut user = pod("p");
    user["spec"]["nodeName"] = "w1".into();
    user["spec"]["volumes"] = json!([{"name": "d", "persistentVolumeClaim": {"claimName": "db"}}]);
    create(&c, &format!("{NAMESPACE}/pods"), user).await;
    let warning = async || {
        let eviction =
            json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}});
        let path = format!("{NAMESPACE}/pods/p/eviction?dryRun=All");
        let evicted = c.send_as_admin(Method::POST, &path, eviction).await;
        assert_eq!(evicted.status, 201, "{:?}", evicted.body);
        evicted
            .headers
            .get("warning")
            .map(|text| format!("{text:?}"))
    };
    assert_eq!(warning().await, None);
    let cordon = json!({"spec": {"unschedulable": true}});
    c.send_as_admin(Method::PATCH, "/api/v1/nodes/w1", cordon)
        .await;
    let text = warning().await.expect("the node is cordoned");
    assert!(
        text.contains("default/db") && text.contains("volume move --from w1"),
        "{text}"
    );
}

#[tokio::test]
async fn evictions_need_an_allowed_disruption_or_an_unhealthy_pod() {
    let c = start_with_account().await;
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let spec = json!({"minAvailable": 1, "selector": {"matchLabels": {"a": "b"}}});
    let budget = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "b"}, "spec": spec});
    create(&c, budgets, budget).await;
    let pods = format!("{NAMESPACE}/pods");
    let create_running_pod = async |name: &str, ready: &str| {
        create(&c, &pods, pod(name)).await;
        let ready = json!([{"type": "Ready", "status": ready}]);
        let status = json!({"status": {"phase": "Running", "conditions": ready}});
        let path = format!("{pods}/{name}/status");
        assert_eq!(
            c.send_as_admin(Method::PATCH, &path, status).await.status,
            200
        );
    };
    let evict = async |name: &str| {
        let metadata = json!({"name": name, "annotations": {"formerly": "policy/v1beta1"}});
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata});
        let path = format!("{pods}/{name}/eviction");
        c.send_as_admin(Method::POST, &path, eviction).await
    };
    let exists = async |name: &str| {
        let pod = c
            .send_as_admin(Method::GET, &format!("{pods}/{name}"), Value::Null)
            .await;
        pod.status == 200
    };
    let set_disruptions_allowed = async |allowed: i64| {
        let status = json!({"status": {"observedGeneration": 1, "disruptionsAllowed": allowed, "desiredHealthy": 1,
            "currentHealthy": 0, "expectedPods": 2}});
        let path = format!("{budgets}/b/status");
        assert_eq!(
            c.send_as_admin(Method::PATCH, &path, status).await.status,
            200
        );
    };
    create_running_pod("ready", "True").await;
    create_running_pod("broken", "False").await;
    let early = evict("ready").await;
    assert_eq!(
        (early.status, &early.headers["retry-after"]),
        (429, &"10".parse().expect("a value"))
    );
    set_disruptions_allowed(0).await;
    for name in ["ready", "broken"] {
        let refused = evict(name).await;
        assert_eq!(refused.status, 429);
        let cause = refused.json()["details"]["causes"][0]["message"].clone();
        assert_eq!(
            cause,
            "The disruption budget b needs 1 healthy pods and has 0 currently"
        );
    }
    let always = json!({"spec": {"unhealthyPodEvictionPolicy": "AlwaysAllow"}});
    c.send_as_admin(Method::PATCH, &format!("{budgets}/b"), always)
        .await;
    let done = evict("broken").await;
    assert_eq!(done.status, 201, "{:?}", done.body);
    assert!(!exists("broken").await);

    let status = json!({"status": {"observedGeneration": 2, "disruptionsAllowed": 1}});
    c.send_as_admin(Method::PATCH, &format!("{budgets}/b/status"), status)
        .await;
    assert_eq!(evict("ready").await.status, 201);
    assert!(!exists("ready").await);
    let budget = c
        .send_as_admin(Method::GET, &format!("{budgets}/b"), Value::Null)
        .await;
    let status = budget.json()["status"].clone();
    assert_eq!(status["disruptionsAllowed"], 0);
    assert!(status["disruptedPods"]["ready"].is_string(), "{status}");

    let beta =
        json!({"apiVersion": "policy/v1beta1", "kind": "Eviction", "metadata": {"name": "ready"}});
    let path = format!("{pods}/ready/eviction");
    let response = c.send_as_admin(Method::POST, &path, beta).await;
    assert_eq!(response.status, 404, "{:?}", response.body);
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_token_is_valid_while_its_secret_contains_it() {
    let c = start_with_account().await;
    let path = format!("{NAMESPACE}/serviceaccounts/default");
    let account = c
        .send_as_admin(Method::GET, &path, Value::Null)
        .await
        .json();
    let uid = account["metadata"]["uid"].as_str().expect("a uid");
    let signed = c.server.token_for_secret(("default", "s"), "default", uid);
    let token = signed.expect("a token");
    // The token is the only credential: `None` is the client certificate.
    let send_request = async || {
        let path = format!("{NAMESPACE}/pods");
        let response = c
            .send_with_token(None, Some(&token), Method::GET, &path, "")
            .await;
        response.status
    };
    assert_eq!(send_request().await, 401, "no Secret has it");
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "s", "annotations": {"kubernetes.io/service-account.name": "default"}},
        "data": {"token": STANDARD.encode(&token)}});
    let secrets = format!("{NAMESPACE}/secrets");
    create(&c, &secrets, secret).await;
    assert_eq!(
        send_request().await,
        403,
        "the token authenticates, but has no permissions"
    );
    let path = format!("{secrets}/s");
    let used = c
        .send_as_admin(Method::GET, &path, Value::Null)
        .await
        .json();
    assert!(used["metadata"]["labels"]["kubernetes.io/legacy-token-last-used"].is_string());
    c.send_as_admin(Method::DELETE, &path, Value::Null).await;
    assert_eq!(send_request().await, 401);
    c.tasks.stop().await;
}

#[tokio::test]
async fn requesting_a_table_of_a_kind_without_one_returns_406() {
    let c = start_apiserver().await;
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"nonResourceAttributes": {"path": "/", "verb": "get"}}});
    let request = http::Request::post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews")
        .header("host", "localhost")
        .header("content-type", "application/json")
        .header("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")
        .body(http_body_util::Full::new(review.to_string().into()))
        .expect("a request");
    let mut connection = c.connect(Some(&c.admin_identity())).await;
    let response = connection.send_request(request).await.expect("an answer");
    assert_eq!(response.status().as_u16(), 406);
    c.tasks.stop().await;
}

#[tokio::test]
async fn admission_policies_apply_as_soon_as_they_are_bound() {
    const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
    let c = start_apiserver().await;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let validation = json!({"expression": "object.metadata.name != variables.name", "messageExpression": "'not ' + variables.name"});
    let policy = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy", "metadata": {"name": "p"}, "spec": {
        "matchConstraints": {"resourceRules": [rule]},
        "variables": [{"name": "name", "expression": "'b'"}], "validations": [validation]}});
    let mut invalid = policy.clone();
    invalid["spec"]["validations"][0]["expression"] = "object.metadata.name".into();
    let policies = format!("{GROUP}/validatingadmissionpolicies");
    assert_eq!(
        c.send_as_admin(Method::POST, &policies, invalid)
            .await
            .status,
        422
    );
    create(&c, &policies, policy).await;
    create(&c, CONFIGMAPS, configmap("b")).await;
    c.send_as_admin(Method::DELETE, &format!("{CONFIGMAPS}/b"), Value::Null)
        .await;

    let binding = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicyBinding", "metadata": {"name": "b"},
        "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    let bindings = format!("{GROUP}/validatingadmissionpolicybindings");
    create(&c, &bindings, binding).await;
    let refused = c
        .send_as_admin(Method::POST, CONFIGMAPS, configmap("b"))
        .await;
    assert_eq!(refused.status, 422, "{:?}", refused.body);
    assert_eq!(
        refused.json()["message"],
        "configmaps \"b\" is forbidden: ValidatingAdmissionPolicy 'p' with binding 'b' denied request: not b"
    );
    create(&c, CONFIGMAPS, configmap("a")).await;
    c.send_as_admin(Method::DELETE, &format!("{bindings}/b"), Value::Null)
        .await;
    create(&c, CONFIGMAPS, configmap("b")).await;
}

#[tokio::test]
async fn mutating_policies_change_built_in_and_custom_kinds() {
    const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
    let c = start_apiserver().await;
    define_widgets(&c).await;
    let rule = |group: &str, resource: &str| json!({"apiGroups": [group], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": [resource]});
    let label =
        "Object{metadata: Object.metadata{labels: {'namespace': namespaceObject.metadata.name}}}";
    let size = "object.kind != 'Widget' ? [JSONPatch{op: 'test', path: '/kind', value: 'none'}] : [JSONPatch{op: 'replace', path: '/spec/size', value: 'large'}]";
    let damage = "object.kind != 'ConfigMap' ? [] : [JSONPatch{op: 'remove', path: '/metadata/managedFields/0/fieldsType'}]";
    let mutations = json!([
        {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": label}},
        {"patchType": "JSONPatch", "jsonPatch": {"expression": size}},
        {"patchType": "JSONPatch", "jsonPatch": {"expression": damage}},
    ]);
    let policy = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingAdmissionPolicy", "metadata": {"name": "p"}, "spec": {
        "matchConstraints": {"resourceRules": [rule("", "configmaps"), rule("example.com", "widgets")]},
        "reinvocationPolicy": "Never", "mutations": mutations}});
    create(&c, &format!("{GROUP}/mutatingadmissionpolicies"), policy).await;
    let binding = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingAdmissionPolicyBinding", "metadata": {"name": "b"},
        "spec": {"policyName": "p"}});
    create(
        &c,
        &format!("{GROUP}/mutatingadmissionpolicybindings"),
        binding,
    )
    .await;
    let labels = json!({"namespace": "default"});
    let created = create(&c, CONFIGMAPS, configmap("a")).await;
    assert_eq!(created["metadata"]["labels"]["namespace"], "default");
    assert_eq!(
        created["metadata"]["managedFields"][0]["fieldsType"],
        "FieldsV1"
    );
    let created = create(&c, WIDGETS, widget("w", json!({"replicas": 1}))).await;
    assert_eq!(created["metadata"]["labels"], labels);
    assert_eq!(created["spec"], json!({"replicas": 1, "size": "large"}));
    let path = format!("{WIDGETS}/w");
    let patch = json!({"metadata": {"labels": null}, "spec": {"size": "small"}});
    let changed = c.send_as_admin(Method::PATCH, &path, patch).await.json();
    assert_eq!(changed["spec"]["size"], "large");
    assert_eq!(changed["metadata"]["labels"], labels);
    assert_eq!(changed["metadata"]["generation"], 1, "nothing has changed");
    c.tasks.stop().await;
}
