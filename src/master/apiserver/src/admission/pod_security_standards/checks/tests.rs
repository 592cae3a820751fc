//! Unit tests of the Pod Security Standards checks and their messages. No I/O.

use kontiki_json::json;

use super::*;

fn violations(level: PodSecurityLevel, version: PodSecurityVersion, pod: &Value) -> String {
    evaluate(LevelVersion { level, version }, pod).details()
}

/// Returns the violations of `baseline` in the latest version.
fn baseline_violations(spec: &Value) -> String {
    violations(
        PodSecurityLevel::Baseline,
        PodSecurityVersion::Latest,
        &json!({ "spec": spec }),
    )
}

/// A pod that `restricted` allows, with additional fields in its spec and in its container.
fn restricted_pod(spec: Value, container: Value) -> Value {
    let mut pod = json!({"spec": {
        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [{"name": "a", "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}}],
    }});
    let merge = |into: &mut Value, from: Value| {
        let (Some(into), Value::Object(from)) = (into.as_object_mut(), from) else {
            panic!("not an object");
        };
        into.extend(from);
    };
    merge(&mut pod["spec"]["containers"][0], container);
    merge(&mut pod["spec"], spec);
    pod
}

#[test]
fn restricted_reports_every_setting_that_a_default_pod_lacks() {
    let pod = json!({"spec": {"initContainers": [{"name": "i"}], "containers": [{"name": "a"}]}});
    assert_eq!(
        violations(
            PodSecurityLevel::Restricted,
            PodSecurityVersion::Latest,
            &pod
        ),
        "allowPrivilegeEscalation != false (containers \"i\", \"a\" must set securityContext.allowPrivilegeEscalation=false), \
         unrestricted capabilities (containers \"i\", \"a\" must set securityContext.capabilities.drop=[\"ALL\"]), \
         runAsNonRoot != true (pod or containers \"i\", \"a\" must set securityContext.runAsNonRoot=true), \
         seccompProfile (pod or containers \"i\", \"a\" must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\")"
    );
    assert_eq!(
        violations(PodSecurityLevel::Baseline, PodSecurityVersion::Latest, &pod),
        ""
    );
    assert_eq!(
        violations(
            PodSecurityLevel::Restricted,
            PodSecurityVersion::Latest,
            &restricted_pod(json!({}), json!({}))
        ),
        ""
    );
}

#[test]
fn baseline_refuses_access_to_the_node() {
    for (spec, refusal) in [
        (
            json!({"hostNetwork": true, "hostIPC": true}),
            "host namespaces (hostNetwork=true, hostIPC=true)",
        ),
        (
            json!({"volumes": [{"name": "v", "hostPath": {"path": "/"}}]}),
            "hostPath volumes (volume \"v\")",
        ),
        (
            json!({"containers": [{"name": "a", "ports": [{"hostPort": 80}, {"hostPort": 0}]}, {"name": "b", "ports": [{"hostPort": 443}]}]}),
            "hostPort (containers \"a\", \"b\" use hostPorts 443, 80)",
        ),
        (
            json!({"containers": [{"name": "a", "lifecycle": {"preStop": {"httpGet": {"host": "h"}}}, "livenessProbe": {"tcpSocket": {"host": ""}}}]}),
            "probe or lifecycle host (container \"a\" uses probe or lifecycle host \"h\")",
        ),
        (
            json!({"ephemeralContainers": [{"name": "a", "securityContext": {"privileged": true, "capabilities": {"add": ["SYS_ADMIN", "KILL"]}}}]}),
            "non-default capabilities (container \"a\" must not include \"SYS_ADMIN\" in securityContext.capabilities.add), \
             privileged (container \"a\" must not set securityContext.privileged=true)",
        ),
        (
            json!({"securityContext": {"seLinuxOptions": {"type": "x", "user": "u"}, "sysctls": [{"name": "kernel.x"}]}}),
            "seLinuxOptions (pod set forbidden securityContext.seLinuxOptions: type \"x\"; user may not be set), forbidden sysctls (kernel.x)",
        ),
        (
            json!({"securityContext": {"seccompProfile": {"type": "Unconfined"}}, "containers": [{"name": "a", "securityContext": {"appArmorProfile": {"type": "Unconfined"}}}]}),
            "forbidden AppArmor profile (container \"a\" must not set AppArmor profile type to \"Unconfined\"), \
             seccompProfile (pod must not set securityContext.seccompProfile.type to \"Unconfined\")",
        ),
    ] {
        assert_eq!(baseline_violations(&spec), refusal, "{spec}");
    }
}

#[test]
fn versions_decide_what_is_checked() {
    let unmasked = restricted_pod(json!({"hostUsers": false}), json!({}));
    let mut unmasked = unmasked;
    unmasked["spec"]["containers"][0]["securityContext"]["procMount"] = "Unmasked".into();
    let refuses = |level, minor, pod: &Value| {
        !violations(level, PodSecurityVersion::Minor(minor), pod).is_empty()
    };
    assert!(refuses(PodSecurityLevel::Baseline, 34, &unmasked));
    assert!(
        !refuses(PodSecurityLevel::Baseline, 35, &unmasked),
        "a user namespace confines it"
    );
    assert!(refuses(PodSecurityLevel::Restricted, 35, &unmasked));
    let windows = json!({"spec": {"os": {"name": "windows"}, "securityContext": {"runAsNonRoot": true}, "containers": [{"name": "a"}]}});
    assert!(refuses(PodSecurityLevel::Restricted, 24, &windows));
    assert!(!refuses(PodSecurityLevel::Restricted, 25, &windows));
    let annotated = json!({"metadata": {"annotations": {"seccomp.security.alpha.kubernetes.io/pod": "unconfined"}}, "spec": {}});
    assert!(refuses(PodSecurityLevel::Baseline, 18, &annotated));
    assert!(!refuses(PodSecurityLevel::Baseline, 19, &annotated));
}

#[test]
fn restricted_allows_few_types_of_volumes() {
    let volumes = json!([{"name": "s", "secret": {}}, {"name": "h", "hostPath": {}}, {"name": "n", "nfs": {}}]);
    let pod = restricted_pod(json!({ "volumes": volumes }), json!({}));
    assert_eq!(
        violations(
            PodSecurityLevel::Restricted,
            PodSecurityVersion::Latest,
            &pod
        ),
        "restricted volume types (volumes \"h\", \"n\" use restricted volume types \"hostPath\", \"nfs\")"
    );
}

#[test]
fn every_replaced_check_exists() {
    for check in &CHECKS {
        let is_sorted = check.by_minor_version.is_sorted_by_key(|(since, _)| *since);
        assert!(is_sorted, "{}", check.id);
        let replaced = |id: &str| {
            CHECKS
                .iter()
                .any(|c| c.id == id && c.level == PodSecurityLevel::Baseline)
        };
        assert!(
            check.replaced_baseline_id.is_none_or(replaced),
            "{}",
            check.id
        );
    }
}
