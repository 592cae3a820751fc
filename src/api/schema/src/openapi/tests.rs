//! Tests that the generated OpenAPI documents are consistent and contain the parts that kubectl
//! reads.

use kontiki_api::catalogue;

use super::*;

fn resources() -> Vec<&'static Resource> {
    catalogue::all()
        .iter()
        .filter(|r| !r.version.contains("alpha") && !r.version.contains("beta"))
        .collect()
}

fn document(name: &str) -> Value {
    let resources = resources();
    let api = ServedApi {
        resources: &resources,
        custom_definitions: &BTreeMap::new(),
        deletion_returns_object: |_| false,
        version: KubernetesVersion::OLDEST,
    };
    serde_json::from_slice(&api.v3_json(name).unwrap()).unwrap()
}

#[test]
fn every_name_has_a_document_with_valid_references() {
    let resources = resources();
    let api = ServedApi {
        resources: &resources,
        custom_definitions: &BTreeMap::new(),
        deletion_returns_object: |_| false,
        version: KubernetesVersion::OLDEST,
    };
    for name in api.v3_document_names() {
        let v: Value = serde_json::from_slice(&api.v3_json(&name).unwrap()).unwrap();
        let mut references = BTreeSet::new();
        collect_references(&v, &mut references);
        for r in references {
            let at = r.strip_prefix("#/components/schemas/").unwrap();
            assert!(
                v["components"]["schemas"].get(at).is_some(),
                "{name}: dangling reference {r}"
            );
        }
    }
    assert!(api.v3_json("apis/none.example.net/v1").is_none());
    assert!(api.v3_json("nothing").is_none());
}

fn collect_references(value: &Value, all: &mut BTreeSet<String>) {
    match value {
        Value::Object(map) => {
            // A property may have the name `$ref`, too.
            if let Some(Value::String(r)) = map.get("$ref") {
                all.insert(r.clone());
            }
            map.values().for_each(|x| collect_references(x, all));
        }
        Value::Array(items) => items.iter().for_each(|x| collect_references(x, all)),
        _ => {}
    }
}

#[test]
fn references_of_version_2_are_valid() {
    let resources = resources();
    let api = ServedApi {
        resources: &resources,
        custom_definitions: &BTreeMap::new(),
        deletion_returns_object: |_| false,
        version: KubernetesVersion::OLDEST,
    };
    let v: Value = serde_json::from_slice(&api.v2_json(&[])).unwrap();
    let mut references = BTreeSet::new();
    collect_references(&v, &mut references);
    for r in references {
        let at = r.strip_prefix('#').unwrap();
        assert!(v.pointer(at).is_some(), "dangling reference {r}");
    }
    let ports = &v["definitions"]["io.k8s.api.core.v1.Container"]["properties"]["ports"];
    assert_eq!(ports["x-kubernetes-patch-merge-key"], "containerPort");
    assert_eq!(
        ports["x-kubernetes-list-map-keys"],
        json!(["containerPort", "protocol"])
    );
}

#[test]
fn definitions_match_upstream() {
    let v = document("api/v1");
    let mut port = v["components"]["schemas"]["io.k8s.api.core.v1.ContainerPort"].clone();
    for p in port["properties"].as_object_mut().unwrap().values_mut() {
        p.as_object_mut().unwrap().remove("description");
    }
    port.as_object_mut().unwrap().remove("description");
    assert_eq!(
        port,
        json!({
            "type": "object",
            "required": ["containerPort"],
            "properties": {
                "containerPort": {"type": "integer", "format": "int32", "default": 0},
                "hostIP": {"type": "string"},
                "hostPort": {"type": "integer", "format": "int32"},
                "name": {"type": "string"},
                "protocol": {"type": "string", "default": "TCP", "enum": ["SCTP", "TCP", "UDP"]},
            },
        })
    );
    let pod = &v["components"]["schemas"]["io.k8s.api.core.v1.Pod"];
    assert_eq!(
        pod["x-kubernetes-group-version-kind"],
        json!([{"group": "", "kind": "Pod", "version": "v1"}])
    );
    assert_eq!(
        pod["properties"]["spec"]["allOf"],
        json!([{"$ref": "#/components/schemas/io.k8s.api.core.v1.PodSpec"}])
    );
}

#[test]
fn patch_operations_have_their_parameters() {
    let v = document("apis/apps/v1");
    let patch = &v["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"]["patch"];
    assert_eq!(patch["operationId"], "patchAppsV1NamespacedDeployment");
    assert_eq!(patch["x-kubernetes-action"], "patch");
    assert_eq!(
        patch["x-kubernetes-group-version-kind"],
        json!({"group": "apps", "kind": "Deployment", "version": "v1"})
    );
    let names: Vec<&str> = patch["parameters"]
        .as_array()
        .unwrap()
        .iter()
        .map(|p| p["name"].as_str().unwrap())
        .collect();
    assert_eq!(
        names,
        [
            "pretty",
            "dryRun",
            "fieldManager",
            "fieldValidation",
            "force"
        ]
    );
}

/// The fields of a protobuf message that are length-delimited, as kubectl's decoder would find
/// them.
fn length_delimited_fields(mut bytes: &[u8]) -> Vec<(u32, &[u8])> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let (field, wire) = prost::encoding::decode_key(&mut bytes).unwrap();
        let n = usize::try_from(prost::encoding::decode_varint(&mut bytes).unwrap()).unwrap();
        if wire == prost::encoding::WireType::LengthDelimited {
            let (head, tail) = bytes.split_at(n);
            all.push((field, head));
            bytes = tail;
        }
    }
    all
}

#[test]
fn the_protobuf_form_has_the_same_content() {
    let resources = resources();
    let api = ServedApi {
        resources: &resources,
        custom_definitions: &BTreeMap::new(),
        deletion_returns_object: |_| false,
        version: KubernetesVersion::OLDEST,
    };
    // No aggregated APIs are merged in. The field numbers are those of gnostic's `OpenAPIv2.proto`:
    // 9 is `definitions`, 31 a vendor extension.
    let bytes = api.v2_protobuf(&[]);
    let top = length_delimited_fields(&bytes);
    assert_eq!(
        top.iter().map(|f| f.0).collect::<Vec<_>>(),
        [1, 2, 8, 9, 10, 12, 13]
    );
    let v: Value = serde_json::from_slice(&api.v2_json(&[])).unwrap();
    let definitions = length_delimited_fields(top[3].1);
    assert_eq!(
        definitions.len(),
        v["definitions"].as_object().unwrap().len()
    );
    let named = |name: &str| {
        let entry = definitions
            .iter()
            .map(|d| length_delimited_fields(d.1))
            .find(|e| e[0].1 == name.as_bytes())
            .unwrap();
        length_delimited_fields(entry[1].1)
    };
    let pod = named("io.k8s.api.core.v1.Pod");
    let kind = length_delimited_fields(pod.iter().find(|f| f.0 == 31).unwrap().1);
    assert_eq!(kind[0].1, b"x-kubernetes-group-version-kind");
    assert_eq!(
        length_delimited_fields(kind[1].1)[0].1,
        b"[{\"group\":\"\",\"kind\":\"Pod\",\"version\":\"v1\"}]\n"
    );
}

#[test]
fn custom_resources_have_no_strategic_merge_patches_protobuf_or_watch_paths() {
    let widgets = kontiki_api::interned::resource(Resource {
        group: "example.com",
        plural: "widgets",
        kind: "Widget",
        ..catalogue::known::configmaps().clone()
    });
    let schema = json!({"type": "object"});
    let names = ["com.example.v1.Widget", "com.example.v1.WidgetList"];
    let custom = names.map(|name| (name.to_owned(), schema.clone()));
    let api = ServedApi {
        resources: &[widgets, catalogue::known::configmaps()],
        custom_definitions: &custom.into(),
        deletion_returns_object: |_| false,
        version: KubernetesVersion::OLDEST,
    };
    for (name, path, types) in [
        ("apis/example.com/v1", "widgets", 3),
        ("api/v1", "configmaps", 4),
    ] {
        let v: Value = serde_json::from_slice(&api.v3_json(name).unwrap()).unwrap();
        let path = format!("/{name}/namespaces/{{namespace}}/{path}/{{name}}");
        let content = &v["paths"][&path]["patch"]["requestBody"]["content"];
        assert_eq!(
            content.as_object().map(kontiki_json::Map::len),
            Some(types),
            "{path}"
        );
        let paths = v["paths"].to_string();
        for built_in_only in ["vnd.kubernetes.protobuf", "/watch/"] {
            assert_eq!(
                paths.contains(built_in_only),
                name == "api/v1",
                "{built_in_only}"
            );
        }
    }
}

#[test]
fn kubectl_accepts_unknown_fields_where_a_custom_resource_does() {
    let preserves = "x-kubernetes-preserve-unknown-fields";
    let gvk = json!([{"group": "g", "version": "v1", "kind": "K"}]);
    let root = json!({"type": "object", "description": "d", "properties": {"a": {"type": "string"}},
        preserves: true, "x-kubernetes-group-version-kind": gvk});
    assert_eq!(
        schemas::definition_to_version_2(&root),
        json!({"type": "object", "x-kubernetes-group-version-kind": gvk})
    );
    let nested = json!({"type": "object", "required": ["b", "c"], "properties": {
        "a": {"type": "object", "description": "d", "properties": {"x": {"type": "string"}}, preserves: true},
        "b": {"type": "array"}, "c": {"type": "string", "nullable": true},
    }});
    assert_eq!(
        schemas::definition_to_version_2(&nested),
        json!({"type": "object", "required": ["b"], "properties": {
            "a": {"description": "d", preserves: true}, "b": {}, "c": {},
        }})
    );
}

#[test]
fn an_aggregated_api_is_merged() {
    let path = "/apis/wardle.example.com/v1/flunders";
    let reference = |name: &str| json!({"$ref": format!("#/definitions/{name}")});
    let metadata = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
    let document = json!({
        "paths": {path: {"get": {"parameters": [{"$ref": "#/parameters/limit-1"}], "responses": {"200": {"schema": reference("Flunder")}}}}, "/version": {}},
        "parameters": {"limit-1": {"name": "limit", "in": "query", "type": "integer"}, "other": {}},
        "definitions": {"Flunder": {"properties": {"metadata": reference(metadata)}}, metadata: {"description": "foreign"}, "Unused": {}},
    });
    let other = Arc::new(AggregatedApiDocument::from_paths_with_prefix(
        document,
        "/apis/wardle.example.com/v1/",
    ));
    let resources = resources();
    let api = ServedApi {
        resources: &resources,
        custom_definitions: &BTreeMap::new(),
        deletion_returns_object: |_| false,
        version: KubernetesVersion::OLDEST,
    };
    let merged: Value =
        serde_json::from_slice(&api.v2_json(std::slice::from_ref(&other))).expect("JSON");
    assert!(merged["paths"][path]["get"].is_object());
    assert_eq!(merged["parameters"]["limit-1"]["name"], "limit");
    assert!(merged["definitions"]["Flunder"].is_object());
    assert_ne!(merged["definitions"][metadata]["description"], "foreign");
    assert_eq!(merged["definitions"].get("Unused"), None);
    assert!(api.v2_protobuf(&[other]).len() > api.v2_protobuf(&[]).len());
}
