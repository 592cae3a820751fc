//! A cluster can be examined and repaired while its API refuses most requests.

use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_json::json;
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;
use kontiki_tests::{process, wait};

use super::declared::refused;

const DEADLINE: Duration = Duration::from_secs(60);

#[test]
fn a_dead_webhook_and_a_policy_that_refuses_all_block_no_repair() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    let path = lab.path().join("thief").display().to_string();
    std::fs::write(&path, admin.kontiki("kubeconfig create thief --role view")?)?;
    let as_thief = || {
        let list = ["get", "--raw", "/api/v1/pods", "--kubeconfig", &path];
        process::run(&lab.program().to_string_lossy(), &list)
    };
    as_thief()?;

    let rules = json!([{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*/*"]}]);
    for mut object in [
        json!({"kind": "MutatingWebhookConfiguration", "webhooks": [{
            "name": "dead.example.com", "rules": rules, "clientConfig": {"url": "https://127.0.0.1:1"},
            "failurePolicy": "Fail", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        }]}),
        json!({"kind": "ValidatingAdmissionPolicy", "spec": {"matchConstraints": {"resourceRules": rules}, "validations": [{"expression": "false"}]}}),
        json!({"kind": "ValidatingAdmissionPolicyBinding", "spec": {"policyName": "all", "validationActions": ["Deny"]}}),
    ] {
        object["apiVersion"] = "admissionregistration.k8s.io/v1".into();
        object["metadata"] = json!({"name": "all"});
        admin.apply(&object.to_string())?;
    }
    refused(admin.kubectl("create configmap a"), "dead.example.com")?;

    admin.kontiki("certs revoke thief")?;
    wait::until("the user is locked out", DEADLINE, || {
        ensure!(as_thief().is_err(), "it can list pods");
        Ok(())
    })?;
    for line in [
        "upgrade pause",
        "upgrade resume",
        "token create --role server",
        "certs rotate-ca",
    ] {
        admin.kontiki(line)?;
    }
    admin.kontiki("certs rotate-ca --retire --force --yes")?;
    // The worker and the administrator need certificates of the new CA for this.
    wait::until("all checks pass", DEADLINE, || admin.kontiki("doctor"))?;
    Ok(())
}
