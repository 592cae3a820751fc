//! Creates the bootstrap objects: system namespaces, the Service `kubernetes`, default roles, flow
//! control and priority classes.
//!
//! Independent objects are created concurrently, so that the store commits them in few log entries.

mod apiservices;
// The ConfigMap `extension-apiserver-authentication`, with which extension API servers authenticate
// users and this server.
mod extension_authentication;

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::try_join_all;
use kontiki_api::object::name;
use kontiki_api::{ApiError, Reason};
use kontiki_auth::authorizer::rbac::reconcile::{self, ReconcileAction};
use kontiki_auth::authorizer::rbac::{GROUP as RBAC, bootstrap_policy};
use kontiki_flowcontrol::defaults;
use kontiki_json::{Value, json};
use kontiki_model::networking_v1::ServiceCIDR;
use kontiki_pki::bootstrap::{CLUSTER_INFO_KUBECONFIG, CLUSTER_INFO_NAME, CLUSTER_INFO_NAMESPACE};
use kontiki_pki::kubeconfig;

use crate::config::ApiServerConfig;
use crate::engine::options::{DeleteOptions, WriteOptions};
use crate::engine::patches::Patch;
use crate::engine::{Engine, RequestContext, TargetObject, WritablePart};
use crate::kinds::api_services::METRICS_GROUP;
use crate::kinds::kind::Kind;
use crate::server::discovery::Discovery;
use crate::storage::cache::Entry;
use crate::storage::masters;
use kontiki_api::user::{CLUSTER_ADMINS, UserInfo};

/// The field manager of most objects.
const FIELD_MANAGER: &str = "kube-apiserver";
/// The field manager of FlowSchemas and PriorityLevelConfigurations.
const FLOW_CONTROL_MANAGER: &str = "api-priority-and-fairness-config-producer-v1";
/// The field manager of the status of the ServiceCIDR.
const SERVICE_CIDR_MANAGER: &str = "kubernetes-service-cidr-controller";
const NETWORKING: &str = "networking.k8s.io";
const NAMESPACES: [&str; 4] = ["default", "kube-node-lease", "kube-public", "kube-system"];

/// An object to be created.
struct BootstrapObject {
    group: &'static str,
    plural: &'static str,
    namespace: &'static str,
    object: Value,
}

/// Creates missing objects, and updates the default roles and bindings.
///
/// # Errors
/// The store is unavailable; the caller has to try again.
pub(crate) async fn run(
    engine: &Engine,
    discovery: &Discovery,
    config: &ApiServerConfig,
    port: u16,
) -> Result<(), ApiError> {
    // The error can be dropped: the periodic calls of `ensure_essential_objects` get the same one,
    // and report it.
    drop(ensure_essential_objects(engine, config, port).await?);
    let policy = bootstrap_policy::objects(engine.kinds().version()).into_iter();
    let mut objects: Vec<BootstrapObject> = policy
        .map(|o| BootstrapObject {
            group: RBAC,
            plural: o.plural,
            namespace: o.namespace,
            object: o.object,
        })
        .collect();
    objects.extend([metrics_reader_role(), cluster_admins_binding()]);
    objects.extend(defaults::objects().map(|o| BootstrapObject {
        group: defaults::GROUP,
        plural: o.plural,
        namespace: "",
        object: o.object,
    }));
    objects.extend(apiservices::objects(discovery));
    objects.extend(priority_classes());
    objects.push(extension_authentication::config_map(config));
    // The ConfigMap with the date since which the use of legacy tokens in Secrets is tracked.
    objects.push(BootstrapObject {
        group: "",
        plural: "configmaps",
        namespace: "kube-system",
        object: json!({
            "metadata": {"name": "kube-apiserver-legacy-service-account-token-tracking"},
            "data": {"since": engine.now().strftime("%Y-%m-%d").to_string()},
        }),
    });
    objects.push(cluster_info(config, port));
    ensure_all(engine, objects).await?;
    extension_authentication::update(engine, config).await?;
    // Endpoints may not have loopback addresses.
    if !config.advertise_address.is_loopback() && !config.advertise_address.is_unspecified() {
        ensure_kubernetes_endpoints(engine, SocketAddr::new(config.advertise_address, port))
            .await?;
    }
    Ok(())
}

/// Recreates the essential objects if they were deleted. Returns the validation error of the
/// Service `kubernetes` if another Service has its cluster IP.
///
/// # Errors
/// The store is unavailable.
pub(crate) async fn ensure_essential_objects(
    engine: &Engine,
    config: &ApiServerConfig,
    port: u16,
) -> Result<Option<ApiError>, ApiError> {
    // The ServiceCIDR comes first, because Services get their addresses from it.
    let cidrs: Vec<Value> = config.service_cidr.into_iter().map(|r| json!(r)).collect();
    let cidr = json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": cidrs}});
    let mut prerequisites = vec![BootstrapObject {
        group: NETWORKING,
        plural: "servicecidrs",
        namespace: "",
        object: cidr,
    }];
    prerequisites.extend(NAMESPACES.map(|name| BootstrapObject {
        group: "",
        plural: "namespaces",
        namespace: "",
        object: json!({"metadata": {"name": name}}),
    }));
    ensure_all(engine, prerequisites).await?;
    add_secondary_service_cidr(engine, cidrs).await?;
    set_service_cidr_ready(engine).await?;
    match ensure(engine, kubernetes_service(config, port)).await {
        // Not fatal: the API must stay available so that the other Service can be deleted.
        Err(e) if e.reason() == Reason::Invalid => Ok(Some(e)),
        result => result.map(|()| None),
    }
}

/// The Service `default/kubernetes`.
fn kubernetes_service(config: &ApiServerConfig, port: u16) -> BootstrapObject {
    let address = config.kubernetes_service_ip();
    BootstrapObject {
        group: "",
        plural: "services",
        namespace: "default",
        object: json!({
            "metadata": {"name": "kubernetes", "labels": {"component": "apiserver", "provider": "kubernetes"}},
            "spec": {
                "type": "ClusterIP", "clusterIP": address.to_string(),
                "ipFamilyPolicy": "SingleStack", "sessionAffinity": "None", "internalTrafficPolicy": "Cluster",
                "ports": [{"name": "https", "port": 443, "protocol": "TCP", "targetPort": port}],
            },
        }),
    }
}

/// The ConfigMap `cluster-info` for machines that join. A controller signs it for each bootstrap
/// token.
fn cluster_info(config: &ApiServerConfig, port: u16) -> BootstrapObject {
    let server = format!(
        "https://{}",
        SocketAddr::new(config.advertise_address, port)
    );
    let kubeconfig = kubeconfig::without_user(&server, &config.client_ca_pem);
    BootstrapObject {
        group: "",
        plural: "configmaps",
        namespace: CLUSTER_INFO_NAMESPACE,
        object: json!({
            "metadata": {"name": CLUSTER_INFO_NAME},
            "data": {CLUSTER_INFO_KUBECONFIG: kubeconfig},
        }),
    }
}

/// The role of metrics-server for users who read metrics, which the roles `view`, `edit` and
/// `admin` include.
fn metrics_reader_role() -> BootstrapObject {
    let aggregate_to = |role| format!("rbac.authorization.k8s.io/aggregate-to-{role}");
    BootstrapObject {
        group: RBAC,
        plural: "clusterroles",
        namespace: "",
        object: json!({
            "metadata": {
                "name": "system:aggregated-metrics-reader",
                "labels": {aggregate_to("view"): "true", aggregate_to("edit"): "true", aggregate_to("admin"): "true"},
                "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"},
            },
            "rules": [{
                "apiGroups": [METRICS_GROUP], "resources": ["pods", "nodes"], "verbs": ["get", "list", "watch"],
            }],
        }),
    }
}

/// The binding that gives `admin.kubeconfig` its rights.
fn cluster_admins_binding() -> BootstrapObject {
    BootstrapObject {
        group: RBAC,
        plural: "clusterrolebindings",
        namespace: "",
        object: json!({
            "metadata": {
                "name": CLUSTER_ADMINS,
                "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"},
            },
            "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"apiGroup": RBAC, "kind": "Group", "name": CLUSTER_ADMINS}],
        }),
    }
}

/// The priority classes of system pods.
fn priority_classes() -> impl Iterator<Item = BootstrapObject> {
    [
        (
            "system-cluster-critical",
            2_000_000_000,
            "Used for system critical pods that must run in the cluster, but can be moved to another node if necessary.",
        ),
        (
            "system-node-critical",
            2_000_001_000,
            "Used for system critical pods that must not be moved from their current node.",
        ),
    ]
    .into_iter()
    .map(|(name, value, description)| BootstrapObject {
        group: "scheduling.k8s.io",
        plural: "priorityclasses",
        namespace: "",
        object: json!({
            "metadata": {"name": name},
            "value": value, "description": description, "preemptionPolicy": "PreemptLowerPriority",
        }),
    })
}

/// Appends the range of a second IP family to the default ServiceCIDR.
async fn add_secondary_service_cidr(engine: &Engine, cidrs: Vec<Value>) -> Result<(), ApiError> {
    let kind = engine.kinds().built_in_kind(NETWORKING, "servicecidrs");
    let Some(mut object) = kind.cache.get("", "kubernetes").map(|e| e.decode()) else {
        return Ok(());
    };
    if cidrs.len() < 2 || ServiceCIDR::of(&object).spec().cidrs().items() != &cidrs[..1] {
        return Ok(());
    }
    ServiceCIDR::of_mut(&mut object)
        .spec()
        .cidrs()
        .set_json(cidrs);
    let target = TargetObject {
        kind: &kind,
        namespace: "",
        name: "kubernetes",
    };
    let user = UserInfo::api_server();
    let call = server_request_context(&user, FIELD_MANAGER);
    match Box::pin(engine.update(target, WritablePart::Object, object, &call)).await {
        // It has changed since it was read. The next call tries again.
        Err(e) if e.reason() == Reason::Conflict => Ok(()),
        other => other.map(drop),
    }
}

/// Sets the condition `Ready` of the default ServiceCIDR.
async fn set_service_cidr_ready(engine: &Engine) -> Result<(), ApiError> {
    let kind = engine.kinds().built_in_kind(NETWORKING, "servicecidrs");
    let has_conditions = |e: &Entry| ServiceCIDR::of(&e.decode()).status().conditions().is_set();
    if kind
        .cache
        .get("", "kubernetes")
        .is_some_and(|e| has_conditions(&e))
    {
        return Ok(());
    }
    let ready = json!({
        "apiVersion": kind.resource.api_version(), "kind": kind.resource.kind,
        "metadata": {"name": "kubernetes"},
        "status": {"conditions": [{
            "type": "Ready", "status": "True", "message": "Kubernetes default Service CIDR is ready",
            "lastTransitionTime": kontiki_api::object::time_text(engine.now()),
        }]},
    });
    let target = TargetObject {
        kind: &kind,
        namespace: "",
        name: "kubernetes",
    };
    let user = UserInfo::api_server();
    let mut call = server_request_context(&user, SERVICE_CIDR_MANAGER);
    call.options.force = true;
    engine
        .patch(target, WritablePart::Status, &Patch::Apply(ready), &call)
        .await
        .map(drop)
}

async fn ensure_all(engine: &Engine, all: Vec<BootstrapObject>) -> Result<(), ApiError> {
    try_join_all(all.into_iter().map(|m| ensure(engine, m)))
        .await
        .map(drop)
}

/// The endpoints of the Service `kubernetes`: this master only. The leader reconciles them later.
async fn ensure_kubernetes_endpoints(engine: &Engine, address: SocketAddr) -> Result<(), ApiError> {
    let labels = json!({"endpointslice.kubernetes.io/skip-mirror": "true"});
    let endpoints = BootstrapObject {
        group: "",
        plural: "endpoints",
        namespace: "default",
        object: json!({"metadata": {"name": "kubernetes", "labels": labels}, "subsets": masters::endpoint_subsets(&[address])}),
    };
    let slice = BootstrapObject {
        group: "discovery.k8s.io",
        plural: "endpointslices",
        namespace: "default",
        object: masters::kubernetes_endpoint_slice(&[address]),
    };
    ensure_all(engine, vec![endpoints, slice]).await
}

fn server_request_context<'a>(user: &'a UserInfo, manager: &str) -> RequestContext<'a> {
    RequestContext::new(
        user,
        WriteOptions {
            field_manager: manager.into(),
            skips_webhooks: true,
            ..WriteOptions::default()
        },
    )
}

/// Updates an existing role or binding to the default policy.
async fn reconcile_rbac_object(
    engine: &Engine,
    kind: &Arc<Kind>,
    existing: &Entry,
    desired: Value,
) -> Result<(), ApiError> {
    let user = UserInfo::api_server();
    let call = server_request_context(&user, FIELD_MANAGER);
    let target = TargetObject {
        kind,
        namespace: &existing.namespace,
        name: &existing.name,
    };
    let result = match reconcile::plan(&existing.decode(), &desired) {
        ReconcileAction::None => return Ok(()),
        ReconcileAction::Update(new) => {
            Box::pin(engine.update(target, WritablePart::Object, new, &call)).await
        }
        ReconcileAction::Recreate => {
            let options = DeleteOptions::default();
            Box::pin(engine.delete(target, &options, &call)).await?;
            Box::pin(engine.create(kind, &existing.namespace, desired, &call)).await
        }
    };
    match result {
        // Another master is bootstrapping concurrently.
        Err(e) if matches!(e.reason(), Reason::Conflict | Reason::AlreadyExists) => Ok(()),
        other => other.map(drop),
    }
}

/// Creates the object unless it exists.
async fn ensure(engine: &Engine, desired: BootstrapObject) -> Result<(), ApiError> {
    let BootstrapObject {
        group,
        plural,
        namespace,
        mut object,
    } = desired;
    let kind = engine.kinds().built_in_kind(group, plural);
    object["apiVersion"] = kind.resource.api_version().into();
    object["kind"] = kind.resource.kind.into();
    kind.set_defaults(&mut object);
    match kind.cache.get(namespace, name(&object)) {
        Some(existing) if group == RBAC => {
            return reconcile_rbac_object(engine, &kind, &existing, object).await;
        }
        Some(_) => return Ok(()),
        None => {}
    }
    let manager = if group == defaults::GROUP {
        FLOW_CONTROL_MANAGER
    } else {
        FIELD_MANAGER
    };
    let user = UserInfo::api_server();
    let call = server_request_context(&user, manager);
    match Box::pin(engine.create(&kind, namespace, object, &call)).await {
        Err(e) if e.reason() != Reason::AlreadyExists => Err(e),
        _ => Ok(()),
    }
}
