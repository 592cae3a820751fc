//! Opens what earlier releases have stored of volumes.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use kontiki_api::ObjectMeta;
use kontiki_cluster::volume_copies::{COPIES_ANNOTATION, VolumeCopies};
use kontiki_pki::EncryptionKey;
use kontiki_restic::{ApplyOptions, DirectoryBackend, Manifest, Priority, Progress, Repository};

use crate::catalog::{read_snapshots, tag, tag_of};
use crate::repositories::master_key;

#[test]
#[ignore = "needs root"]
fn a_backup_of_0_3_is_restored_with_the_recovery_key() {
    let fixture =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/fixtures/volume-backup");
    let recovery_key = EncryptionKey::from([1; 32]);
    let key = master_key(&format!("c1-{}/pvc-1", recovery_key.id()), &recovery_key);
    let repository = Repository::new(Arc::new(DirectoryBackend(fixture.clone())), key);
    let (_, snapshot) = &read_snapshots(&repository).expect("listed").0[0];
    assert_eq!(tag_of(snapshot, tag::CLAIM), "data");
    let block_bytes = tag_of(snapshot, tag::BLOCK_BYTES)
        .parse()
        .expect("a number");
    let source = (&repository, &repository.index().expect("an index"));
    let manifest = Manifest::fetch(source, snapshot.tree, block_bytes, None).expect("its trees");
    let options = ApplyOptions {
        base: None,
        consumes_packs: false,
        reserved_bytes: 0,
        priority: Priority::Normal,
        progress: &Progress::default(),
    };
    let target = tempfile::tempdir().expect("a directory");
    kontiki_restic::apply(target.path(), source, &manifest, options).expect("restored");
    let table = target.path().join("link");
    assert_eq!(
        std::fs::read_to_string(&table).expect("read"),
        "row\n".repeat(20_000)
    );
    assert_eq!(table.metadata().expect("it exists").uid(), 999);
}

#[test]
fn the_record_of_0_3_is_read_whole() {
    let text = r#"{"cluster":"c1","backup":{"id":"0a1b2c3d","time":"2027-01-09T00:00:00Z","repository":"r"},"backupProblem":{"time":"2027-01-09T01:00:00Z","message":"m","attempts":2},"backupNode":"b","standby":{"node":"b","time":null},"arrival":{"tree":"00","isRestored":false,"fallback":"c"},"formerNodes":["c"],"companions":["pvc-2"],"lastOperation":"u"}"#;
    let volume = ObjectMeta {
        annotations: [(COPIES_ANNOTATION.to_owned(), text.to_owned())]
            .into_iter()
            .collect(),
        ..ObjectMeta::default()
    };
    assert_eq!(
        serde_json::to_string(&VolumeCopies::of(&volume)).expect("JSON"),
        text
    );
}
