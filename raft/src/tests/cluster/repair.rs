//! Members with damaged, outdated and full disks, and members that have all moved.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::datadir::sync_count::SyncCountFile;
use crate::recover::Recovery;
use crate::{Bootstrap, MemberProblem, MemberRole, Op, Store, Txn};

use crate::tests::support::{TestCluster, WAIT};

fn copy_tree(from: &Path, to: &Path) {
    let status = std::process::Command::new("cp")
        .arg("-aT")
        .args([from, to])
        .status();
    assert!(status.unwrap().success());
}

/// The files of the member's current database whose names contain `part`.
fn files(directory: &Path, part: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let name = |path: &Path| path.file_name().unwrap().to_string_lossy().into_owned();
    paths
        .filter(|path| !name(path).starts_with("set-aside"))
        .flat_map(|path| match path {
            path if path.is_dir() => files(&path, part),
            path => Vec::from_iter(name(&path).contains(part).then_some(path)),
        })
        .collect()
}

fn change_files(directory: &Path, part: &str, change: fn(&mut Vec<u8>)) {
    let mut changed = 0;
    for path in files(directory, part) {
        let mut bytes = fs::read(&path).unwrap();
        if !bytes.is_empty() {
            change(&mut bytes);
            fs::write(path, bytes).unwrap();
            changed += 1;
        }
    }
    assert!(changed > 0, "there is no {part} file with data");
}

fn halve(bytes: &mut Vec<u8>) {
    bytes.truncate(bytes.len() / 2);
}

#[allow(clippy::ptr_arg, reason = "it has the type of `halve`")]
fn flip_first_byte(bytes: &mut Vec<u8>) {
    bytes[0] ^= 0xff;
}

async fn write(cluster: &TestCluster, at: usize, prefix: &str, count: usize) {
    for number in 0..count {
        cluster.put(at, &format!("{prefix}{number}"), "value").await;
    }
}

/// Stops a member, and leaves its disk as a crash would: with its last writes only in the WAL.
async fn crash(cluster: &mut TestCluster, index: usize) {
    let (dir, copy) = (cluster.data_dir(index), tempfile::tempdir().unwrap());
    copy_tree(&dir, copy.path());
    cluster.stop(index).await;
    cluster.remove_data_dir(index);
    copy_tree(copy.path(), &dir);
}

/// Restarts a member when its store fails, as the program does, until it is a new voter.
async fn wait_for_repair(cluster: &mut TestCluster, index: usize, old_id: u64) {
    if cluster.store(index).node_id() == old_id {
        let failure = WAIT
            .until("the store fails", async || cluster.store(index).failure())
            .await;
        assert!(failure.is_repaired_by_restart, "{failure:?}");
        cluster.stop(index).await;
        cluster.restart(index).await;
    }
    let store = cluster.store(index);
    assert_ne!(store.node_id(), old_id);
    assert!(store.repair().unwrap().set_aside.as_ref().unwrap().is_dir());
    WAIT.until("the new member has replaced the old one", async || {
        let members = store.members().await.ok()?;
        (members.len() == 3
            && members
                .iter()
                .all(|m| m.id != old_id && m.role == MemberRole::Voter))
        .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_a_damaged_file_repairs_itself() {
    let mut cluster = TestCluster::with_voters(3).await;
    let damages = [
        (".log", halve as fn(&mut Vec<u8>)),
        ("MANIFEST", flip_first_byte),
        (".sst", flip_first_byte),
        ("CURRENT", Vec::clear),
    ];
    for (file, damage) in damages {
        let leader = cluster.wait_for_leader().await;
        let follower = (leader + 1) % 3;
        // A restart moves the WAL into a table file.
        cluster.stop(follower).await;
        cluster.restart(follower).await;
        write(&cluster, follower, file, 40).await;
        let id = cluster.store(follower).node_id();
        crash(&mut cluster, follower).await;
        change_files(&cluster.data_dir(follower), file, damage);
        cluster.config_mut(follower).scrub_interval = Duration::from_secs(1);
        cluster.restart(follower).await;
        wait_for_repair(&mut cluster, follower, id).await;
        assert!(
            cluster.read(follower, &format!("{file}39")).await.is_some(),
            "{file}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scrub_finds_that_the_directory_was_deleted() {
    let mut cluster = TestCluster::with_voters(3).await;
    let follower = (cluster.wait_for_leader().await + 1) % 3;
    cluster.stop(follower).await;
    cluster.config_mut(follower).scrub_interval = Duration::from_millis(100);
    cluster.restart(follower).await;
    let dir = cluster.data_dir(follower);
    WAIT.until("the member stops acknowledging writes", async || {
        let _gone_already = fs::remove_dir_all(&dir);
        cluster.store(follower).failure()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scrub_finds_damage_that_nothing_else_reads() {
    let mut cluster = TestCluster::with_voters(3).await;
    let follower = (cluster.wait_for_leader().await + 1) % 3;
    let id = cluster.store(follower).node_id();
    cluster.put(follower, "key", "value").await;
    // A restart moves the WAL into table files.
    cluster.stop(follower).await;
    cluster.restart(follower).await;
    cluster.stop(follower).await;
    // A table file has the name of its column family. Only the history reads `changes`.
    change_files(&cluster.data_dir(follower), ".sst", |bytes| {
        if String::from_utf8_lossy(bytes).contains("changes") {
            flip_first_byte(bytes);
        }
    });
    cluster.config_mut(follower).scrub_interval = Duration::from_millis(100);
    cluster.restart(follower).await;
    let started_as = cluster.store(follower).node_id();
    assert_eq!(started_as, id, "the start does not read the damaged block");
    wait_for_repair(&mut cluster, follower, id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_an_older_disk_repairs_itself_or_catches_up() {
    let mut cluster = TestCluster::with_voters(3).await;
    let leader = cluster.wait_for_leader().await;
    let (follower, older) = ((leader + 1) % 3, tempfile::tempdir().unwrap());
    cluster.stop(follower).await;
    copy_tree(&cluster.data_dir(follower), older.path());
    cluster.restart(follower).await;
    write(&cluster, follower, "new", 20).await;
    // The repair can begin during the next start, which then has a new id already.
    let id = cluster.store(follower).node_id();
    cluster.stop(follower).await;
    cluster.remove_data_dir(follower);
    copy_tree(older.path(), &cluster.data_dir(follower));
    cluster.restart(follower).await;
    let newest = cluster.store(leader).applied_revision();
    let has_failed = WAIT.until("the follower fails or catches up", async || {
        let store = cluster.store(follower);
        let has_failed = store.failure().is_some() || store.node_id() != id;
        (has_failed || store.applied_revision() >= newest).then_some(has_failed)
    });
    if has_failed.await {
        wait_for_repair(&mut cluster, follower, id).await;
    }
    // It counts for the quorum again.
    cluster.stop(leader).await;
    cluster.put(follower, "after", "1").await;
    assert!(cluster.read(follower, "new19").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_writes_that_the_majority_has_lost_stops_and_keeps_them_aside() {
    let mut cluster = TestCluster::with_voters(3).await;
    let a = cluster.wait_for_leader().await;
    let (b, c, older) = ((a + 1) % 3, (a + 2) % 3, tempfile::tempdir().unwrap());
    let id = cluster.store(a).node_id();
    cluster.stop(b).await;
    copy_tree(&cluster.data_dir(b), older.path());
    cluster.restart(b).await;
    cluster.stop(c).await;
    write(&cluster, a, "lost", 20).await;
    let lost_revision = cluster.store(a).applied_revision();
    cluster.stop(a).await;
    cluster.stop(b).await;
    cluster.remove_data_dir(b);
    copy_tree(older.path(), &cluster.data_dir(b));
    cluster.restart(b).await;
    cluster.restart(c).await;
    cluster.wait_for_leader().await;
    write(&cluster, b, "kept", 60).await;
    cluster.restart(a).await;
    if cluster.store(a).node_id() == id {
        assert!(cluster.store(a).read_index().await.is_err());
    }
    wait_for_repair(&mut cluster, a, id).await;
    assert_eq!(cluster.read(a, "lost0").await, None);
    assert!(cluster.read(a, "kept0").await.is_some());
    let set_aside = cluster.store(a).repair().unwrap().set_aside.clone();
    let old = Recovery::open_accepting_data_loss(&set_aside.unwrap().join("store")).unwrap();
    assert_eq!(old.node_id(), id);
    assert!(old.revision() >= lost_revision);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sole_member_that_has_lost_writes_starts_only_when_the_loss_is_accepted() {
    let damage_length = |bytes: &mut Vec<u8>| bytes[5] = 0x7f;
    for (files, damage) in [
        (&[".log"][..], halve as fn(&mut Vec<u8>)),
        (&[".log"], Vec::clear),
        (&[".log"], damage_length),
        (&[".log", "SYNCED"], halve),
    ] {
        let mut cluster = TestCluster::with_voters(1).await;
        cluster.put(0, "old", "1").await;
        cluster.stop(0).await;
        cluster.restart(0).await;
        write(&cluster, 0, "new", 40).await;
        crash(&mut cluster, 0).await;
        let dir = cluster.data_dir(0);
        for file in files {
            change_files(&dir, file, damage);
        }
        for _ in 0..2 {
            let error = cluster.refused_restart(0).await;
            assert!(error.to_string().contains("--accept-data-loss"), "{error}");
        }
        let member = cluster.config_mut(0).member.clone();
        let recovery = tokio::task::spawn_blocking(move || {
            assert!(Recovery::open(&dir).is_err());
            Recovery::open_accepting_data_loss(&dir)
                .unwrap()
                .run(member)
                .unwrap();
        });
        recovery.await.unwrap();
        cluster.restart(0).await;
        assert!(cluster.read(0, "old").await.is_some());
        cluster.put(0, "after", "1").await;
    }
}

const PAGE_BYTES: usize = 4096;

/// A sole member that has crashed after `count` writes of so many pages each, with the file
/// `SYNCED` as it was before them. Also returns its log, and where these writes start in it.
async fn crashed_with_writes(count: usize, pages: usize) -> (TestCluster, PathBuf, usize) {
    let mut cluster = TestCluster::with_voters(1).await;
    write(&cluster, 0, "old", 3).await;
    let dir = cluster.data_dir(0);
    let synced = fs::read(dir.join("SYNCED")).unwrap();
    let log = files(&dir, ".log").into_iter().max().unwrap();
    let end = fs::read(&log).unwrap().len();
    for _ in 0..count {
        cluster
            .put(0, "large", &"x".repeat(pages * PAGE_BYTES))
            .await;
    }
    crash(&mut cluster, 0).await;
    fs::write(dir.join("SYNCED"), synced).unwrap();
    (cluster, log, end)
}

fn zero_page(file: &Path, after: usize) {
    let start = after.next_multiple_of(PAGE_BYTES);
    let mut bytes = fs::read(file).unwrap();
    bytes[start..start + PAGE_BYTES].fill(0);
    fs::write(file, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sole_member_starts_if_any_page_of_its_unsynced_write_is_missing() {
    for (page, is_read_offline_first) in [(0, false), (4, true), (8, false)] {
        let (mut cluster, log, start) = crashed_with_writes(1, 10).await;
        zero_page(&log, start + page * PAGE_BYTES);
        if is_read_offline_first {
            Recovery::open(&cluster.data_dir(0)).unwrap();
        }
        cluster.restart(0).await;
        assert_eq!(cluster.read(0, "large").await, None);
        cluster.put(0, "after", "1").await;
        cluster.stop(0).await;
        cluster.restart(0).await;
        for key in ["old2", "after"] {
            assert!(cluster.read(0, key).await.is_some(), "{key}, page {page}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_page_of_a_synced_write_is_refused_also_if_only_later_writes_show_the_sync() {
    for count in [1, 3] {
        let (cluster, log, start) = crashed_with_writes(count, 10).await;
        if count == 1 {
            let dir = cluster.data_dir(0);
            let synced = SyncCountFile::read(&dir).unwrap().unwrap();
            SyncCountFile::open(&dir, synced + 1).unwrap();
        }
        zero_page(&log, start);
        let before = fs::read(&log).unwrap();
        let error = cluster.refused_restart(0).await;
        assert!(error.to_string().contains("--accept-data-loss"), "{error}");
        assert!(fs::read(&log).unwrap() == before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_bit_is_refused_if_synced_writes_follow_it_or_their_number_is_unknown() {
    for (count, has_file) in [(6, true), (1, false)] {
        let (cluster, log, end) = crashed_with_writes(count, 0).await;
        if !has_file {
            fs::remove_file(cluster.data_dir(0).join("SYNCED")).unwrap();
        }
        let mut bytes = fs::read(&log).unwrap();
        bytes[end + 30] ^= 1;
        fs::write(&log, bytes).unwrap();
        let error = cluster.refused_restart(0).await;
        assert!(error.to_string().contains("--accept-data-loss"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_does_not_take_a_member_with_a_new_id_for_one_of_another_cluster() {
    let mut cluster = TestCluster::with_voters(3).await;
    let leader = cluster.wait_for_leader().await;
    let follower = (leader + 1) % 3;
    let id = cluster.store(follower).node_id();
    cluster.stop(follower).await;
    change_files(&cluster.data_dir(follower), "CURRENT", Vec::clear);
    cluster.restart(follower).await;
    WAIT.until("the old member is replaced", async || {
        let members = cluster.store(leader).probe_members().await;
        let problem = &members.iter().find(|m| m.id == id).map(|m| &m.problem);
        let is_expected = matches!(problem, None | Some(Some(MemberProblem::Rejoining)));
        assert!(is_expected, "{problem:?}");
        problem.is_none().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_have_all_moved_find_each_other_from_one_hint() {
    let mut cluster = TestCluster::with_voters(3).await;
    cluster.put(0, "kept", "1").await;
    for index in 0..3 {
        cluster.stop(index).await;
        cluster.change_address(index);
    }
    let addresses = cluster.addresses();
    for index in 0..3 {
        cluster.config_mut(index).peer_hints = vec![addresses[0].clone()];
        cluster.restart(index).await;
    }
    WAIT.until("the membership has the new addresses", async || {
        let members = cluster.store(1).members().await.ok()?;
        members
            .iter()
            .all(|m| m.healthy && addresses.contains(&m.member.address))
            .then_some(())
    })
    .await;
    assert!(cluster.read(2, "kept").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn growth_is_refused_from_the_quota_on_until_keys_are_deleted() {
    let mut cluster = TestCluster::new();
    cluster
        .start_member_with(Bootstrap::NewCluster, |config| config.quota_bytes = 1000)
        .await;
    let store = cluster.store(0);
    assert_eq!(store.growth_refusal(), None);
    cluster.put(0, "large", &"x".repeat(1000)).await;
    assert!(store.growth_refusal().unwrap().contains("store.quota"));
    let ops = vec![Op::Delete {
        key: "large".into(),
    }];
    store
        .txn(Txn {
            preconditions: Vec::new(),
            ops,
        })
        .await
        .unwrap();
    assert_eq!(store.growth_refusal(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_memory_of_the_smallest_master_limits_growth() {
    let memory = kontiki_cost::ProcessMemory::measured_by(4 << 30, || 500 << 20);
    let (mut cluster, memory) = (TestCluster::new(), std::sync::Arc::new(memory));
    cluster
        .start_member_with(Bootstrap::NewCluster, |c| c.memory = memory.clone())
        .await;
    assert_eq!(cluster.store(0).growth_refusal(), None);
    memory.record_smallest_peer(Some((1 << 30, "small".into())));
    let refusal = cluster.store(0).growth_refusal().unwrap();
    assert!(refusal.ends_with("add memory to small"), "{refusal}");
    // Only the caller knows which writes are essential.
    cluster.put(0, "lease", "x").await;
}
