//! Tests that the generated table of built-in schemas is complete and matches upstream.

use kontiki_api::catalogue;

use super::*;

#[test]
fn every_kind_of_the_catalogue_has_a_schema() {
    for r in catalogue::all() {
        let schema = Schemas::builtin().get(r.group, r.version, r.kind);
        let schema = schema.unwrap_or_else(|| panic!("{} {} has no schema", r.group, r.kind));
        assert_eq!(schema.ty, SchemaType::Struct);
        assert!(schema.property("apiVersion").is_some(), "{}", schema.name);
        for s in r
            .subresources
            .iter()
            .filter(|s| !s.is_connection && !s.version.is_empty())
        {
            assert!(
                Schemas::builtin().get(s.group, s.version, s.kind).is_some(),
                "{} {}",
                s.group,
                s.kind
            );
        }
    }
}

#[test]
fn the_earlier_version_has_its_own_required_fields_enums_and_removed_fields() {
    let versions = [KubernetesVersion::OLDEST, KubernetesVersion::newest()].map(Schemas::of);
    let property = |kind: &str, name: &str| {
        versions.map(|all| {
            all.definition(&format!("io.k8s.api.{kind}"))?
                .schema()
                .property(name)
        })
    };
    let spec = property("apps.v1.Deployment", "spec").map(|p| p?.index_in_required_list);
    assert_eq!(spec, [None, Some(0)]);
    let strategy = property("apps.v1.StatefulSetUpdateStrategy", "type");
    assert_eq!(strategy.map(|p| p.unwrap().enum_values.len()), [2, 3]);
    let removed = property("resource.v1.Device", "nodeAllocatableResourceMappings");
    let dropped = Gating::Disabled { is_on_later: false };
    assert_eq!(removed.map(|p| p.map(|p| p.gating)), [Some(dropped), None]);
    for definition in versions[0].definitions() {
        definition.schema();
    }
}

#[test]
fn every_definition_parses_and_is_sorted() {
    for d in Schemas::builtin().definitions() {
        let s = d.schema();
        assert!(
            s.properties.is_sorted_by(|a, b| a.name < b.name),
            "{}",
            d.name
        );
        for p in &s.properties {
            if let (Some(items), false) = (&p.schema.items, p.patch_merge_key.is_empty()) {
                assert!(
                    items.property(&p.patch_merge_key).is_some(),
                    "{} {}",
                    d.name,
                    p.name
                );
            }
            for key in &p.schema.list_map_keys {
                let items = p.schema.items.as_ref().expect("a list has items");
                assert!(items.property(key).is_some(), "{} {} {key}", d.name, p.name);
            }
        }
    }
}

/// `type list_type keys strategy merge_key default` of a property, as one line.
fn property_summary(path: &str) -> String {
    let (definition, property) = path.split_once('/').unwrap();
    let d = Schemas::builtin()
        .definition(&format!("io.k8s.{definition}"))
        .unwrap();
    let p = d.schema().property(property).unwrap();
    let (list, keys) = (p.schema.list_type, p.schema.list_map_keys.join(","));
    let merge = if p.patch_strategy.merge { "merge" } else { "" };
    let retain = if p.patch_strategy.retain_keys {
        "retain"
    } else {
        ""
    };
    let default = p.default.as_ref().map_or_default(Value::to_string);
    format!(
        "{:?} {list:?} [{keys}] {merge}{retain} {} {default} {:?}",
        p.schema.ty, p.patch_merge_key, p.omit
    )
}

#[test]
fn properties_have_the_types_and_strategies_of_kubernetes() {
    for (path, expected) in [
        (
            "api.core.v1.PodSpec/containers",
            "Array Map [name] merge name  Never",
        ),
        (
            "api.core.v1.PodSpec/volumes",
            "Array Map [name] mergeretain name  IfZero",
        ),
        (
            "api.core.v1.PodSpec/tolerations",
            "Array Atomic []    IfZero",
        ),
        (
            "api.core.v1.PodSpec/restartPolicy",
            "String Unset []    IfZero",
        ),
        (
            "api.core.v1.PodSpec/hostUsers",
            "Boolean Unset []    IfNull",
        ),
        (
            "api.core.v1.Container/ports",
            "Array Map [containerPort,protocol] merge containerPort  IfZero",
        ),
        (
            "api.core.v1.Container/env",
            "Array Map [name] merge name  IfZero",
        ),
        (
            "api.core.v1.Container/resources",
            "Struct Unset []   {} Never",
        ),
        (
            "api.core.v1.ContainerPort/protocol",
            "String Unset []   \"TCP\" IfZero",
        ),
        (
            "api.core.v1.ServiceSpec/ports",
            "Array Map [port,protocol] merge port  IfZero",
        ),
        (
            "api.core.v1.ServicePort/targetPort",
            "IntOrString Unset []    Never",
        ),
        ("api.core.v1.Secret/data", "Map Unset []    IfZero"),
        (
            "api.core.v1.PodStatus/conditions",
            "Array Map [type] merge type  IfZero",
        ),
        (
            "api.apps.v1.DeploymentSpec/strategy",
            "Struct Unset [] retain  {} Never",
        ),
        (
            "api.apps.v1.DeploymentSpec/replicas",
            "Int32 Unset []    IfNull",
        ),
        (
            "api.resource.v1beta1.DeviceConstraint/matchAttribute",
            "String Unset []    IfNull",
        ),
        (
            "apimachinery.pkg.apis.meta.v1.ObjectMeta/finalizers",
            "Array Set [] merge   IfZero",
        ),
        (
            "apimachinery.pkg.apis.meta.v1.ObjectMeta/ownerReferences",
            "Array Map [uid] merge uid  IfZero",
        ),
        (
            "apimachinery.pkg.apis.meta.v1.ObjectMeta/creationTimestamp",
            "Time Unset []    IfNull",
        ),
    ] {
        assert_eq!(property_summary(path), expected, "{path}");
    }
    let selector = Schemas::builtin()
        .definition("io.k8s.api.core.v1.ServiceSpec")
        .unwrap()
        .schema();
    assert_eq!(
        selector.property("selector").unwrap().map_type(),
        MapType::Atomic
    );
}
