//! Damaged and foreign sources, and wrong keys.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use kontiki_json::json;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::fixture::{Fixture, all_objects};
use super::sources::zip;
use crate::{Blocker, DecryptionProblem, OldEncryption, OldStore, Source};

const DATABASE: &str = "etcd-3.4/data/member/snap/db";
const WAL: &str = "etcd-3.4/data/member/wal/0000000000000000-0000000000000000.wal";

fn replaced(bytes: &[u8], old: &[u8], new: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for at in 0..=bytes.len() - old.len() {
        if bytes[at] == old[0] && bytes[at..].starts_with(old) {
            bytes[at..at + new.len()].copy_from_slice(new);
        }
    }
    bytes
}

#[test]
fn a_damaged_or_foreign_file_gets_one_message() {
    let fixture = Fixture::new();
    let snapshot = fixture.read("etcd-3.4/snapshot.db");
    let zipped = zip(&snapshot);
    // Merges the WAL.
    fixture.put_in_kine("gap-1", b"");
    let kine = fixture.read("kine/state.db");
    let other_table = replaced(&kine, b"kine", b"kind");
    for (content, message) in [
        (&b""[..], "is not a snapshot of etcd"),
        (&[7; 100_000], "is not a snapshot of etcd"),
        (&other_table, "is not a snapshot of etcd"),
        (
            &snapshot[..snapshot.len() / 2],
            "has no checksum at its end",
        ),
        (
            &snapshot[..snapshot.len() - 32],
            "has no checksum at its end",
        ),
        (
            &replaced(&snapshot, b"web:2", b"web:3"),
            "its checksum does not match",
        ),
        (&zipped[..zipped.len() / 2], "is not a whole zip archive"),
        (
            &kine[..kine.len() / 2],
            "cannot be read (database disk image is malformed)",
        ),
    ] {
        fixture.write("file", content);
        let refusal = fixture.refusal("file");
        assert!(refusal.contains(message), "{message}: {refusal}");
    }
    assert!(
        fixture
            .refusal("kine")
            .contains("is not a snapshot of etcd")
    );
    assert!(fixture.refusal("missing").contains("No such file"));
    fixture.write("file", replaced(&kine, b"/registry/", b"/elsewhere"));
    assert!(
        fixture
            .refusal("file")
            .contains("has no Kubernetes cluster")
    );
}

#[test]
fn versions_that_are_too_old_or_too_new_are_refused() {
    let fixture = Fixture::new();
    let database = fixture.read(DATABASE);
    for version in ["3.3.0", "3.8.0"] {
        fixture.write(DATABASE, replaced(&database, b"3.4.0", version.as_bytes()));
        let refusal = fixture.refusal("etcd-3.4/data");
        assert!(
            refusal.contains(&format!("is from etcd {version}")),
            "{refusal}"
        );
    }
    for (version, remedy) in [
        ("v1.31.9+k3s1", "upgrade the cluster"),
        ("v1.99.0", "later release"),
    ] {
        let node = json!({
            "apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
            "status": {"nodeInfo": {"kubeletVersion": version}},
        });
        fixture.put_object_in_kine("/registry/minions/n1", &node);
        let survey = fixture.open("kine/state.db").survey().expect("surveyed");
        assert!(survey.blockers.first[0].to_string().contains(remedy));
    }
}

#[test]
fn only_a_torn_end_of_the_wal_is_tolerated() {
    let fixture = Fixture::new();
    let whole = fixture.open("etcd-3.4/data").facts().revision;
    let wal = fixture.read(WAL);
    let last_write = wal.windows(5).rposition(|w| w == b"web:2").expect("a pod");
    let mut torn = wal.clone();
    torn[last_write / 512 * 512..].fill(0);
    torn.extend([0; 8192]);
    fixture.write(WAL, torn);
    assert!(fixture.open("etcd-3.4/data").facts().revision < whole);

    fixture.write(WAL, replaced(&wal, b"web:2", b"web:3"));
    assert!(
        fixture
            .refusal("etcd-3.4/data")
            .contains("a record of its WAL is invalid")
    );
    fixture.write(WAL, &wal[..last_write]);
    assert!(
        fixture
            .refusal("etcd-3.4/data")
            .contains("ends within a record: start etcd")
    );
    fixture.write(WAL, []);
    assert!(
        fixture
            .refusal("etcd-3.4/data")
            .contains("its WAL ends before its database")
    );
    std::fs::remove_file(fixture.path(WAL)).expect("removed");
    assert!(
        fixture
            .refusal("etcd-3.4/data")
            .contains("a file of member/wal is missing")
    );
}

/// A data directory and SQLite have no checksum of their pages.
#[test]
fn random_damage_causes_no_panic_and_no_loop() {
    let seed = rand::random();
    eprintln!("seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let fixture = Fixture::new();
    fixture.put_in_kine("gap-1", b"");
    for (file, source) in [
        (DATABASE, "etcd-3.4/data"),
        ("kine/state.db", "kine/state.db"),
    ] {
        let whole = fixture.read(file);
        let mut refused = 0;
        for _ in 0..60 {
            let mut damaged = whole.clone();
            for _ in 0..10 {
                let page = rng.random_range(0..whole.len() / 4096);
                damaged[page * 4096 + rng.random_range(0..64)] = rng.random();
            }
            fixture.write(file, damaged);
            refused += usize::from(fixture.try_open(source).is_err());
        }
        assert!(refused > 0, "{source}");
    }
}

#[test]
fn a_branch_that_leads_to_itself_is_refused() {
    let fixture = Fixture::new();
    let mut database = fixture.read(DATABASE);
    for (id, page) in (0_u64..).zip(database.as_chunks_mut::<4096>().0) {
        if page[..8] == id.to_le_bytes() && page[8..10] == [1, 0] {
            page[24..32].copy_from_slice(&id.to_le_bytes());
            page[10..12].copy_from_slice(&[1, 0]);
        }
    }
    fixture.write(DATABASE, database);
    assert!(
        fixture
            .refusal("etcd-3.4/data")
            .contains("a page of its database is invalid")
    );
}

#[test]
fn missing_and_wrong_keys_are_told_apart() {
    let fixture = Fixture::new();
    let source = Source::EtcdSnapshot(fixture.path("etcd-3.4/snapshot.db"));
    let open = |encryption| OldStore::open(&source, encryption, &fixture.path("")).expect("opened");
    let read = |text: &str| {
        fixture.write("keys", text);
        OldEncryption::read(&fixture.path("keys"))
    };
    let problem = |old: &OldStore, group, plural| match old.list(group, plural) {
        Err(crate::ImportError::Blocked(blocker)) => match *blocker {
            Blocker::Undecryptable { key, problem, .. } => (key, problem),
            other => panic!("{other}"),
        },
        other => panic!("{other:?}"),
    };
    let without = open(OldEncryption::default());
    let expected = ("aescbc/new".into(), DecryptionProblem::NoConfiguration);
    assert_eq!(problem(&without, "", "secrets"), expected);

    let key = |name: &str| json!({"keys": [{"name": name, "secret": BASE64.encode([b'x'; 32])}]});
    let providers =
        json!([{"aescbc": key("new")}, {"aesgcm": key("gcm")}, {"secretbox": key("box")}]);
    let as_k3s_writes_it = json!({
        "kind": "EncryptionConfiguration", "apiVersion": "apiserver.config.k8s.io/v1",
        "resources": [{"resources": ["secrets", "*.apps"], "providers": providers}],
    });
    let wrong = read(&as_k3s_writes_it.to_string()).expect("valid");
    assert_eq!(wrong.resources_not_encrypted_by_kontiki(), ["*.apps"]);
    let wrong = open(wrong);
    for (group, plural) in [
        ("", "secrets"),
        ("", "configmaps"),
        ("example.com", "widgets"),
    ] {
        assert_eq!(
            problem(&wrong, group, plural).1,
            DecryptionProblem::WrongKey
        );
    }
    assert_eq!(
        problem(&wrong, "", "podtemplates").1,
        DecryptionProblem::UnknownKey
    );
    let secret = &all_objects(&fixture.open("etcd-3.4/snapshot.db"))["Secret shop/password"];
    assert_eq!(
        secret["data"]["password"],
        BASE64.encode("never-on-the-disk")
    );

    let short = as_k3s_writes_it.to_string().replace("eHh4eHh4", "");
    for text in ["kind: Pod", "{", &short] {
        let error = read(text).expect_err("invalid").to_string();
        assert!(
            error.contains("is not a valid EncryptionConfiguration"),
            "{error}"
        );
    }
}
