//! Installs, upgrades and removes a chart through an Addon, with a real Helm, on a lab with three
//! masters. The chart has a hook, a generated password and a claim.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use xtask::process::Run;

use super::{expect, get};
use crate::lab::TestLab;
use crate::wait;

const TIMEOUT: Duration = Duration::from_secs(120);
const IMAGE: &str = "helm:test";
const STATUS: &str =
    "{.status.observedGeneration} {.status.conditions[?(@.type==\"Applied\")].reason}";
const TEMPLATES: &str = r#"
{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "hook", "annotations": {"helm.sh/hook": "pre-install"}}}
---
{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "web"}, "data": {"text": {{ required "text is missing" .Values.text | quote }} }}
---
{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "web"}, "stringData": {"password": {{ randAlpha 16 | quote }} }}
{{ if .Values.extras }}
---
{"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "extra"}}
---
{"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "extra"},
  "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}}
{{ end }}
"#;

/// Serves the chart at `http://charts.default/web-1.0.0.tgz`.
fn serve_chart(lab: &TestLab, helm: &str) -> Result<()> {
    let dir = lab.path().join("web");
    std::fs::create_dir_all(dir.join("templates"))?;
    std::fs::write(
        dir.join("Chart.yaml"),
        "{apiVersion: v2, name: web, version: 1.0.0}",
    )?;
    std::fs::write(dir.join("templates/all.yaml"), TEMPLATES)?;
    let repository = lab.path().join("repository");
    let run_helm = |words: [&str; 2], dirs: &[&Path]| {
        std::process::Command::new(helm)
            .args(words)
            .args(dirs)
            .read()
    };
    run_helm(["package", "--destination"], &[&repository, &dir])?;
    run_helm(["repo", "index"], &[&repository])?;
    lab.kubectl_command("create configmap charts --from-file")
        .arg(&repository)
        .run()?;
    let container = json!({"name": "web", "image": "nginx:stable",
        "volumeMounts": [{"name": "charts", "mountPath": "/usr/share/nginx/html"}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "charts", "labels": {"app": "charts"}},
        "spec": {"containers": [container], "volumes": [{"name": "charts", "configMap": {"name": "charts"}}]}});
    lab.kubectl_command("apply -f -")
        .read_with_input(&pod.to_string())?;
    lab.kubectl_command("expose pod charts --port 80").run()?;
    lab.kubectl_command("wait --for=condition=Ready pod/charts --timeout=120s")
        .run()
}

/// `helm` is the path of the program, and `image` that of an archive of the image `helm:test`.
///
/// # Errors
/// The release is not what the Addon says, or data is lost.
pub fn run(helm: &str, image: &str) -> Result<()> {
    ensure!(
        Path::new(helm).is_file() && Path::new(image).is_file(),
        "HELM=PATH must name the program, and IMAGE=PATH an archive of an image {IMAGE} that has it"
    );
    let lab = TestLab::start_with_masters(3, &["--workers", "1"])?;
    for archive in [image, &xtask::artefacts::web_image()?] {
        lab.run_subcommand(
            "exec",
            &["worker-1", "--", "kontiki", "image", "import", archive],
        )?;
    }
    serve_chart(&lab, helm)?;
    let apply = |values: &str, status: &str| {
        let chart = json!({"chart": "web", "repository": "http://charts.default", "namespace": "shop", "image": IMAGE, "values": values});
        let addon = json!({"apiVersion": "kontiki.dev/v1", "kind": "Addon", "metadata": {"name": "web"}, "spec": {"helm": chart}});
        wait::until("the apply", TIMEOUT, || {
            lab.kubectl_command("apply -f -")
                .read_with_input(&addon.to_string())
        })?;
        expect(TIMEOUT, status, || get(&lab, "addon web", STATUS))?;
        println!("{values:?}: {status}");
        get(&lab, "addon web", "{.status.conditions[*].message}")
    };
    let names = |kinds: &str| {
        get(
            &lab,
            &format!("{kinds} -n shop"),
            "{.items[*].metadata.name}",
        )
    };

    let message = apply("", "1 Failed")?;
    ensure!(message.contains("text is missing"), "{message}");
    apply("{text: a, extras: true}", "2 Applied")?;
    expect(TIMEOUT, "hook kube-root-ca.crt web extra", || {
        names("configmaps,pvc")
    })?;

    let password = || get(&lab, "secret web -n shop", "{.data.password}");
    let first = password()?;
    lab.run_subcommand("kill", &[&lab.leader()?])?;
    lab.run_subcommand("heal", &[])?;
    wait::until("the patch", TIMEOUT, || {
        lab.kubectl(&[
            "patch",
            "addon",
            "web",
            "--type=merge",
            "-p",
            r#"{"spec": {"prune": false}}"#,
        ])
    })?;
    expect(TIMEOUT, "3 Applied", || get(&lab, "addon web", STATUS))?;
    ensure!(password()? == first, "a new leader has run Helm again");
    lab.kubectl(&[
        "patch",
        "addon",
        "web",
        "--type=merge",
        "-p",
        r#"{"spec": {"prune": true}}"#,
    ])?;

    lab.kubectl_command("patch configmap web -n shop -p")
        .arg(r#"{"data": {"text": "edited"}}"#)
        .run()?;
    let rival = json!({"apiVersion": "kontiki.dev/v1", "kind": "Addon", "metadata": {"name": "rival"},
        "spec": {"helm": {"chart": "oci://charts/web", "namespace": "shop", "releaseName": "web"}}});
    let created = lab
        .kubectl_command("apply -f -")
        .read_with_input(&rival.to_string());
    ensure!(created.is_err_and(|e| format!("{e:#}").contains("has this release")));
    let message = apply("text: b", "5 Applied")?;
    ensure!(
        message.contains("PersistentVolumeClaim shop/extra"),
        "{message}"
    );
    expect(TIMEOUT, "b", || {
        get(&lab, "configmap web -n shop", "{.data.text}")
    })?;
    expect(TIMEOUT, "default extra", || names("serviceaccounts,pvc"))?;

    lab.kubectl_command("delete addon web --timeout=120s")
        .run()?;
    expect(TIMEOUT, "hook kube-root-ca.crt web extra", || {
        names("configmaps,secrets,pvc")
    })?;
    let all = lab
        .kubectl_command("get -A jobs,secrets,serviceaccounts,clusterrolebindings -o name")
        .read()?;
    ensure!(
        !all.contains("addon-web"),
        "the Job has left objects:\n{all}"
    );
    println!("passed: the release followed the Addon, and its claim and password stayed");
    Ok(())
}
