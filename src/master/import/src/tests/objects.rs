//! Compares the decoded objects with those that upstream's API has served.

use std::collections::BTreeSet;

use kontiki_api::catalogue;
use kontiki_api::object::{name, namespace};
use kontiki_json::{Value, json};
use kontiki_storage::keys;

use super::fixture::{Fixture, all_objects};
use crate::{Blocker, LeftOutReason, RemarkKind, ResourceName, object};

/// The fields that later versions of Kubernetes add when they read an object.
const LATER_DEFAULTS: [&str; 3] = [
    "CSIDriver.spec.preventPodSchedulingIfMissing",
    "CSINode.status",
    "StatefulSet.spec.updateStrategy.rollingUpdate.maxUnavailable",
];

/// Adds the paths at which two values differ, without indices.
fn add_differences(path: &str, ours: &Value, theirs: &Value, found: &mut BTreeSet<String>) {
    match (ours, theirs) {
        (Value::Object(a), Value::Object(b)) => {
            for name in a.keys().chain(b.keys()) {
                add_differences(&format!("{path}.{name}"), &ours[name], &theirs[name], found);
            }
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            for (a, b) in a.iter().zip(b) {
                add_differences(path, a, b, found);
            }
        }
        _ if ours == theirs => {}
        _ => drop(found.insert(path.to_owned())),
    }
}

/// Where the objects of a source differ from those that were served, and which are missing.
fn differences(source: &str) -> Vec<String> {
    let fixture = Fixture::new();
    let mut ours = all_objects(&fixture.open(source));
    let mut found = BTreeSet::new();
    let mut served = fixture.served(source.split('/').next().expect("a folder"));
    // jq has rounded the number of the manifest.
    let widget = served.get_mut("Widget shop/w").expect("it was served");
    widget["spec"]["size"] = 9_007_199_254_740_993_u64.into();
    assert!(served.len() > 250);
    for (name, theirs) in served {
        match ours.remove(&name) {
            Some(ours) => add_differences(object::kind(&ours), &ours, &theirs, &mut found),
            None if name.starts_with("Lease kube-system/apiserver-") => {}
            None if name.starts_with("APIService /v1beta") => {}
            None => drop(found.insert(format!("{name} is missing"))),
        }
    }
    found.extend(ours.keys().map(|name| format!("{name} was not served")));
    found.into_iter().collect()
}

#[test]
fn objects_of_1_34_differ_only_by_later_defaults() {
    for source in ["etcd-3.4/snapshot.db", "etcd-3.7/snapshot.db"] {
        assert_eq!(differences(source), LATER_DEFAULTS, "{source}");
    }
}

#[test]
fn objects_of_1_32_differ_only_by_later_defaults() {
    assert_eq!(differences("kine/state.db"), LATER_DEFAULTS);
}

/// 1.32 itself stores them as `v1beta1`, and its emulation as `v1beta2`.
#[test]
fn devices_of_v1beta1_are_converted_as_upstream_converts_them() {
    let fixture = Fixture::new();
    let by_upstream = all_objects(&fixture.open("kine/state.db"));
    let manifests = include_str!("../../fixtures/objects-1.32.yaml");
    for manifest in kontiki_schema::yaml::parse_documents(manifests).skip(1) {
        let manifest = manifest.expect("YAML");
        let resource =
            catalogue::by_api_version("resource.k8s.io/v1beta1", object::kind(&manifest));
        let prefix = format!("/registry/{}/", resource.expect("a resource").plural);
        let key = keys::object(&prefix, namespace(&manifest), name(&manifest));
        fixture.put_object_in_kine(str::from_utf8(&key).expect("text"), &manifest);
    }
    let converted = all_objects(&fixture.open("kine/state.db"));
    for name in [
        "ResourceSlice /gpus",
        "ResourceClaim shop/gpu",
        "ResourceClaimTemplate shop/gpu",
    ] {
        assert!(converted[name]["metadata"]["uid"].is_null());
        assert_eq!(converted[name]["spec"], by_upstream[name]["spec"]);
    }
}

#[test]
fn the_survey_accounts_for_every_key() {
    let fixture = Fixture::new();
    for (name, reasons) in [
        (
            "etcd-3.4/snapshot.db",
            &[
                LeftOutReason::ApiServerLeases,
                LeftOutReason::AllocationBitmaps,
            ][..],
        ),
        (
            "kine/state.db",
            &[
                LeftOutReason::ApiServerLeases,
                LeftOutReason::AllocationBitmaps,
                LeftOutReason::StoreBookkeeping,
                LeftOutReason::UnservedApiVersions,
            ],
        ),
    ] {
        let survey = fixture.open(name).survey().expect("surveyed");
        assert_eq!(survey.blockers.total, 0, "{:?}", survey.blockers);
        assert_eq!(survey.remarks.first, []);
        assert_eq!(Vec::from_iter(survey.left_out.keys().copied()), reasons);
        let source = crate::Source::detect(&fixture.path(name)).expect("a source");
        let keys = source.read(&fixture.path("")).expect("read").records.len();
        let carried: u64 = survey.resources.values().map(|count| count.objects).sum();
        let left_out: u64 = survey.left_out.values().map(|keys| keys.total).sum();
        assert_eq!(carried + left_out, keys as u64);
    }
}

#[test]
fn objects_that_earlier_releases_wrote_get_todays_form() {
    let fixture = Fixture::new();
    let metadata = json!({"namespace": "shop", "name": "old", "selfLink": "/api/v1/old"});
    let spec = json!({"clusterIP": "10.96.9.9", "ports": [{"port": 80}]});
    let service =
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec});
    fixture.put_object_in_kine("/registry/services/specs/shop/old", &service);
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let spec =
        json!({"scaleTargetRef": target, "maxReplicas": 2, "targetCPUUtilizationPercentage": 70});
    let autoscaler = json!({
        "apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": metadata, "spec": spec,
    });
    fixture.put_object_in_kine("/registry/horizontalpodautoscalers/shop/old", &autoscaler);
    let objects = all_objects(&fixture.open("kine/state.db"));
    let service = &objects["Service shop/old"];
    assert_eq!(service["spec"]["clusterIPs"], json!(["10.96.9.9"]));
    assert_eq!(service["spec"]["ipFamilies"], json!(["IPv4"]));
    assert_eq!(service["spec"]["ipFamilyPolicy"], "SingleStack");
    assert!(service["metadata"]["selfLink"].is_null());
    let autoscaler = &objects["HorizontalPodAutoscaler shop/old"];
    assert_eq!(autoscaler["apiVersion"], "autoscaling/v2");
    let metric = &autoscaler["spec"]["metrics"][0]["resource"];
    assert_eq!(metric["target"]["averageUtilization"], 70);
}

#[test]
fn what_is_not_simply_imported_is_named() {
    let fixture = Fixture::new();
    let named = |api_version: &str, kind: &str, name: &str| json!({"apiVersion": api_version, "kind": kind, "metadata": {"namespace": "shop", "name": name}});
    let mut tolerated = named("v1", "ConfigMap", "tolerated");
    tolerated["data"] = json!({"no spaces": ""});
    fixture.put_object_in_kine("/registry/configmaps/shop/tolerated", &tolerated);
    let mut gated = all_objects(&fixture.open("kine/state.db"))["PodTemplate shop/t"].clone();
    gated["template"]["spec"]["containers"][0]["lifecycle"] = json!({"stopSignal": "SIGINT"});
    gated["template"]["spec"]["os"] = json!({"name": "linux"});
    fixture.put_object_in_kine("/registry/podtemplates/shop/t", &gated);
    let mut large = named("v1", "ConfigMap", "large");
    large["data"] = json!({"a": "\u{1}".repeat(300_000)});
    fixture.put_object_in_kine("/registry/configmaps/shop/large", &large);
    let mut twin = named("v1", "Service", "twin");
    twin["spec"] = json!({"clusterIP": "10.96.7.7", "ports": [{"port": 1}]});
    fixture.put_object_in_kine("/registry/services/specs/shop/twin", &twin);
    let ingress = kontiki_schema::protobuf::envelope("extensions/v1beta1", "Ingress", b"");
    fixture.put_in_kine("/registry/ingress/shop/ancient", &ingress);
    fixture.put_in_kine(
        "/registry/secrets/shop/kms",
        b"k8s:enc:kms:v2:vault:\x01\x02",
    );
    fixture.put_in_kine("/registry/leasecandidates/shop/a", b"");
    fixture.put_in_kine("/registry/events/shop/cut", b"k8s\0\x0a");
    fixture.put_in_kine("/registry/example.net/orphans/a", b"{}");
    fixture.put_in_kine("/calico/a", b"");

    let survey = fixture.open("kine/state.db").survey().expect("surveyed");
    let blockers = Vec::from_iter(survey.blockers.first.iter().map(Blocker::to_string));
    let expected = [
        "Kontiki does not serve leasecandidates.coordination.k8s.io, of which the cluster has 1",
        "configmaps shop/large cannot be imported: it has 1800",
        "secrets shop/kms is encrypted by the KMS provider vault",
        "services shop/twin and services shop/web both have ip/10.96.7.7",
        "ingresses.networking.k8s.io shop/ancient cannot be imported: it is stored as extensions/v1beta1",
    ];
    assert_eq!(blockers.len(), expected.len(), "{blockers:#?}");
    for (blocker, start) in blockers.iter().zip(expected) {
        assert!(blocker.starts_with(start), "{blocker}");
    }
    let unserved = ResourceName::new("coordination.k8s.io", "leasecandidates");
    assert_eq!(survey.unserved[&unserved].objects, 1);
    let [invalid, no_effect] = &survey.remarks.first[..] else {
        panic!("{:?}", survey.remarks);
    };
    assert_eq!(
        (&*invalid.object.name, invalid.kind),
        ("tolerated", RemarkKind::Invalid)
    );
    assert_eq!(
        no_effect.to_string(),
        "podtemplates shop/t: template.spec.containers[0].lifecycle: its feature gate is off in Kontiki"
    );
    for (reason, key) in [
        (LeftOutReason::UnreadableEvents, "/registry/events/shop/cut"),
        (
            LeftOutReason::NoDefinition,
            "/registry/example.net/orphans/a",
        ),
        (LeftOutReason::Foreign, "/calico/a"),
    ] {
        assert_eq!(survey.left_out[&reason].first, [key]);
    }
}
