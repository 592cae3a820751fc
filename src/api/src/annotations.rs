//! The annotations, labels and class names that several components use.

/// The annotation of a `LoadBalancer` Service with the name of the node that announces its address.
pub const ANNOUNCED_BY: &str = "kontiki.dev/announced-by";

/// The `loadBalancerClass` of the built-in load balancer, which also manages Services without a class.
pub const LOAD_BALANCER_CLASS: &str = "kontiki.dev/load-balancer";

/// The label of a Node that must not receive traffic from outside the cluster.
pub const EXCLUDE_FROM_LOAD_BALANCERS: &str =
    "node.kubernetes.io/exclude-from-external-load-balancers";
