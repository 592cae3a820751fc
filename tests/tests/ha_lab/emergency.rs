//! A cluster can be examined and repaired while its API refuses most requests.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_json::json;
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;
use kontiki_tests::{process, wait};

use super::declared::refused;
use super::diagnosis::run;

const DEADLINE: Duration = Duration::from_secs(60);

#[test]
fn a_dead_webhook_and_a_policy_that_refuses_all_block_no_repair() -> Result<()> {
    let lab = TestLab::start_with_short_timers(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    let path = lab.path().join("thief").display().to_string();
    std::fs::write(&path, admin.kontiki("kubeconfig create thief --role view")?)?;
    let as_thief = || {
        let list = ["get", "--raw", "/api/v1/pods", "--kubeconfig", &path];
        process::run(&lab.program().to_string_lossy(), &list)
    };
    as_thief()?;

    let rules = json!([{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*/*"]}]);
    // Unlike a webhook, a policy also applies to the deletion of a webhook.
    let webhooks = json!([{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["DELETE"], "resources": ["mutatingwebhookconfigurations"]}]);
    for mut object in [
        json!({"kind": "MutatingWebhookConfiguration", "webhooks": [{
            "name": "dead.example.com", "rules": rules, "clientConfig": {"url": "https://127.0.0.1:1"},
            "failurePolicy": "Fail", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        }]}),
        json!({"kind": "ValidatingAdmissionPolicy", "spec": {"matchConstraints": {"resourceRules": rules, "excludeResourceRules": webhooks}, "validations": [{"expression": "false"}]}}),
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
    refused(admin.kontiki("certs rotate-ca"), "no CA was replaced")?;
    admin.kontiki("certs rotate-ca --retire --force --yes")?;
    // It fails the check `PodStart`. The policy still refuses all.
    wait::until("the webhook is deleted", DEADLINE, || {
        admin.kubectl("delete mutatingwebhookconfiguration all --ignore-not-found")
    })?;
    // The worker and the administrator need certificates of the new CA for this.
    // The failed check is repeated only after its interval, on a worker that restarts meanwhile.
    wait::until("all checks pass", 3 * DEADLINE, || admin.kontiki("doctor")).map(drop)
}

/// Runs a command that has to report the lost quorum, and returns its output.
fn report_without_quorum(lab: &TestLab, command: &str) -> Result<String> {
    let (code, text) = run(lab, command)?;
    ensure!(
        code == Some(3) && text.contains("`kontiki recover`") && !text.contains("members remove"),
        "{command}: {code:?}: {text}"
    );
    Ok(text)
}

/// Kills all masters but one, and waits until that one reports it.
fn leave_only(lab: &TestLab, survivor: &str) -> Result<()> {
    let leader = lab.leader()?;
    let mut others = lab.masters()?;
    others.retain(|m| m.name != survivor);
    // The leader dies last, so that no other master is elected.
    others.sort_by_key(|m| m.name == leader);
    for master in others {
        lab.run_subcommand("kill", &[&master.name])?;
    }
    let table = wait::until("the loss is reported", DEADLINE, || {
        report_without_quorum(lab, "members")
    })?;
    ensure!(
        table.matches("unhealthy").count() == 2 && !table.contains("leader"),
        "{table}"
    );
    report_without_quorum(lab, "status").map(drop)
}

#[test]
fn a_leader_without_a_quorum_checks_the_machines_that_remain() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &["--workers", "1"])?;
    Administrator::new(&lab)?.wait_for(
        "get clusterconfig cluster -o yaml",
        "all 4 machines are ready",
    )?;
    leave_only(&lab, &lab.leader()?)?;
    let checks = report_without_quorum(&lab, "doctor")?;
    ensure!(
        checks.contains("other nodes answer") && !checks.contains("machines are ready"),
        "{checks}"
    );
    Ok(())
}

#[test]
fn a_follower_without_a_quorum_gives_a_support_bundle() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &["--workers", "1"])?;
    Administrator::new(&lab)?.wait_for(
        "get clusterconfig cluster -o yaml",
        "all 4 machines are ready",
    )?;
    let leader = lab.leader()?;
    let follower = lab.masters()?.into_iter().find(|m| m.name != leader);
    let follower = follower.context("there is no follower")?.name;
    leave_only(&lab, &follower)?;
    let bundle = lab.path().join("bundle.tar.gz").display().to_string();
    let (code, text) = run(&lab, &format!("support-bundle {bundle}"))?;
    ensure!(code == Some(0), "{text}");
    let names = process::run("tar", &["-tzf", &bundle])?;
    let own_log = format!("{follower}/kontiki.log");
    for file in [
        own_log.as_str(),
        "worker-1/kontiki.log",
        "nodes.json",
        "members.json",
        "doctor.txt",
    ] {
        ensure!(names.contains(file), "{file} is not in {names}: {text}");
    }

    lab.run_subcommand("kill", &[&follower])?;
    let script = "cd /etc/kontiki; /proc/1/exe support-bundle --config-dir . b.tgz; tar -tzf b.tgz";
    let names = lab.run_subcommand("exec", &["worker-1", "--", "sh", "-ec", script])?;
    ensure!(names.contains("this-host/routes.txt"), "{names}");
    Ok(())
}
