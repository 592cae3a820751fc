//! The CSR approving controller: approves the CertificateSigningRequests of nodes. A client
//! certificate is approved if the requester has the permission, a serving certificate if the names
//! and addresses are the node's own ([`serving`]). All other requests are left to administrators.
//!
//! By upstream's rules, a bootstrap token can also request the certificate of an existing node.
//! Here, such a request is denied until an administrator deletes the Node. Otherwise a token would
//! give access to the Secrets of the pods of any unreachable node.

pub mod serving;

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use kontiki_api::catalogue::known;
use kontiki_api::certificates_v1::RequestConditionType;
use kontiki_api::core_v1::{ConditionStatus, NodeConditionType};
use kontiki_api::model;
use kontiki_api::well_known::NODE_USER_PREFIX;
use kontiki_base::Clock;
use kontiki_model::authorization_v1::SubjectAccessReview;
use kontiki_pki::ca::SubjectAltNames;
use kontiki_pki::csr::Pkcs10Request;
use kontiki_reconcile::{
    Action, CallError, EventRecorder, Informer, InformerEvent, ObjectRef, Reconciler,
};

use crate::cached_client::CachedClient;
use crate::certificates::signers::Signer;
use crate::context::{ControllerContext, queue_of_names};
use crate::views::{CertificateSigningRequest, CsrState, EndpointSlice, NodeView};
use serving::ServingDecision;

const WORKERS: usize = 1;

/// Returns the names and addresses of all members of the store, stopped ones included; `None` while
/// they are not known.
pub type FindMasters = Arc<dyn Fn() -> BoxFuture<'static, Option<SubjectAltNames>> + Send + Sync>;

struct CsrApprovingController {
    requests: CachedClient<CertificateSigningRequest>,
    nodes: Informer<NodeView>,
    slices: Informer<EndpointSlice>,
    find_masters: Option<FindMasters>,
    recorder: EventRecorder,
    clock: Arc<dyn Clock>,
    reserved_names: SubjectAltNames,
}

/// Starts the controller. `reserved_names` are the names and addresses of the API server; nodes get
/// no serving certificates for them.
pub fn start(
    context: &ControllerContext,
    reserved_names: SubjectAltNames,
    find_masters: Option<FindMasters>,
) {
    let requests = context.cached_client::<CertificateSigningRequest>(
        known::certificatesigningrequests(),
        "csrapproving",
    );
    let nodes = context.informer::<NodeView>(known::nodes());
    let queue = queue_of_names(&requests);
    let (q, r) = (queue.clone(), requests.clone());
    // A kubelet requests its serving certificate before it reports the addresses of its node.
    nodes.add_event_handler(move |e| {
        let has_addresses_changed = match e {
            InformerEvent::Added(_) => true,
            InformerEvent::Updated { old, new } => old.status.addresses != new.status.addresses,
            InformerEvent::Deleted(_) => false,
        };
        // Another node may have got the former address of this one, as by DHCP.
        let has_freed_addresses = match e {
            InformerEvent::Added(_) => false,
            InformerEvent::Updated { old, .. } => {
                has_addresses_changed && !old.status.addresses.is_empty()
            }
            InformerEvent::Deleted(_) => true,
        };
        if has_addresses_changed || has_freed_addresses {
            let user = format!("{NODE_USER_PREFIX}{}", e.object().metadata.name);
            let waiting = |c: &&Arc<CertificateSigningRequest>| {
                (has_freed_addresses || c.spec.username == user) && c.state() == CsrState::Pending
            };
            for csr in r.list().iter().filter(waiting) {
                q.add(csr.metadata.name.clone());
            }
        }
    });
    let controller = CsrApprovingController {
        requests,
        nodes,
        slices: context.informer::<EndpointSlice>(known::endpointslices()),
        find_masters,
        recorder: context.recorder("csrapproving"),
        clock: context.clock.clone(),
        reserved_names,
    };
    context.run(&queue, WORKERS, controller);
}

/// A permission that allows automatic approval: a subresource of `certificatesigningrequests` that
/// the requester may create.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ApprovalPermission {
    /// A node may renew its own client certificate.
    SelfNodeClient,
    /// The requester may get the client certificate of any node.
    NodeClient,
}

impl ApprovalPermission {
    fn subresource(self) -> &'static str {
        match self {
            ApprovalPermission::SelfNodeClient => "selfnodeclient",
            ApprovalPermission::NodeClient => "nodeclient",
        }
    }

    fn message(self) -> &'static str {
        match self {
            ApprovalPermission::SelfNodeClient => {
                "Auto approving self kubelet client certificate after SubjectAccessReview."
            }
            ApprovalPermission::NodeClient => {
                "Auto approving kubelet client certificate after SubjectAccessReview."
            }
        }
    }
}

/// Returns the permissions of which any one suffices for this request; empty if it is not for the
/// client certificate of a node.
fn sufficient_permissions(
    csr: &CertificateSigningRequest,
    request: &Pkcs10Request,
) -> Vec<ApprovalPermission> {
    let signer = Signer::from_name(&csr.spec.signer_name);
    let is_kubelet_client =
        |s: Signer| s == Signer::ApiServerClientKubelet && s.validate_request(csr, request).is_ok();
    if !signer.is_some_and(is_kubelet_client) {
        return Vec::new();
    }
    let self_renewal =
        (csr.spec.username == request.common_name).then_some(ApprovalPermission::SelfNodeClient);
    self_renewal
        .into_iter()
        .chain([ApprovalPermission::NodeClient])
        .collect()
}

/// A cloud instance gets the certificate of one node only.
fn refusal_of_instance(user: &str, node: &str) -> Option<String> {
    let instance = user.strip_prefix(kontiki_pki::bootstrap::INSTANCE_USER_PREFIX)?;
    (instance != node).then(|| {
        format!("instance {instance} can join only under its own name: remove --node-name")
    })
}

/// An instance group repairs an instance by creating it again, with the same name and an empty
/// disk.
fn is_recreated(user: &str, node: &NodeView) -> bool {
    let instance = user.strip_prefix(kontiki_pki::bootstrap::INSTANCE_USER_PREFIX);
    let is_silent = node
        .condition(NodeConditionType::Ready)
        .is_some_and(|c| c.status == ConditionStatus::Unknown);
    is_silent && instance.is_some_and(|name| node.spec.provider_id.ends_with(&format!("/{name}")))
}

impl CsrApprovingController {
    async fn approve_client_certificate(
        &self,
        masters: &SubjectAltNames,
        csr: &CertificateSigningRequest,
        request: &Pkcs10Request,
        permissions: &[ApprovalPermission],
    ) -> Result<Action, CallError> {
        for permission in permissions {
            if !self.is_allowed(csr, *permission).await? {
                continue;
            }
            let name = node_name(&request.common_name);
            if let Some(why) = refusal_of_instance(&csr.spec.username, name) {
                return self
                    .write_condition(csr, RequestConditionType::Denied, "OtherInstance", &why)
                    .await;
            }
            let existing = self.nodes.get("", name);
            let is_taken = existing.is_some_and(|node| !is_recreated(&csr.spec.username, &node))
                || masters.dns_names.iter().any(|n| n == name);
            if is_taken && csr.spec.username != request.common_name {
                let why = format!(
                    "node {name} already exists: choose another --node-name. If this machine replaces it, an administrator runs `kubectl delete node {name}` first"
                );
                return self
                    .write_condition(csr, RequestConditionType::Denied, "NodeExists", &why)
                    .await;
            }
            return self
                .write_condition(
                    csr,
                    RequestConditionType::Approved,
                    "AutoApproved",
                    permission.message(),
                )
                .await;
        }
        Ok(Action::AwaitChange)
    }

    async fn approve_serving_certificate(
        &self,
        mut reserved: SubjectAltNames,
        csr: &CertificateSigningRequest,
        request: &Pkcs10Request,
    ) -> Result<Action, CallError> {
        let name = node_name(&request.common_name);
        reserved
            .dns_names
            .extend_from_slice(&self.reserved_names.dns_names);
        reserved
            .addresses
            .extend_from_slice(&self.reserved_names.addresses);
        let masters = self.slices.get("default", "kubernetes");
        let decision = serving::decide(
            csr,
            request,
            self.nodes.get("", name).as_deref(),
            &self.nodes.list(),
            masters.as_deref(),
            &reserved,
        );
        match decision {
            ServingDecision::Approve => {
                let why = "Auto approving kubelet serving certificate for the node's own names and addresses.";
                self.write_condition(csr, RequestConditionType::Approved, "AutoApproved", why)
                    .await
            }
            ServingDecision::AwaitAddresses => Ok(Action::AwaitChange),
            ServingDecision::LeavePending(why) => {
                let object_ref = ObjectRef::new(known::certificatesigningrequests(), &csr.metadata);
                let text = format!("{why}; use `kubectl certificate approve` to approve it anyway");
                self.recorder.warning(object_ref, "NotAutoApproved", text);
                Ok(Action::AwaitChange)
            }
        }
    }

    /// Checks with the API server whether the requester has a permission.
    async fn is_allowed(
        &self,
        csr: &CertificateSigningRequest,
        permission: ApprovalPermission,
    ) -> Result<bool, CallError> {
        let requester = &csr.spec;
        let spec = model!(authorization_v1::SubjectAccessReviewSpec, {
            "user": requester.username, "uid": requester.uid, "groups": requester.groups,
            "resourceAttributes": {
                "group": "certificates.k8s.io", "resource": "certificatesigningrequests",
                "subresource": permission.subresource(), "verb": "create",
            },
            "extra"?: Some(&requester.extra).filter(|extra| extra.is_object()),
        });
        let r = known::subjectaccessreviews();
        let review = model!(authorization_v1::SubjectAccessReview, {
            "apiVersion": r.api_version(), "kind": r.kind, "spec": spec,
        });
        let response = self.requests.client.create(r, "", &review).await?;
        Ok(SubjectAccessReview::of(&response).status().allowed().get())
    }

    async fn write_condition(
        &self,
        csr: &CertificateSigningRequest,
        kind: RequestConditionType,
        reason: &str,
        message: &str,
    ) -> Result<Action, CallError> {
        let status = csr.status_with_condition(kind, reason, message, self.clock.now());
        let patch = model!(certificates_v1::CertificateSigningRequest, {"status": status});
        self.requests
            .patch_subresource(csr, "approval", patch)
            .await?;
        Ok(Action::AwaitChange)
    }
}

#[async_trait]
impl Reconciler<String> for CsrApprovingController {
    fn name(&self) -> &'static str {
        "csrapproving"
    }

    async fn reconcile(&self, key: &String) -> Result<Action, CallError> {
        tokio::join!(
            self.requests.wait_for_sync(),
            self.nodes.wait_for_sync(),
            self.slices.wait_for_sync()
        );
        let csr = self.requests.get("", key);
        let Some(csr) = csr.filter(|c| c.state() == CsrState::Pending) else {
            return Ok(Action::AwaitChange);
        };
        let Some(request) = csr.parse_request() else {
            return Ok(Action::AwaitChange);
        };
        let masters = match &self.find_masters {
            Some(find) => find().await,
            None => Some(SubjectAltNames::default()),
        };
        let masters = masters.ok_or_else(|| CallError::Unavailable {
            reason: "the masters are not known".into(),
            maybe_executed: false,
        })?;
        if Signer::from_name(&csr.spec.signer_name) == Some(Signer::KubeletServing) {
            return self
                .approve_serving_certificate(masters, &csr, &request)
                .await;
        }
        let permissions = sufficient_permissions(&csr, &request);
        self.approve_client_certificate(&masters, &csr, &request, &permissions)
            .await
    }
}

/// The name of the node with this user name. The prefix is removed only once, so that no other user
/// name stands for the same node.
fn node_name(user: &str) -> &str {
    user.strip_prefix(NODE_USER_PREFIX).unwrap_or(user)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_api::Resource;
    use kontiki_base::{SystemClock, Tasks};
    use kontiki_json::{Value, json};
    use kontiki_pki::CertificateProfile;
    use kontiki_reconcile::fake::FakeApi;
    use kontiki_reconcile::{
        Api, ListPage, ListParams, Request, SharedInformerFactory, WatchParams, WatchStream,
    };

    use super::*;
    use crate::views::csr::tests::csr;

    #[test]
    fn a_repeated_prefix_does_not_name_another_node() {
        assert_eq!(node_name("system:node:n1"), "n1");
        assert_ne!(node_name("system:node:system:node:n1"), "n1");
    }

    fn permissions_for_request(signer: &str, user: &str, group: &str) -> Vec<ApprovalPermission> {
        let profile = CertificateProfile::client("system:node:n1", group);
        let csr = csr(
            signer,
            user,
            &profile,
            &["digital signature", "client auth"],
        );
        sufficient_permissions(&csr, &csr.parse_request().expect("a request"))
    }

    #[test]
    fn nodes_renew_their_own_certificate_and_other_users_need_a_permission() {
        use ApprovalPermission::{NodeClient, SelfNodeClient};
        let signer = "kube-apiserver-client-kubelet";
        assert_eq!(
            permissions_for_request(signer, "system:node:n1", "system:nodes"),
            [SelfNodeClient, NodeClient]
        );
        assert_eq!(
            permissions_for_request(signer, "system:bootstrap:abcdef", "system:nodes"),
            [NodeClient]
        );
        // Subjects that are not nodes are not approved automatically.
        assert_eq!(
            permissions_for_request(signer, "system:node:n1", "system:masters"),
            []
        );
        let signer = "kube-apiserver-client";
        assert_eq!(
            permissions_for_request(signer, "system:node:n1", "system:nodes"),
            []
        );
    }

    #[test]
    fn an_instance_gets_no_certificate_of_another_node() {
        assert_eq!(
            refusal_of_instance("system:bootstrap:instance:i-1", "i-1"),
            None
        );
        assert!(refusal_of_instance("system:bootstrap:instance:i-1", "i-2").is_some());
        assert_eq!(refusal_of_instance("system:bootstrap:abcdef", "i-2"), None);
    }

    #[test]
    fn only_its_own_instance_takes_over_a_silent_node() {
        for (user, status, want) in [
            ("instance:w", "Unknown", true),
            ("instance:w", "True", false),
            ("instance:v", "Unknown", false),
            ("w", "Unknown", false),
        ] {
            let node = json!({"spec": {"providerID": "gce://p/z/w"}, "status": {"conditions": [{"type": "Ready", "status": status}]}});
            let node = kontiki_json::from_value(node).expect("a Node");
            assert_eq!(
                is_recreated(&format!("system:bootstrap:{user}"), &node),
                want,
                "{user} {status}"
            );
        }
    }

    /// An API in which everyone has every permission.
    struct PermissiveApi(FakeApi);

    #[async_trait]
    impl Api for PermissiveApi {
        async fn call(&self, request: Request) -> Result<Bytes, CallError> {
            if request.resource.plural == "subjectaccessreviews" {
                return Ok(Bytes::from_static(br#"{"status": {"allowed": true}}"#));
            }
            self.0.call(request).await
        }

        async fn list(
            &self,
            resource: &'static Resource,
            params: ListParams,
        ) -> Result<ListPage, CallError> {
            self.0.list(resource, params).await
        }

        async fn watch(
            &self,
            resource: &'static Resource,
            params: WatchParams,
        ) -> Result<WatchStream, CallError> {
            self.0.watch(resource, params).await
        }
    }

    #[tokio::test]
    async fn a_serving_certificate_is_approved_once_its_address_is_free() {
        let (api, tasks) = (FakeApi::default(), Tasks::default());
        let put_node = |name: &str, ip: &str| {
            let addresses = json!([{"type": "InternalIP", "address": ip}]);
            api.put(
                known::nodes(),
                json!({"metadata": {"name": name}, "status": {"addresses": addresses}}),
            );
        };
        put_node("a", "192.0.2.1");
        put_node("b", "192.0.2.1");
        let informers = api.informers(&tasks);
        let context =
            ControllerContext::new(&informers, api.api(), tasks.clone(), Arc::new(SystemClock));
        start(&context, SubjectAltNames::default(), None);
        let user = "system:node:a";
        let profile = CertificateProfile {
            organization: Some("system:nodes".to_owned()),
            ..CertificateProfile::server(user, &[], &[[192, 0, 2, 1].into()])
        };
        let usages = ["digital signature", "server auth"];
        let spec = csr("kubelet-serving", user, &profile, &usages).spec;
        let request = json!({
            "metadata": {"name": "a"},
            "spec": {"request": spec.request, "signerName": spec.signer_name, "usages": usages, "username": user, "groups": ["system:nodes"]},
        });
        let r = known::certificatesigningrequests();
        api.put(r, request);
        let exist = |all: &[Value]| !all.is_empty();
        api.wait_for(known::events(), "report the conflict", exist)
            .await;
        put_node("b", "192.0.2.2");
        let is_approved = |all: &[Value]| all[0].to_string().contains("AutoApproved");
        api.wait_for(r, "are approved", is_approved).await;
        tasks.stop().await;
    }

    #[tokio::test]
    async fn the_controller_approves_an_instance_only_for_its_own_node() {
        let (api, tasks) = (FakeApi::default(), Tasks::default());
        let silent = json!({
            "metadata": {"name": "w"}, "spec": {"providerID": "gce://p/z/w"},
            "status": {"conditions": [{"type": "Ready", "status": "Unknown"}]},
        });
        api.put(known::nodes(), silent);
        let informers = SharedInformerFactory::new(api.api(), tasks.clone());
        let permissive = Arc::new(PermissiveApi(api.clone()));
        let context =
            ControllerContext::new(&informers, permissive, tasks.clone(), Arc::new(SystemClock));
        start(&context, SubjectAltNames::default(), None);
        let r = known::certificatesigningrequests();
        for (user, node, want) in [
            ("instance:v", "x", ["Denied", "OtherInstance"]),
            ("instance:w", "w", ["Approved", "AutoApproved"]),
            ("abcdef", "w", ["Denied", "NodeExists"]),
        ] {
            let (name, user) = (user.replace(':', "-"), format!("system:bootstrap:{user}"));
            let node_user = format!("{NODE_USER_PREFIX}{node}");
            let profile = CertificateProfile::client(node_user.as_str(), "system:nodes");
            let usages = ["digital signature", "client auth"];
            let spec = csr("kube-apiserver-client-kubelet", &user, &profile, &usages).spec;
            let request = json!({
                "metadata": {"name": name},
                "spec": {"request": spec.request, "signerName": spec.signer_name, "usages": usages, "username": user},
            });
            api.put(r, request);
            let are_decided = |all: &[Value]| all.iter().all(|csr| csr["status"].is_object());
            api.wait_for(r, "are decided", are_decided).await;
            let decided = api.object(r, "", &name).expect("it exists");
            let condition = &decided["status"]["conditions"][0];
            assert_eq!(condition["type"], want[0], "{user}");
            assert_eq!(condition["reason"], want[1], "{user}");
        }
        tasks.stop().await;
    }
}
