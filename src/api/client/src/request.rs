//! Builds the HTTP methods, paths and queries of API requests. No I/O.

use kontiki_api::{REDUCED_PARAMETER, Resource};
use kontiki_reconcile::{ListParams, Request, Verb, WatchParams};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// All characters that are not unreserved (RFC 3986).
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Percent-encodes a text for use as a path segment or a query value.
pub fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Returns the method, the path with its query, and the media type of the body.
pub(crate) fn to_http_parts(request: &Request) -> (http::Method, String, &'static str) {
    let is_collection = request.verb == Verb::Create && request.subresource.is_empty();
    // The name of a Role may have almost any character.
    let name = (!is_collection).then(|| percent_encode(&request.name));
    let namespace = percent_encode(&request.namespace);
    let mut path = (request.resource).path(non_empty(&namespace), name.as_deref());
    if !request.subresource.is_empty() {
        path.push('/');
        path.push_str(request.subresource);
    }
    let query: Vec<(&str, &str)> = request
        .query
        .iter()
        .map(|(k, v)| (*k, v.as_str()))
        .collect();
    let json = "application/json";
    let (method, content_type) = match request.verb {
        Verb::Get => (http::Method::GET, json),
        Verb::Create => (http::Method::POST, json),
        Verb::Update => (http::Method::PUT, json),
        Verb::Patch(kind) => (http::Method::PATCH, kind.content_type()),
        Verb::Delete => (http::Method::DELETE, json),
    };
    (method, with_query(path, &query), content_type)
}

/// The path and query of a list request.
pub(crate) fn list_path(resource: &Resource, params: &ListParams) -> String {
    let limit = if params.limit == 0 {
        String::new()
    } else {
        params.limit.to_string()
    };
    let query = [
        ("labelSelector", params.label_selector.as_str()),
        ("fieldSelector", &params.field_selector),
        ("limit", &limit),
        ("continue", &params.continue_token),
        reduced(params.is_reduced),
    ];
    with_query(resource.path(non_empty(&params.namespace), None), &query)
}

/// The path and query of a watch request, which the server closes after the timeout.
pub(crate) fn watch_path(
    resource: &Resource,
    params: &WatchParams,
    timeout_seconds: u64,
) -> String {
    let timeout = timeout_seconds.to_string();
    let query = [
        ("watch", "true"),
        ("allowWatchBookmarks", "true"),
        ("resourceVersion", &params.resource_version),
        ("labelSelector", &params.label_selector),
        ("fieldSelector", &params.field_selector),
        ("timeoutSeconds", &timeout),
        reduced(params.is_reduced),
    ];
    with_query(resource.path(non_empty(&params.namespace), None), &query)
}

fn reduced(is_reduced: bool) -> (&'static str, &'static str) {
    (REDUCED_PARAMETER, if is_reduced { "true" } else { "" })
}

fn non_empty(namespace: &str) -> Option<&str> {
    (!namespace.is_empty()).then_some(namespace)
}

fn with_query(mut path: String, query: &[(&str, &str)]) -> String {
    for (i, (k, v)) in query.iter().filter(|(_, v)| !v.is_empty()).enumerate() {
        path.push(if i == 0 { '?' } else { '&' });
        path.push_str(k);
        path.push('=');
        path.extend(utf8_percent_encode(v, ESCAPED));
    }
    path
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_api::catalogue::known;
    use kontiki_reconcile::PatchKind;

    use super::*;

    #[test]
    fn a_name_stays_one_segment() {
        let (_, path, _) = http_parts_for(Verb::Get, "a b?c", "");
        assert!(path.contains("/pods/a%20b%3Fc?"), "{path}");
    }

    fn http_parts_for(
        verb: Verb,
        name: &str,
        subresource: &'static str,
    ) -> (http::Method, String, &'static str) {
        let query = vec![("fieldManager", "a b".to_owned())];
        let (namespace, name) = ("ns".to_owned(), name.to_owned());
        to_http_parts(&Request {
            verb,
            resource: known::pods(),
            namespace,
            name,
            subresource,
            query,
            body: Bytes::new(),
        })
    }

    #[test]
    fn calls_have_method_path_and_media_type() {
        let (method, path, kind) = http_parts_for(Verb::Create, "", "");
        assert_eq!(
            (method.as_str(), path.as_str(), kind),
            (
                "POST",
                "/api/v1/namespaces/ns/pods?fieldManager=a%20b",
                "application/json"
            )
        );
        let (method, path, _) = http_parts_for(Verb::Create, "p", "binding");
        assert_eq!(
            (method.as_str(), path.as_str()),
            (
                "POST",
                "/api/v1/namespaces/ns/pods/p/binding?fieldManager=a%20b"
            )
        );
        let (method, path, kind) = http_parts_for(Verb::Patch(PatchKind::Merge), "p", "status");
        assert!(method == "PATCH" && path.starts_with("/api/v1/namespaces/ns/pods/p/status?"));
        assert_eq!(kind, "application/merge-patch+json");
    }

    #[test]
    fn parameters_are_escaped_and_empty_ones_omitted() {
        let p = ListParams {
            label_selector: "a in (b,c)".into(),
            limit: 5,
            ..ListParams::default()
        };
        assert_eq!(
            list_path(known::nodes(), &p),
            "/api/v1/nodes?labelSelector=a%20in%20%28b%2Cc%29&limit=5"
        );
        let p = WatchParams {
            namespace: "ns".into(),
            resource_version: "7".into(),
            ..WatchParams::default()
        };
        let want = "/api/v1/namespaces/ns/pods?watch=true&allowWatchBookmarks=true&resourceVersion=7&timeoutSeconds=9";
        assert_eq!(watch_path(known::pods(), &p, 9), want);
    }
}
