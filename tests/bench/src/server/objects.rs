//! Creates the API objects for the API server benchmark: namespaces, ConfigMaps, a CRD with its
//! objects, and RBAC objects.

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::future::try_join_all;
use kontiki_json::{Value, json};

use super::under_test::wait_until_served;
use kontiki_tests::http::ApiClientConfig;

/// The namespace with the objects that are read.
pub(super) const READ_NAMESPACE: &str = "read";
/// The namespace that is written to. It is empty between measurements.
pub(super) const WRITE_NAMESPACE: &str = "written";
/// The objects of each kind in [`READ_NAMESPACE`].
pub(super) const READ_OBJECT_COUNT: usize = 2000;
pub(super) const CRDS_PATH: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const ROLES: usize = 1000;
const CREATORS: usize = 16;

/// A kind whose objects have 1 KB of data.
#[derive(Clone, Copy)]
pub(super) struct Collection {
    root: &'static str,
    api_version: &'static str,
    plural: &'static str,
    kind: &'static str,
    /// The top-level field that holds the data.
    data_field: &'static str,
}

pub(super) const CONFIG_MAPS: Collection = Collection {
    root: "api",
    api_version: "v1",
    plural: "configmaps",
    kind: "ConfigMap",
    data_field: "data",
};
pub(super) const WIDGETS: Collection = Collection {
    root: "apis",
    api_version: "example.com/v1",
    plural: "widgets",
    kind: "Widget",
    data_field: "spec",
};

impl Collection {
    pub(super) fn path(&self, namespace: &str) -> String {
        format!(
            "/{}/{}/namespaces/{namespace}/{}",
            self.root, self.api_version, self.plural
        )
    }

    pub(super) fn object_path(&self, namespace: &str, n: usize) -> String {
        format!("{}/bench-{n}", self.path(namespace))
    }

    /// The object with this number: for a create if `revision` is empty, otherwise for an update of
    /// that resourceVersion.
    pub(super) fn object(&self, n: usize, revision: &str) -> Bytes {
        let Collection {
            api_version,
            kind,
            data_field: member,
            ..
        } = self;
        let metadata = format!(
            r#"{{"name":"bench-{n}","resourceVersion":"{revision}","labels":{{"app":"bench"}}}}"#
        );
        // `after` holds the resourceVersion that is replaced, so that every update changes the
        // object.
        let data = format!(
            r#"{{"after":"{revision}","payload":"{}"}}"#,
            "x".repeat(1000)
        );
        format!(r#"{{"apiVersion":"{api_version}","kind":"{kind}","metadata":{metadata},"{member}":{data}}}"#).into()
    }
}

/// The resourceVersion of an object or a list in JSON.
pub(super) fn resource_version(json: &[u8]) -> Result<String> {
    #[derive(serde::Deserialize)]
    struct View {
        metadata: Metadata,
    }
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Metadata {
        resource_version: String,
    }
    Ok(serde_json::from_slice::<View>(json)?
        .metadata
        .resource_version)
}

pub(super) fn encode(object: &Value) -> Bytes {
    object.to_string().into()
}

/// Creates the objects of these numbers in a collection, several at a time.
pub(super) async fn create_many(
    access: &ApiClientConfig,
    path: &str,
    count: usize,
    object: impl Fn(usize) -> Bytes,
) -> Result<()> {
    let object = &object;
    let creators = (0..CREATORS).map(|first| async move {
        let mut connection = access.connect().await?;
        for n in (first..count).step_by(CREATORS) {
            connection.call("POST", path, object(n)).await?;
        }
        anyhow::Ok(())
    });
    try_join_all(creators).await.map(drop)
}

/// A definition with one version whose `spec` has this schema.
pub(super) fn custom_resource_definition(group: &str, kind: &str, spec: &Value) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{group}")},
        "spec": {
            "group": group, "scope": "Namespaced", "names": {"plural": plural, "kind": kind},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    })
}

fn role(name: &str, verbs: &[&str]) -> Value {
    let rule = json!({"apiGroups": ["", "example.com"], "resources": ["configmaps", "widgets"], "verbs": verbs});
    json!({"metadata": {"name": name}, "rules": [rule]})
}

/// Binds the ClusterRole of this name to the service account of the same name in
/// [`WRITE_NAMESPACE`].
fn binding(name: &str) -> Value {
    json!({
        "metadata": {"name": name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name},
        "subjects": [{"kind": "ServiceAccount", "namespace": WRITE_NAMESPACE, "name": name}],
    })
}

/// Creates the namespaces, the definition of [`WIDGETS`] and the objects that are read. Returns the
/// access of a service account.
pub(super) async fn create_fixtures(
    admin: &ApiClientConfig,
    read_objects: usize,
) -> Result<ApiClientConfig> {
    let mut connection = admin.connect().await?;
    let mut create =
        async |path: &str, object: Value| connection.call("POST", path, encode(&object)).await;
    let named = |name: &str| json!({"metadata": {"name": name}});
    let text = json!({"type": "string"});
    let spec = json!({"type": "object", "properties": {"after": text, "payload": text}});
    create(
        CRDS_PATH,
        custom_resource_definition("example.com", WIDGETS.kind, &spec),
    )
    .await?;
    create(&format!("{RBAC}/clusterroles"), role("default", &["*"])).await?;
    for namespace in [READ_NAMESPACE, WRITE_NAMESPACE] {
        create("/api/v1/namespaces", named(namespace)).await?;
        create(
            &format!("{RBAC}/namespaces/{namespace}/rolebindings"),
            binding("default"),
        )
        .await?;
    }
    let accounts = format!("/api/v1/namespaces/{WRITE_NAMESPACE}/serviceaccounts");
    create(&accounts, named("default")).await?;
    let request =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let answer: Value =
        serde_json::from_slice(&create(&format!("{accounts}/default/token"), request).await?)?;
    let account = admin.with_token(
        answer["status"]["token"]
            .as_str()
            .context("the answer has a token")?,
    )?;
    for collection in [CONFIG_MAPS, WIDGETS] {
        let path = collection.path(READ_NAMESPACE);
        wait_until_served(&account, &path).await?;
        create_many(admin, &path, read_objects, |n| collection.object(n, "")).await?;
    }
    Ok(account)
}

/// Creates 1,000 ClusterRoles, each with a ClusterRoleBinding and a RoleBinding in
/// [`READ_NAMESPACE`] for another service account.
pub(super) async fn create_roles(admin: &ApiClientConfig) -> Result<()> {
    let name = |n: usize| format!("bench-{n}");
    create_many(admin, &format!("{RBAC}/clusterroles"), ROLES, |n| {
        encode(&role(&name(n), &["get", "list"]))
    })
    .await?;
    for path in [
        format!("{RBAC}/clusterrolebindings"),
        format!("{RBAC}/namespaces/{READ_NAMESPACE}/rolebindings"),
    ] {
        create_many(admin, &path, ROLES, |n| encode(&binding(&name(n)))).await?;
    }
    Ok(())
}
