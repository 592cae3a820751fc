//! Cluster tests: masters join, are replaced and leave, as real processes in a network namespace.
//!
//! Master number N has the name `mN`. `start` and `run_failing` run a master's own process;
//! `run_kontiki` and `kontiki_failing` run an operator command against it. The role `server` means
//! master.

use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_containerd::pause;
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::worker::TestWorker;
use kontiki_tests::{process, wait};

use super::{CA_HASH_FLAG, as_strs, files_under, join_args, option_value, start_master};

const DEADLINE: Duration = Duration::from_secs(30);

#[test]
fn a_master_of_another_version_or_cluster_is_refused() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let first = start_master(1, &[])?;
    let line = join_args(&first, "server")?;
    // The cluster checks the version too, and does not rely on the joining master's own check.
    let body = r#"{"name": "m2", "version": "v1.99.0", "peerAddress": "192.0.2.102:2380", "peerKeyPin": "", "features": []}"#;
    std::fs::write(first.path("body.json"), body)?;
    let ca = first.path("config/pki/ca.crt").display().to_string();
    let file = first.path("body.json").display().to_string();
    let server = format!("https://{}", first.endpoint());
    let credentials = ["--token", option_value(&line, "--token")];
    let connection = ["--server", &server, "--certificate-authority", &ca];
    let raw = ["create", "--raw", "/kontiki/v1/servers", "-f", &file];
    let out = process::output("kubectl", &[&connection[..], &credentials, &raw].concat())?;
    let text = String::from_utf8_lossy(&out.stderr).into_owned();
    assert!(
        !out.status.success() && text.contains("masters may be one minor version apart"),
        "{text}"
    );

    // The directory of a member of another cluster is not changed.
    let mut other_cluster = TestMaster::new(&program, 3)?;
    other_cluster.start(&["server"])?;
    other_cluster.stop()?;
    let text = other_cluster.run_failing(&as_strs(&line))?;
    assert!(text.contains("holds a member of another cluster"), "{text}");
    other_cluster.start(&["server"])?;
    other_cluster.wait_members(&["m3 voter"])
}

#[test]
fn masters_are_added_replaced_and_removed() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let mut m1 = TestMaster::new(&program, 1)?;
    m1.start(&["server", "--network-domain", "example.test"])?;
    let text = m1.kontiki_failing(&["members", "remove", "--yes", "m1"])?;
    assert!(text.contains("it is the only master"), "{text}");

    let mut m2 = TestMaster::new(&program, 2)?;
    let line = join_args(&m1, "server")?;
    m2.start(&as_strs(&line))?;
    // The second master stays a learner: two voters tolerate no more failures than one.
    m1.wait_members(&["m1 voter", "m2 learner"])?;
    m1.kubectl(&["create", "configmap", "before", "--from-literal=a=b"])?;
    assert!(
        m2.kubectl(&["get", "configmap", "before"])?
            .contains("before")
    );

    let mut m3 = TestMaster::new(&program, 3)?;
    // Any member can serve the join, and unreachable addresses are skipped.
    let another = join_args(&m2, "server")?;
    let (token, pin) = (
        option_value(&another, "--token"),
        option_value(&another, CA_HASH_FLAG),
    );
    let m2_endpoint = m2.endpoint();
    m3.start(&[
        "join",
        "192.0.2.199:6443",
        &m2_endpoint,
        "--server",
        "--token",
        token,
        CA_HASH_FLAG,
        pin,
    ])?;
    m2.wait_members(&["m1 voter", "m2 voter", "m3 voter"])?;
    m3.kubectl(&["create", "configmap", "after", "--from-literal=a=b"])?;
    assert!(
        m1.kubectl(&["get", "configmap", "after"])?
            .contains("after")
    );
    let table = m3.run_kontiki(&["members"])?;
    assert_eq!(table.lines().count(), 4, "{table}");
    assert_eq!(table.matches("leader").count(), 1, "{table}");

    // All masters have the same keys and settings.
    for m in [&m2, &m3] {
        for file in ["ca.key", "peer-ca.key", "sa.key"] {
            let path = format!("config/pki/{file}");
            assert_eq!(
                std::fs::read(m.path(&path))?,
                std::fs::read(m1.path(&path))?,
                "{file}"
            );
        }
        let document = std::fs::read_to_string(m.path("data/cluster.json"))?;
        assert!(document.contains("example.test"), "{document}");
    }

    // A joined master restarts with the same command although its token has ended, or with
    // `server`.
    m2.stop()?;
    m2.start(&as_strs(&line))?;
    m1.wait_members(&["m1 voter", "m2 voter", "m3 voter"])?;
    m2.kill()?;
    m2.start(&["server"])?;
    m1.wait_members(&["m1 voter", "m2 voter", "m3 voter"])?;
    m2.stop()?;
    let text = m2.run_failing(&["server", "--network-domain", "other.test"])?;
    assert!(
        text.contains("network.domain is example.test and not other.test"),
        "{text}"
    );
    m2.start(&["server"])?;

    // A machine that lost its disk joins again with its name and address.
    let old = member_id(&m1, "m3")?;
    m3.kill()?;
    m3.wipe()?;
    let line = join_args(&m1, "server")?;
    m3.start(&as_strs(&line))?;
    m1.wait_members(&["m1 voter", "m2 voter", "m3 voter"])?;
    assert_ne!(member_id(&m1, "m3")?, old);
    assert!(
        m3.kubectl(&["get", "configmap", "after"])?
            .contains("after")
    );

    // The leader can be removed too: it transfers the leadership first. Two are left, and one of
    // them votes.
    let leader = leader(&m2)?;
    let mut all = [m1, m2, m3];
    let at = all.iter().position(|m| m.name() == leader);
    all.rotate_left(at.context("the leader is not one of the masters")?);
    let [mut removed, a, b] = all;
    b.run_kontiki(&["members", "remove", "--yes", removed.name()])?;
    a.wait_roles(&["learner", "voter"])?;
    removed.kill()?;
    let text = a.kontiki_failing(&["members", "remove", "--yes", removed.name()])?;
    assert!(text.contains("there is no member"), "{text}");
    a.kubectl(&["create", "configmap", "two", "--from-literal=a=b"])?;
    let members = a.members()?;
    let learner = members.iter().find(|m| m["role"] == "learner");
    let id = learner.context("there is no learner")?["id"]
        .as_str()
        .context("text")?;
    let (voter, learner) = if member_id(&a, a.name())?.contains(id) {
        (&b, &a)
    } else {
        (&a, &b)
    };
    learner.run_kontiki(&["members", "remove", "--yes", id])?;
    voter.wait_roles(&["voter"])?;
    voter.kubectl(&["create", "configmap", "alone", "--from-literal=a=b"])?;
    Ok(())
}

#[test]
fn a_master_without_its_store_or_its_keys_gets_an_explanation() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let mut master = TestMaster::new(&program, 1)?;
    master.start(&["server"])?;
    master.stop()?;
    std::fs::rename(master.path("config/pki"), master.path("pki"))?;
    let text = master.run_failing(&["server"])?;
    assert!(text.contains("the cluster's keys are not in"), "{text}");
    assert_eq!(files_under(&master, "config/pki"), Vec::<String>::new());
    std::fs::rename(master.path("pki"), master.path("config/pki"))?;
    std::fs::rename(master.path("data/store"), master.path("store"))?;
    let text = master.run_failing(&["server"])?;
    assert!(text.contains("its store is gone"), "{text}");
    std::fs::rename(master.path("data"), master.path("data-away"))?;
    let text = master.run_failing(&["server"])?;
    assert!(
        text.contains("holds the keys of a cluster, but there is nothing in"),
        "{text}"
    );
    assert_eq!(files_under(&master, "data"), Vec::<String>::new());
    std::fs::rename(master.path("store"), master.path("data-away/store"))?;
    let _ = std::fs::remove_dir_all(master.path("data"));
    std::fs::rename(master.path("data-away"), master.path("data"))?;
    master.start(&["server"])
}

#[test]
fn a_master_whose_store_or_record_is_lost_repairs_itself_unless_it_was_removed() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let m1 = start_master(1, &["--network-domain", "example.test"])?;
    let mut m2 = TestMaster::new(&program, 2)?;
    let mut m3 = TestMaster::new(&program, 3)?;
    m2.start(&as_strs(&join_args(&m1, "server")?))?;
    m3.start(&as_strs(&join_args(&m1, "server")?))?;
    let voters = ["m1 voter", "m2 voter", "m3 voter"];
    m1.wait_members(&voters)?;
    m1.kubectl(&["create", "secret", "generic", "a", "--from-literal=k=v"])?;
    let store = m3.path("data/store");
    let record = m3.path("data/cluster.json");
    let settings = std::fs::read_to_string(&record)?;

    m3.stop()?;
    std::fs::write(&record, "")?;
    m3.start(&["server"])?;
    assert_eq!(std::fs::read_to_string(&record)?, settings);

    let old = member_id(&m1, "m3")?;
    m3.stop()?;
    std::fs::remove_dir_all(&store)?;
    std::fs::remove_file(&record)?;
    m3.start(&["server"])?;
    m1.wait_members(&voters)?;
    assert_ne!(member_id(&m1, "m3")?, old, "it has forgotten its votes");
    assert_eq!(std::fs::read_to_string(&record)?, settings);
    m3.kubectl(&["get", "secret", "a"])?;

    m3.stop()?;
    m1.run_kontiki(&["members", "remove", "--yes", "m3"])?;
    std::fs::remove_dir_all(&store)?;
    let text = m3.run_failing(&["server"])?;
    assert!(text.contains("does not admit this master"), "{text}");
    Ok(())
}

#[test]
fn without_a_ca_hash_the_token_authenticates_the_cluster() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let mut first = TestMaster::new(&program, 1)?;
    first.start(&["server"])?;
    let (endpoint, line) = (first.endpoint(), join_args(&first, "server")?);
    let token = option_value(&line, "--token");
    let mut second = TestMaster::new(&program, 2)?;
    let skip = "--discovery-token-unsafe-skip-ca-verification";
    let id = token.split_once('.').context("a token")?.0;
    let forged = format!("{id}.0123456789abcdef");
    let text = second.run_failing(&["join", &endpoint, "--server", "--token", &forged, skip])?;
    assert!(text.contains("not signed with token"), "{text}");
    second.start(&["join", &endpoint, "--server", "--token", token, skip])?;
    first.wait_members(&["m1 voter", "m2 learner"])
}

fn member_id(m: &TestMaster, name: &str) -> Result<String> {
    let members = m.members()?;
    let found = members.iter().find(|m| m["name"] == name);
    Ok(found.context("there is no such member")?["id"].to_string())
}

fn leader(m: &TestMaster) -> Result<String> {
    let members = m.members()?;
    let found = members.iter().find(|m| m["leader"] == true);
    Ok(found.context("there is no leader")?["name"]
        .as_str()
        .unwrap_or_default()
        .to_owned())
}

#[test]
fn a_master_reaches_the_pods_of_another_master_through_a_tunnel() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    // Dropping the worker removes everything that its pods have created.
    let mut first = TestWorker::new(&program, 1)?;
    first.spawn(&["up"])?;
    let config = first.path("config").display().to_string();
    let run_with_kubeconfig = |args: &[&str]| {
        let args = [args, &["--config-dir", &config]].concat();
        process::run(&program.display().to_string(), &args)
    };
    first.wait_until(DEADLINE, || {
        run_with_kubeconfig(&["status", "--quiet"]).map(drop)
    })?;
    let create = ["token", "create", "--role", "server"];
    let line = run_with_kubeconfig(&[&create[..], &["--print-join-command"]].concat())?;
    let mut second = TestMaster::new(&program, 2)?;
    let join: Vec<&str> = line.split_whitespace().skip(1).collect();
    second.start(&[&join[..], &["--api-node-access", "tunnel"]].concat())?;
    let image = format!("--image={}", pause::IMAGE);
    second.kubectl(&["run", "pause", &image, "--image-pull-policy=Never"])?;
    wait::until("the log of the pod at the other master", DEADLINE, || {
        second.kubectl(&["logs", "pause"]).map(drop)
    })
}

#[test]
fn a_removed_master_does_not_return_with_its_old_keys() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let m1 = start_master(1, &[])?;
    let mut m2 = TestMaster::new(&process::kontiki_path()?, 2)?;
    m2.start(&as_strs(&join_args(&m1, "server")?))?;
    m2.stop()?;
    m1.run_kontiki(&["members", "remove", "--yes", "m2"])?;

    // The disk of a machine that has got the keys, and is about to ask the leader for admission.
    let store = m2.path("data/store");
    let cluster = kontiki_raft::directory_owner(&store)?
        .context("a store")?
        .cluster;
    std::fs::remove_dir_all(store)?;
    let path = m2.path("data/cluster.json");
    let mut record: kontiki_json::Value = serde_json::from_slice(&std::fs::read(&path)?)?;
    record["stage"] =
        kontiki_json::json!({"joining": {"cluster": cluster, "seeds": ["192.0.2.101:2380"]}});
    std::fs::write(path, record.to_string())?;
    let text = m2.run_failing(&["server"])?;
    assert!(text.contains("has no valid invitation"), "{text}");
    m1.wait_members(&["m1 voter"])?;

    m2.start(&as_strs(&join_args(&m1, "server")?))?;
    m1.wait_members(&["m1 voter", "m2 learner"])
}

#[test]
fn the_leader_of_two_masters_leaves_when_its_machine_is_deleted() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let program = process::kontiki_path()?;
    let (mut m1, mut m2) = (TestMaster::new(&program, 1)?, TestMaster::new(&program, 2)?);
    m1.start(&["server", "--controllers", "*"])?;
    let join = join_args(&m1, "server")?;
    m2.start(&[&as_strs(&join)[..], &["--controllers", "*"]].concat())?;
    m1.wait_members(&["m1 voter", "m2 learner"])?;
    let finalizers = ["get", "machine", "m1", "-o=jsonpath={.metadata.finalizers}"];
    (m2.observer()).wait_for(&finalizers, DEADLINE, |found| !found.is_empty())?;
    m2.kubectl(&["annotate", "machine", "m1", "kontiki.dev/remove=true"])?;
    wait::until("m2 counts as a master that works", DEADLINE, || {
        m2.kubectl(&["delete", "machine", "m1", "--wait=false"])
    })?;
    m2.wait_members(&["m2 voter"])?;
    let names = ["get", "machines", "-o=jsonpath={.items[*].metadata.name}"];
    (m2.observer()).wait_for(&names, DEADLINE, |found| found == "m2")?;
    m2.kubectl(&["create", "configmap", "after"]).map(drop)
}
