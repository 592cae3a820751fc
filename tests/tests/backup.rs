//! Cluster tests of snapshots, restores and recoveries, with the documented `kontiki` commands and
//! real master processes.

mod earlier_version;
mod safety;

use anyhow::{Context, Result, ensure};
use kontiki_json::Value;
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::process;

/// Runs an administrative command with a master's directories and address.
fn run_admin_command(master: &TestMaster, address: &str, args: &[&str]) -> Result<String> {
    let (data, dir, pods) = (master.path("data"), master.path("run"), master.path("pods"));
    let paths = [data, dir, pods].map(|p| p.display().to_string());
    let mut all = args.to_vec();
    all.extend([
        "--data-dir",
        &paths[0],
        "--run-dir",
        &paths[1],
        "--kubelet-pod-logs-dir",
        &paths[2],
    ]);
    all.extend([
        "--node-name",
        master.name(),
        "--node-ip",
        address,
        "--node-bind-address",
        address,
    ]);
    master.run_kontiki(&all)
}

fn expect_refusal(master: &TestMaster, address: &str, args: &[&str]) -> Result<String> {
    match run_admin_command(master, address, args) {
        Ok(text) => anyhow::bail!("kontiki {}: unexpectedly succeeded: {text}", args.join(" ")),
        Err(e) => Ok(format!("{e:#}")),
    }
}

/// The address of the master that `TestMaster::new` creates for the number `n`. Its name is `m<n>`.
fn address(n: u8) -> String {
    format!("192.0.2.{}", 100 + n)
}

/// Creates objects of several kinds, and returns a service account token.
fn create_test_objects(master: &TestMaster) -> Result<String> {
    master.kubectl(&["create", "namespace", "shop"])?;
    master.kubectl(&[
        "-n",
        "shop",
        "create",
        "configmap",
        "prices",
        "--from-literal=apple=1",
    ])?;
    master.kubectl(&[
        "-n",
        "shop",
        "create",
        "secret",
        "generic",
        "till",
        "--from-literal=pin=1234",
    ])?;
    master.kubectl(&["-n", "shop", "create", "serviceaccount", "clerk"])?;
    let token = master.kubectl(&[
        "-n",
        "shop",
        "create",
        "token",
        "clerk",
        "--duration",
        "24h",
    ])?;
    Ok(token.trim().to_owned())
}

fn get_json(master: &TestMaster, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(
        &master.kubectl(&["get", "--raw", path])?,
    )?)
}

fn check_test_objects(master: &TestMaster, token: &str) -> Result<()> {
    let prices = get_json(master, "/api/v1/namespaces/shop/configmaps/prices")?;
    ensure!(prices["data"]["apple"] == "1", "{prices}");
    let till = get_json(master, "/api/v1/namespaces/shop/secrets/till")?;
    ensure!(till["data"]["pin"] == "MTIzNA==", "{till}");
    // The old cluster signed the token; it is valid because the new cluster has the same key.
    let who = master.kubectl(&["auth", "whoami", "-o", "json", "--token", token])?;
    ensure!(
        who.contains("kubernetes-admin") || who.contains("system:serviceaccount:shop:clerk"),
        "{who}"
    );
    let review = format!(
        r#"{{"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {{"token": "{token}"}}}}"#
    );
    std::fs::write(master.path("review.json"), review)?;
    let file = master.path("review.json").display().to_string();
    let review: Value =
        serde_json::from_str(&master.kubectl(&["create", "-f", &file, "-o", "json"])?)?;
    ensure!(review["status"]["authenticated"] == true, "{review}");
    ensure!(
        review["status"]["user"]["username"] == "system:serviceaccount:shop:clerk",
        "{review}"
    );
    Ok(())
}

fn resource_version(list: &Value) -> Result<u64> {
    let text = list["metadata"]["resourceVersion"]
        .as_str()
        .context("the list has no resourceVersion")?;
    Ok(text.parse()?)
}

/// A watch from a resourceVersion before the restore gets 410 Gone.
fn check_watch_expired(master: &TestMaster, version: u64) -> Result<()> {
    for old in [version, version + 500] {
        let path = format!("/api/v1/configmaps?watch=1&timeoutSeconds=2&resourceVersion={old}");
        let answer = master.kubectl(&["get", "--raw", &path]);
        let text = answer.unwrap_or_else(|e| format!("{e:#}"));
        ensure!(
            text.contains("410") || text.contains("Expired") || text.contains("too old"),
            "{old}: {text}"
        );
    }
    Ok(())
}

/// Checks the endpoints of the Service `kubernetes`.
fn check_endpoints(master: &TestMaster, address: &str) -> Result<()> {
    master
        .observer()
        .until("the endpoints", std::time::Duration::from_secs(60), |api| {
            let slice = api.object("endpointslices", "kubernetes")?;
            let addresses: Vec<&str> = slice["endpoints"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|e| e["addresses"][0].as_str())
                .collect();
            ensure!(addresses == [address], "the addresses are {addresses:?}");
            Ok(())
        })
}

#[test]
fn a_lost_cluster_is_restored_from_a_snapshot_on_another_machine() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let mut old = TestMaster::new(&program, 1)?;
    old.start(&["server"])?;
    // Each restart raises the Raft term, so the restored cluster starts with a lower term than the
    // one recorded in its data.
    for _ in 0..3 {
        old.stop()?;
        old.start(&["server"])?;
    }
    let token = create_test_objects(&old)?;
    // The recovery file is older than the key of the Secrets.
    let key = old.path("saved.key").display().to_string();
    std::fs::copy(old.path("config/pki/recovery.key"), &key)?;
    old.run_kontiki(&["secrets", "rotate-key"])?;
    let list = get_json(&old, "/api/v1/configmaps")?;
    let file = old.path("saved.snapshot").display().to_string();

    let output = run_admin_command(&old, &address(1), &["snapshot", "save"])?;
    ensure!(output.contains("taken and checked"), "{output}");
    run_admin_command(&old, &address(1), &["snapshot", "save", &file])?;
    let mode = std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&file)?.permissions());
    ensure!(mode & 0o777 == 0o600, "{mode:o}");
    let listed = run_admin_command(&old, &address(1), &["snapshot", "list"])?;
    let line = listed.lines().nth(1).context("a snapshot")?;
    let name = line.split_whitespace().next().context("its name")?;
    ensure!(
        name.starts_with("kontiki-") && name.ends_with(".snapshot"),
        "{listed}"
    );
    let verified = run_admin_command(&old, &address(1), &["snapshot", "verify", name])?;
    ensure!(
        verified.contains("is whole") && verified.contains("authenticated: yes"),
        "{verified}"
    );

    // Restore and recovery are refused while a node runs.
    let e = expect_refusal(&old, &address(1), &["snapshot", "restore", &file])?;
    ensure!(e.contains("a node is already running"), "{e}");
    let e = expect_refusal(&old, &address(1), &["recover"])?;
    ensure!(e.contains("a node is already running"), "{e}");
    old.stop()?;
    // A snapshot can be taken from the disk of a stopped node; a restore onto that disk is refused.
    run_admin_command(
        &old,
        &address(1),
        &["snapshot", "save", "--offline", &format!("{file}.offline")],
    )?;
    let e = expect_refusal(&old, &address(1), &["snapshot", "restore", &file])?;
    ensure!(e.contains("holds member"), "{e}");

    let mut new = TestMaster::new(&program, 2)?;
    let nowhere = new.path("none").display().to_string();
    let list_elsewhere = [
        "snapshot",
        "list",
        "--node-ip",
        "192.0.2.102",
        "--data-dir",
        &nowhere,
    ];
    let e = new.kontiki_failing(&list_elsewhere)?;
    ensure!(e.contains("this machine is no master"), "{e}");
    let damaged = old.path("damaged.snapshot");
    let snapshot = std::fs::read(&file)?;
    let mut bytes = snapshot.clone();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&damaged, bytes)?;
    let restore = ["snapshot", "restore", "--recovery-file", &key];
    let refused_restore =
        |more: &[&str]| expect_refusal(&new, &address(2), &[&restore, more].concat());
    let e = expect_refusal(&new, &address(2), &["snapshot", "restore", &file])?;
    ensure!(e.contains("the snapshot is encrypted with key"), "{e}");
    let e = refused_restore(&[&damaged.display().to_string()])?;
    ensure!(e.contains("was changed without its key"), "{e}");
    ensure!(!new.path("data/store").exists() && !new.path("config/pki").exists());
    let e = refused_restore(&[&file, "--network-pod-cidr", "10.50.0.0/16"])?;
    ensure!(e.contains("network.podCIDR is 10.244.0.0/16"), "{e}");

    old.wipe()?;
    let output = run_admin_command(&new, &address(2), &[&restore[..], &[&file]].concat())?;
    ensure!(output.contains("as the new cluster"), "{output}");
    new.start(&["server"])?;
    check_test_objects(&new, &token)?;
    let relisted = get_json(&new, "/api/v1/configmaps")?;
    ensure!(resource_version(&relisted)? > resource_version(&list)? + 1_000_000);
    check_watch_expired(&new, resource_version(&list)?)?;
    check_endpoints(&new, &address(2))?;
    let e = expect_refusal(&new, &address(2), &["snapshot", "restore", &file])?;
    ensure!(e.contains("a node is already running"), "{e}");
    let recovery_file = new.run_kontiki(&["snapshot", "recovery-file"])?;
    ensure!(recovery_file == std::fs::read_to_string(&key)?);
    // The restored cluster accepts writes and can be restarted.
    new.kubectl(&[
        "-n",
        "shop",
        "create",
        "configmap",
        "after",
        "--from-literal=a=b",
    ])?;
    new.stop()?;
    new.start(&["server"])?;
    check_test_objects(&new, &token)?;
    new.kubectl(&["-n", "shop", "get", "configmap", "after"])?;

    // A new key locks the old file out of later snapshots. A directory stands for the newest one
    // that the file opens, so this rolls the cluster back.
    new.run_kontiki(&["snapshot", "recovery-file", "--replace", "--yes"])?;
    run_admin_command(&new, &address(2), &["snapshot", "save"])?;
    let dir = new.path("data/snapshots");
    let earlier = "kontiki-0000000000000000-20260101T000000Z-r1.snapshot";
    new.stop()?;
    let replace = [
        &restore[..],
        &["--replace-store", dir.to_str().context("UTF-8")?],
    ]
    .concat();
    let e = expect_refusal(&new, &address(2), &replace)?;
    ensure!(
        e.contains("is skipped") && e.contains("has no whole snapshot"),
        "{e}"
    );
    std::fs::write(dir.join(earlier), snapshot)?;
    let output = run_admin_command(&new, &address(2), &replace)?;
    ensure!(output.contains("store.before-restore-"), "{output}");
    // A drill has left a snapshot with a higher revision, under its own id.
    let drill = "kontiki-ffffffffffffffff-20250101T000000Z-r9000000000.snapshot";
    std::fs::copy(dir.join(earlier), dir.join(drill))?;
    let verify = ["snapshot", "verify", replace[5], "--recovery-file", &key];
    let e = expect_refusal(&new, &address(2), &verify)?;
    ensure!(e.contains(earlier) && e.contains(drill), "{e}");
    new.start(&["server"])?;
    ensure!(
        new.kubectl(&["-n", "shop", "get", "configmap", "after"])
            .is_err()
    );
    check_test_objects(&new, &token)
}

#[test]
fn a_deleted_namespace_is_exported_from_a_snapshot_and_applied_again() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let mut master = TestMaster::new(&program, 1)?;
    master.start(&["server", "--controllers", "*"])?;
    create_test_objects(&master)?;
    let kubectl = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        master.kubectl(&[&["-n", "shop"], &words[..]].concat())
    };
    for object in [
        "deployment web --image=web",
        "job once --image=web",
        "service clusterip web --tcp=80",
        "service clusterip headless --clusterip=None",
    ] {
        kubectl(&format!("create {object}"))?;
    }
    // The owner of the Secret gets another UID.
    let owner = kubectl("get configmap prices -o jsonpath={.metadata.uid}")?;
    kubectl(&format!(
        r#"patch secret till -p {{"metadata":{{"ownerReferences":[{{"apiVersion":"v1","kind":"ConfigMap","name":"prices","controller":true,"uid":"{owner}"}}]}}}}"#
    ))?;
    let wait_for_pods = || {
        master
            .observer()
            .until("two pods", std::time::Duration::from_secs(60), |api| {
                ensure!(api.read_line("-n shop get pods -o name")?.lines().count() == 2);
                Ok(())
            })
    };
    wait_for_pods()?;
    run_admin_command(&master, &address(1), &["snapshot", "save"])?;
    kubectl("delete namespace shop")?;

    let dir = master.path("data/snapshots").display().to_string();
    let export = |more: &[&str]| {
        let arguments = [&["snapshot", "export", &dir, "-n"], more].concat();
        run_admin_command(&master, &address(1), &arguments)
    };
    let manifests = export(&["shop"])?;
    for text in ["kind: Pod\n", "kind: ReplicaSet", "uid:", "status:"] {
        ensure!(!manifests.contains(text), "{text}\n{manifests}");
    }
    let file = master.path("shop.yaml");
    std::fs::write(&file, manifests)?;
    kubectl(&format!("apply --server-side -f {}", file.display()))?;
    wait_for_pods()?;
    ensure!(kubectl("get secret till -o jsonpath={.data.pin}")? == "MTIzNA==");
    ensure!(kubectl("get service headless -o jsonpath={.spec.clusterIP}")? == "None");

    let chosen = export(&["shop", "secrets/till,replicasets.apps", "--raw"])?;
    ensure!(
        chosen.matches("---\n").count() == 2 && chosen.contains(&owner),
        "{chosen}"
    );
    for (arguments, want) in [
        (
            &["shop", "secret/till"][..],
            "has no secret/till. Its resources are configmaps,",
        ),
        (&["shoop"], "has no objects"),
    ] {
        let e = format!("{:#}", export(arguments).expect_err(want));
        ensure!(e.contains(want), "{e}");
    }
    Ok(())
}

#[test]
fn a_master_starts_without_the_credentials_of_its_bucket_and_uses_them_later() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let bucket = std::net::TcpListener::bind("127.0.0.1:0")?;
    let (dir, endpoint) = (tempfile::tempdir()?, bucket.local_addr()?);
    let credentials = dir.path().join("credentials");
    let mut master = TestMaster::new(&program, 1)?;
    let provide = || {
        std::fs::write(
            &credentials,
            "[default]\naws_access_key_id = a\naws_secret_access_key = b\n",
        )
    };
    let line = format!(
        "server --controllers * --backups-interval 1s --backups-destination s3://a/b --backups-s3-endpoint http://{endpoint} --backups-s3-credentials-file {}",
        credentials.display()
    );
    let arguments = Vec::from_iter(line.split(' '));
    let deadline = std::time::Duration::from_secs(60);
    let wait_for = |master: &TestMaster, object: &str, text: &str| {
        master.observer().until(text, deadline, |api| {
            let found = api.read(&["get", object, "-o", "json"])?;
            ensure!(found.contains(text), "{found}");
            Ok(())
        })
    };
    provide()?;
    master.start(&arguments)?;
    // Until it has its assignment, a master counts as new, and checks its flags.
    wait_for(&master, "machine/m1", r#""reason": "UpToDate""#)?;
    master.stop()?;
    bucket.set_nonblocking(true)?;
    while bucket.accept().is_ok() {}

    std::fs::remove_file(&credentials)?;
    master.start(&arguments)?;
    wait_for(&master, "clusterconfig/cluster", "credentials in")?;
    wait_for(&master, "clusterconfig/cluster", "snapshots meanwhile")?;
    let local = master.path("data/snapshots").display().to_string();
    run_admin_command(&master, &address(1), &["snapshot", "verify", &local])?;
    provide()?;
    kontiki_tests::wait::until("a request to the bucket", deadline, || {
        Ok(bucket.accept().map(drop)?)
    })
}

#[test]
fn snapshots_are_taken_on_schedule_and_old_ones_are_deleted() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let mut master = TestMaster::new(&program, 1)?;
    master.start(&[
        "server",
        "--backups-interval",
        "1s",
        "--backups-retention",
        "2",
    ])?;
    let names = || -> Result<Vec<String>> {
        let text = run_admin_command(&master, &address(1), &["snapshot", "list"])?;
        let names = text
            .lines()
            .skip(1)
            .filter_map(|l| l.split_whitespace().next());
        Ok(names.map(str::to_owned).collect())
    };
    let deadline = std::time::Duration::from_secs(60);
    let first = kontiki_tests::wait::until("three snapshots", deadline, || {
        let names = names()?;
        ensure!(names.len() >= 3, "{names:?}");
        Ok(names)
    })?;
    let saved = run_admin_command(&master, &address(1), &["snapshot", "save"])?;
    let is_manual = |name: &String| saved.contains(name.as_str());
    kontiki_tests::wait::until("the newest to be replaced", deadline, || {
        let names = names()?;
        // The first of an hour stays, and another hour can begin during the test.
        let (old, others) = names.split_at(names.len().saturating_sub(2));
        ensure!(
            (2..=3).contains(&old.len()) && old[0] == first[0] && old.iter().any(is_manual),
            "{names:?}"
        );
        ensure!(others.iter().all(|n| !first.contains(n)), "{names:?}");
        Ok(())
    })?;
    let metrics = master.kubectl(&["get", "--raw", "/metrics"])?;
    ensure!(
        metrics.contains("kontiki_snapshot_failures_total 0"),
        "no failures"
    );
    for event in ["success", "restore"] {
        let name = format!("kontiki_snapshot_last_{event}_timestamp_seconds ");
        let at = metrics.lines().find_map(|l| l.strip_prefix(&name));
        ensure!(at.context("the metric")?.parse::<f64>()? > 1.7e9, "{name}");
    }
    Ok(())
}

fn join(first: &TestMaster, other: &mut TestMaster) -> Result<()> {
    let line = first.run_kontiki(&[
        "token",
        "create",
        "--role",
        "server",
        "--print-join-command",
    ])?;
    let words: Vec<&str> = line.split_whitespace().skip(1).collect();
    other.start(&words)
}

#[test]
fn the_last_master_is_recovered_and_others_join_it() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let mut first = TestMaster::new(&program, 1)?;
    let mut second = TestMaster::new(&program, 2)?;
    let mut third = TestMaster::new(&program, 3)?;
    first.start(&["server"])?;
    let token = create_test_objects(&first)?;
    join(&first, &mut second)?;
    join(&first, &mut third)?;
    first.wait_roles(&["voter", "voter", "voter"])?;
    let list = get_json(&third, "/api/v1/configmaps")?;

    // Recovery is refused while two masters answer.
    third.stop()?;
    let e = expect_refusal(&third, &address(3), &["recover", "--others-are-lost"])?;
    ensure!(
        e.contains("the cluster works") && e.contains("answers with a quorum"),
        "{e}"
    );
    let file = first.path("saved.snapshot").display().to_string();
    run_admin_command(&first, &address(1), &["snapshot", "save", &file])?;
    let restore = ["snapshot", "restore", "--replace-store", &file];
    let e = expect_refusal(&third, &address(3), &restore)?;
    ensure!(e.contains("with a quorum, and a restore"), "{e}");
    let key = first.path("config/pki/recovery.key").display().to_string();
    let restore = ["snapshot", "restore", &file, "--recovery-file", &key];
    let e = expect_refusal(&TestMaster::new(&program, 4)?, &address(4), &restore)?;
    ensure!(
        e.contains("the cluster of the snapshot, at 192.0.2.10"),
        "{e}"
    );
    first.kill()?;
    second.kill()?;
    let e = expect_refusal(&third, &address(3), &["recover"])?;
    ensure!(
        e.contains("--others-are-lost") && e.contains("m1, m2"),
        "{e}"
    );
    let output = run_admin_command(&third, &address(3), &["recover", "--others-are-lost"])?;
    ensure!(
        output.contains("is now the only member of cluster"),
        "{output}"
    );

    third.start(&["server"])?;
    third.wait_members(&["m3 voter"])?;
    check_test_objects(&third, &token)?;
    check_watch_expired(&third, resource_version(&list)?)?;
    check_endpoints(&third, &address(3))?;
    third.kubectl(&[
        "-n",
        "shop",
        "create",
        "configmap",
        "after",
        "--from-literal=a=b",
    ])?;

    // A master with its old disk is refused, as this is another cluster; with an empty disk it
    // joins.
    first.wipe()?;
    join(&third, &mut first)?;
    second.wipe()?;
    join(&third, &mut second)?;
    third.wait_roles(&["voter", "voter", "voter"])?;
    check_test_objects(&second, &token)?;
    second.kubectl(&["-n", "shop", "get", "configmap", "after"])?;
    Ok(())
}

#[test]
fn snapshots_and_a_recovery_need_no_network() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let mut master = TestMaster::new(&program, 1)?;
    master.start(&["server"])?;
    let token = create_test_objects(&master)?;
    master.stop()?;
    let path = |name| master.path(name).display().to_string();
    let (file, program) = (path("saved.snapshot"), program.display());
    let dirs = process::DIRECTORY_OPTIONS.map(|(option, dir)| format!("{option} {}", path(dir)));
    for (command, expected) in [
        (format!("snapshot save --offline {file}"), "saved.snapshot"),
        (format!("snapshot verify {file}"), "revision"),
        (format!("snapshot export {file} configmaps"), "apple"),
        ("recover".to_owned(), "is now the only member"),
    ] {
        let line = format!("--net {program} {command} {}", dirs.join(" "));
        let output = process::run("unshare", &Vec::from_iter(line.split(' ')))?;
        ensure!(output.contains(expected), "{command}: {output}");
    }
    master.start(&["server"])?;
    master.wait_members(&["m1 voter"])?;
    check_test_objects(&master, &token)?;
    check_endpoints(&master, &address(1))
}
