//! Unpacks the fixtures, and changes copies of them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kontiki_base::error_chain;
use kontiki_json::Value;
use kontiki_membership::{ClusterSettings, NodeDirs};
use kontiki_pki::ClusterKeys;

use crate::error::Result;
use crate::{Destination, OldEncryption, OldStore, Source, object};

pub(super) struct Fixture(tempfile::TempDir);

impl Fixture {
    pub(super) fn new() -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        let archive = &include_bytes!("../../fixtures/stores.tar.zst")[..];
        let archive = zstd::Decoder::new(archive).expect("zstd");
        tar::Archive::new(archive).unpack(dir.path()).expect("tar");
        Fixture(dir)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(super) fn read(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.path(name)).expect("a file of the fixture")
    }

    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.path(name), content).expect("written");
    }

    pub(super) fn try_open(&self, name: &str) -> Result<OldStore> {
        let encryption = OldEncryption::read(&self.path("etcd-3.4/encryption.yaml"))?;
        let source = Source::detect(&self.path(name))?;
        OldStore::open(&source, encryption, self.0.path())
    }

    pub(super) fn open(&self, name: &str) -> OldStore {
        let opened = self.try_open(name);
        opened.unwrap_or_else(|error| panic!("{}", error_chain(&error)))
    }

    /// The message with which a source is refused.
    pub(super) fn refusal(&self, name: &str) -> String {
        error_chain(&self.try_open(name).map(drop).expect_err("it is refused"))
    }

    /// The objects that upstream's API has served from a store.
    pub(super) fn served(&self, store: &str) -> BTreeMap<String, Value> {
        let text = self.read(&format!("{store}/served.jsonl"));
        let objects = serde_json::Deserializer::from_slice(&text).into_iter::<Value>();
        by_name(objects.map(|object| object.expect("JSON")))
    }

    /// Adds a write to kine's file.
    pub(super) fn put_in_kine(&self, key: &str, value: &[u8]) {
        let connection = rusqlite::Connection::open(self.path("kine/state.db")).expect("opened");
        let insert = "INSERT INTO kine (name, deleted, lease, value) VALUES (?, 0, 0, ?)";
        connection.execute(insert, (key, value)).expect("inserted");
    }

    /// Adds an object of a built-in kind to kine's file, as protobuf.
    pub(super) fn put_object_in_kine(&self, key: &str, value: &Value) {
        let (api_version, kind) = (object::api_version(value), object::kind(value));
        let encoded = kontiki_schema::protobuf::encode(api_version, kind, value);
        self.put_in_kine(key, &encoded.expect("encoded"));
    }

    /// A master with new keys.
    pub(super) fn destination(&self) -> Destination {
        let dirs = NodeDirs {
            data: self.path("new/data"),
            config: self.path("new/config"),
        };
        ClusterKeys::load_or_create(&dirs.pki()).expect("keys");
        Destination {
            dirs,
            member_name: "m1".into(),
            peer_address: "192.0.2.1:2380".into(),
            settings: ClusterSettings::fake(),
            leaves_out: Vec::new(),
        }
    }
}

/// Objects by `KIND NAMESPACE/NAME`.
pub(super) fn by_name(objects: impl IntoIterator<Item = Value>) -> BTreeMap<String, Value> {
    let named = |value: Value| {
        let namespace = kontiki_api::object::namespace(&value);
        let name = kontiki_api::object::name(&value);
        (
            format!("{} {namespace}/{name}", object::kind(&value)),
            value,
        )
    };
    objects.into_iter().map(named).collect()
}

pub(super) fn all_objects(old: &OldStore) -> BTreeMap<String, Value> {
    let mut objects = Vec::new();
    old.for_all(|object| objects.push(object.value))
        .expect("all are readable");
    by_name(objects)
}

/// The files below a directory, with their times and contents.
pub(super) fn files_below(dir: &Path) -> BTreeMap<PathBuf, (std::time::SystemTime, Vec<u8>)> {
    let modified = |path: &Path| path.metadata().and_then(|m| m.modified()).expect("a time");
    let mut files = BTreeMap::from([(dir.to_owned(), (modified(dir), Vec::new()))]);
    for entry in dir.read_dir().expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files.extend(files_below(&path));
        } else {
            let content = std::fs::read(&path).expect("a file");
            files.insert(path.clone(), (modified(&path), content));
        }
    }
    files
}
