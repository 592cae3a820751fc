//! Serves the non-resource paths: health, metrics, OpenAPI, discovery, OpenID and the index of all
//! paths.

use std::collections::BTreeSet;

use http::header::{ACCEPT, ALLOW, CACHE_CONTROL, VARY};
use http::{HeaderMap, Method, Response, StatusCode};
use kontiki_api::{ApiError, Reason};
use kontiki_json::{Value, json};
use kontiki_listener::HttpRequest;

use super::{Router, statusz};
use crate::dispatch::{method_not_allowed, resource_not_found};
use crate::engine::request::RequestQuery;
use crate::server::body::Body;
use crate::server::health;
use crate::server::negotiate::{header_text, negotiate_format};
use crate::server::respond::{self, ResponseFormat};
use crate::{metrics, version};

/// The media type of aggregated discovery.
const AGGREGATED_DISCOVERY_TYPE: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// The paths that the index lists beside those of health checks and API groups.
const FIXED_PATHS: [&str; 15] = [
    "/.well-known/openid-configuration",
    "/api",
    "/apis",
    "/apis/",
    "/healthz",
    "/livez",
    "/metrics",
    "/metrics/slis",
    "/openapi/v2",
    "/openapi/v3",
    "/openapi/v3/",
    "/openid/v1/jwks",
    "/readyz",
    "/statusz",
    "/version",
];

impl Router {
    /// Serves an authorized request.
    pub(super) async fn serve_non_resource(
        &self,
        path: &str,
        query: &RequestQuery,
        req: &HttpRequest,
    ) -> Response<Body> {
        let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
        match parts[..] {
            ["healthz" | "livez" | "readyz", ..] => {
                let engine = &self.dispatcher.engine;
                let r = health::serve(path, query, engine, &self.health).await;
                return r.unwrap_or_else(respond::page_not_found);
            }
            ["metrics", ref rest @ ..] if req.method() == Method::GET => {
                let engine = &self.dispatcher.engine;
                let text = match rest {
                    [] => {
                        let kinds = engine.kinds().all().into_iter();
                        let stored = kinds.filter(|k| k.is_storage_version() && k.is_stored());
                        let counts = stored.map(|k| (k.resource, k.cache.count()));
                        self.metrics.set_object_counts(counts);
                        self.metrics.registry.encode()
                    }
                    ["slis"] => health::sli_metrics(engine, &self.health).await,
                    _ => return respond::page_not_found(),
                };
                let accept = header_text(req.headers(), ACCEPT);
                let (content_type, body) = metrics::encode_for_accept_header(text, accept);
                return respond::with_content_type(StatusCode::OK, content_type, body);
            }
            ["openapi", "v2" | "v3", ..] => {
                return self.serve_openapi(path, query, req.headers()).await;
            }
            ["debug", "api_priority_and_fairness", table] => {
                let dump = self.flow_control.dump(table, query, self.clock.now());
                let page = |text| {
                    respond::with_content_type(StatusCode::OK, "text/plain; charset=utf-8", text)
                };
                return dump.map_or_else(respond::page_not_found, page);
            }
            ["openid", "v1", "jwks"] => return self.jwks(req.headers()),
            [".well-known", "openid-configuration"] => return self.openid_configuration(),
            ["version"] => {
                return respond::json_value(
                    StatusCode::OK,
                    &version::info(self.build, self.dispatcher.engine.kinds().version()),
                );
            }
            ["statusz"] => {
                let accept = header_text(req.headers(), ACCEPT);
                return statusz::page(
                    accept.unwrap_or_default(),
                    self.dispatcher.engine.kinds().version(),
                    self.started_at,
                    self.clock.now(),
                );
            }
            [""] => {
                let mut paths = Vec::from(FIXED_PATHS.map(String::from));
                paths.extend(health::paths());
                for (g, v) in self.discovery().group_versions() {
                    if g.is_empty() {
                        paths.push(format!("/api/{v}"));
                    } else {
                        paths.extend([format!("/apis/{g}"), format!("/apis/{g}/{v}")]);
                    }
                }
                paths.sort();
                paths.dedup();
                return respond::json_value(StatusCode::OK, &json!({"paths": paths}));
            }
            ["api" | "apis", ..] => {}
            _ => return respond::page_not_found(),
        }
        if req.method() != Method::GET && req.method() != Method::HEAD {
            let mut r = respond::api_error(&method_not_allowed());
            respond::set_header(&mut r, ALLOW, "GET");
            return r;
        }
        self.serve_discovery(&parts, req.headers())
    }

    /// Serves an OpenAPI document. It is generated outside of the async runtime, because that can
    /// be slow.
    async fn serve_openapi(
        &self,
        path: &str,
        query: &RequestQuery,
        headers: &HeaderMap,
    ) -> Response<Body> {
        let (openapi, engine) = (self.openapi.clone(), self.dispatcher.engine.clone());
        let (path, query, headers) = (path.to_owned(), query.clone(), headers.clone());
        let response = tokio::task::spawn_blocking(move || {
            let kinds = engine.kinds();
            match path.trim_end_matches('/') {
                "/openapi/v2" => openapi.v2(kinds, &headers),
                "/openapi/v3" => openapi.v3_index(kinds),
                path => match path.strip_prefix("/openapi/v3/") {
                    Some(name) => openapi.v3(kinds, name, &query, &headers),
                    None => respond::page_not_found(),
                },
            }
        });
        response
            .await
            .unwrap_or_else(|e| respond::api_error(&ApiError::internal(e)))
    }

    fn serve_discovery(&self, parts: &[&str], headers: &HeaderMap) -> Response<Body> {
        let accept = header_text(headers, ACCEPT).unwrap_or_default();
        let is_root = matches!(parts, ["api"] | ["apis"]);
        let compact = accept.replace(' ', "");
        let discovery = self.discovery();
        if is_root && compact.contains(AGGREGATED_DISCOVERY_TYPE) {
            let v = discovery.aggregated(parts == ["api"]);
            let mut response =
                respond::with_etag(headers, &format!("{:016X}", fingerprint(v)), || {
                    respond::with_content_type(
                        StatusCode::OK,
                        AGGREGATED_DISCOVERY_TYPE,
                        format!("{v}\n"),
                    )
                });
            respond::set_header(&mut response, VARY, "Accept");
            respond::set_header(&mut response, CACHE_CONTROL, "public");
            return response;
        }
        let accepted = match negotiate_format(headers) {
            Ok(accepted) => accepted,
            Err(e) => return respond::api_error(&e),
        };
        let found = match *parts {
            ["api"] => Some(discovery.core_group_versions(&self.address)),
            ["apis"] => Some(discovery.group_list()),
            ["api", version] => discovery.resources("", version).cloned(),
            ["apis", group] => match discovery.group(group) {
                Some(g) => Some(g),
                None => return respond::page_not_found(),
            },
            ["apis", group, version] => match discovery.resources(group, version) {
                Some(response) => Some(response.clone()),
                None if self.dispatcher.engine.kinds().has_built_in_group(group) => None,
                None => return respond::page_not_found(),
            },
            _ => return respond::page_not_found(),
        };
        let Some(document) = found else {
            return respond::api_error(&resource_not_found());
        };
        let format = ResponseFormat {
            accepted,
            gzip: false,
            now: self.clock.now(),
        };
        respond::encoded(StatusCode::OK, &document, &format)
    }

    fn openid_configuration(&self) -> Response<Body> {
        let tokens = &self.dispatcher.tokens;
        let own_jwks_uri = || format!("https://{}/openid/v1/jwks", self.address);
        let keys = tokens.keys();
        let algorithms: BTreeSet<&str> = keys.iter().map(|key| key.algorithm.name()).collect();
        let v = json!({
            "issuer": tokens.issuer().url,
            "jwks_uri": tokens.issuer().jwks_uri.clone().unwrap_or_else(own_jwks_uri),
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": algorithms,
        });
        openid_response("application/json", v.to_string())
    }

    fn jwks(&self, headers: &HeaderMap) -> Response<Body> {
        let accept = header_text(headers, ACCEPT).unwrap_or("*/*");
        if !["*/*", "application/*", "application/jwk-set+json"]
            .iter()
            .any(|m| accept.contains(m))
        {
            let why = "only the following media types are accepted: application/jwk-set+json";
            let mut e = ApiError::new(Reason::NotAcceptable, why);
            e.0.writes_empty_details = true;
            return respond::api_error(&e);
        }
        let keys = self.dispatcher.tokens.jwks().to_string();
        openid_response("application/jwk-set+json", keys)
    }
}

/// An OpenID discovery response, which clients may cache for an hour.
fn openid_response(content_type: &'static str, body: String) -> Response<Body> {
    let mut response = respond::with_content_type(StatusCode::OK, content_type, body);
    respond::set_header(&mut response, CACHE_CONTROL, "public, max-age=3600");
    response
}

fn fingerprint(value: &Value) -> u64 {
    use sha2::Digest;
    let d = sha2::Sha256::digest(value.to_string());
    u64::from_be_bytes(d[..8].try_into().expect("a digest has 32 bytes"))
}
