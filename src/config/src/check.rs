//! Checks what the declaration of a setting cannot: how it fits the others.

mod addresses;

use std::time::Duration;

use kontiki_api::{Quantity, names};

use crate::field_error::{FieldErrors, field_path};
use crate::forms;
use crate::sections::*;
use crate::setting::{Key, Setting};
use crate::settings::Settings;
use crate::value::SettingValue;
use crate::value::kinds::{Size, ThresholdValue};

/// A certificate with a shorter lifetime could expire before the client has received it.
const SIGNING_DURATION_MIN: Duration = Duration::from_secs(10);
/// A node needs up to 15 seconds to leave a dead master for another.
const FENCING_TIMEOUT_BOUNDS: [Duration; 2] = [Duration::from_secs(20), Duration::from_secs(600)];
/// A new cluster alone needs some megabytes.
const QUOTA_MIN: Size = Size(8 << 20);
/// `100m` is a tenth of a byte.
const VOLUME_BANDWIDTH_MIN: Size = Size(100 << 10);
const CONTAINER_LOG_SIZE_MIN: Size = Size(1 << 10);
const GATEWAY_IDLE_TIMEOUT_BOUNDS: [Duration; 2] =
    [Duration::from_secs(1), Duration::from_hours(24)];

/// `given` has the values without defaults.
pub(crate) fn check(config: &Config, given: &Settings) -> Result<(), FieldErrors> {
    let mut errors = FieldErrors::default();
    addresses::check(config, &mut errors);
    check_master(config, given, &mut errors);
    check_network(config, given, &mut errors);
    check_kubelet(&config.kubelet, &mut errors);
    let timeout = (FencingSettings::timeout, &config.fencing.timeout);
    let bounds = FENCING_TIMEOUT_BOUNDS.map(Some).into();
    check_bounds(timeout, bounds, &mut errors);
    check_labels(given, &mut errors);
    check_runtime(&config.runtime, given, &mut errors);
    for (name, registry) in &config.registries {
        registry.check(name, &mut errors);
    }
    errors.or(())
}

pub(crate) fn check_labels(given: &Settings, errors: &mut FieldErrors) {
    for (key, value) in given.get_or_default(NodeSettings::labels) {
        let checked = forms::upstream(&key, names::qualified_name_errors)
            .and_then(|_| forms::upstream(&value, names::label_value_errors));
        if let Err(why) = checked {
            errors.add(field_path(&NodeSettings::labels.to_string(), &key), why);
        }
    }
}

fn check_runtime(runtime: &RuntimeSettings, given: &Settings, errors: &mut FieldErrors) {
    let key = RuntimeSettings::handlers;
    for name in runtime.handlers.keys() {
        if let Err(why) = forms::upstream(name, names::dns1123_label_errors) {
            errors.add(field_path(&key.to_string(), name), why);
        }
    }
    let managed: [&Setting; 2] = [&key, &RuntimeSettings::default_handler];
    for setting in managed.into_iter().filter(|s| given.value(s).is_some()) {
        if runtime.endpoint.is_some() {
            let endpoint = RuntimeSettings::endpoint;
            let why = format!("does not apply to the containerd of {endpoint}; configure that one");
            errors.add(setting, why);
        }
    }
}

fn check_bounds<T: SettingValue + PartialOrd>(
    (key, value): (Key<T>, &T),
    (min, max): (Option<T>, Option<T>),
    errors: &mut FieldErrors,
) {
    if let Some(min) = min.filter(|min| value < min) {
        errors.add(
            key,
            format!("{} is less than {}", value.write(), min.write()),
        );
    }
    if let Some(max) = max.filter(|max| value > max) {
        errors.add(
            key,
            format!("{} is more than {}", value.write(), max.write()),
        );
    }
}

fn check_master(config: &Config, given: &Settings, errors: &mut FieldErrors) {
    let (store, seconds) = (&config.store, |n| Some(Duration::from_secs(n)));
    let signing = &config.authentication.signing_duration;
    let signing = (AuthenticationSettings::signing_duration, signing);
    check_bounds(signing, (Some(SIGNING_DURATION_MIN), None), errors);
    check_bounds(
        (StoreSettings::quota, &store.quota),
        (Some(QUOTA_MIN), None),
        errors,
    );
    let bandwidth = &config.backups.volume_bandwidth;
    if *bandwidth != Size(0) {
        let bounds = (Some(VOLUME_BANDWIDTH_MIN), None);
        check_bounds(
            (BackupSettings::volume_bandwidth, bandwidth),
            bounds,
            errors,
        );
    }
    let heartbeat = (StoreSettings::heartbeat_interval, &store.heartbeat_interval);
    check_bounds(
        heartbeat,
        (Some(Duration::from_millis(20)), seconds(60)),
        errors,
    );
    let timeout = (
        StoreSettings::election_timeout_max,
        &store.election_timeout_max,
    );
    check_bounds(timeout, (None, seconds(30)), errors);

    if config.audit.policy.is_none() && config.profile == SecurityProfile::None {
        let policy = AuditSettings::policy;
        for (setting, _) in given.iter().filter(|(s, _)| s.section == policy.section) {
            errors.add(
                setting,
                format!("nothing is written to an audit log without {policy}"),
            );
        }
    }
    let backups = &config.backups;
    if !backups.interval.is_zero() {
        let interval = (BackupSettings::interval, &backups.interval);
        check_bounds(interval, (seconds(1), None), errors);
    }
    if backups.s3_endpoint.is_some() && !backups.destination.starts_with("s3://") {
        let (key, destination) = (BackupSettings::destination, &backups.destination);
        errors.add(
            BackupSettings::s3_endpoint,
            format!("requires s3://BUCKET/PREFIX in {key}, not {destination:?}"),
        );
    }
}

fn check_network(config: &Config, given: &Settings, errors: &mut FieldErrors) {
    let network = &config.network;
    for (key, port) in [
        (
            NetworkSettings::ingress_http_port,
            network.ingress_http_port,
        ),
        (
            NetworkSettings::ingress_https_port,
            network.ingress_https_port,
        ),
    ] {
        if network.ingress_ports().is_some() && config.listening_tcp_ports().contains(&port) {
            errors.add(key, format!("the node itself listens on {port}"));
        }
    }
    let built_in: [&Setting; 2] = [&NetworkSettings::mode, &NetworkSettings::mtu];
    for setting in built_in.into_iter().filter(|s| given.value(s).is_some()) {
        if network.cni == Cni::None {
            let cni = NetworkSettings::cni;
            let why = format!("applies only to the built-in pod network, and {cni} is none");
            errors.add(setting, why);
        }
    }
    if network.ingress_http_port == network.ingress_https_port {
        let other = NetworkSettings::ingress_https_port;
        errors.add(
            NetworkSettings::ingress_http_port,
            format!("has to differ from {other}"),
        );
    }
    if network.gateway_proxy_protocol && network.gateway_trusted_proxies.is_empty() {
        let proxies = NetworkSettings::gateway_trusted_proxies;
        errors.add(
            NetworkSettings::gateway_proxy_protocol,
            format!("needs {proxies}, the addresses of the load balancers"),
        );
    }
    let idle = NetworkSettings::gateway_idle_timeout;
    let bounds = GATEWAY_IDLE_TIMEOUT_BOUNDS.map(Some).into();
    check_bounds((idle, &network.gateway_idle_timeout), bounds, errors);
    let (asn, peers) = (BgpSettings::asn, BgpSettings::peers);
    match (config.bgp.peers.is_empty(), config.bgp.asn) {
        (true, Some(_)) => errors.add(asn, format!("needs {peers}, the routers of this node")),
        (false, None) => errors.add(peers, format!("needs {asn}, the AS number of this node")),
        _ => {}
    }
}

fn check_kubelet(kubelet: &KubeletSettings, errors: &mut FieldErrors) {
    type K = KubeletSettings;
    for (key, thresholds) in [
        (K::eviction_hard, &kubelet.eviction_hard),
        (K::eviction_soft, &kubelet.eviction_soft),
    ] {
        for (signal, _) in thresholds
            .iter()
            .filter(|t| *t.1 == ThresholdValue::Quantity(0))
        {
            errors.add(key, format!("{signal} must be positive; 0% turns it off"));
        }
    }
    for (signal, _) in kubelet.eviction_soft.iter().filter(|t| t.1.is_in_effect()) {
        if !kubelet.eviction_soft_grace_period.contains_key(signal) {
            let periods = K::eviction_soft_grace_period;
            errors.add(
                K::eviction_soft,
                format!("{signal} needs a grace period in {periods}"),
            );
        }
    }
    if kubelet.image_gc_low_threshold_percent > kubelet.image_gc_high_threshold_percent {
        let high = K::image_gc_high_threshold_percent;
        errors.add(
            K::image_gc_low_threshold_percent,
            format!("is higher than {high}"),
        );
    }
    let log_size = (K::container_log_max_size, &kubelet.container_log_max_size);
    check_bounds(log_size, (Some(CONTAINER_LOG_SIZE_MIN), None), errors);
    let shutdown_period = kubelet.shutdown_grace_period.unwrap_or_default();
    if kubelet.shutdown_grace_period_critical_pods > shutdown_period {
        errors.add(
            K::shutdown_grace_period_critical_pods,
            format!(
                "is a part of {}, and cannot be longer",
                K::shutdown_grace_period
            ),
        );
    }
    if !kubelet.ids_per_pod.is_multiple_of(IDS_PER_POD_MIN) {
        errors.add(
            K::ids_per_pod,
            format!("is not a multiple of {IDS_PER_POD_MIN}"),
        );
    }
    let (file, dir) = (
        K::image_credential_provider_config,
        K::image_credential_provider_bin_dir,
    );
    let has_dir = kubelet.image_credential_provider_bin_dir.is_some();
    if kubelet.image_credential_provider_config.is_some() != has_dir {
        errors.add(file, format!("is needed together with {dir}"));
    }
    if kubelet.cpu_manager_policy == CpuManagerPolicy::Static && kubelet.reserved().cpu_millis == 0
    {
        errors.add(
            K::cpu_manager_policy,
            format!(
                "static needs CPUs for the system, as cpu=500m in {}",
                K::kube_reserved
            ),
        );
    }
    check_reserved_memory(kubelet, errors);
}

/// The memory of the NUMA nodes that pods do not get has to be the memory that is not allocatable.
fn check_reserved_memory(kubelet: &KubeletSettings, errors: &mut FieldErrors) {
    type K = KubeletSettings;
    let (policy, hard) = (K::memory_manager_policy, K::eviction_hard);
    let sum = kubelet.reserved_memory.values().map(|size| size.0);
    let sum = sum.fold(0, i64::saturating_add);
    let threshold = |capacity| kubelet.hard_threshold(Signal::MemoryAvailable, capacity);
    let expected = kubelet.reserved().memory_bytes.saturating_add(threshold(0));
    if kubelet.memory_manager_policy == MemoryManagerPolicy::None {
        if !kubelet.reserved_memory.is_empty() {
            errors.add(K::reserved_memory, format!("requires Static in {policy}"));
        }
    } else if threshold(0) != threshold(1 << 40) {
        let why =
            format!("Static needs a quantity for memory.available in {hard}, not a percentage");
        errors.add(policy, why);
    } else if sum != expected {
        let (sum, expected) = (Quantity::from_bytes(sum), Quantity::from_bytes(expected));
        let (kube, system) = (K::kube_reserved, K::system_reserved);
        errors.add(
            K::reserved_memory,
            format!(
                "adds up to {sum}, and has to be the {expected} of {kube}, {system} and the \
                 memory.available of {hard}, as in 0={expected}"
            ),
        );
    }
}
