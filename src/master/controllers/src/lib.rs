//! The controllers: each one watches a kind of object and drives the cluster towards the state that
//! these objects specify.
//!
//! Entry point: [`Controllers::start`]. There is one file for each controller, named as in
//! kube-controller-manager. Each has a `plan` without I/O that tests call with plain data, and a
//! thin executor. Controllers of workloads build on [`controller_utils`].
//!
//! Invariants: a controller patches only the fields that it owns, with uid and resourceVersion as
//! preconditions, so that it never overwrites a change that it has not seen. It reads its own
//! writes ([`kontiki_reconcile::Informer::cache_write_response`]). This crate depends on no
//! transport and no store.

#![cfg_attr(not(test), deny(clippy::disallowed_macros))]

// Reads objects from an informer, and writes them with preconditions.
mod cached_client;
pub mod context;
mod controller_utils;
// Derives resources from CustomResourceDefinitions, for controllers that handle every resource.
mod custom_resources;
#[cfg(test)]
// Checks the table of watched and written resources in `docs/reference/controllers.md`.
mod documentation;
// The resources that the garbage collector and the quota controller watch.
mod monitored_resources;
pub mod views;
// Helpers that build patches and classify the errors of writes.
#[cfg(test)]
mod tests;
mod writes;

/// The controllers of `admissionregistration.k8s.io`.
pub mod admissionregistration {
    pub mod validatingadmissionpolicystatus;
}

/// The controllers of `apps`.
pub mod apps {
    pub mod daemonset;
    pub mod deployment;
    pub mod drain_surge;
    pub mod reload;
    pub mod replicaset;
    pub mod statefulset;
}

/// The controllers of `autoscaling`.
pub mod autoscaling {
    pub mod horizontalpodautoscaler;
}

/// The controllers of `batch`.
pub mod batch {
    pub mod cronjob;
    pub mod job;
    pub mod ttl_after_finished;
}

/// The controllers of `certificates.k8s.io`.
pub mod certificates {
    pub mod csrapproving;
    pub mod csrcleaner;
    pub mod csrsigning;
    pub mod podcertificaterequest_cleaner;
    pub mod signers;
    pub mod trust_bundle_publisher;
}

/// The controllers of the core API group, and the garbage collector.
pub mod core {
    pub mod bootstrap_signer;
    pub mod cloud_node_lifecycle;
    pub mod endpoints;
    pub mod garbage_collector;
    pub mod left_nodes;
    pub mod legacy_token_cleaner;
    pub mod namespace;
    pub mod node_fencing;
    pub mod node_ipam;
    pub mod node_lifecycle;
    pub mod pod_garbage_collector;
    pub mod replicationcontroller;
    pub mod resourcequota;
    pub mod root_ca;
    pub mod service_lb;
    pub mod serviceaccount;
    pub mod serviceaccount_token;
    pub mod taint_eviction;
    pub mod token_cleaner;
    pub mod ttl;
}

/// The controllers of `discovery.k8s.io`.
pub mod discovery {
    pub(crate) mod endpoint_utils;
    pub mod endpointslice;
    pub mod endpointslicemirroring;
    pub(crate) mod last_results;
    pub(crate) mod managed_endpointslices;
    pub mod silent_nodes;
}

/// The controllers of `networking.k8s.io`.
pub mod networking {
    pub mod ipaddresses;
    pub mod servicecidrs;
}

/// The controllers of `node.k8s.io`.
pub mod node {
    pub mod runtimeclass;
}

/// The controllers of `policy`.
pub mod policy {
    pub mod disruption;
}

/// The controllers of `rbac.authorization.k8s.io`.
pub mod rbac {
    pub mod clusterrole_aggregation;
}

/// The controllers of `resource.k8s.io`.
pub mod resource {
    pub mod device_taint_eviction;
    pub mod resourceclaim;
}

/// The controllers of volumes: `storage.k8s.io`, snapshots, PersistentVolumes and their claims.
pub mod storage {
    pub mod attach_detach;
    pub mod ephemeral_volume;
    pub mod local_volume;
    pub(crate) mod local_volume_loss;
    pub(crate) mod local_volume_requests;
    pub mod local_volume_snapshot;
    pub mod persistentvolume_binder;
    pub mod persistentvolume_expander;
    pub(crate) mod unused_claims;
    pub mod volume_protection;
    pub mod volumeattributesclass_protection;
}

/// The controllers of `storagemigration.k8s.io`.
pub mod storagemigration {
    pub mod storageversionmigrator;
}

use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use kontiki_base::{Clock, DualStack, Metrics, SystemClock, Tasks};
use kontiki_pki::Ca;
use kontiki_pki::ca::SubjectAltNames;
use kontiki_reconcile::{Api, SharedInformerFactory};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use context::ControllerContext;

use crate::admissionregistration::validatingadmissionpolicystatus;
use crate::apps::{daemonset, deployment, drain_surge, reload, replicaset, statefulset};
use crate::autoscaling::horizontalpodautoscaler;
use crate::batch::{cronjob, job, ttl_after_finished};
use crate::certificates::{
    csrapproving, csrcleaner, csrsigning, podcertificaterequest_cleaner, trust_bundle_publisher,
};
use crate::core::{
    bootstrap_signer, cloud_node_lifecycle, endpoints, garbage_collector, left_nodes,
    legacy_token_cleaner, namespace, node_fencing, node_ipam, node_lifecycle,
    pod_garbage_collector, replicationcontroller, resourcequota, root_ca, service_lb,
    serviceaccount, serviceaccount_token, taint_eviction, token_cleaner, ttl,
};
use crate::discovery::{endpointslice, endpointslicemirroring};
use crate::networking::{ipaddresses, servicecidrs};
use crate::node::runtimeclass;
use crate::policy::disruption;
use crate::rbac::clusterrole_aggregation;
use crate::resource::{device_taint_eviction, resourceclaim};
use crate::storage::{
    attach_detach, ephemeral_volume, local_volume, local_volume_snapshot, persistentvolume_binder,
    persistentvolume_expander, volume_protection, volumeattributesclass_protection,
};
use crate::storagemigration::storageversionmigrator;

/// The longest validity of certificates that are issued for CertificateSigningRequests, by default
/// (upstream's `ClusterSigningDuration`).
pub const CLUSTER_SIGNING_DURATION: Duration = Duration::from_secs(365 * 24 * 3600);

/// The configuration of all controllers.
#[derive(Clone)]
pub struct ControllersConfig {
    /// The controllers to run, as in kube-controller-manager's `--controllers`: `*` for all, a name
    /// for one, `-name` for all but this one. None run if the list is empty.
    pub controllers: Vec<String>,
    /// The ranges of pod addresses that the ranges of nodes are allocated from, as in
    /// `10.244.0.0/16,fd00:10:244::/56`.
    pub cluster_cidr: String,
    /// The cluster CA as PEM, which is published to every namespace.
    pub root_ca_pem: String,
    /// The CA that signs CertificateSigningRequests. Without it they are not signed.
    pub signing_ca: Option<Arc<Ca>>,
    /// The longest validity of signed certificates.
    pub cluster_signing_duration: Duration,
    /// No certificate is signed that these would revoke at once.
    pub revocations: kontiki_pki::RevocationList,
    /// Signs the tokens of Secrets of type `kubernetes.io/service-account-token`. Without it these
    /// Secrets get no tokens.
    pub token_signer: Option<serviceaccount_token::TokenSigner>,
    /// Names and addresses of the API server, which kubelets cannot get serving certificates for.
    pub apiserver_alt_names: SubjectAltNames,
    /// Finds the names and addresses of the masters, which nodes cannot get certificates for.
    pub find_masters: Option<csrapproving::FindMasters>,
    /// The addresses of Services of type `LoadBalancer`.
    pub load_balancers: service_lb::LoadBalancerConfig,
    /// Finds the nodes whose pods are taken out of Services before the nodes count as not ready.
    pub find_silent_nodes: Option<discovery::silent_nodes::FindSilentNodes>,
    /// Asks the cloud about the instance of a Node. Without it no Node is deleted.
    pub is_instance_deleted: Option<cloud_node_lifecycle::IsInstanceDeleted>,
    /// The source of the current time.
    pub clock: Arc<dyn Clock>,
}

impl Default for ControllersConfig {
    fn default() -> Self {
        ControllersConfig {
            controllers: vec!["*".into()],
            cluster_cidr: "10.244.0.0/16".into(),

            root_ca_pem: String::new(),
            signing_ca: None,
            cluster_signing_duration: CLUSTER_SIGNING_DURATION,
            revocations: kontiki_pki::RevocationList::default(),
            token_signer: None,
            apiserver_alt_names: SubjectAltNames::default(),
            load_balancers: service_lb::LoadBalancerConfig::default(),
            find_masters: None,
            is_instance_deleted: None,
            find_silent_nodes: None,
            clock: Arc::new(SystemClock),
        }
    }
}

impl std::fmt::Debug for ControllersConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ControllersConfig")
            .field("controllers", &self.controllers)
            .finish_non_exhaustive()
    }
}

/// An invalid [`ControllersConfig`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The list of controllers has an unknown name.
    #[error("unknown controller {name:?}; the known controllers are {}", controller_names().join(", "))]
    UnknownController {
        /// The unknown name.
        name: String,
    },
    /// The cluster CIDR is invalid, or too small for the range of a node.
    #[error(
        "the cluster CIDR {cidr:?} must be one range, or one range per IP family, with room for a /24 or /64 for each node"
    )]
    ClusterCidr {
        /// The configured range.
        cidr: String,
    },
}

/// The function that starts a controller.
enum StartController {
    /// It needs only the context.
    Plain(fn(&ControllerContext)),
    /// It also needs the configuration or the cluster CIDR.
    Configured(fn(&ControllerContext, &ControllersConfig, DualStack<IpNet>)),
    /// The second function starts what undoes its work while it is disabled.
    WithCleanup(
        fn(&ControllerContext, &ControllersConfig),
        fn(&ControllerContext),
    ),
}

use StartController::{Configured, Plain, WithCleanup};

#[rustfmt::skip]
const CONTROLLERS: &[(&str, StartController)] = &[
    ("bootstrap-signer-controller", Plain(bootstrap_signer::start)),
    ("certificatesigningrequest-approving-controller", Configured(|c, config, _| {
        csrapproving::start(c, config.apiserver_alt_names.clone(), config.find_masters.clone());
    })),
    ("certificatesigningrequest-cleaner-controller", Plain(csrcleaner::start)),
    ("certificatesigningrequest-signing-controller", Configured(|c, config, _| {
        if let Some(ca) = &config.signing_ca {
            csrsigning::start(c, ca.clone(), config.cluster_signing_duration, config.revocations.clone());
        }
    })),
    ("cloud-node-lifecycle-controller", Configured(|c, config, _| cloud_node_lifecycle::start(c, config.is_instance_deleted.clone()))),
    ("clusterrole-aggregation-controller", Plain(clusterrole_aggregation::start)),
    ("cronjob-controller", Plain(cronjob::start)),
    ("daemonset-controller", Plain(daemonset::start)),
    ("deployment-controller", Plain(deployment::start)),
    ("device-taint-eviction-controller", Plain(device_taint_eviction::start)),
    ("disruption-controller", Plain(disruption::start)),
    ("drain-surge-controller", Plain(drain_surge::start)),
    ("endpoints-controller", Configured(|context, config, _| endpoints::start(context, config.find_silent_nodes.clone()))),
    ("endpointslice-controller", Configured(|context, config, _| endpointslice::start(context, config.find_silent_nodes.clone()))),
    ("endpointslice-mirroring-controller", Plain(endpointslicemirroring::start)),
    ("ephemeral-volume-controller", Plain(ephemeral_volume::start)),
    ("horizontal-pod-autoscaler-controller", Plain(horizontalpodautoscaler::start)),
    ("ipallocator-repair-controller", Plain(ipaddresses::start)),
    ("job-controller", Plain(job::start)),
    ("kube-apiserver-serving-clustertrustbundle-publisher-controller", Configured(|c, config, _| {
        trust_bundle_publisher::start(c, &config.root_ca_pem);
    })),
    ("left-node-controller", Plain(left_nodes::start)),
    ("legacy-serviceaccount-token-cleaner-controller", Plain(legacy_token_cleaner::start)),
    ("local-volume-controller", Plain(local_volume::start)),
    ("local-volume-snapshot-controller", Plain(local_volume_snapshot::start)),
    ("namespace-controller", Plain(namespace::start)),
    ("node-fencing-controller", Plain(node_fencing::start)),
    ("node-ipam-controller", Configured(|c, _, ranges| {
        node_ipam::start(c, ranges);
    })),
    ("node-lifecycle-controller", Plain(node_lifecycle::start)),
    ("persistentvolume-attach-detach-controller", Plain(attach_detach::start)),
    ("persistentvolume-binder-controller", Plain(persistentvolume_binder::start)),
    ("persistentvolume-expander-controller", Plain(persistentvolume_expander::start)),
    ("persistentvolume-protection-controller", Plain(volume_protection::start_for_volumes)),
    ("persistentvolumeclaim-protection-controller", Plain(volume_protection::start_for_claims)),
    ("pod-garbage-collector-controller", Plain(pod_garbage_collector::start)),
    ("podcertificaterequest-cleaner-controller", Plain(podcertificaterequest_cleaner::start)),
    ("reload-controller", Plain(reload::start)),
    ("replicaset-controller", Plain(replicaset::start)),
    ("replicationcontroller-controller", Plain(replicationcontroller::start)),
    ("resourceclaim-controller", Plain(resourceclaim::start)),
    ("root-ca-certificate-publisher-controller", Configured(|c, config, _| {
        root_ca::start(c, &config.root_ca_pem);
    })),
    ("runtimeclass-controller", Plain(runtimeclass::start)),
    ("service-cidr-controller", Plain(servicecidrs::start)),
    (service_lb::NAME, WithCleanup(|c, config| service_lb::start(c, config.load_balancers.clone()), service_lb::start_withdrawal)),
    ("serviceaccount-controller", Plain(serviceaccount::start)),
    ("serviceaccount-token-controller", Configured(|c, config, _| {
        if let Some(signer) = &config.token_signer {
            serviceaccount_token::start(c, &config.root_ca_pem, signer.clone());
        }
    })),
    ("statefulset-controller", Plain(statefulset::start)),
    ("storage-version-migrator-controller", Plain(storageversionmigrator::start)),
    ("taint-eviction-controller", Plain(taint_eviction::start)),
    ("token-cleaner-controller", Plain(token_cleaner::start)),
    ("ttl-after-finished-controller", Plain(ttl_after_finished::start)),
    ("ttl-controller", Plain(ttl::start)),
    ("validatingadmissionpolicy-status-controller", Plain(validatingadmissionpolicystatus::start)),
    ("volumeattributesclass-protection-controller", Plain(volumeattributesclass_protection::start)),
    // These two watch all resources. They start last, to use the informers of the others.
    ("resourcequota-controller", Plain(resourcequota::start)),
    ("garbage-collector-controller", Plain(garbage_collector::start)),
];

/// The names of all controllers.
pub fn controller_names() -> Vec<&'static str> {
    let mut names = Vec::from_iter(CONTROLLERS.iter().map(|(name, _)| *name));
    names.sort_unstable();
    names
}

/// The controllers that a list in the syntax of `--controllers` enables.
///
/// # Errors
/// The list has an unknown name.
pub fn enabled_controllers(list: &[String]) -> Result<Vec<&'static str>, ConfigError> {
    let list: Vec<&str> = list
        .iter()
        .map(|item| item.trim())
        .filter(|item| !item.is_empty())
        .collect();
    for item in &list {
        let name = item.strip_prefix('-').unwrap_or(item);
        if *item != "*" && !controller_names().contains(&name) {
            return Err(ConfigError::UnknownController {
                name: name.to_owned(),
            });
        }
    }
    let is_enabled = |name: &&str| {
        let is_excluded = list.iter().any(|i| i.strip_prefix('-') == Some(*name));
        !is_excluded && (list.contains(&"*") || list.contains(name))
    };
    Ok(controller_names().into_iter().filter(is_enabled).collect())
}

/// The entry point for starting controllers. They stop with their task group.
#[derive(Debug)]
pub struct Controllers;

impl Controllers {
    /// Starts only the informers that the controllers use, so that the caches are warm when the
    /// controllers start.
    ///
    /// # Errors
    /// The configuration is invalid.
    pub fn start_informers(
        config: &ControllersConfig,
        informers: &SharedInformerFactory,
        api: &Arc<dyn Api>,
    ) -> Result<(), ConfigError> {
        // Controllers of a cancelled group request their informers and do nothing else.
        let cancelled = Tasks::default();
        cancelled.token().cancel();
        Controllers::start(config, informers, api, &Metrics::default(), &cancelled).map(drop)
    }

    /// Starts the enabled controllers. After their task group has stopped, they can be started
    /// again with the same informers.
    ///
    /// # Errors
    /// The configuration is invalid; nothing was started.
    pub fn start(
        config: &ControllersConfig,
        informers: &SharedInformerFactory,
        api: &Arc<dyn Api>,
        metrics: &Metrics,
        tasks: &Tasks,
    ) -> Result<Controllers, ConfigError> {
        let enabled = enabled_controllers(&config.controllers)?;
        let cidr = &config.cluster_cidr;
        let cluster_cidr = node_ipam::parse_cluster_cidr(cidr);
        let cluster_cidr =
            cluster_cidr.ok_or_else(|| ConfigError::ClusterCidr { cidr: cidr.clone() })?;
        let running: Family<[(&'static str, &'static str); 1], Gauge> = metrics.register(
            "running_managed_controllers",
            "Controllers that are running.",
            Family::default(),
        );
        let context =
            ControllerContext::new(informers, api.clone(), tasks.clone(), config.clock.clone());
        // A cleanup is in no hurry, and so needs no warm cache.
        let cleans_up = !enabled.is_empty() && !tasks.token().is_cancelled();
        for (name, start) in CONTROLLERS {
            match (start, enabled.contains(name)) {
                (Plain(start), true) => start(&context),
                (Configured(start), true) => start(&context, config, cluster_cidr),
                (WithCleanup(start, _), true) => start(&context, config),
                (WithCleanup(_, clean_up), false) if cleans_up => clean_up(&context),
                (_, false) => {}
            }
        }
        for name in &enabled {
            running.get_or_create(&[("name", *name)]).set(1);
        }
        let token = tasks.token().clone();
        tasks.spawn("controllers", async move {
            token.cancelled().await;
            for name in enabled {
                running.get_or_create(&[("name", name)]).set(0);
            }
        });
        Ok(Controllers)
    }
}
