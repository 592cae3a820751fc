//! Parses the URL path and query of a request, and derives its verb and authorization attributes.
//! No I/O.

use std::time::Duration;

use http::Method;
use kontiki_api::field::selector;
use kontiki_api::{ApiError, Resource, go_duration, names};
use kontiki_auth::authorizer::Attributes;
use percent_encoding::percent_decode_str;

/// The paths below `nodes/NAME/proxy` that `kontiki doctor` and `support-bundle` read.
pub(crate) const NODE_DIAGNOSTICS_PATHS: &[&str] =
    &["/diagnostics/checks", "/diagnostics/files", "/metrics"];

/// The timeout of requests other than watches and streams.
pub(super) const REQUEST_TIME_MAX: Duration = Duration::from_secs(60);

/// A path that names a resource:
/// `/api/v1/namespaces/{namespace}/{resource}/{name}/{subresource}/{rest}`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResourcePath {
    pub(crate) group: String,
    pub(crate) version: String,
    pub(crate) namespace: String,
    pub(crate) resource: String,
    pub(crate) name: String,
    pub(crate) subresource: String,
    /// The rest of the path with its leading slash, for proxies.
    pub(crate) trailing_path: String,
    /// Whether the path has a namespace, or names one.
    pub(crate) has_namespace_segment: bool,
    /// Whether the path has the deprecated prefix `watch/`, which clients such as Ruby's kubeclient
    /// still use.
    pub(crate) has_legacy_watch_segment: bool,
}

/// The subresources of namespaces. Other names after `/namespaces/{name}` are resources in the
/// namespace.
const NAMESPACE_SUBRESOURCES: [&str; 2] = ["status", "finalize"];

impl ResourcePath {
    /// Parses a path; `None` if it names no resource (`/healthz`, `/apis/apps`, …). Authorization
    /// and dispatch both use this result, so that they cannot differ.
    ///
    /// # Errors
    /// The path is ambiguous.
    pub(crate) fn parse(path: &str) -> Result<Option<ResourcePath>, ApiError> {
        let mut segments = Segments {
            path,
            remaining: path,
        };
        let parsed = ResourcePath::parse_segments(&mut segments)?;
        if parsed.is_none() {
            while segments.next()?.is_some() {}
        }
        Ok(parsed)
    }

    fn parse_segments(segments: &mut Segments<'_>) -> Result<Option<ResourcePath>, ApiError> {
        let mut out = ResourcePath::default();
        match segments.next()?.as_deref() {
            Some("api") => {}
            Some("apis") => out.group = segments.next()?.unwrap_or_default(),
            _ => return Ok(None),
        }
        out.version = segments.next()?.unwrap_or_default();
        let Some(mut resource) = segments.next()? else {
            return Ok(None);
        };
        let mut name = segments.next()?;
        if let Some(watched) = name.take_if(|_| resource == "watch") {
            out.has_legacy_watch_segment = true;
            resource = watched;
            name = segments.next()?;
        }
        let mut subresource = segments.next()?;
        if let (true, Some(namespace)) = (resource == "namespaces", &name) {
            out.has_namespace_segment = true;
            if let Some(inner) = subresource.take_if(|s| !NAMESPACE_SUBRESOURCES.contains(&&**s)) {
                out.namespace = namespace.clone();
                resource = inner;
                name = segments.next()?;
                subresource = segments.next()?;
            }
        }
        out.resource = resource;
        out.name = name.unwrap_or_default();
        if let Some(subresource) = subresource {
            if out.has_legacy_watch_segment {
                return Err(ApiError::bad_request("subresources cannot be watched"));
            }
            out.subresource = subresource;
            out.trailing_path = segments.remaining.to_owned();
        }
        Ok(Some(out))
    }

    /// The path of an object or subresource, or with an empty name of a collection.
    pub(crate) fn new(
        resource: &Resource,
        namespace: String,
        name: String,
        subresource: &str,
    ) -> ResourcePath {
        ResourcePath {
            group: resource.group.to_owned(),
            version: resource.version.to_owned(),
            has_namespace_segment: !namespace.is_empty()
                || (resource.group, resource.plural) == ("", "namespaces") && !name.is_empty(),
            namespace,
            resource: resource.plural.to_owned(),
            name,
            subresource: subresource.to_owned(),
            trailing_path: String::new(),
            has_legacy_watch_segment: false,
        }
    }

    /// The path and query of a request over HTTP, with the parameters that have a value.
    pub(crate) fn uri(&self, query: &RequestQuery) -> String {
        let mut uri = match &*self.group {
            "" => format!("/api/{}", self.version),
            group => format!("/apis/{group}/{}", self.version),
        };
        if !self.namespace.is_empty() {
            uri.push_str("/namespaces/");
            uri.push_str(&self.namespace);
        }
        for part in [&self.resource, &self.name, &self.subresource] {
            if !part.is_empty() {
                uri.push('/');
                uri.push_str(part);
            }
        }
        let pairs = query.0.iter().filter(|(_, value)| !value.is_empty());
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(pairs)
            .finish();
        if !query.is_empty() {
            uri.push('?');
            uri.push_str(&query);
        }
        uri
    }

    /// Whether the path is that of a stream to a kubelet or through it.
    pub(crate) fn is_streaming_subresource(&self) -> bool {
        matches!(
            self.subresource.as_str(),
            "exec" | "attach" | "portforward" | "proxy" | "log"
        )
    }

    /// The namespace for authorization. For a Namespace object this is its own name.
    pub(crate) fn authorization_namespace(&self) -> &str {
        if self.has_namespace_segment && self.namespace.is_empty() {
            &self.name
        } else {
            &self.namespace
        }
    }

    /// The name of the only object that a list or watch selects.
    pub(crate) fn name_from_field_selector(
        &self,
        verb: &str,
        field_selector: &str,
    ) -> Option<String> {
        if !matches!(verb, "list" | "watch") || !self.name.is_empty() || field_selector.is_empty() {
            return None;
        }
        let selector = selector::Selector::parse(field_selector).ok()?;
        let name = selector.required_value("metadata.name")?;
        names::path_segment_errors(name)
            .is_empty()
            .then(|| name.to_owned())
    }

    /// The attributes for authorization and the audit policy. `selected_name` is set for a list or
    /// watch of a single object.
    pub(crate) fn attributes<'a>(
        &'a self,
        verb: &'a str,
        query: &'a RequestQuery,
        selected_name: Option<&'a str>,
    ) -> Attributes<'a> {
        Attributes {
            verb,
            group: &self.group,
            namespace: self.authorization_namespace(),
            resource: &self.resource,
            subresource: &self.subresource,
            name: selected_name.unwrap_or(&self.name),
            field_selector: query.get("fieldSelector"),
            path: "",
        }
    }

    /// The verb of the authorizer for this method.
    pub(crate) fn verb(&self, method: &Method, query: &RequestQuery) -> &'static str {
        let named = !self.name.is_empty();
        match *method {
            Method::GET if self.has_legacy_watch_segment => "watch",
            _ if self.has_legacy_watch_segment => "",
            Method::POST => "create",
            Method::PUT => "update",
            Method::PATCH => "patch",
            Method::DELETE if named => "delete",
            Method::DELETE => "deletecollection",
            // The query of a named request, such as one of a proxy, must not change the permission
            // that it needs.
            Method::GET | Method::HEAD if named => "get",
            Method::GET | Method::HEAD if query.flag("watch") => "watch",
            Method::GET | Method::HEAD => "list",
            // The empty verb matches only rules with the verb `*`.
            _ => "",
        }
    }
}

/// Iterates over the segments of a path. The rest stays encoded, as proxies forward it.
struct Segments<'a> {
    path: &'a str,
    remaining: &'a str,
}

impl Segments<'_> {
    /// The next decoded segment; `None` at the end, also after a trailing slash.
    fn next(&mut self) -> Result<Option<String>, ApiError> {
        if matches!(self.remaining, "" | "/") {
            return Ok(None);
        }
        let next = self.remaining.strip_prefix('/').map(|rest| {
            let length = rest.bytes().position(|byte| byte == b'/');
            let (part, rest) = rest.split_at(length.unwrap_or(rest.len()));
            self.remaining = rest;
            if !part.as_bytes().contains(&b'%') {
                return Some(part.to_owned());
            }
            let decoded = percent_decode_str(part).decode_utf8_lossy();
            (!decoded.contains('/')).then(|| decoded.into_owned())
        });
        match next
            .flatten()
            .filter(|part| !matches!(&**part, "" | "." | ".."))
        {
            Some(part) => Ok(Some(part)),
            None => Err(ApiError::bad_request(format!(
                "the path {:?} is ambiguous: a segment is empty, \".\" or \"..\", or contains a slash",
                self.path
            ))),
        }
    }
}

/// The decoded query.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestQuery(Vec<(String, String)>);

impl RequestQuery {
    pub(crate) fn parse(query: Option<&str>) -> RequestQuery {
        let pairs = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
        RequestQuery(pairs.into_owned().collect())
    }

    pub(crate) fn from_pairs(pairs: Vec<(&'static str, String)>) -> RequestQuery {
        let pairs = pairs.into_iter();
        RequestQuery(pairs.map(|(k, v)| (k.to_owned(), v)).collect())
    }

    /// All parameters in order.
    pub(crate) fn pairs(&self) -> &[(String, String)] {
        &self.0
    }

    /// The first value of a parameter.
    pub(crate) fn first(&self, name: &str) -> Option<&str> {
        let found = self.0.iter().find(|(k, _)| k == name);
        found.map(|(_, v)| v.as_str())
    }

    /// The first value of a parameter, or an empty one.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.first(name).unwrap_or_default()
    }

    /// The time that the request may take, with its webhooks.
    pub(crate) fn timeout(&self) -> Duration {
        let requested = go_duration::parse(self.get("timeout"), go_duration::GO_UNITS);
        let requested = requested.filter(|time| !time.is_zero() && *time < REQUEST_TIME_MAX);
        requested.unwrap_or(REQUEST_TIME_MAX)
    }

    /// A parameter that is a number; `None` if it is absent or empty.
    pub(crate) fn integer(&self, name: &str) -> Result<Option<i64>, ApiError> {
        match self.get(name) {
            "" => Ok(None),
            n => n.parse().map(Some).map_err(|_| {
                ApiError::bad_request(format!("strconv.ParseInt: parsing {n:?}: invalid syntax"))
            }),
        }
    }

    /// All values of a parameter.
    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0
            .iter()
            .filter(move |(k, _)| k == name)
            .map(|(_, v)| v.as_str())
    }

    /// Whether the parameter is present.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(k, _)| k == name)
    }

    /// A boolean parameter: as upstream converts it, everything but `false` and `0` is true.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.first(name)
            .is_some_and(|v| !matches!(v.to_lowercase().as_str(), "false" | "0"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(p: &str) -> ResourcePath {
        let parsed = ResourcePath::parse(p).expect("an unambiguous path");
        parsed.expect("a resource")
    }

    #[test]
    fn subresources_are_read_with_get_whatever_the_query_says() {
        let verb = |url| path(url).verb(&Method::GET, &RequestQuery::parse(Some("watch=true")));
        assert_eq!(verb("/api/v1/nodes"), "watch");
        assert_eq!(verb("/api/v1/nodes/n/proxy/pods"), "get");
        assert_eq!(verb("/api/v1/namespaces/n/pods/p/log"), "get");
    }

    #[test]
    fn uris_omit_empty_parameters() {
        let pods = kontiki_api::catalogue::known::pods();
        let query = vec![("limit", String::new()), ("labelSelector", "a=b".into())];
        let all = ResourcePath::new(pods, "n".into(), String::new(), "");
        let uri = all.uri(&RequestQuery::from_pairs(query));
        assert_eq!(uri, "/api/v1/namespaces/n/pods?labelSelector=a%3Db");
        let status = ResourcePath::new(pods, "n".into(), "p".into(), "status");
        let uri = status.uri(&RequestQuery::from_pairs(vec![]));
        assert_eq!(uri, "/api/v1/namespaces/n/pods/p/status");
    }

    #[test]
    fn unknown_methods_have_no_verb() {
        let verb = |m: &[u8], q| {
            let method = Method::from_bytes(m).expect("a method");
            path("/api/v1/namespaces/a/pods/p/proxy").verb(&method, &RequestQuery::parse(Some(q)))
        };
        assert_eq!((verb(b"GET", ""), verb(b"HEAD", "")), ("get", "get"));
        assert_eq!((verb(b"MOVE", ""), verb(b"MOVE", "watch=1")), ("", ""));
    }

    #[test]
    fn resource_paths_are_parsed() {
        let p = path("/apis/apps/v1/namespaces/a/deployments/b/scale");
        assert_eq!((&*p.group, &*p.version, &*p.namespace), ("apps", "v1", "a"));
        assert_eq!(
            (&*p.resource, &*p.name, &*p.subresource),
            ("deployments", "b", "scale")
        );
        let p = path("/api/v1/namespaces/a/status");
        assert_eq!(
            (&*p.namespace, &*p.resource, &*p.name, &*p.subresource),
            ("", "namespaces", "a", "status")
        );
        let p = path("/api/v1/namespaces/a");
        assert_eq!((&*p.resource, &*p.name), ("namespaces", "a"));
        let p = path("/api/v1/namespaces/a/pods");
        assert_eq!((&*p.namespace, &*p.resource, &*p.name), ("a", "pods", ""));
        assert_eq!(
            path("/api/v1/namespaces/a/pods/p/proxy/x/y%20z/").trailing_path,
            "/x/y%20z/"
        );
        assert_eq!(path("/api/v1/nodes/n/proxy/logs").trailing_path, "/logs");
        assert_eq!(path("/api/v1/nodes/n/proxy/").trailing_path, "/");
        assert_eq!(path("/api/v1/nodes/n/proxy").trailing_path, "");
        assert_eq!(path("/api/v1/nodes/").resource, "nodes");
        assert_eq!(
            path("/api/v1/nodes/n/proxy//a/../b").trailing_path,
            "//a/../b"
        );
        for other in [
            "/",
            "/healthz",
            "/apis/",
            "/apis/apps",
            "/apis/apps/v1",
            "/api/v1",
        ] {
            assert_eq!(
                ResourcePath::parse(other).expect("an unambiguous path"),
                None,
                "{other}"
            );
        }
    }

    #[test]
    fn ambiguous_paths_are_refused() {
        for ambiguous in [
            "*",
            "//",
            "//api/v1/nodes",
            "//metrics",
            "/openapi//v2",
            "/healthz/../metrics",
            "/apis//v1/nodes",
            "/api/v1//nodes",
            "/api/v1/namespaces//nodes/n/proxy/pods",
            "/api/v1/namespaces/a//pods",
            "/api/v1/namespaces/a/pods//log",
            "/api/v1/namespaces/a/pods/../secrets",
            "/api/v1/namespaces/a/pods/%2e%2e/log",
            "/api/v1/namespaces/a%2Fsecrets/pods",
        ] {
            let refused = ResourcePath::parse(ambiguous).expect_err(ambiguous);
            assert_eq!(refused.code(), 400, "{ambiguous}");
        }
    }

    #[test]
    fn authorization_gets_the_namespace_and_the_selected_name() {
        assert_eq!(path("/api/v1/namespaces/a").authorization_namespace(), "a");
        assert_eq!(
            path("/api/v1/namespaces/a/status").authorization_namespace(),
            "a"
        );
        assert_eq!(
            path("/api/v1/namespaces/a/pods/p").authorization_namespace(),
            "a"
        );
        assert_eq!(path("/api/v1/nodes/a").authorization_namespace(), "");
        let pods = path("/api/v1/namespaces/a/pods");
        let chosen = |verb, selector| pods.name_from_field_selector(verb, selector);
        assert_eq!(chosen("watch", "metadata.name=p").as_deref(), Some("p"));
        assert_eq!(chosen("list", "spec.nodeName=p"), None);
        assert_eq!(chosen("list", "metadata.name!=p"), None);
        assert_eq!(chosen("deletecollection", "metadata.name=p"), None);
    }

    #[test]
    fn verbs_follow_method_name_and_watch() {
        let none = RequestQuery::default();
        assert_eq!(path("/api/v1/pods").verb(&Method::GET, &none), "list");
        assert_eq!(
            path("/api/v1/pods").verb(&Method::GET, &RequestQuery::parse(Some("watch=1"))),
            "watch"
        );
        assert_eq!(
            path("/api/v1/nodes/n").verb(&Method::DELETE, &none),
            "delete"
        );
    }

    #[test]
    fn queries_are_decoded() {
        let q = RequestQuery::parse(Some("labelSelector=a%3Db+c&watch&x=%zz&watch=0"));
        assert_eq!(q.get("labelSelector"), "a=b c");
        assert!(q.flag("watch"));
        assert_eq!(q.get("x"), "%zz");
        assert!(!RequestQuery::parse(Some("watch=false")).flag("watch"));
    }

    #[test]
    fn the_prefix_watch_allows_nothing_but_watches() {
        let p = path("/api/v1/watch/namespaces/a/pods/p");
        assert_eq!((&*p.namespace, &*p.resource, &*p.name), ("a", "pods", "p"));
        let query = RequestQuery::default();
        assert_eq!(p.verb(&Method::GET, &query), "watch");
        assert_eq!(p.verb(&Method::DELETE, &query), "");
        assert_eq!(
            path("/apis/apps/v1/watch/deployments").resource,
            "deployments"
        );
        assert!(ResourcePath::parse("/api/v1/watch/nodes/n/proxy").is_err());
    }
}
