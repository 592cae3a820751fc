//! Restores of the only master, with a worker that remembers the time after the snapshot.

use anyhow::{Result, ensure};
use kontiki_json::Value;
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::{Administrator, Step};
use kontiki_tests::process;

use super::declared::{CONFIG, refused};

fn on_master(lab: &TestLab, script: &str) -> Result<String> {
    // Process 1 of a node is the installed binary.
    let script = format!("kontiki() {{ /proc/1/exe \"$@\"; }}; {script}");
    lab.run_subcommand("exec", &["master-1", "--", "sh", "-c", &script])
}

/// Runs a script in the second between two starts of the master, and waits for the API.
fn while_stopped(lab: &TestLab, admin: &Administrator<'_>, script: &str) -> Result<String> {
    let stop =
        "pid=$(cat /run/kontiki/kontiki.pid); kill $pid; while kill -0 $pid; do sleep 0.02; done";
    let output = admin.until(script, || on_master(lab, &format!("{stop}; {script}")))?;
    admin.wait_for("get --raw /readyz", "ok")?;
    Ok(output)
}

pub(super) fn save(lab: &TestLab, file: &str) -> Result<()> {
    on_master(lab, &format!("kontiki snapshot save {file}")).map(drop)
}

pub(super) fn restore(lab: &TestLab, admin: &Administrator<'_>, snapshot: &str) -> Result<()> {
    let script = format!("kontiki snapshot restore --replace-store {snapshot}");
    while_stopped(lab, admin, &script).map(drop)
}

fn push_image(admin: &Administrator<'_>) -> Result<String> {
    admin.kontiki(&format!("image push {}", xtask::artefacts::web_image()?))
}

fn kubectl_with(kubeconfig: &std::path::Path, line: &str) -> Result<String> {
    let line = format!("--cache-dir= --kubeconfig={} {line}", kubeconfig.display());
    process::run("kubectl", &Vec::from_iter(line.split(' ')))
}

fn exec_in_new_pod(admin: &Administrator<'_>, name: &str) -> Result<()> {
    admin.kubectl(&format!("run {name} --image=nginx:stable"))?;
    admin.until("exec works in a new pod", || {
        kubectl_with(&admin.kubeconfig(), &format!("exec {name} -- sh -c :")).map(drop)
    })
}

#[test]
fn revisions_grow_and_pods_start_when_an_earlier_snapshot_follows_a_later_one() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    let revision = || -> Result<u64> {
        let list: Value = serde_json::from_str(&admin.kubectl("get --raw /api/v1/namespaces")?)?;
        let text = list["metadata"]["resourceVersion"].as_str();
        Ok(text.unwrap_or_default().parse()?)
    };
    push_image(&admin)?;
    save(&lab, "/var/earlier")?;
    while_stopped(&lab, &admin, "kontiki recover")?;
    save(&lab, "/var/later")?;
    for name in ["later", "earlier"] {
        let before = revision()?;
        restore(&lab, &admin, &format!("/var/{name}"))?;
        let after = revision()?;
        ensure!(after > before, "revision {after} follows {before}");
        exec_in_new_pod(&admin, name)?;
    }
    admin.wait_for_state("UpToDate").map(drop)
}

#[test]
fn later_cas_revocations_and_images_outlive_a_restore() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    let issue = |user: &str, file: &str| -> Result<std::path::PathBuf> {
        let path = lab.path().join(file);
        let line = format!("kubeconfig create {user} --group kubeadm:cluster-admins");
        std::fs::write(&path, admin.kontiki(&line)?)?;
        kubectl_with(&path, "get nodes")?;
        Ok(path)
    };
    admin.kubectl("create secret generic till --from-literal=pin=1234")?;
    let recovery_file = admin.kontiki("snapshot recovery-file")?;
    let retired = issue("joe", "retired")?;
    save(&lab, "/var/saved")?;
    push_image(&admin)?;
    // The command would wait for a minute, until the key signs.
    admin.kubectl("create --raw /kontiki/v1/service-accounts/rotate-key -f /dev/null")?;
    admin.take(Step::RotateCa)?;
    admin.take(Step::RetireCa)?;
    let revoked = issue("jane", "revoked")?;
    admin.kontiki("certs revoke jane")?;
    let renewed = issue("jane", "renewed")?;
    let token_keys = || -> Result<usize> {
        Ok(admin
            .kubectl("get --raw /openid/v1/jwks")?
            .matches("\"kid\"")
            .count())
    };
    ensure!(token_keys()? == 2);

    restore(&lab, &admin, "/var/saved")?;
    ensure!(
        kubectl_with(&retired, "get nodes").is_err(),
        "the retired CA is trusted"
    );
    exec_in_new_pod(&admin, "web")?;
    admin.wait_for_state("UpToDate")?;
    ensure!(
        kubectl_with(&revoked, "get nodes").is_err(),
        "the revocation is lost"
    );
    kubectl_with(&renewed, "get nodes")?;
    ensure!(admin.kubectl("get secret till -o jsonpath={.data.pin}")? == "MTIzNA==");
    ensure!(admin.kontiki("snapshot recovery-file")? == recovery_file);
    ensure!(token_keys()? == 2);
    Ok(())
}

#[test]
fn an_empty_master_names_what_is_lost_and_the_worker_returns_to_its_ca() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    let first_kubeconfig = std::fs::read(admin.kubeconfig())?;
    push_image(&admin)?;
    save(&lab, "/var/saved")?;
    on_master(&lab, "cp /etc/kontiki/pki/recovery.key /var/key")?;
    admin.take(Step::RotateCa)?;
    std::fs::write(admin.kubeconfig(), first_kubeconfig)?;

    let script = "rm -rf /etc/kontiki/cluster /etc/kontiki/pki /var/lib/kontiki/pushed-images*; \
        kontiki snapshot restore /var/saved --replace-store --recovery-file /var/key";
    let output = while_stopped(&lab, &admin, script)?;
    ensure!(output.contains("revocations and key rotations"), "{output}");
    let restored =
        format!("get {CONFIG} -o jsonpath={{.status.conditions[?(@.type=='Restored')]}}");
    admin.wait_for(&restored, "nginx:stable")?;
    push_image(&admin)?;
    admin.wait_for(&restored, "Complete")?;
    exec_in_new_pod(&admin, "web")
}

#[test]
fn masters_from_before_a_recovery_and_the_recovered_one_name_each_other() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &[])?;
    let admin = Administrator::new(&lab)?;
    lab.run_subcommand("kill", &["master-2", "master-3"])?;
    while_stopped(&lab, &admin, "kontiki recover --others-are-lost")?;
    lab.lab().start("master-2")?;
    let on = |node, line: &str| {
        let script = format!("/proc/1/exe {line}");
        lab.run_subcommand("exec", &[node, "--", "sh", "-c", &script])
    };
    admin.until("the old master names the new one", || {
        refused(on("master-2", "members"), "master-1 runs, but refuses")
    })?;
    admin.until("the new master names the old cluster", || {
        let config = on("master-1", "get --raw /apis/kontiki.dev/v1/clusterconfigs")?;
        ensure!(
            config.contains("from before a restore or recovery, still run"),
            "{config}"
        );
        Ok(())
    })
}
