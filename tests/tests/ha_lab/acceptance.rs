//! `kontiki doctor --acceptance`.

use anyhow::{Context, Result, ensure};
use kontiki_json::Value;
use kontiki_tests::lab::TestLab;

use super::diagnosis::run;

/// What a killed run leaves, and a user's namespace that has only its label.
const NAMESPACES: &str = "
apiVersion: v1
kind: List
items:
- apiVersion: v1
  kind: Namespace
  metadata:
    generateName: kontiki-acceptance-
    labels: &labels {kontiki.dev/acceptance-test: 'true'}
    annotations: &old {kontiki.dev/renewed-at: '2020-01-01T00:00:00Z'}
- apiVersion: v1
  kind: Namespace
  metadata: {name: shop, labels: *labels, annotations: *old}";

#[test]
fn the_acceptance_test_passes_names_a_missing_image_and_leaves_nothing() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let image = xtask::artefacts::web_image()?;
    let pushed = run(&lab, &format!("image push {image} --name localhost/web:1"))?;
    ensure!(pushed.0 == Some(0), "{pushed:?}");
    let manifest = tempfile::NamedTempFile::new()?;
    std::fs::write(&manifest, NAMESPACES)?;
    lab.kubectl(&["create", "-f", &manifest.path().to_string_lossy()])?;
    let on_master = |line: &str| {
        let mut command = lab.exec_command("master-1");
        let command = command.arg(lab.program()).args(line.split(' '));
        let output = command.env_remove("KUBECONFIG").output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?)
    };
    on_master("snapshot save")?;
    let snapshots = on_master("snapshot list -o json")?;

    let text = on_master("doctor --acceptance --image localhost/web:1 --timeout 30s -o json")?;
    let report: Value = serde_json::from_str(&text)?;
    let steps = report["acceptance"].as_array().context("it has steps")?;
    let passed = steps.iter().filter(|step| step["result"] == "ok");
    let passed = Vec::from_iter(passed.filter_map(|step| step["name"].as_str())).join(",");
    ensure!(
        passed == "pods,pod network,Service,DNS,Ingress,volume,backup,cleanup",
        "{text}"
    );
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease")?;
    ensure!(text.contains(kernel.trim()), "{text}");
    ensure!(text.contains("read back and decrypted"), "{text}");

    let (code, text) = run(&lab, "doctor --acceptance --image localhost/missing:1")?;
    let has_row = |words: [&str; 3]| {
        let mut rows = text.lines();
        rows.any(|row| row.starts_with(words[0]) && words.iter().all(|word| row.contains(word)))
    };
    ensure!(code == Some(3), "{text}");
    ensure!(has_row(["failed", "pods", "localhost/missing:1"]), "{text}");
    ensure!(has_row(["warning", "DNS", "not run"]), "{text}");
    ensure!(has_row(["ok", "cleanup", "kontiki-acceptance-"]), "{text}");

    let left = lab.kubectl(&["get", "namespaces,persistentvolumes", "-o=name"])?;
    ensure!(left.contains("namespace/shop"), "{left}");
    ensure!(
        !left.contains("acceptance") && !left.contains("pvc-"),
        "{left}"
    );
    ensure!(on_master("snapshot list -o json")? == snapshots);
    Ok(())
}
