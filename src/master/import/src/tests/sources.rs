//! Each kind of source gives the same objects, and stays as it was.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use super::fixture::{Fixture, all_objects, files_below};
use crate::{Edit, ImportError, Source, import};

/// Names the file that a child process of a test keeps open.
const HELD_FILE_VARIABLE: &str = "KONTIKI_TEST_HELD_FILE";

/// A zip archive in the form that Go writes: deflated, with the sizes after the content.
pub(super) fn zip(content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut archive = rawzip::ZipArchiveWriter::new(&mut bytes);
    let file = archive.new_file("snapshot");
    let file = file.compression_method(rawzip::CompressionMethod::DEFLATE);
    let (mut entry, config) = file.start().expect("started");
    let encoder = flate2::write::DeflateEncoder::new(&mut entry, flate2::Compression::fast());
    let mut writer = config.wrap(encoder);
    writer.write_all(content).expect("written");
    let (encoder, descriptor) = writer.finish().expect("finished");
    encoder.finish().expect("finished");
    entry.finish(descriptor).expect("finished");
    archive.finish().expect("finished");
    bytes
}

#[test]
fn a_crashed_etcd_gives_the_objects_of_its_snapshot() {
    let fixture = Fixture::new();
    for (store, version) in [("etcd-3.4", "3.4.0"), ("etcd-3.7", "3.7.0")] {
        let before = files_below(&fixture.path(store));
        let snapshot = fixture.open(&format!("{store}/snapshot.db"));
        let crashed = fixture.open(&format!("{store}/data"));
        let facts = crashed.facts();
        assert!(facts.replayed_writes > 0, "{store}");
        assert_eq!(facts.revision, snapshot.facts().revision);
        assert_eq!(facts.etcd_version.as_deref(), Some(version));
        assert_eq!(facts.etcd_members, ["first"]);
        assert!(all_objects(&crashed) == all_objects(&snapshot), "{store}");
        assert!(files_below(&fixture.path(store)) == before);
    }
}

#[test]
fn a_zipped_snapshot_gives_the_same_objects() {
    let fixture = Fixture::new();
    fixture.write("snapshot.zip", zip(&fixture.read("etcd-3.4/snapshot.db")));
    let plain = all_objects(&fixture.open("etcd-3.4/snapshot.db"));
    assert!(all_objects(&fixture.open("snapshot.zip")) == plain);
}

#[test]
fn kine_is_read_with_and_without_its_other_files_and_none_is_touched() {
    let fixture = Fixture::new();
    let read = || {
        let before = files_below(&fixture.path("kine"));
        let objects = all_objects(&fixture.open("kine/state.db"));
        assert!(files_below(&fixture.path("kine")) == before);
        objects
    };
    assert!(fixture.read("kine/state.db-wal").len() > 4096);
    let after_a_crash = read();
    assert_eq!(after_a_crash["ConfigMap shop/again"]["data"]["round"], "2");
    std::fs::remove_file(fixture.path("kine/state.db-shm")).expect("removed");
    assert!(read() == after_a_crash);
    // Its connection merges the WAL when it is closed.
    fixture.put_in_kine("gap-1", b"");
    assert!(!fixture.path("kine/state.db-wal").exists());
    assert!(read() == after_a_crash);
}

#[test]
fn a_running_kine_is_read_but_not_imported() {
    // SQLite's locks count only between processes.
    if let Some(path) = std::env::var_os(HELD_FILE_VARIABLE) {
        let connection = rusqlite::Connection::open(path).expect("opened");
        let delete =
            "INSERT INTO kine (name, deleted) VALUES ('/registry/configmaps/shop/again', 1)";
        connection.execute(delete, []).expect("inserted");
        std::io::stderr().write_all(b"open\n").expect("written");
        std::io::stdin()
            .read_line(&mut String::new())
            .expect("read");
        return;
    }
    let fixture = Fixture::new();
    let source = Source::KineSqlite(fixture.path("kine/state.db"));
    assert!(!source.is_in_use().expect("examined"));
    let mut server = Command::new(std::env::current_exe().expect("a path"))
        .arg("a_running_kine_is_read_but_not_imported")
        .env(HELD_FILE_VARIABLE, fixture.path("kine/state.db"))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("started");
    let mut line = String::new();
    let mut output = BufReader::new(server.stderr.take().expect("piped"));
    output.read_line(&mut line).expect("read");
    assert_eq!(line, "open\n");

    let before = files_below(&fixture.path("kine"));
    assert!(source.is_in_use().expect("examined"));
    let old = fixture.open("kine/state.db");
    assert_eq!(
        old.get("", "configmaps", "shop", "again").expect("read"),
        None
    );
    assert!(files_below(&fixture.path("kine")) == before);
    let refused = import(&old, &fixture.destination(), |_| Edit::Keep, Vec::new());
    assert!(matches!(refused, Err(ImportError::StillRunning { .. })));
    assert!(server.wait().expect("ended").success());
}

#[test]
fn the_directory_of_a_running_etcd_is_refused() {
    let fixture = Fixture::new();
    let source = Source::EtcdDataDir(fixture.path("etcd-3.4/data"));
    let database = std::fs::File::open(fixture.path("etcd-3.4/data/member/snap/db"));
    let database = database.expect("opened");
    assert!(!source.is_in_use().expect("examined"));
    database.lock().expect("locked as by bbolt");
    assert!(source.is_in_use().expect("examined"));
    let refusal = fixture.refusal("etcd-3.4/data");
    assert!(refusal.ends_with("is in use: stop the old server first"));
}
