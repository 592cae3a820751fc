//! Tests RBAC, node authorization, service account tokens and impersonation against an API server
//! with an in-memory store.

use std::sync::Arc;

use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use kontiki_json::{Value, json};
use kontiki_pki::{CertificateProfile, Identity};

use super::{TestApiServer, TestResponse, WAIT, start_apiserver, start_configured, start_on_store};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const REVIEWS: &str = "/apis/authorization.k8s.io/v1";
const PODS: &str = "/api/v1/namespaces/default/pods";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";

impl TestApiServer {
    pub(super) fn certificate(&self, user: &str, group: &str) -> Identity {
        let profile = CertificateProfile::client(user, group);
        self.pki.ca().issue(&profile).expect("a certificate")
    }

    pub(super) async fn create_ok(&self, path: &str, object: Value) -> Value {
        let a = self.send_as_admin(Method::POST, path, object).await;
        assert_eq!(a.status, 201, "{path}: {:?}", a.body);
        a.json()
    }

    async fn bind_cluster_role(&self, role: &str, subject: Value) {
        let role =
            json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role});
        let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
            "metadata": {"generateName": "test-"}, "roleRef": role, "subjects": [subject]});
        self.create_ok(&format!("{RBAC}/clusterrolebindings"), binding)
            .await;
    }
}

fn cluster_role(name: &str, rules: Value) -> Value {
    json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": name}, "rules": rules})
}

fn user_subject(name: &str) -> Value {
    json!({"kind": "User", "name": name})
}

fn message(a: &TestResponse) -> String {
    a.json()["message"].as_str().expect("a message").to_owned()
}

#[tokio::test]
async fn permissions_follow_their_bindings() {
    let c = start_apiserver().await;
    let jane = c.certificate("jane", "people");
    let get = async |path: &str| c.send(Some(&jane), Method::GET, path, "").await.status;
    let rules = json!([
        {"apiGroups": [""], "resources": ["pods"], "verbs": ["get", "list"]},
        {"apiGroups": [""], "resources": ["secrets"], "resourceNames": ["mine"], "verbs": ["get", "list"]}]);
    c.create_ok(
        &format!("{RBAC}/clusterroles"),
        cluster_role("reader", rules),
    )
    .await;
    assert_eq!(get(PODS).await, 403);
    let bindings = format!("{RBAC}/namespaces/default/rolebindings");
    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": "jane"},
        "roleRef": {"kind": "ClusterRole", "name": "reader"}, "subjects": [user_subject("jane")]});
    c.create_ok(&bindings, binding).await;
    assert_eq!(get(PODS).await, 200);
    assert_eq!(get("/api/v1/namespaces/kube-system/pods").await, 403);
    assert_eq!(get("/api/v1/pods").await, 403);
    assert_eq!(get(SECRETS).await, 403);
    assert_eq!(
        get(&format!("{SECRETS}?fieldSelector=metadata.name%3Dmine")).await,
        200
    );
    assert_eq!(get(&format!("{SECRETS}/other")).await, 403);

    let review = |resource: &str| {
        let review_input = json!({"verb": "list", "resource": resource, "namespace": "default"});
        json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": {"resourceAttributes": review_input}})
    };
    let access_review = async |resource: &str| {
        let path = format!("{REVIEWS}/selfsubjectaccessreviews");
        let a = c
            .send(
                Some(&jane),
                Method::POST,
                &path,
                review(resource).to_string(),
            )
            .await;
        a.json()["status"].clone()
    };
    assert_eq!(
        access_review("pods").await,
        json!({"allowed": true, "reason": "RBAC: allowed by RoleBinding \"jane/default\" of ClusterRole \"reader\" to User \"jane\""})
    );
    assert_eq!(access_review("services").await, json!({"allowed": false}));
    let review_input = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectRulesReview", "spec": {"namespace": "default"}});
    let path = format!("{REVIEWS}/selfsubjectrulesreviews");
    let all = c
        .send(Some(&jane), Method::POST, &path, review_input.to_string())
        .await
        .json();
    let rules = all["status"]["resourceRules"]
        .as_array()
        .expect("rules")
        .clone();
    assert!(
        rules
            .contains(&json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get", "list"]})),
        "{all}"
    );
    assert_eq!(all["status"]["incomplete"], false);

    c.send_as_admin(Method::DELETE, &format!("{bindings}/jane"), Value::Null)
        .await;
    assert_eq!(get(PODS).await, 403);
    c.tasks.stop().await;
}

#[tokio::test]
async fn updating_a_missing_object_requires_the_verb_create() {
    let c = start_apiserver().await;
    let jane = c.certificate("jane", "people");
    let rule = |verbs: &[&str]| json!([{"apiGroups": ["", "coordination.k8s.io"], "resources": ["leases", "configmaps"], "verbs": verbs}]);
    let roles = format!("{RBAC}/clusterroles");
    c.create_ok(&roles, cluster_role("changes", rule(&["update", "patch"])))
        .await;
    c.create_ok(&roles, cluster_role("creates", rule(&["create"])))
        .await;
    c.bind_cluster_role("changes", user_subject("jane")).await;

    let lease = "/apis/coordination.k8s.io/v1/namespaces/default/leases/a";
    let put = async || {
        let object = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "a"}});
        c.send(Some(&jane), Method::PUT, lease, object.to_string())
            .await
    };
    let applied = async || {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
        let request = Request::patch("/api/v1/namespaces/default/configmaps/a?fieldManager=jane")
            .header("host", "localhost")
            .header("content-type", "application/apply-patch+yaml")
            .body(Full::new(object.to_string().into()))
            .expect("a request");
        let response = c.connect(Some(&jane)).await.send_request(request).await;
        response.expect("an answer").status().as_u16()
    };
    let refused = put().await;
    assert_eq!(refused.status, 403);
    let expected = "cannot create resource \"leases\" in API group";
    assert!(
        message(&refused).contains(expected),
        "{}",
        message(&refused)
    );
    assert_eq!(applied().await, 403);
    c.bind_cluster_role("creates", user_subject("jane")).await;
    assert_eq!(put().await.status, 201);
    assert_eq!(applied().await, 201);
    c.tasks.stop().await;
}

#[tokio::test]
async fn exec_requires_the_verb_create() {
    let c = start_apiserver().await;
    let jane = c.certificate("jane", "people");
    let path = format!("{PODS}/a/exec?command=sh");
    let run = async || c.send(Some(&jane), Method::GET, &path, "").await;
    for (name, verb) in [("reads", "get"), ("runs", "create")] {
        let rule = json!([{"apiGroups": [""], "resources": ["pods/exec"], "verbs": [verb]}]);
        c.create_ok(&format!("{RBAC}/clusterroles"), cluster_role(name, rule))
            .await;
    }
    c.bind_cluster_role("reads", user_subject("jane")).await;
    let refused = message(&run().await);
    assert!(
        refused.contains("cannot create resource \"pods/exec\""),
        "{refused}"
    );
    c.bind_cluster_role("runs", user_subject("jane")).await;
    assert_eq!(run().await.status, 404, "there is no such pod");
    c.tasks.stop().await;
}

#[tokio::test]
async fn users_cannot_grant_permissions_that_they_lack() {
    let c = start_apiserver().await;
    let joe = c.certificate("joe", "people");
    let post = async |path: &str, object: Value| {
        let path = format!("{RBAC}/{path}");
        c.send(Some(&joe), Method::POST, &path, object.to_string())
            .await
    };
    let rules = json!([{"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["clusterroles", "clusterrolebindings"], "verbs": ["create"]}]);
    c.create_ok(
        &format!("{RBAC}/clusterroles"),
        cluster_role("writer", rules),
    )
    .await;
    c.bind_cluster_role("writer", user_subject("joe")).await;
    let nodes = json!([{"apiGroups": [""], "resources": ["nodes"], "verbs": ["get", "delete"]}]);
    let refused = post("clusterroles", cluster_role("more", nodes.clone())).await;
    assert_eq!(refused.status, 403);
    assert_eq!(
        message(&refused),
        "clusterroles.rbac.authorization.k8s.io \"more\" is forbidden: user \"joe\" (groups=[\"people\" \"system:authenticated\"]) is attempting to grant RBAC permissions not currently held:\n\
         {APIGroups:[\"\"], Resources:[\"nodes\"], Verbs:[\"get\" \"delete\"]}"
    );
    let binding = |role: &str| {
        json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": format!("joe-{role}")},
            "roleRef": {"kind": "ClusterRole", "name": role}, "subjects": [user_subject("joe")]})
    };
    assert_eq!(
        post("clusterrolebindings", binding("cluster-admin"))
            .await
            .status,
        403
    );
    assert_eq!(
        post("clusterrolebindings", binding("writer")).await.status,
        201
    );
    let more = json!([{"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["clusterroles"], "verbs": ["escalate", "bind"]}]);
    c.create_ok(&format!("{RBAC}/clusterroles"), cluster_role("giver", more))
        .await;
    c.bind_cluster_role("giver", user_subject("joe")).await;
    assert_eq!(
        post("clusterroles", cluster_role("more", nodes))
            .await
            .status,
        201
    );
    assert_eq!(
        post("clusterrolebindings", binding("cluster-admin"))
            .await
            .status,
        201
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn impersonation_requires_permissions() {
    let c = start_apiserver().await;
    let reviewed_user = async |identity: &Identity, headers: &[(&str, &str)]| {
        let body = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
        let mut request = Request::post("/apis/authentication.k8s.io/v1/selfsubjectreviews")
            .header("host", "localhost")
            .header("content-type", "application/json");
        for (k, v) in headers {
            request = request.header(*k, *v);
        }
        let request = request
            .body(Full::new(body.to_string().into()))
            .expect("a request");
        let mut sender = c.connect(Some(identity)).await;
        let response = sender.send_request(request).await.expect("an answer");
        let body = response
            .into_body()
            .collect()
            .await
            .expect("a body")
            .to_bytes();
        serde_json::from_slice::<Value>(&body).expect("JSON")
    };
    let as_jane = [("impersonate-user", "jane"), ("impersonate-group", "ops")];
    let reviewed = reviewed_user(&c.admin_identity(), &as_jane).await;
    assert_eq!(
        reviewed["status"]["userInfo"],
        json!({"username": "jane", "groups": ["ops", "system:authenticated"]})
    );
    let helper = c.certificate("helper", "people");
    let refused = reviewed_user(&helper, &as_jane).await;
    assert_eq!(
        refused["message"],
        "selfsubjectreviews.authentication.k8s.io is forbidden: User \"helper\" cannot impersonate-on:user-info:create resource \"selfsubjectreviews\" in API group \"authentication.k8s.io\" at the cluster scope"
    );
    let rules = json!([{"apiGroups": [""], "resources": ["users"], "resourceNames": ["jane"], "verbs": ["impersonate"]}]);
    c.create_ok(
        &format!("{RBAC}/clusterroles"),
        cluster_role("helper", rules),
    )
    .await;
    c.bind_cluster_role("helper", user_subject("helper")).await;
    assert_eq!(
        reviewed_user(&helper, &as_jane[..1]).await["status"]["userInfo"]["username"],
        "jane"
    );
    let refused = reviewed_user(&helper, &as_jane).await;
    assert_eq!(refused["reason"], "Forbidden", "{refused}");

    // Constrained impersonation allows only one kind of request.
    let rules = json!([
        {"apiGroups": ["authentication.k8s.io"], "resources": ["selfsubjectreviews"], "verbs": ["impersonate-on:user-info:create"]},
        {"apiGroups": ["authentication.k8s.io"], "resources": ["users"], "resourceNames": ["joe"], "verbs": ["impersonate:user-info"]},
    ]);
    let role = cluster_role("reviewer", rules);
    c.create_ok(&format!("{RBAC}/clusterroles"), role).await;
    c.bind_cluster_role("reviewer", user_subject("helper"))
        .await;
    let as_joe = [("impersonate-user", "joe")];
    let reviewed = reviewed_user(&helper, &as_joe).await;
    assert_eq!(
        reviewed["status"]["userInfo"]["username"], "joe",
        "{reviewed}"
    );
    c.tasks.stop().await;
}

fn pod(name: &str, node: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "nodeName": node, "serviceAccountName": "default",
        "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "s", "secret": {"secretName": format!("of-{name}")}}]}})
}

#[tokio::test]
async fn kubelets_access_the_objects_of_their_node() {
    let c = start_apiserver().await;
    let n1 = c.certificate("system:node:n1", "system:nodes");
    let send_request = async |method: Method, path: &str, body: Value| {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        c.send(Some(&n1), method, path, body).await
    };
    let account =
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    c.create_ok(ACCOUNTS, account).await;
    let node = |name: &str, label: &str| json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {label: "x"}}});
    let nodes = "/api/v1/nodes";
    assert_eq!(
        send_request(Method::POST, nodes, node("n1", "kubernetes.io/hostname"))
            .await
            .status,
        201
    );
    let refused = send_request(Method::POST, nodes, node("n2", "a")).await;
    assert_eq!(
        message(&refused),
        "nodes \"n2\" is forbidden: node \"n1\" is not allowed to modify node \"n2\""
    );
    let label = json!({"metadata": {"labels": {"node-restriction.kubernetes.io/safe": "1"}}});
    assert_eq!(
        send_request(Method::PATCH, "/api/v1/nodes/n1", label)
            .await
            .status,
        403
    );
    let status = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    assert_eq!(
        send_request(Method::PATCH, "/api/v1/nodes/n1/status", status)
            .await
            .status,
        200
    );

    for name in ["of-a", "of-b"] {
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
        c.create_ok(SECRETS, secret).await;
    }
    let secret = async |name: &str| {
        send_request(Method::GET, &format!("{SECRETS}/{name}"), Value::Null)
            .await
            .status
    };
    assert_eq!(secret("of-a").await, 403);
    let a = c.create_ok(PODS, pod("a", "n1")).await;
    let b = c.create_ok(PODS, pod("b", "n2")).await;
    assert_eq!((secret("of-a").await, secret("of-b").await), (200, 403));
    assert_eq!(
        send_request(Method::GET, PODS, Value::Null).await.status,
        403
    );
    let pods_on_node = "/api/v1/pods?fieldSelector=spec.nodeName%3Dn1";
    let list = send_request(Method::GET, pods_on_node, Value::Null)
        .await
        .json();
    assert_eq!(list["items"].as_array().map(Vec::len), Some(1));
    let running = json!({"status": {"phase": "Running"}});
    for (name, want) in [("a", 200), ("b", 403)] {
        let path = format!("{PODS}/{name}/status");
        assert_eq!(
            send_request(Method::PATCH, &path, running.clone())
                .await
                .status,
            want,
            "{name}"
        );
    }
    for (pod, want) in [(&a, 201), (&b, 403)] {
        let m = &pod["metadata"];
        let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": m["name"], "uid": m["uid"]});
        let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"boundObjectRef": bound}});
        let path = format!("{ACCOUNTS}/default/token");
        assert_eq!(
            send_request(Method::POST, &path, request).await.status,
            want,
            "{}",
            m["name"]
        );
    }
    c.send_as_admin(
        Method::DELETE,
        &format!("{PODS}/a?gracePeriodSeconds=0"),
        Value::Null,
    )
    .await;
    assert_eq!(secret("of-a").await, 403, "the pod is gone");
    c.tasks.stop().await;
}

#[tokio::test]
async fn bound_tokens_are_valid_while_their_pod_exists() {
    let c = start_apiserver().await;
    for name in ["default", "robot"] {
        let account =
            json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}});
        c.create_ok(ACCOUNTS, account).await;
    }
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}});
    let node = c.create_ok("/api/v1/nodes", node).await;
    let request = async |kind: &str, object: &Value| {
        let m = &object["metadata"];
        let bound = json!({"apiVersion": "v1", "kind": kind, "name": m["name"], "uid": m["uid"]});
        let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"boundObjectRef": bound}});
        let response = c
            .create_ok(&format!("{ACCOUNTS}/robot/token"), request)
            .await;
        response["status"]["token"]
            .as_str()
            .expect("a token")
            .to_owned()
    };
    let mut robot_pod = pod("a", "n1");
    robot_pod["spec"]["serviceAccountName"] = "robot".into();
    let robot_pod = c.create_ok(PODS, robot_pod).await;
    let (pod_token, node_token) = (
        request("Pod", &robot_pod).await,
        request("Node", &node).await,
    );
    let get = async |token: &str, path: &str| {
        // `None`: no client certificate.
        c.send_with_token(None, Some(token), Method::GET, path, "")
            .await
            .status
    };
    assert_eq!(get(&pod_token, PODS).await, 403);
    c.create_ok(
        &format!("{RBAC}/clusterroles"),
        cluster_role(
            "reader",
            json!([{"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]}]),
        ),
    )
    .await;
    c.bind_cluster_role(
        "reader",
        json!({"kind": "ServiceAccount", "name": "robot", "namespace": "default"}),
    )
    .await;
    assert_eq!(
        (get(&pod_token, PODS).await, get(&pod_token, SECRETS).await),
        (200, 403)
    );

    let reviewed_user =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}).to_string();
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let reviewed = c
        .send_with_token(None, Some(&pod_token), Method::POST, path, reviewed_user)
        .await
        .json();
    let reviewed = &reviewed["status"]["userInfo"];
    assert_eq!(reviewed["username"], "system:serviceaccount:default:robot");
    assert_eq!(
        reviewed["groups"],
        json!([
            "system:serviceaccounts",
            "system:serviceaccounts:default",
            "system:authenticated"
        ])
    );
    for (key, value) in [
        ("pod-name", json!("a")),
        ("pod-uid", robot_pod["metadata"]["uid"].clone()),
        ("node-name", json!("n1")),
        ("node-uid", node["metadata"]["uid"].clone()),
    ] {
        assert_eq!(
            reviewed["extra"][format!("authentication.kubernetes.io/{key}")],
            json!([value]),
            "{reviewed}"
        );
    }
    assert!(
        reviewed["extra"]["authentication.kubernetes.io/credential-id"][0]
            .as_str()
            .is_some_and(|id| id.starts_with("JTI=")),
        "{reviewed}"
    );

    c.send_as_admin(
        Method::DELETE,
        &format!("{PODS}/a?gracePeriodSeconds=0"),
        Value::Null,
    )
    .await;
    assert_eq!(
        (get(&pod_token, PODS).await, get(&node_token, PODS).await),
        (401, 200)
    );
    c.send_as_admin(Method::DELETE, "/api/v1/nodes/n1", Value::Null)
        .await;
    assert_eq!(get(&node_token, PODS).await, 401);
    c.tasks.stop().await;
}

#[tokio::test]
async fn certificate_requests_record_the_user_and_need_an_approver() {
    use base64::Engine;
    let c = start_apiserver().await;
    let (jane, boss) = (
        c.certificate("jane", "people"),
        c.certificate("boss", "people"),
    );
    let csrs = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    let request =
        kontiki_pki::rotation::generate_request(&CertificateProfile::client("jane", "people"))
            .expect("a certificate request");
    let pem = base64::engine::general_purpose::STANDARD.encode(request.request_pem);
    let csr = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": "jane"},
        "spec": {"request": pem, "signerName": "example.com/people", "usages": ["client auth"], "username": "boss"}});
    let rule = |resource: &str, verb: &str| json!({"apiGroups": ["certificates.k8s.io"], "resources": [resource], "verbs": [verb]});
    c.create_ok(
        &format!("{RBAC}/clusterroles"),
        cluster_role(
            "asks",
            json!([rule("certificatesigningrequests", "create")]),
        ),
    )
    .await;
    c.bind_cluster_role("asks", user_subject("jane")).await;
    let created = c
        .send(Some(&jane), Method::POST, csrs, csr.to_string())
        .await
        .json();
    assert_eq!(created["spec"]["username"], "jane", "{created}");
    assert_eq!(
        created["spec"]["groups"],
        json!(["people", "system:authenticated"])
    );

    let approval = format!("{csrs}/jane/approval");
    let approved = json!({"status": {"conditions": [{"type": "Approved", "status": "True", "reason": "Fine"}]}}).to_string();
    let approve = async || {
        c.send(Some(&boss), Method::PATCH, &approval, approved.clone())
            .await
    };
    c.create_ok(
        &format!("{RBAC}/clusterroles"),
        cluster_role(
            "approves",
            json!([rule("certificatesigningrequests/approval", "patch")]),
        ),
    )
    .await;
    c.bind_cluster_role("approves", user_subject("boss")).await;
    assert!(message(&approve().await).ends_with(
        "user not permitted to approve requests with signerName \"example.com/people\""
    ));
    c.create_ok(&format!("{RBAC}/clusterroles"), cluster_role("people", json!([
        {"apiGroups": ["certificates.k8s.io"], "resources": ["signers"], "resourceNames": ["example.com/*"], "verbs": ["approve"]}]))).await;
    c.bind_cluster_role("people", user_subject("boss")).await;
    let done = approve().await.json();
    assert_eq!(
        done["status"]["conditions"][0]["type"], "Approved",
        "{done}"
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn default_roles_are_reconciled_at_the_start() {
    let c = start_apiserver().await;
    let role = |name: &str| format!("{RBAC}/clusterroles/{name}");
    let rules = json!([{"apiGroups": ["x.y"], "resources": ["z"], "verbs": ["get"]}]);
    for (name, update) in [("system:basic-user", "true"), ("system:discovery", "false")] {
        let patch = json!({"metadata": {"annotations": {"rbac.authorization.kubernetes.io/autoupdate": update}}, "rules": rules});
        assert_eq!(
            c.send_as_admin(Method::PATCH, &role(name), patch)
                .await
                .status,
            200
        );
    }
    c.send_as_admin(Method::DELETE, &role("view"), Value::Null)
        .await;
    c.tasks.stop().await;
    let restarted = start_on_store(c.store.clone()).await;
    let rules_of = async |name: &str| {
        restarted
            .send_as_admin(Method::GET, &role(name), Value::Null)
            .await
            .json()["rules"]
            .clone()
    };
    let basic = rules_of("system:basic-user").await;
    assert_eq!(basic[0], rules[0], "additional rules stay");
    assert_eq!(
        basic[1]["resources"],
        json!(["selfsubjectaccessreviews"]),
        "{basic}"
    );
    assert_eq!(rules_of("system:discovery").await, rules);
    assert_eq!(
        restarted
            .send_as_admin(Method::GET, &role("view"), Value::Null)
            .await
            .status,
        200
    );
    restarted.tasks.stop().await;
}

#[tokio::test]
async fn a_refused_connection_is_closed_when_its_revocation_is_deleted() {
    let list = kontiki_pki::RevocationList::default();
    let user = "kubernetes-admin".to_owned();
    let store = Arc::new(kontiki_raft::memory());
    let c = start_configured(store, |config| config.revocations = list.clone()).await;
    let identity = c.admin_identity();
    let get = || {
        let request = Request::get("/api").header("host", "localhost");
        request.body(Full::default()).expect("a request")
    };
    let revocation = kontiki_pki::Revocation::User(user, jiff::Timestamp::MAX);
    list.replace(vec![revocation]);
    let mut refused = c.connect(Some(&identity)).await;
    let answer = refused.send_request(get()).await.expect("an answer");
    assert_eq!(answer.status(), 401);
    answer.collect().await.expect("a body");

    list.replace(Vec::new());
    let is_closed = async || refused.is_closed().then_some(());
    WAIT.until("the connection is closed", is_closed).await;
    let mut accepted = c.connect(Some(&identity)).await;
    let answer = accepted.send_request(get()).await.expect("an answer");
    assert_eq!(answer.status(), 200);
}
