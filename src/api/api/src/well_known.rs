//! The keys of annotations and labels, and the class names, that several crates use. Each is
//! defined only here.

/// The group of kubelets.
pub const NODES_GROUP: &str = "system:nodes";

/// A kubelet's user name is this and the name of its node.
pub const NODE_USER_PREFIX: &str = "system:node:";

/// The namespace of the Leases that are the heartbeats of nodes.
pub const NODE_LEASE_NAMESPACE: &str = "kube-node-lease";

/// The annotation of a `LoadBalancer` Service with the name of the node that announces its address.
pub const ANNOUNCED_BY_ANNOTATION: &str = "kontiki.dev/announced-by";

/// The `loadBalancerClass` of the built-in load balancer, which also manages Services without a
/// class.
pub const LOAD_BALANCER_CLASS: &str = "kontiki.dev/load-balancer";

/// The label of a Node that must not receive traffic from outside the cluster.
pub const EXCLUDE_FROM_LOAD_BALANCERS: &str =
    "node.kubernetes.io/exclude-from-external-load-balancers";

/// The label of a Node with its host name.
pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

/// The label that names the controller of an Endpoints object.
pub const ENDPOINTS_MANAGED_BY_LABEL: &str = "endpoints.kubernetes.io/managed-by";

/// The label of a Node or a PersistentVolume with its zone.
pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// The annotation that marks a pod as the mirror of a static pod.
pub const MIRROR_POD_ANNOTATION: &str = "kubernetes.io/config.mirror";

/// The annotation of a pod with an integer; a ReplicaSet deletes pods with lower values first.
pub const POD_DELETION_COST_ANNOTATION: &str = "controller.kubernetes.io/pod-deletion-cost";

/// The prefix of the deprecated pod annotations with AppArmor profiles. A container's name follows.
pub const APP_ARMOR_ANNOTATION_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";

/// The prefix of the deprecated pod annotations with seccomp profiles. A container's name follows.
pub const CONTAINER_SECCOMP_ANNOTATION_PREFIX: &str =
    "container.seccomp.security.alpha.kubernetes.io/";

/// The deprecated annotation with the seccomp profile of a pod.
pub const POD_SECCOMP_ANNOTATION: &str = "seccomp.security.alpha.kubernetes.io/pod";

/// The label of an EndpointSlice with the name of its Service.
pub const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// The label that marks the Endpoints and EndpointSlices of a headless Service.
pub const HEADLESS_SERVICE_LABEL: &str = "service.kubernetes.io/headless";

/// The deprecated annotation with the class of an Ingress.
pub const INGRESS_CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// The annotation that is `true` on the default IngressClass.
pub const DEFAULT_INGRESS_CLASS_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";

/// The name of the IngressClass that clusters have from the start.
pub const INGRESS_CLASS_NAME: &str = "kontiki";

/// The warning for an Ingress that names a class without an IngressClass, in a cluster with or
/// without the built-in gateway.
pub fn missing_class_warning(class: &str, has_gateway: bool) -> String {
    let mut warning = format!(
        "there is no IngressClass {class:?}, so no controller serves this Ingress. Install its controller"
    );
    if has_gateway {
        warning += &format!(
            ", use the class {INGRESS_CLASS_NAME:?}, or create the IngressClass with the controller {GATEWAY_CONTROLLER_NAME}"
        );
    }
    warning
}

/// The controller name in the IngressClasses and GatewayClasses of the built-in gateway.
pub const GATEWAY_CONTROLLER_NAME: &str = "kontiki.dev/gateway";
/// The label, without a value, of the Service that gives a Gateway of the built-in gateway its own
/// address, and of its EndpointSlices.
pub const GATEWAY_SERVICE_LABEL: &str = "kontiki.dev/gateway-service";

/// The deprecated form of `spec.storageClassName` of claims and volumes, which takes precedence
/// over the field.
pub const STORAGE_CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// The limit for the keys and values of all annotations of an object.
pub const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;

/// The annotation that is `true` on the default StorageClass.
pub const DEFAULT_STORAGE_CLASS_ANNOTATION: &str = "storageclass.kubernetes.io/is-default-class";

/// Either of these is `true` on a default StorageClass. Some charts still set only the second.
pub const DEFAULT_STORAGE_CLASS_ANNOTATIONS: [&str; 2] = [
    DEFAULT_STORAGE_CLASS_ANNOTATION,
    "storageclass.beta.kubernetes.io/is-default-class",
];

/// The provisioner of a StorageClass whose volumes are not provisioned dynamically.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// The prefix of the implicit extended resource of a DeviceClass. The name of the class follows.
pub const DEVICE_CLASS_RESOURCE_PREFIX: &str = "deviceclass.resource.kubernetes.io/";

/// The annotation that marks a ResourceClaim which the scheduler has created for a pod's extended
/// resources.
pub const EXTENDED_RESOURCE_CLAIM_ANNOTATION: &str =
    "resource.kubernetes.io/extended-resource-claim";

/// The annotation of a token Secret with the name of its ServiceAccount.
pub const SERVICE_ACCOUNT_NAME_ANNOTATION: &str = "kubernetes.io/service-account.name";

/// The label of a token Secret with the date on which the token was last used.
pub const LEGACY_TOKEN_LAST_USED_LABEL: &str = "kubernetes.io/legacy-token-last-used";

/// The label of a token Secret with the date on which the token was invalidated for lack of use.
pub const LEGACY_TOKEN_INVALID_SINCE_LABEL: &str = "kubernetes.io/legacy-token-invalid-since";

/// The key in a user's `extra` with the name of the node that a ServiceAccount token is bound to.
pub const NODE_NAME_USER_EXTRA: &str = "authentication.kubernetes.io/node-name";

/// On an IngressClass or a GatewayClass of the built-in gateway: only Nodes with the label
/// [`NODE_ROLE_LABEL_PREFIX`] and this value serve the class, and can read its keys.
pub const GATEWAY_NODE_ROLE_ANNOTATION: &str = "kontiki.dev/node-role";

/// The prefix of the labels that give Nodes their roles. A node cannot set them itself.
pub const NODE_ROLE_LABEL_PREFIX: &str = "node-role.kubernetes.io/";

/// Set by `kontiki leave` on its own Node, which a controller then deletes.
pub const NODE_LEFT_ANNOTATION: &str = "kontiki.dev/left";
