//! Serves the OpenAPI v2 and v3 documents. They are generated from the served kinds on the first
//! request, and cached in memory.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::header::{ACCEPT_RANGES, CACHE_CONTROL, HeaderValue, LAST_MODIFIED, VARY};
use http::{HeaderMap, Response, StatusCode};
use kontiki_api::{KubernetesVersion, Resource};
use kontiki_apiextensions::openapi::definitions as definitions_of;
use kontiki_cost::Mutex;
use kontiki_json::{Value, json};
use kontiki_listener::http_date;
use kontiki_registry::strategy;
use kontiki_schema::openapi::{AggregatedApiDocument, ServedApi};
use sha2::{Digest, Sha512};

use crate::engine::request::RequestQuery;
use crate::kinds::kind::Kind;
use crate::kinds::served_kinds::ServedKinds;
use crate::server::body::Body;
use crate::server::negotiate::header_text;
use crate::server::respond;

/// The media types of version 2 as protobuf. The first is a misspelling that clients still use.
const PROTOBUF_V2: [&str; 2] = [
    "application/com.github.proto-openapi.spec.v2@v1.0+protobuf",
    "application/com.github.proto-openapi.spec.v2.v1.0+protobuf",
];

#[derive(Clone)]
struct ServedOpenApiDocument {
    bytes: Bytes,
    etag: String,
}

impl ServedOpenApiDocument {
    fn new(bytes: Vec<u8>) -> ServedOpenApiDocument {
        // Cached for the lifetime of the process: without spare capacity.
        let bytes = bytes.into_boxed_slice();
        let etag = Sha512::digest(&bytes)
            .iter()
            .map(|b| format!("{b:02X}"))
            .collect();
        ServedOpenApiDocument {
            bytes: bytes.into(),
            etag,
        }
    }
}

/// The documents of version 3 for some resources: all built-in ones, or those of a group of custom
/// resources.
struct Documents {
    version: KubernetesVersion,
    resources: Vec<&'static Resource>,
    /// The definitions of custom resources, by name.
    custom_definitions: BTreeMap<String, Value>,
    /// The ETag of all documents, if it can be computed without generating them.
    etag: Option<String>,
    /// Only existing names are cached, so that clients cannot fill the map.
    generated: Mutex<BTreeMap<String, ServedOpenApiDocument>>,
}

impl Documents {
    fn new(
        version: KubernetesVersion,
        kinds: &[Arc<Kind>],
        definitions: &[Value],
        etag: Option<String>,
    ) -> Documents {
        Documents {
            version,
            resources: kinds.iter().map(|k| k.resource).collect(),
            custom_definitions: definitions.iter().flat_map(definitions_of).collect(),
            etag,
            generated: Mutex::default(),
        }
    }

    fn api(&self) -> ServedApi<'_> {
        ServedApi {
            resources: &self.resources,
            custom_definitions: &self.custom_definitions,
            deletion_returns_object: |r| {
                strategy(r.group, r.plural).options().returns_deleted_object
            },
            version: self.version,
        }
    }

    fn get(&self, name: &str) -> Option<ServedOpenApiDocument> {
        if let Some(d) = self.generated.lock().get(name) {
            return Some(d.clone());
        }
        let mut generated = ServedOpenApiDocument::new(self.api().v3_json(name)?);
        if let Some(etag) = &self.etag {
            generated.etag.clone_from(etag);
        }
        self.generated
            .lock()
            .insert(name.to_owned(), generated.clone());
        Some(generated)
    }
}

struct BuiltInDocuments {
    documents: Documents,
    /// The ETags of the documents, most of which are never requested.
    etags: OnceLock<Vec<(String, String)>>,
}

/// A document of version 2 with the generation of the kinds that it describes.
type LatestDocument = Mutex<Option<(u64, ServedOpenApiDocument)>>;

/// The documents of all served resources. Generating them is slow, so callers run outside of the
/// async runtime.
///
/// The documents of built-in resources change only with the version. Those of a custom resource
/// group are regenerated on the first request after a change. Their ETag is computed from the
/// definitions, so the index does not need to generate them.
pub(crate) struct OpenApi {
    started_at: SystemTime,
    /// For each version of Kubernetes, the oldest first.
    built_in: Vec<BuiltInDocuments>,
    /// The documents of custom resources by group, each with the fingerprint of the group's
    /// definitions.
    custom: Mutex<BTreeMap<&'static str, (u64, Arc<Documents>)>>,
    v2: LatestDocument,
    v2_protobuf: LatestDocument,
}

/// The ETag of the documents of a group of custom resources.
fn etag_of(fingerprint: u64) -> String {
    format!("{fingerprint:016X}")
}

impl OpenApi {
    /// `kinds` has no custom resources yet.
    pub(crate) fn new(kinds: &ServedKinds, started: jiff::Timestamp) -> OpenApi {
        let built_in = KubernetesVersion::all().map(|version| BuiltInDocuments {
            documents: Documents::new(version, kinds.built_in(version), &[], None),
            etags: OnceLock::new(),
        });
        OpenApi {
            started_at: started.try_into().unwrap_or(SystemTime::UNIX_EPOCH),
            built_in: built_in.collect(),
            custom: Mutex::default(),
            v2: Mutex::default(),
            v2_protobuf: Mutex::default(),
        }
    }

    /// The documents of a group of custom resources.
    fn custom(&self, kinds: &ServedKinds, group: &str) -> Option<Arc<Documents>> {
        let groups = kinds.custom_kinds().groups();
        let (group, served) = groups.get_key_value(group)?;
        let fingerprint = served.fingerprint;
        let mut by_group = self.custom.lock();
        by_group.retain(|group, _| groups.contains_key(group));
        if let Some((built_from, documents)) = by_group.get(group)
            && *built_from == fingerprint
        {
            return Some(documents.clone());
        }
        let definitions = kinds.crds_with_name_suffix(&format!(".{group}"));
        let etag = Some(etag_of(fingerprint));
        let documents = Arc::new(Documents::new(
            kinds.version(),
            &served.kinds,
            &definitions,
            etag,
        ));
        by_group.insert(group, (fingerprint, documents.clone()));
        Some(documents)
    }

    fn v3_document(&self, kinds: &ServedKinds, name: &str) -> Option<ServedOpenApiDocument> {
        self.built_in[kinds.version().index()]
            .documents
            .get(name)
            .or_else(|| {
                let group = name.strip_prefix("apis/")?.split('/').next()?;
                self.custom(kinds, group)?.get(name)
            })
    }

    /// The OpenAPI v2 document, which describes all served resources.
    fn v2_document(
        latest: &LatestDocument,
        kinds: &ServedKinds,
        encode: impl Fn(&ServedApi<'_>, &[Arc<AggregatedApiDocument>]) -> Vec<u8>,
    ) -> ServedOpenApiDocument {
        let generation = kinds.generation();
        let mut latest = latest.lock();
        if let Some((built_from, document)) = &*latest
            && *built_from == generation
        {
            return document.clone();
        }
        let all = Documents::new(
            kinds.version(),
            &kinds.all(),
            &kinds.crds_with_name_suffix(""),
            None,
        );
        let extensions = kinds.api_services().extension_server_apis().into_iter();
        let extension_documents: Vec<_> = extensions
            .filter_map(|e| e.documents.openapi_v2.clone())
            .collect();
        let document = ServedOpenApiDocument::new(encode(&all.api(), &extension_documents));
        *latest = Some((generation, document.clone()));
        document
    }

    /// `/openapi/v2`.
    pub(crate) fn v2(&self, kinds: &ServedKinds, headers: &HeaderMap) -> Response<Body> {
        let accept = header_text(headers, http::header::ACCEPT).unwrap_or_default();
        let mut response = if PROTOBUF_V2.iter().any(|p| accept.contains(p)) {
            let document =
                OpenApi::v2_document(&self.v2_protobuf, kinds, |api, extension_documents| {
                    api.v2_protobuf(extension_documents)
                });
            self.document_response(&document, PROTOBUF_V2[1], headers)
        } else {
            let document = OpenApi::v2_document(&self.v2, kinds, |api, extension_documents| {
                api.v2_json(extension_documents)
            });
            self.document_response(&document, "application/json", headers)
        };
        add_vary_headers(&mut response);
        response
    }

    /// `/openapi/v3`: the index of the documents.
    pub(crate) fn v3_index(&self, kinds: &ServedKinds) -> Response<Body> {
        let BuiltInDocuments { documents, etags } = &self.built_in[kinds.version().index()];
        let built_in = etags.get_or_init(|| {
            let names = documents.api().v3_document_names().into_iter();
            let etag =
                |name: &str| Some(ServedOpenApiDocument::new(documents.api().v3_json(name)?).etag);
            names.filter_map(|n| etag(&n).map(|e| (n, e))).collect()
        });
        let groups = kinds.custom_kinds().groups();
        let custom = groups.iter().flat_map(|(group, served)| {
            let versions = served.kinds.iter();
            let versions = versions.map(move |k| format!("apis/{group}/{}", k.resource.version));
            let names = versions.chain([format!("apis/{group}")]);
            names.map(|name| (name, etag_of(served.fingerprint)))
        });
        let path = |(name, etag): (String, String)| {
            let url = format!("/openapi/v3/{name}?hash={etag}");
            (name, json!({"serverRelativeURL": url}))
        };
        let extensions = kinds.api_services().extension_server_apis();
        let extensions = extensions.iter().filter_map(|e| {
            let url = e.documents.openapi_v3.as_ref()?;
            let name = e
                .service
                .group_version_path()
                .trim_start_matches('/')
                .to_owned();
            Some((name, json!({"serverRelativeURL": url})))
        });
        let served = built_in.iter().cloned().chain(custom).map(path);
        let paths: kontiki_json::Map = served.chain(extensions).collect();
        let mut r = respond::with_content_type(
            StatusCode::OK,
            "text/plain; charset=utf-8",
            json!({"paths": paths}).to_string(),
        );
        self.add_last_modified_headers(&mut r);
        r
    }

    /// `/openapi/v3/{name}`. Clients may cache a document forever if they request it by its hash.
    pub(crate) fn v3(
        &self,
        kinds: &ServedKinds,
        name: &str,
        query: &RequestQuery,
        headers: &HeaderMap,
    ) -> Response<Body> {
        let Some(document) = self.v3_document(kinds, name) else {
            return respond::empty(StatusCode::NOT_FOUND);
        };
        let hash = query.get("hash");
        if !hash.is_empty() && hash != document.etag {
            let mut response = respond::empty(StatusCode::MOVED_PERMANENTLY);
            if let Ok(v) = HeaderValue::from_bytes(
                format!("/openapi/v3/{name}?hash={}", document.etag).as_bytes(),
            ) {
                response.headers_mut().insert(http::header::LOCATION, v);
            }
            return response;
        }
        let mut response = self.document_response(&document, "application/json", headers);
        if !hash.is_empty() {
            respond::set_header(&mut response, CACHE_CONTROL, "public, immutable");
            let expires = self.started_at + Duration::from_hours(24 * 365);
            response
                .headers_mut()
                .insert(http::header::EXPIRES, http_date(expires));
        }
        add_vary_headers(&mut response);
        response
    }

    fn document_response(
        &self,
        document: &ServedOpenApiDocument,
        content_type: &'static str,
        headers: &HeaderMap,
    ) -> Response<Body> {
        let mut response = respond::with_etag(headers, &document.etag, || {
            respond::with_content_type(StatusCode::OK, content_type, document.bytes.clone())
        });
        self.add_last_modified_headers(&mut response);
        response
    }

    fn add_last_modified_headers(&self, response: &mut Response<Body>) {
        respond::set_header(response, ACCEPT_RANGES, "bytes");
        response
            .headers_mut()
            .insert(LAST_MODIFIED, http_date(self.started_at));
    }
}

fn add_vary_headers(response: &mut Response<Body>) {
    let headers = response.headers_mut();
    headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    headers.append(VARY, HeaderValue::from_static("Accept"));
}
