//! Defaults, and the values that are refused.

use std::path::Path;

use ipnet::IpNet;

use super::*;
use crate::*;

fn config(lines: &str) -> Config {
    resolve(lines).unwrap_or_else(|e| panic!("{e}")).config
}

fn host(networks: &[&str]) -> HostFacts {
    let networks: Vec<IpNet> = networks.iter().map(|n| n.parse().expect(n)).collect();
    HostFacts {
        addresses: networks.iter().map(IpNet::addr).collect(),
        networks,
        ..HostFacts::fake()
    }
}

const DUAL_STACK: [&str; 2] = ["192.0.2.1/24", "2001:db8::1/64"];

#[test]
fn defaults_are_those_of_kubeadm() {
    let config = config("");
    assert_eq!(config.node.name, "raft-1");
    assert_eq!(config.network.dns_address.to_string(), "10.96.0.10");
    assert_eq!(config.api_service_ip().to_string(), "10.96.0.1");
    assert_eq!(config.peer_socket_address().to_string(), "192.0.2.1:2380");
    assert_eq!(
        config.kubelet.hard_threshold(Signal::MemoryAvailable, 0),
        100 << 20
    );
    assert_eq!(
        config
            .kubelet
            .hard_threshold(Signal::ImageFsAvailable, 1000),
        150
    );
    assert!(config.owns_host_paths() && config.follows_cluster_config());
}

#[test]
fn each_default_is_valid_and_is_read_back() {
    let resolved = resolve("").expect("valid");
    let mut explicit = Settings::default();
    for setting in &catalogue().settings {
        let has_default = setting.default_text().is_some() && !setting.has_computed_default();
        assert!(
            !has_default || setting.default_value().is_some(),
            "{setting}"
        );
        // Without a policy, the other settings of the audit log are refused.
        if setting.section != "audit" {
            explicit.set_value(setting, resolved.value_of(setting).0);
        }
    }
    let again = Settings::parse(&kontiki_schema::yaml::encode(&explicit)).expect("valid");
    let again = Layers::of(Origin::Flag, again).resolve(&HostFacts::any());
    assert_eq!(again.expect("valid").config, resolved.config);
}

#[test]
fn lists_and_maps_also_have_the_syntax_of_upstreams_flags() {
    let config = config(
        "node.labels: 'a=b,c/d=' & node.taints: ['a=b:NoSchedule', {key: c, effect: NoExecute}] & \
         kubelet.kubeReserved: 'cpu=100m,memory=1Gi' & kubelet.systemReserved: {cpu: 1, pid: 50} & \
         kubelet.evictionHard: 'memory.available<1Gi,nodefs.available=5%,imagefs.available<0%' & \
         controllers: '' & kubelet.allowedUnsafeSysctls: [net/core/somaxconn]",
    );
    assert_eq!(config.node.labels["c/d"], "");
    let effects = Vec::from_iter(config.node.taints.iter().map(|t| (&*t.value, t.effect)));
    assert_eq!(
        effects,
        [("b", TaintEffect::NoSchedule), ("", TaintEffect::NoExecute)]
    );
    let reserved = config.kubelet.reserved();
    assert_eq!(
        (reserved.cpu_millis, reserved.memory_bytes, reserved.pids),
        (1100, 1 << 30, 50)
    );
    let threshold = |signal| config.kubelet.hard_threshold(signal, 1000);
    assert_eq!(threshold(Signal::MemoryAvailable), 1 << 30);
    assert_eq!(
        (
            threshold(Signal::NodeFsAvailable),
            threshold(Signal::ImageFsAvailable)
        ),
        (50, 0)
    );
    assert!(config.controllers.is_empty());
    assert_eq!(
        config.kubelet.allowed_unsafe_sysctls,
        ["net.core.somaxconn"]
    );
}

#[test]
fn values_are_written_as_people_write_them() {
    for percent in ["0.05%", "7.5%", "15%", "33.3%", "99.99%", "100%"] {
        assert_eq!(
            ThresholdValue::read(&percent.into())
                .expect(percent)
                .write(),
            percent
        );
    }
    for peer in ["2001:db8::1=4200000000", "192.0.2.1:1179=64512"] {
        assert_eq!(BgpPeer::read(&peer.into()).expect(peer).write(), peer);
    }
    for text in [
        "0s", "70ms", "10s", "1m30s", "10m", "1h0m5s", "1h30m", "8760h",
    ] {
        assert_eq!(parse_duration(text).expect(text).write(), text);
    }
}

#[test]
fn plugins_are_in_opt_cni_bin_unless_another_node_may_own_it() {
    let dir = |lines| config(lines).runtime.cni_bin_dir;
    assert_eq!(dir(""), Path::new(STANDARD_CNI_BIN_DIR));
    assert_eq!(
        dir("runDir: /run/second & network.cni: none"),
        Path::new(STANDARD_CNI_BIN_DIR)
    );
    assert_eq!(dir("runDir: /run/second"), Path::new("/usr/lib/cni"));
}

#[test]
fn the_first_issuer_is_in_new_tokens_and_the_one_in_the_cluster_stays_accepted() {
    let (inner, public) = (
        "https://kubernetes.default.svc.cluster.local",
        "https://a.example/b",
    );
    let issuers = |given: &[&str]| {
        let lines = format!("authentication.serviceAccountIssuers: {given:?}");
        config(&lines).authentication.service_account_issuers
    };
    assert_eq!(issuers(&[]), [inner]);
    assert_eq!(issuers(&[public]), [public, inner]);
    assert_eq!(issuers(&[inner, public]), [inner, public]);
}

#[test]
fn the_families_follow_the_ranges_the_node_addresses_or_the_host() {
    for (lines, networks, want) in [
        (
            "",
            &DUAL_STACK[..],
            "192.0.2.1 10.96.0.10 10.244.0.0/16 0.0.0.0",
        ),
        (
            "",
            &DUAL_STACK[1..],
            "2001:db8::1 fd00:10:96::a fd00:10:244::/56 ::",
        ),
        (
            "node.ip: '2001:db8::7,192.0.2.7'",
            &DUAL_STACK,
            "2001:db8::7,192.0.2.7 fd00:10:96::a fd00:10:244::/56,10.244.0.0/16 ::",
        ),
        (
            "network.podCIDR: '10.1.0.0/16,fd01::/48'",
            &DUAL_STACK,
            "192.0.2.1,2001:db8::1 10.96.0.10 10.1.0.0/16,fd01::/48 ::",
        ),
        (
            "network.podCIDR: 10.1.0.0/16 & node.ip: '2001:db8::7,192.0.2.7'",
            &DUAL_STACK,
            "192.0.2.7,2001:db8::7 10.96.0.10 10.1.0.0/16 ::",
        ),
    ] {
        let Config { node, network, .. } = resolve_on(lines, &host(networks)).expect(lines).config;
        let (dns, pods) = (network.dns_address, network.pod_cidr);
        assert_eq!(
            format!("{} {dns} {pods} {}", node.ip, node.bind_address),
            want,
            "{lines}"
        );
    }
    let error = resolve("network.podCIDR: '10.1.0.0/16,fd01::/56'").expect_err("no IPv6");
    assert!(
        error
            .to_string()
            .contains("node.ip: required: no IPv6 address"),
        "{error}"
    );
}

/// Settings, and after ` => ` the start of their error.
const REFUSED: &str = r#"
dataDirs: /x => dataDirs: unknown field; did you mean `dataDir`?
tlsSan: [a] => tlsSan: unknown field; write it as `api: {names: …}`
kubelet.maxPod: 1 => kubelet.maxPod: unknown field; did you mean `maxPods`?
cloud: aws => cloud: not a section; it has the fields name,
dataDir: here => dataDir: "here" is not an absolute path
node.name: a_b => node.name: "a_b" is not valid
node.ip: 10.244.1.1 => node.ip: 10.244.1.1 is in the Service or pod range
node.ip: 'fe80::1' => node.ip: fe80::1 is not an address at which
node.labels: [gpu] => node.labels: ["gpu"] is not a map
node.labels: {a: b c} => node.labels.a: "b c" is not valid
node.taints: [gpu] => node.taints[0]: "gpu" is not a taint
node.taints: ['a=b:Never'] => node.taints[0].effect: "Never" is not a valid value
api.port: 70000 => api.port: 70000 is not between 0 and 65535
api.names: [a, {}] => api.names[1]: {} is not a string
api.names: [a b] => api.names: "a b" is not a DNS name
api.nodeAccess: vpn => api.nodeAccess: "vpn" is not a valid value; use one of auto, tunnel
api.virtualIP: 192.0.2.1 => api.virtualIP: 192.0.2.1 is the address of this node
api.virtualIP: 127.0.0.7 => api.virtualIP: 127.0.0.7 is a loopback
api.virtualIP: 'fd00::7' => api.virtualIP: fd00::7 is an IPv6 address
api.virtualIP: 10.96.0.7 => api.virtualIP: 10.96.0.7 is in 10.96.0.0/12
api.virtualIP: 10.244.0.7 => api.virtualIP: 10.244.0.7 is in 10.244.0.0/16
api.virtualIP: 192.0.2.7 & network.loadBalancerPool: 192.0.2.0/28 => api.virtualIP: 192.0.2.7 is in
api.virtualIP: 192.0.2.7 & node.bindAddress: 192.0.2.1 => api.virtualIP: 192.0.2.7 is not served
store.peerAddress: 0.0.0.0 => store.peerAddress: 0.0.0.0 is not an address
store.quota: 1k => store.quota: "1k" is less than "8Mi"
store.heartbeatInterval: fast => store.heartbeatInterval: "fast" is not a duration
store.heartbeatInterval: 1ms => store.heartbeatInterval: "1ms" is less than "20ms"
store.electionTimeoutMax: 1m => store.electionTimeoutMax: "1m" is more than "30s"
network.podCIDR: nonsense => network.podCIDR: "nonsense" is not a range
network.podCIDR: 'fd01::/56,fd02::/56' => network.podCIDR: "fd01::/56,fd02::/56" is not a range
network.podCIDR: 10.96.0.0/16 => network.podCIDR: 10.96.0.0/16 and 10.96.0.0/12
network.podCIDR: 'fd01::/80' => network.podCIDR: fd01::/80 is too small
network.podCIDR: 'fd00::/32' & network.serviceCIDR: 'fd01::/112' => network.podCIDR: fd00::/32 is too
network.podCIDR: 'fe80::/56' => network.podCIDR: fe80::/56 cannot be routed
network.serviceCIDR: '::ffff:10.0.0.0/112' => network.serviceCIDR: ::ffff:10.0.0.0/112 cannot be
network.podCIDR: 'fd01::/56' & network.serviceCIDR: 10.2.0.0/16 => network.podCIDR: fd01::/56 has other
network.dnsAddress: 192.0.2.7 => network.dnsAddress: 192.0.2.7 is not in the Service range
network.nodePortRange: 32767-30000 => network.nodePortRange: "32767-30000" is not a range
network.bridge: this-name-is-too-long => network.bridge: "this-name-is-too-long" is not the name
network.cni: none & network.mtu: 1400 => network.mtu: applies only to the built-in pod network
network.mtu: 1 => network.mtu: 1 is not between 576 and 65535
network.ingressHTTPPort: 10250 => network.ingressHTTPPort: the node itself listens on 10250
backups.interval: 1ms => backups.interval: "1ms" is less than "1s"
backups.s3Endpoint: 'https://u:p@s3.test' => backups.s3Endpoint: a URL must not have a login
registries: {a.test: {mirrors: ['https://u:p@b.test']}} => registries."a.test".mirrors[0]: a URL must not
network.ingressHTTPPort: 443 => network.ingressHTTPPort: has to differ
network.gatewayTrustedProxies: [lb] => network.gatewayTrustedProxies[0]: "lb" is not a range
network.gatewayIdleTimeout: 0s => network.gatewayIdleTimeout: "0s" is less than "1s"
kubelet.containerLogMaxSize: 10 => kubelet.containerLogMaxSize: "10" is less than "1Ki"
network.gatewayProxyProtocol: true => network.gatewayProxyProtocol: needs network.gatewayTrusted
network.loadBalancerPool: 10.96.7.0/24 => network.loadBalancerPool: 10.96.7.0/24 overlaps
network.loadBalancerPool: 'fd07::/120' => network.loadBalancerPool: fd07::/120 is an IPv6 range
bgp.peers: [192.0.2.1] => bgp.peers[0]: "192.0.2.1" is not a router
bgp.peers: [192.0.2.1=0] => bgp.peers[0]: "192.0.2.1=0" is not a router
bgp.peers: [192.0.2.1=64512] => bgp.peers: needs bgp.asn
bgp.asn: 64512 => bgp.asn: needs bgp.peers
authentication.signingDuration: 0 => authentication.signingDuration: "0s" is less than "10s"
authentication.serviceAccountIssuers: ['http://a'] => authentication.serviceAccountIssuers: "http:
authentication.serviceAccountJWKSURI: 'https://a?b' => authentication.serviceAccountJWKSURI: "https:
audit.maxAgeDays: 3 => audit.maxAgeDays: nothing is written to an audit log without audit.policy
audit.policy: /policy.yaml => audit.policy: not a document
admission.podSecurity: {plugins: [{name: A, configuration: {}}]} => admission.podSecurity.plugins: only
backups.retention: 0 => backups.retention: 0 is not between 1 and
backups.destination: here => backups.destination: "here" is not an absolute path or s3://
backups.s3Endpoint: 'https://s3.example.com' => backups.s3Endpoint: requires s3://BUCKET/PREFIX
cluster.init.masterToken: abc => cluster.init.masterToken: not a token
registries: {'../x': {}} => registries."../x": not the name of a registry
registries: {a: {password: b}} => registries.a.password: put the login into a Secret
kubelet.maxPods: 0 => kubelet.maxPods: 0 is not between 1 and 250
kubelet.kubeReserved: {disk: 1Gi} => kubelet.kubeReserved.disk: "disk" is not a valid value
kubelet.evictionHard: {memory.available: -1Gi} => kubelet.evictionHard."memory.available": "-1Gi" is
kubelet.evictionHard: {memory.available: 101%} => kubelet.evictionHard."memory.available": "101%" is
kubelet.evictionHard: {memory.available: NaN%} => kubelet.evictionHard."memory.available": "NaN%" is
kubelet.evictionHard: {memory.available: 0} => kubelet.evictionHard: memory.available must be positive
kubelet.evictionSoft: {memory.available: 1Gi} => kubelet.evictionSoft: memory.available needs a grace
kubelet.imageGCLowThresholdPercent: 90 => kubelet.imageGCLowThresholdPercent: is higher than
kubelet.shutdownGracePeriodCriticalPods: 10s => kubelet.shutdownGracePeriodCriticalPods: is a part
kubelet.idsPerPod: 70000 => kubelet.idsPerPod: is not a multiple
kubelet.allowedUnsafeSysctls: ['kernel.*'] => kubelet.allowedUnsafeSysctls: "kernel.*" is not known
kubelet.cpuManagerPolicy: static => kubelet.cpuManagerPolicy: static needs CPUs
kubelet.memoryManagerPolicy: Static => kubelet.reservedMemory: adds up to 0, and has to be the 100Mi
kubelet.reservedMemory: '0=1' => kubelet.reservedMemory: requires Static
log.level: loud => log.level: log level "loud" is not valid
"#;

#[test]
fn invalid_settings_are_refused_with_their_path_and_the_reason() {
    let mut wrong = Vec::new();
    for (lines, want) in REFUSED.lines().filter_map(|line| line.split_once(" => ")) {
        let found = resolve_on(lines, &host(&DUAL_STACK))
            .err()
            .unwrap_or_default();
        if !found.to_string().starts_with(want) {
            wrong.push(format!("{lines} => {found}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn all_errors_of_a_file_are_reported_at_once() {
    let errors =
        Settings::parse("api: {port: x, nmes: []}\nlog: {format: xml}").expect_err("three");
    let paths = Vec::from_iter(errors.iter().map(|error| error.path.as_str()));
    assert_eq!(paths, ["api.nmes", "api.port", "log.format"]);
}
