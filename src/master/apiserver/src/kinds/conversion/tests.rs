//! Unit tests of the defaulting of cached custom resources, and of its memory limit. A *form* of an
//! object is the object in one API version, under one revision of its CustomResourceDefinition. No
//! I/O.

use async_trait::async_trait;
use kontiki_base::{Metrics, Tasks};
use kontiki_json::json;
use kontiki_raft::{KeyValue, Observer, Revision, StatePart};
use kontiki_storage::keys;
use kontiki_storage::stored;

use super::*;
use crate::egress::service_endpoints::{EndpointDialer, ServiceEndpoint};
use crate::kinds::served_kinds::ServedKinds;
use crate::metrics::AdmissionMetrics;
use crate::storage::cache::CacheMemory;
use crate::storage::cache_feed::CacheFeed;

struct FailingDialer;

#[async_trait]
impl EndpointDialer for FailingDialer {
    async fn dial(&self, _: &ServiceEndpoint) -> std::io::Result<kontiki_http::Connection> {
        Err(std::io::Error::other("there is no network"))
    }
}

fn stored_object(group: &str, plural: &str, object: &Value, revision: u64) -> KeyValue {
    let prefix = keys::resource_prefix(group, plural);
    let name = kontiki_api::object::name(object);
    KeyValue {
        key: keys::object(&prefix, "", name),
        value: stored::encode(object),
        create_revision: Revision(1),
        mod_revision: Revision(revision),
    }
}

/// An established definition whose objects have this color by default.
fn definition(color: &str, revision: u64) -> KeyValue {
    let properties = json!({"color": {"type": "string", "default": color}});
    let schema = json!({"type": "object", "properties": properties});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let names = json!({"plural": "as", "kind": "A"});
    let spec =
        json!({"group": "example.com", "scope": "Cluster", "names": names, "versions": [version]});
    let conditions = json!([{"type": "Established", "status": "True"}]);
    let object = json!({"metadata": {"name": "as.example.com"}, "spec": spec, "status": {"conditions": conditions}});
    let plural = "customresourcedefinitions";
    stored_object("apiextensions.k8s.io", plural, &object, revision)
}

fn custom_object(name: &str, revision: u64) -> KeyValue {
    let object = json!({"apiVersion": "example.com/v1", "kind": "A", "metadata": {"name": name}});
    stored_object("example.com", "as", &object, revision)
}

/// The caches of one master, with their converter.
struct Caches {
    kinds: ServedKinds,
    feed: CacheFeed,
    converter: Converter,
}

impl Caches {
    fn new() -> Caches {
        // Without RBAC roles, admission webhooks and admission policies.
        // It keeps 64 MiB of copies.
        let mut memory = CacheMemory::default();
        memory.process = Arc::new(ProcessMemory::new(2 << 30));
        let memory = Arc::new(memory);
        let kinds = ServedKinds::new(
            kontiki_api::ServedVersion::default(),
            &Arc::default(),
            &Arc::default(),
            &Arc::default(),
            &memory,
        );
        let feed = CacheFeed::new(kinds.built_in_caches(), kinds.custom_kinds().clone());
        let client = WebhookClient {
            dialer: Arc::new(FailingDialer),
            tasks: Tasks::default(),
            metrics: AdmissionMetrics::new(&Metrics::default()),
        };
        let cache = |group, plural| {
            let kind = kinds
                .kind_in_storage_version(group, plural)
                .expect("it is built in");
            kind.cache.clone()
        };
        let slices = cache("discovery.k8s.io", "endpointslices");
        let converter = Converter::new(
            client,
            cache("", "services"),
            slices,
            memory.process.clone(),
        );
        Caches {
            kinds,
            feed,
            converter,
        }
    }

    fn load(&self, state: Vec<KeyValue>, revision: u64) {
        let part: StatePart<'_> = Box::new(state.into_iter());
        self.feed.replace_state(vec![part], Revision(revision));
    }

    fn kind(&self) -> Arc<Kind> {
        let kind = self.kinds.get("example.com", "v1", "as");
        kind.expect("it is served")
    }

    fn stored_entries(&self) -> Vec<Arc<Entry>> {
        let all = crate::storage::cache::CacheFilter::default();
        self.kind().cache.snapshot(&all).entries
    }

    async fn converted_entries(&self) -> Vec<Arc<Entry>> {
        let converted = self
            .converter
            .convert(&self.kind(), self.stored_entries())
            .await;
        converted.expect("no webhook is involved")
    }
}

#[tokio::test]
async fn reloading_a_changed_definition_applies_its_new_defaults() {
    let caches = Caches::new();
    let colors = |entries: &[Arc<Entry>]| -> Vec<String> {
        let colors = entries.iter().map(|e| e.decode()["color"].to_string());
        colors.collect()
    };

    caches.load(
        vec![
            definition("red", 2),
            custom_object("kept", 3),
            custom_object("changed", 4),
        ],
        5,
    );
    assert_eq!(
        colors(&caches.converted_entries().await),
        ["\"red\"", "\"red\""]
    );
    caches.load(
        vec![
            definition("blue", 7),
            custom_object("kept", 3),
            custom_object("changed", 8),
        ],
        9,
    );
    let first = caches.converted_entries().await;
    assert_eq!(colors(&first), ["\"blue\"", "\"blue\""]);
    let second = caches.converted_entries().await;
    let is_same = first.iter().zip(&second).all(|(a, b)| Arc::ptr_eq(a, b));
    assert!(is_same, "each object is converted once");
}

#[tokio::test]
async fn large_defaults_take_a_limited_amount_of_memory() {
    const DEFAULT_BYTES: usize = 5 << 20;
    const OBJECTS: u64 = 16;
    let caches = Caches::new();
    let names = (0..OBJECTS).map(|i| custom_object(&format!("a{i}"), 3 + i));
    let definition = definition(&"x".repeat(DEFAULT_BYTES), 2);
    let state = std::iter::once(definition).chain(names);
    caches.load(state.collect(), 2 + OBJECTS);

    let kind = caches.kind();
    let (custom, converter) = kind
        .custom_resource_and_converter()
        .expect("it is a custom resource");
    let id = converter.form_id("v1");
    let (mut entries, all) = (caches.stored_entries(), [0, 1, 2]);
    // `all` holds indexes into `entries`. The result is the number of them that the first batch
    // converts.
    let batch = caches
        .converter
        .convert_batch(&mut entries, &all, id, (custom, converter), &kind);
    assert_eq!(
        batch.await.expect("converted"),
        1,
        "an object above the batch size is converted alone"
    );
    drop(entries);

    let converted = caches.converted_entries().await;
    let are_large = converted.iter().all(|e| e.len() > DEFAULT_BYTES);
    assert!(are_large && converted.len() == 16);
    drop(converted);
    let stored = caches.stored_entries();
    let kept = stored
        .iter()
        .filter(|e| e.cached_form(id).is_some())
        .count();
    assert!(
        (10..OBJECTS as usize).contains(&kept),
        "{kept} converted objects are cached"
    );
}
