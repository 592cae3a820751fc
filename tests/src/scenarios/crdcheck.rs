//! Installs and uses published CustomResourceDefinitions with kubectl.
//! `docs/internals/real-programs.md` lists the files that the directory has to contain.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use kontiki_api::well_known::ANNOTATIONS_BYTES_MAX;
use serde_json::{Value, json};
use xtask::process::{Run, command};

use crate::host::TestHost;
use crate::node::{Role, TestNode};
use crate::process::kontiki_path;

const SERVER_SIDE: &str = "apply --server-side";

/// An object of a project.
struct Sample {
    api_version: &'static str,
    kind: &'static str,
    spec: Value,
    /// A valid change of the spec: a field that it lacks, and its value.
    change: (&'static str, Value),
    /// An invalid change of the spec, and a part of its refusal.
    invalid: (Value, &'static str),
}

fn samples() -> [Sample; 5] {
    [
        Sample {
            api_version: "cert-manager.io/v1",
            kind: "Certificate",
            spec: json!({"secretName": "web", "issuerRef": {"name": "ca"}}),
            change: ("dnsNames", json!(["example.com"])),
            invalid: (
                json!({"usages": ["flying"]}),
                r#"spec.usages[0]: Unsupported value: "flying""#,
            ),
        },
        Sample {
            api_version: "monitoring.coreos.com/v1",
            kind: "Prometheus",
            spec: json!({"replicas": 1, "resources": {"requests": {"memory": "1Gi"}}}),
            change: ("retention", json!("7d")),
            invalid: (
                json!({"retention": "a week"}),
                "spec.retention in body should match",
            ),
        },
        Sample {
            api_version: "gateway.networking.k8s.io/v1",
            kind: "HTTPRoute",
            spec: json!({"rules": [{"backendRefs": [{"name": "web", "port": 80}]}]}),
            change: ("hostnames", json!(["example.com"])),
            invalid: (
                json!({"rules": [{"backendRefs": [{"name": "web"}]}]}),
                "Must have port for Service reference",
            ),
        },
        Sample {
            api_version: "argoproj.io/v1alpha1",
            kind: "Application",
            spec: json!({"project": "default", "destination": {"name": "in-cluster"}}),
            change: ("revisionHistoryLimit", json!(3)),
            invalid: (json!({"project": null}), "spec.project: Required value"),
        },
        Sample {
            api_version: "serving.kserve.io/v1beta1",
            kind: "InferenceService",
            spec: json!({"predictor": {"sklearn": {"storageUri": "s3://models/iris"}}}),
            change: ("transformer", json!({"minReplicas": 2})),
            invalid: (
                json!({"predictor": {"minReplicas": "two"}}),
                "must be of type integer",
            ),
        },
    ]
}

/// Checks the definitions in a directory, with both kinds of `kubectl apply`.
///
/// # Errors
/// A definition or one of its objects does not work.
pub fn run(dir: &str) -> Result<()> {
    let files = definition_files(dir)?;
    let _host = TestHost::enter_new_network_namespace()?;
    for apply in ["apply", SERVER_SIDE] {
        let master = TestNode::start(&kontiki_path()?, Role::Server)?;
        let installed = files.iter().map(|file| install(&master, file, apply));
        let mut installed = installed.collect::<Result<BTreeMap<_, _>>>()?;
        for name in installed.keys() {
            explain(&master, name)?;
        }
        let samples = samples();
        for sample in &samples {
            write_objects(&master, sample, apply).context(sample.kind)?;
        }
        let (definitions, kinds) = (installed.len(), samples.len());
        println!("kubectl {apply}: {definitions} definitions and {kinds} kinds of objects pass");
        installed.retain(|_, is_too_large| *is_too_large);
        if !installed.is_empty() {
            let names = Vec::from_iter(installed.into_keys());
            let (count, names) = (names.len(), names.join(" "));
            println!("  {count} need --server-side, as in Kubernetes: {names}");
        }
    }
    Ok(())
}

fn kubectl(master: &TestNode, arguments: &str) -> Command {
    master.kubectl_command(&Vec::from_iter(arguments.split_whitespace()))
}

fn definition_files(dir: &str) -> Result<Vec<String>> {
    const HINT: &str = "CRDS=DIR must name a directory with CustomResourceDefinitions";
    ensure!(Path::new(dir).is_dir(), HINT);
    let found = command("find", "-H")
        .args([dir, "-name", "*.yaml"])
        .read()?;
    let mut files = Vec::new();
    for file in found.lines() {
        let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {file}"))?;
        let mut lines = text.lines();
        // Patches for kustomize have the same kind, but no schema.
        if lines.any(|l| l == "kind: CustomResourceDefinition") && text.contains("openAPIV3Schema")
        {
            files.push(file.to_owned());
        }
    }
    ensure!(!files.is_empty(), HINT);
    files.sort();
    Ok(files)
}

/// Applies a file with one definition twice. Returns the name of the definition, and whether it is
/// too large for client-side apply.
fn install(master: &TestNode, file: &str, apply: &str) -> Result<(String, bool)> {
    let with_file = |verb, output| {
        kubectl(master, verb)
            .args(["-f", file, "-o", output])
            .read()
    };
    let apply_file = || with_file(apply, "jsonpath={.metadata.name} {.metadata.generation}");
    let first = match apply_file() {
        Err(refusal)
            if apply != SERVER_SIDE
                && refusal
                    .to_string()
                    .contains("metadata.annotations: Too long") =>
        {
            let definition = with_file("create --dry-run=client", "jsonpath={@}")?;
            let size = definition.len();
            ensure!(
                size > ANNOTATIONS_BYTES_MAX,
                "{file} is refused with {size} bytes"
            );
            return Ok((install(master, file, SERVER_SIDE)?.0, true));
        }
        result => result?,
    };
    ensure!(
        apply_file()? == first,
        "a second apply of {file} changes its definition"
    );
    Ok((first.split(' ').take(1).collect(), false))
}

/// Checks that `kubectl explain` shows all fields of the spec, in each version.
fn explain(master: &TestNode, name: &str) -> Result<()> {
    let read = |arguments: String| kubectl(master, &arguments).read();
    read(format!(
        "wait --for=condition=Established --timeout=60s crd/{name}"
    ))?;
    let definition: Value = serde_json::from_str(&read(format!("get crd/{name} -o json"))?)?;
    let (plural, group) = name.split_once('.').context("a definition has no group")?;
    let versions = definition["spec"]["versions"]
        .as_array()
        .into_iter()
        .flatten();
    for version in versions.filter(|version| version["served"] == true) {
        let fields = version.pointer("/schema/openAPIV3Schema/properties/spec/properties");
        let version = version["name"].as_str().unwrap_or_default();
        let text = read(format!(
            "explain {plural}.spec --api-version={group}/{version}"
        ))?;
        let shown = text.lines().filter_map(|line| line.split_once('<'));
        let shown: Vec<_> = shown.map(|(field, _)| field.trim()).collect();
        for (field, _) in fields.and_then(Value::as_object).into_iter().flatten() {
            let is_shown = shown.contains(&field.as_str());
            ensure!(
                is_shown,
                "kubectl explain does not show {field} of {name} {version}"
            );
        }
    }
    Ok(())
}

fn write_objects(master: &TestNode, sample: &Sample, apply: &str) -> Result<()> {
    let Sample {
        api_version, kind, ..
    } = sample;
    let (field, value) = &sample.change;
    let group: String = api_version.split('/').take(1).collect();
    let resource = format!("{kind}.{group}").to_lowercase();
    let has_change = |written: String| -> Result<bool> {
        Ok(serde_json::from_str::<Value>(&written)?["spec"][field] == *value)
    };
    let write = |verb: &str, name: &str, spec: &Value| {
        let object = json!({
            "apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec,
        });
        let mut kubectl = kubectl(master, &format!("{verb} -f - -o json"));
        has_change(kubectl.read_with_input(&object.to_string())?)
    };
    let patch = |spec: &Value| {
        let mut kubectl = kubectl(
            master,
            &format!("patch {resource} created --type=merge -o json"),
        );
        has_change(
            kubectl
                .arg(format!("--patch={}", json!({"spec": spec})))
                .read()?,
        )
    };

    write("create", "created", &sample.spec)?;
    ensure!(patch(&json!({*field: value}))?, "a patch is lost");
    let (invalid, expected) = &sample.invalid;
    match patch(invalid) {
        Ok(_) => bail!("{invalid} is accepted"),
        Err(refusal) => ensure!(refusal.to_string().contains(expected), refusal),
    }
    let mut changed = sample.spec.clone();
    changed[field] = value.clone();
    ensure!(
        write(apply, "applied", &changed)?,
        "apply does not create an object"
    );
    ensure!(
        !write(apply, "applied", &sample.spec)?,
        "apply does not remove a field"
    );
    let table = kubectl(master, "get --no-headers").arg(&resource).read()?;
    ensure!(table.lines().count() == 2, "the table is wrong:\n{table}");
    Ok(())
}
