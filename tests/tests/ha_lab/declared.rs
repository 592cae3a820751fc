//! The cluster as objects of its own API: settings, machines, addons and access.

use std::io::Read;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use kontiki_client::Kubeconfig;
use kontiki_json::json;
use kontiki_pki::CertificateSummary;
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;
use kontiki_tests::process;

pub(super) const CONFIG: &str = "clusterconfig/cluster";
pub(super) const STATE: &str = "-o jsonpath={.status.conditions[?(@.type=='UpToDate')]}";

/// Checks that an action has failed with a text.
pub(super) fn refused(result: Result<String>, text: &str) -> Result<()> {
    let said = result.map_or_else(
        |e| format!("{e:#}"),
        |output| format!("it succeeds with {} bytes", output.len()),
    );
    ensure!(said.contains(text), "{said}");
    Ok(())
}

#[test]
fn settings_reach_all_masters_and_a_deleted_machine_is_removed() -> Result<()> {
    let lab = TestLab::start_with_short_timers(3, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    admin.wait_for(
        "get clusterconfig cluster -o jsonpath={.status.conditions[*].reason}",
        "Healthy Redundant",
    )?;
    admin.wait_for("explain clusterconfig.spec.network.mode", "wireguard")?;
    for (spec, why) in [
        (
            json!({"network": {"podCIDR": "10.1.0.0/16"}}),
            "lifetime of the cluster",
        ),
        (
            json!({"backups": {"interval": "often"}}),
            "spec.backups.interval",
        ),
        (
            json!({"admission": {"podSecurity": {"defaults": {"enforce": "strict"}}}}),
            "strict",
        ),
        (json!({"version": "0.0.1"}), "finalized"),
    ] {
        refused(admin.patch_spec(CONFIG, &spec), why)?;
    }
    refused(
        admin.kubectl("delete clusterconfig cluster"),
        "cannot be deleted",
    )?;

    let pod_security = json!({"defaults": {"enforce": "baseline"}});
    admin.patch_spec(CONFIG, &json!({"admission": {"podSecurity": pod_security}, "kubelet": {"maxPods": 42}, "rollout": {"trialSeconds": 20}}))?;
    admin.wait_for_state("UpToDate")?;
    for master in lab.masters()? {
        let run = ["run", "a", "--image=a", "--privileged", "--dry-run=server"];
        refused(lab.kubectl_in_context(&master.name, &run), "PodSecurity")?;
    }
    let pods = "get node worker-1 -o jsonpath={.status.capacity.pods}";
    admin.wait_for(pods, "42")?;
    admin.patch_spec("machine/worker-1", &json!({"kubelet": {"maxPods": 43}}))?;
    admin.wait_for(pods, "43")?;
    admin.wait_for_state("UpToDate")?;

    // A node changes only its own report.
    let as_node = |line: &str| {
        admin.kubectl(&format!(
            "{line} --as=system:node:worker-1 --as-group=system:nodes"
        ))
    };
    as_node("get machine worker-1")?;
    for line in [
        "get machine master-1",
        "get clusterconfig cluster",
        "get addons",
        "get --raw /kontiki/v1/upgrade-plan/1.0.0",
        r#"patch machine worker-1 --type=merge -p {"spec":{"kubelet":{"maxPods":1}}}"#,
    ] {
        refused(as_node(line), "orbidden").context(line)?;
    }

    let assign = r#"curl -sk --noproxy * --cert /etc/kontiki/pki/kubelet-client.pem -X PATCH -H content-type:application/merge-patch+json
        -d {"status":{"assigned":{"version":"1.0.0"}}} https://192.0.2.11:6443/apis/kontiki.dev/v1/machines/worker-1/status"#;
    let answer = lab.run_subcommand(
        "exec",
        &Vec::from_iter(
            ["worker-1", "--"]
                .into_iter()
                .chain(assign.split_whitespace()),
        ),
    )?;
    ensure!(
        answer.contains("can only write status.observed"),
        "{answer}"
    );

    addons_are_applied_in_order_and_pruned(&lab, &admin)?;
    a_revocation_ends_a_watch(&lab, &admin)?;

    refused(
        admin.kontiki("certs revoke system:node:worker-1"),
        "is a machine",
    )?;
    a_renewal_keeps_the_lifetime(&lab, &admin)?;

    // A report that cannot be decoded does not save a node from its removal.
    lab.run_subcommand("pause", &["worker-1"])?;
    admin.kubectl(r#"patch machine worker-1 --subresource=status --type=merge -p {"status":{"observed":{"clients":[{"lastSeen":"9999-12-31T23:59:59Z"}]}}}"#,
    )?;
    let leader = lab.leader()?;
    admin.kubectl(&format!(
        "annotate machine worker-1 {leader} kontiki.dev/remove=true"
    ))?;
    admin.kubectl(&format!("delete machine worker-1 {leader} --wait=false"))?;
    admin.until("both have left", || {
        let left = admin.kubectl("get machines,nodes -o name")? + &admin.kontiki("members")?;
        ensure!(
            !left.contains("worker-1") && !left.contains(&leader),
            "{left}"
        );
        Ok(())
    })?;
    admin.wait_for("get revocations", "system:node:worker-1")?;
    admin.wait_for(
        "get clusterconfig cluster -o jsonpath={.status.conditions[*].reason}",
        "Healthy TooFewMasters",
    )?;
    Ok(())
}

fn addons_are_applied_in_order_and_pruned(lab: &TestLab, admin: &Administrator<'_>) -> Result<()> {
    let map = |name: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "shop"}});
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
    let apply_as = |name: &str, inline: String| {
        let spec = json!({"manifests": [{"inline": inline}]});
        admin.apply(&json!({"apiVersion": "kontiki.dev/v1", "kind": "Addon", "metadata": {"name": name}, "spec": spec}).to_string())
    };
    let apply = |inline| apply_as("shop", inline);
    let has_only = |wanted: &str| {
        admin.watch_until(wanted, |api| {
            let found = api.read_line("-n shop get configmaps --field-selector=metadata.name!=kube-root-ca.crt -o jsonpath={.items[*].metadata.name}")?;
            (found == wanted).then_some(()).context(found)
        })
    };
    refused(apply("kind: A".into()), "has no apiVersion")?;
    apply(format!("{namespace}\n---\n{}\n---\n{}", map("a"), map("b")))?;
    has_only("a b")?;
    apply(format!("{namespace}\n---\n{}", map("b")))?;
    has_only("b")?;
    let in_master =
        |script: &str| lab.run_subcommand("exec", &["master-2", "--", "sh", "-ec", script]);
    in_master(&format!(
        "mkdir /etc/kontiki/addons; echo '{}' > /etc/kontiki/addons/file.yaml",
        map("c")
    ))?;
    has_only("b c")?;
    // `helm template >FILE` empties the file first.
    in_master(": > /etc/kontiki/addons/file.yaml")?;
    admin.until("the master has read the empty file", || {
        let report = admin.kubectl("get machine master-2 -o jsonpath={.status.observed}")?;
        let is_pruned = admin.kubectl("-n shop get configmap c").is_err();
        ensure!(report.contains("it has no objects") || is_pruned);
        Ok(())
    })?;
    admin.kubectl("-n shop get configmap c")?;
    in_master("rm /etc/kontiki/addons/file.yaml")?;
    has_only("b")?;

    // Addons that share an object keep their own fields, and the last one deletes it.
    let shared = |key: &str| {
        let mut object = map("shared");
        object["data"][key] = "1".into();
        object.to_string()
    };
    apply_as("first", shared("a"))?;
    admin.wait_for("get addon first -o jsonpath={.status.objectCount}", "1")?;
    apply_as("second", shared("b"))?;
    admin.wait_for(
        "-n shop get configmap shared -o jsonpath={.data}",
        r#"{"a":"1","b":"1"}"#,
    )?;
    admin.kubectl("delete addon first")?;
    has_only("b shared")?;
    admin.kubectl("delete addon second")?;
    has_only("b")?;

    // A Namespace stays with an object that stays in it.
    let mut kept = map("kept");
    kept["metadata"] = json!({"name": "kept", "namespace": "attic", "annotations": {"kontiki.dev/prune": "false"}});
    let attic = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "attic"}});
    apply_as("attic", format!("{attic}\n---\n{kept}"))?;
    admin.wait_for("-n attic get configmaps", "kept")?;
    admin.kubectl("delete addon attic")?;
    ensure!(admin.kubectl("get namespace attic")?.contains("Active"));

    // An object after one that fails was never the Addon's.
    let lost = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a", "namespace": "missing"}});
    apply(format!("{namespace}\n---\n{lost}\n---\n{}", map("d")))?;
    admin.wait_for("get addon shop -o wide", "missing")?;
    admin.kubectl("-n shop create configmap d")?;
    apply(namespace.to_string())?;
    has_only("d")?;
    admin.kubectl("delete addon shop --cascade=orphan")?;
    ensure!(admin.kubectl("get namespace shop")?.contains("Active"));
    Ok(())
}

fn a_revocation_ends_a_watch(lab: &TestLab, admin: &Administrator<'_>) -> Result<()> {
    let path = lab.path().join("viewer");
    let kubectl = |line: &str| {
        let mut command = Command::new("timeout");
        command
            .args(["60", "kubectl", "--cache-dir=", "--kubeconfig"])
            .arg(&path)
            .args(line.split(' '));
        command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()
    };
    let create = || {
        Ok::<_, anyhow::Error>(std::fs::write(
            &path,
            admin.kontiki("kubeconfig create viewer --role view -n shop")?,
        )?)
    };
    create()?;
    ensure!(!kubectl("get secrets")?.wait()?.success());
    let mut watch = kubectl("get --raw /api/v1/namespaces/shop/configmaps?watch=1")?;
    watch
        .stdout
        .as_mut()
        .context("it is piped")?
        .read_exact(&mut [0])?;
    admin.kontiki("certs revoke viewer")?;
    ensure!(watch.wait()?.code() != Some(124), "the watch has gone on");
    ensure!(!kubectl("get configmaps")?.wait()?.success());
    create()?;
    ensure!(kubectl("get configmaps")?.wait()?.success());
    Ok(())
}

fn a_renewal_keeps_the_lifetime(lab: &TestLab, admin: &Administrator<'_>) -> Result<()> {
    let path = lab.path().join("deputy");
    let create = "kubeconfig create deputy --role cluster-admin --ttl 1h";
    std::fs::write(&path, admin.kontiki(create)?)?;
    let renew = [
        "kubeconfig",
        "renew",
        "--kubeconfig",
        &path.to_string_lossy(),
    ];
    process::run(&lab.program().to_string_lossy(), &renew)?;
    let identity = Kubeconfig::read(&path)?
        .identity
        .context("no certificate")?;
    let renewed = CertificateSummary::from_pem(&identity.cert_pem).context("not a certificate")?;
    ensure!(
        renewed
            .not_after
            .duration_since(jiff::Timestamp::now())
            .as_hours()
            <= 1
    );
    Ok(())
}
