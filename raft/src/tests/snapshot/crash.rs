//! A member that is killed while it receives or installs a snapshot has either the old or the new
//! state.
//!
//! A child process joins a cluster whose log has been purged, and is killed at a fail point. Then
//! it is started again, and has to reach the same state.

use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::{Bootstrap, KeyValue, Member, PeerConfig, RaftStore, Range, Store, StoreConfig};

use super::support::{TestCluster, WAIT, numbered_member_config};

/// The environment variable with the directory of a child's settings, one file for each.
const SETTINGS_DIR_ENV: &str = "KONTIKI_SNAPSHOT_CRASH_SETTINGS";
/// The fail point at which the child is killed, as `NAME HIT`: the kill happens when the point is
/// reached for the HIT-th time.
const FAIL_POINT_ENV: &str = "KONTIKI_SNAPSHOT_CRASH_POINT";
/// The test that a child runs.
const CHILD_TEST_NAME: &str = "tests::snapshot::crash::child_that_joins_until_it_is_killed";
/// How long a child may take.
const CHILD_TIMEOUT: Duration = Duration::from_secs(120);

/// The body of a child process, which another test starts and kills.
#[test]
fn child_that_joins_until_it_is_killed() {
    let Ok(path) = std::env::var(SETTINGS_DIR_ENV) else {
        return;
    };
    if let Ok(point) = std::env::var(FAIL_POINT_ENV) {
        let (name, hit) = point.split_once(' ').unwrap();
        let hit: u64 = hit.parse().unwrap();
        super::fail_point::kill_at(name, hit);
    }
    let config = read_settings(Path::new(&path));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let opening = tokio::time::timeout(CHILD_TIMEOUT, RaftStore::open(config));
        let store = opening.await.expect("the store opens in time").unwrap();
        let page = store.range(Range::all(), None, 0).unwrap();
        let mut out = std::io::stdout().lock();
        writeln!(out, "\n{}", state_digest_line(&page.kvs)).unwrap();
        drop(out);
        store.shutdown().await;
    });
}

/// The line that a child prints when its store has these key-values.
fn state_digest_line(kvs: &[KeyValue]) -> String {
    let mut sum = crc32fast::Hasher::new();
    for kv in kvs {
        sum.update(&kv.key);
        sum.update(&kv.mod_revision.0.to_be_bytes());
        sum.update(&kv.value);
    }
    format!("arrived {} {:08x}", kvs.len(), sum.finalize())
}

fn write_settings(path: &Path, config: &StoreConfig) {
    let peers = config.peers.as_ref().unwrap();
    let Bootstrap::Join(seeds) = &config.bootstrap else {
        panic!("a child joins");
    };
    let file = |name: &str, contents: &str| std::fs::write(path.join(name), contents).unwrap();
    file("ca", &peers.ca_pem);
    file("cert", &peers.cert_pem);
    file("key", &peers.key_pem);
    file("listen", &peers.listen.to_string());
    file("seeds", &seeds.join(" "));
    file("cluster", config.cluster.as_ref().unwrap());
    file("name", &config.member.name);
}

fn read_settings(path: &Path) -> StoreConfig {
    let file = |name: &str| std::fs::read_to_string(path.join(name)).unwrap();
    let mut config = StoreConfig::new(path.join("store"), file("cluster"));
    config.bootstrap = Bootstrap::Join(file("seeds").split(' ').map(str::to_owned).collect());
    config.member = Member::new(file("name"), file("listen"));
    config.peers = Some(PeerConfig {
        listen: file("listen").parse().unwrap(),
        ca_pem: file("ca"),
        cert_pem: file("cert"),
        key_pem: file("key"),
    });
    config
}

/// Runs a child to its end. Returns its output if it has reached the state.
fn run_child(path: &Path, point: Option<&str>) -> Option<String> {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args([
            "--exact",
            CHILD_TEST_NAME,
            "--nocapture",
            "--test-threads=1",
        ])
        .env(SETTINGS_DIR_ENV, path);
    if let Some(point) = point {
        command.env(FAIL_POINT_ENV, point);
    }
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let arrived = text.lines().find(|line| line.starts_with("arrived"));
    let signal = std::os::unix::process::ExitStatusExt::signal(&output.status);
    if point.is_some() {
        assert_eq!(signal, Some(9), "the child was not killed: {text}");
    } else {
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{text}\n{errors}");
    }
    arrived.map(str::to_owned)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_member_recovers_from_a_kill_at_every_step_of_a_snapshot() {
    let mut cluster = TestCluster::new();
    cluster.start_member(Bootstrap::NewCluster).await;
    let store = cluster.store(0);
    super::write_until_purged(&store).await;
    // Reads the applied state (`None`), without a limit (0).
    let page = store.range(Range::all(), None, 0).unwrap();
    let expected = state_digest_line(&page.kvs);
    for (number, point) in [
        "snapshot-begun 1",
        "snapshot-received-part 1",
        "snapshot-received-part 30",
        "snapshot-received 1",
        "install-begun 1",
        "install-before-switch 1",
        "active-before-rename 1",
        "active-after-rename 1",
        "install-after-switch 1",
    ]
    .into_iter()
    .enumerate()
    {
        let directory = tempfile::tempdir().unwrap();
        let mut config = numbered_member_config(&cluster.authority, directory.path(), number + 1);
        config.cluster = Some(store.cluster_id().to_owned());
        config.bootstrap = Bootstrap::Join(cluster.addresses());
        cluster.invite(&config).await;
        write_settings(directory.path(), &config);
        let path = directory.path().to_owned();
        let arrived = tokio::task::spawn_blocking(move || {
            assert_eq!(run_child(&path, Some(point)), None, "{point}");
            run_child(&path, None)
        })
        .await
        .unwrap();
        assert_eq!(arrived.as_ref(), Some(&expected), "{point}");
        let left = super::data_dir_entries(&directory.path().join("store"));
        // One database remains, and the file `ACTIVE` that names it.
        assert_eq!(left.len(), 2, "{point}: {left:?}");

        // The next fail point gets a new member.
        let members = store.members().await.unwrap();
        let old_member = members
            .iter()
            .find(|one| one.member.name == config.member.name);
        let id = old_member.unwrap().id;
        WAIT.until("the member is removed", async || {
            store.remove_member(id).await.ok()
        })
        .await;
    }
}
