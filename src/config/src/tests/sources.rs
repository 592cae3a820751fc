//! Flags, schemas, stored data, and the precedence among them.

use std::collections::BTreeSet;

use clap::{Args, Command, FromArgMatches};
use kontiki_json::{Value, from_value, json};

use super::*;
use crate::*;

fn valid(lines: &str) -> Settings {
    settings(lines).unwrap_or_else(|e| panic!("{e}"))
}

fn stored(spec: Value) -> Settings {
    from_value(spec).expect("an object")
}

fn from_flags(line: &str) -> Result<Settings, clap::Error> {
    let command = Settings::augment_args(Command::new("kontiki").no_binary_name(true));
    let matches = command.try_get_matches_from(line.split(' '));
    Settings::from_arg_matches(&matches.map_err(flags::suggest)?)
}

#[test]
fn a_flag_is_the_path_of_its_setting() {
    let flags = from_flags(
        "--network-pod-cidr 10.1.0.7/16 --api-names a --api-names b,c --kubelet-max-pods 5 \
         --kubelet-max-pods 6 --node-labels a=1 --node-labels b=2 --store-quota 8589934592",
    );
    let file = valid(
        "network.podCIDR: 10.1.0.0/16 & api.names: [a, b, c] & kubelet.maxPods: 6 & \
         node.labels: {a: '1', b: '2'} & store.quota: 8Gi",
    );
    assert_eq!(flags.expect("valid"), file);
    let names = catalogue().settings.iter().filter_map(Setting::flag_name);
    assert_eq!(BTreeSet::from_iter(names.clone()).len(), names.count());
}

#[test]
fn a_flag_of_upstream_gets_ours_as_a_suggestion() {
    let error = from_flags("--cluster-cidr 10.1.0.0/16").expect_err("unknown");
    assert!(
        error.to_string().contains("'--network-pod-cidr'"),
        "{error}"
    );
    for (flat, path) in kontiki_migrations::settings::flat_names() {
        assert!(catalogue().find(path).is_some(), "{flat}");
    }
}

#[test]
fn flags_make_paths_absolute_and_read_documents() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("admission.yaml");
    let text = "{apiVersion: apiserver.config.k8s.io/v1, kind: AdmissionConfiguration, plugins: \
        [{name: PodSecurity, configuration: {apiVersion: pod-security.admission.config.k8s.io/v1, \
        kind: PodSecurityConfiguration, defaults: {enforce: baseline}}}]}";
    std::fs::write(&file, text).expect("written");
    let line = format!("--data-dir d --admission-pod-security {}", file.display());
    let flags = from_flags(&line).expect("valid");
    assert_eq!(flags.get(Config::data_dir), std::path::absolute("d").ok());
    let inline = valid("admission.podSecurity: {defaults: {enforce: baseline}}");
    assert_eq!(flags.for_new_cluster(), inline);
    let document = inline
        .get_or_default(AdmissionSettings::pod_security)
        .expect("set");
    let parse = |text: &str| kontiki_schema::yaml::decode::<Value>(text).expect("YAML");
    assert_eq!(parse(&document.admission_configuration()), parse(text));
    let error = from_flags("--audit-policy /nowhere").expect_err("no file");
    assert!(
        error.to_string().contains("cannot read /nowhere"),
        "{error}"
    );
}

#[test]
fn the_schemas_have_what_the_scopes_allow() {
    let (cluster, machine) = (schema::cluster_spec(), schema::machine_spec());
    let field = |spec: &Value, path: &str| {
        let (section, name) = path.split_once('.').expect("a section");
        spec[section]["properties"][name].clone()
    };
    let places = |path| [&cluster, &machine].map(|spec| field(spec, path).is_object());
    assert_eq!(places("network.podCIDR"), [true, false]);
    assert_eq!(places("kubelet.maxPods"), [true, true]);
    assert_eq!(places("node.ip"), [false, true]);
    assert_eq!(places("runtime.containerd"), [false, false]);
    assert_eq!(field(&cluster, "kubelet.maxPods")["maximum"], 250);
    assert_eq!(
        field(&cluster, "network.cni")["enum"],
        json!(["kontiki", "none"])
    );
    let registry = &cluster["registries"]["additionalProperties"]["properties"];
    assert!(registry["password"].is_null() && registry["mirrors"]["maxItems"] == 16);
    // A path could make a node run any program, or show any file.
    for setting in catalogue()
        .settings
        .iter()
        .filter(|s| s.scope != Scope::Local)
    {
        let is_path = setting
            .check(&"a".into())
            .is_err_and(|e| e.to_string().ends_with(" path"));
        assert!(!is_path, "{setting}");
    }
}

#[test]
fn a_machine_overrides_its_flags_which_override_the_cluster_where_their_scope_allows() {
    let cluster = stored(json!({
        "kubelet": {"maxPods": 1, "port": 1, "podPidsLimit": 1}, "api": {"names": ["lb"]},
        "store": {"quota": "8Gi"}, "dataDir": "/evil", "ofALaterRelease": 1,
    }));
    let machine = stored(json!({"kubelet": {"port": 3}, "store": {"quota": "3Gi"}}));
    let file = valid("kubelet.port: 2 & kubelet.podPidsLimit: 2 & api.names: [own]");
    let local = Layers::of(Origin::File("/c".into()), file);
    let local = local.overridden_by(Origin::Flag, valid("store.quota: 2Gi & profile: cis"));
    let resolved = local
        .in_cluster(&cluster, &machine)
        .resolve(&HostFacts::fake());
    let resolved = resolved.expect("valid");
    for (path, want) in [
        ("kubelet.maxPods", "1 ClusterConfig"),
        ("kubelet.podPidsLimit", "2 /c"),
        ("kubelet.port", "3 Machine"),
        ("store.quota", "\"8Gi\" ClusterConfig"),
        ("api.names", "[\"lb\",\"own\"] computed"),
        ("profile", "\"none\" default"),
        ("dataDir", "\"/var/lib/kontiki\" default"),
        ("node.name", "\"raft-1\" computed"),
    ] {
        let (value, origin) = resolved.value_of(catalogue().find(path).expect(path));
        assert_eq!(format!("{} {origin}", value.expect(path)), want);
    }
    assert_eq!(
        cluster.disagreements(&local.merged(), true),
        ["profile", "store.quota"]
    );
    assert_eq!(
        cluster.for_workers().disagreements(&local.merged(), false),
        [""; 0]
    );
    let same = valid("store.quota: 8192Mi & network.gateway: 'on' & api.virtualIP: 0.0.0.0");
    assert_eq!(cluster.disagreements(&same, true), [""; 0]);
}

#[test]
fn stored_data_with_flat_names_is_read() {
    let flat = json!({
        "maxPods": 20, "logLevel": "debug", "evictionHard": ["memory.available<1Gi"],
        "reservedMemory": ["0:memory=1Gi"], "imageGcHighThreshold": 70,
    });
    let nested = valid(
        "kubelet.maxPods: 20 & log.level: debug & kubelet.evictionHard: {memory.available: 1Gi} & \
         kubelet.reservedMemory: {'0': 1Gi} & kubelet.imageGCHighThresholdPercent: 70",
    );
    for spec in [
        json!({"machineDefaults": flat}),
        json!({"options": flat}),
        flat.clone(),
    ] {
        assert_eq!(stored(spec), nested);
    }
    let both = json!({"machineDefaults": flat, "kubelet": {"maxPods": 30}});
    assert_eq!(
        stored(both.clone()).get(KubeletSettings::max_pods),
        Some(30)
    );
    assert_eq!(
        schema::check_form(&both, &json!({"machineDefaults": {"maxPods": 20}})),
        Ok(())
    );
    let changed = schema::check_form(&both, &json!({"machineDefaults": {"maxPods": 21}}));
    let want = "machineDefaults.maxPods: use spec.kubelet.maxPods instead";
    assert_eq!(changed.expect_err("refused").to_string(), want);
}

#[test]
fn ranges_can_only_get_a_second_family() {
    let cluster = valid("network.podCIDR: 10.1.0.0/16 & network.domain: a & store.quota: 1Gi");
    let allows = |lines| cluster.check_fixed(&valid(lines)).is_ok();
    assert!(allows("store.quota: 2Gi & network.domain: a."));
    assert!(allows("network.podCIDR: '10.1.0.0/16,fd01::/56'"));
    assert!(!allows("network.podCIDR: 'fd01::/56,10.1.0.0/16'"));
    assert!(!allows("network.podCIDR: 10.0.0.0/15") && !allows("network.domain: b"));
}

#[test]
fn only_taking_access_away_may_lock_out() {
    let (one, more) = (
        valid("api.names: [a]"),
        valid("api.names: [a, b] & api.virtualIP: 1.2.3.4"),
    );
    assert!(!one.may_lock_out(&more) && more.may_lock_out(&one));
    assert!(one.may_lock_out(&Settings::default()));
}

#[test]
fn a_token_is_not_logged() {
    let with_token = valid("cluster.init.workerToken: abcdef.0123456789abcdef");
    let resolved = Layers::of(Origin::Flag, with_token).resolve(&HostFacts::fake());
    assert!(!format!("{:?}", resolved.expect("valid")).contains("0123456789"));
}
