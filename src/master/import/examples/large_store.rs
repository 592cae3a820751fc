//! Makes a large old store, and times its import.
//!
//! ```sh
//! tar -xf src/master/import/fixtures/stores.tar.zst -C DIR
//! large_store fill DIR/kine/state.db 100000 [http://ADDRESS-OF-AN-EMPTY-ETCD]
//! large_store import|survey SOURCE DIR/kine/encryption.yaml NEW-DIR
//! ```
//!
//! `fill` adds copies of the fixture's objects to kine's file, and then puts all its keys into the
//! etcd. `SOURCE` is a path, or `https://HOST:PORT,CA,CERTIFICATE,KEY`. `kontiki server --data-dir
//! NEW-DIR/data --config-dir NEW-DIR/config` serves the result.

#![allow(clippy::print_stdout, reason = "it is a command")]

use std::error::Error;
use std::path::Path;
use std::time::Instant;

use kontiki_import::{Destination, Edit, EtcdServer, OldEncryption, OldStore, Source, import};
use kontiki_membership::{ClusterSettings, NodeDirs};
use kontiki_model::metadata_mut;
use kontiki_pki::ClusterKeys;
use prost::Message;

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// The group and plural of the objects that are copied in turn. Half of them are pods.
const MIX: [(&str, &str); 10] = [
    ("", "pods"),
    ("", "secrets"),
    ("", "pods"),
    ("", "configmaps"),
    ("", "pods"),
    ("apps", "replicasets"),
    ("", "pods"),
    ("example.com", "widgets"),
    ("", "pods"),
    ("", "events"),
];

fn main() -> Result {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["fill", file, count] => fill(file.as_ref(), count.parse()?),
        ["fill", file, count, etcd] => {
            fill(file.as_ref(), count.parse()?)?;
            tokio::runtime::Runtime::new()?.block_on(copy_to_etcd(file.as_ref(), etcd))
        }
        [step @ ("import" | "survey"), source, encryption, dir] => {
            time(step, source, encryption.as_ref(), dir.as_ref())
        }
        _ => Err("the usage is at the top of large_store.rs".into()),
    }
}

fn fill(file: &Path, count: usize) -> Result {
    let encryption = OldEncryption::read(&file.with_file_name("encryption.yaml"))?;
    let source = Source::KineSqlite(file.to_owned());
    let old = OldStore::open(&source, encryption, &std::env::temp_dir())?;
    let mut originals = Vec::new();
    for (group, plural) in MIX {
        let largest = old
            .list(group, plural)?
            .into_iter()
            .max_by_key(|o| o.to_vec().len());
        originals.push((group, plural, largest.ok_or("it is not the fixture")?));
    }
    let mut connection = rusqlite::Connection::open(file)?;
    let transaction = connection.transaction()?;
    let mut insert = transaction
        .prepare("INSERT INTO kine (name, deleted, lease, value) VALUES (?, 0, 0, ?)")?;
    for (number, (group, plural, original)) in (0..count).zip(originals.iter().cycle()) {
        let (mut object, name) = (original.clone(), format!("copy-{number}"));
        let mut metadata = metadata_mut(&mut object);
        metadata.namespace().set("shop");
        metadata.name().set(&name);
        metadata.uid().set(&kontiki_storage::uid::random());
        metadata.resource_version().remove();
        let text = |field| {
            object
                .get(field)
                .and_then(|v| v.as_str())
                .unwrap_or_default()
        };
        let (prefix, value) =
            match kontiki_schema::protobuf::encode(text("apiVersion"), text("kind"), &object) {
                Ok(protobuf) => ((*plural).to_owned(), protobuf),
                Err(_) => (format!("{group}/{plural}"), object.to_vec()),
            };
        insert.execute((format!("/registry/{prefix}/shop/{name}"), value))?;
    }
    drop(insert);
    Ok(transaction.commit()?)
}

#[derive(Message)]
struct Put {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

async fn copy_to_etcd(file: &Path, url: &str) -> Result {
    let channel = tonic::transport::Endpoint::from_shared(url.to_owned())?
        .connect()
        .await?;
    let connection = rusqlite::Connection::open(file)?;
    let mut newest = connection.prepare(
        "SELECT name, value FROM kine \
         WHERE id IN (SELECT max(id) FROM kine GROUP BY name) AND NOT deleted AND name LIKE '/%'",
    )?;
    let mut rows = newest.query([])?;
    let mut calls = tokio::task::JoinSet::new();
    while let Some(row) = rows.next()? {
        let put = tonic::Request::new(Put {
            key: row.get(0)?,
            value: row.get(1)?,
        });
        let mut client = tonic::client::Grpc::new(channel.clone());
        client.ready().await?;
        let path = http::uri::PathAndQuery::from_static("/etcdserverpb.KV/Put");
        let codec = tonic_prost::ProstCodec::<Put, ()>::default();
        calls.spawn(async move { client.unary(put, path, codec).await });
        if calls.len() > 200 {
            calls.join_next().await.transpose()?.transpose()?;
        }
    }
    while let Some(call) = calls.join_next().await {
        call??;
    }
    Ok(())
}

fn time(step: &str, source: &str, encryption: &Path, dir: &Path) -> Result {
    let source = match Vec::from_iter(source.split(','))[..] {
        [url, ca, cert, key] => Source::EtcdServer(EtcdServer {
            url: url.into(),
            ca_file: ca.into(),
            cert_file: cert.into(),
            key_file: key.into(),
        }),
        _ => Source::detect(source.as_ref())?,
    };
    let destination = Destination {
        dirs: NodeDirs {
            data: dir.join("data"),
            config: dir.join("config"),
        },
        member_name: "m1".into(),
        peer_address: "192.0.2.1:2380".into(),
        settings: ClusterSettings::fake(),
        leaves_out: Vec::new(),
    };
    ClusterKeys::load_or_create(&destination.dirs.pki())?;
    let start = Instant::now();
    let old = OldStore::open(&source, OldEncryption::read(encryption)?, dir)?;
    println!("open: {:.1?}, {:?}", start.elapsed(), old.facts());
    let start = Instant::now();
    if step == "survey" {
        let survey = old.survey()?;
        println!("survey: {:.1?}, {survey:#?}", start.elapsed());
        return Ok(());
    }
    let imported = import(&old, &destination, |_| Edit::Keep, Vec::new())?;
    println!("import: {:.1?}, {imported:?}", start.elapsed());

    Ok(())
}
