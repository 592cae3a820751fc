//! Rewrites redirects and HTML links in the responses of the `proxy` subresources of nodes, pods
//! and Services. The proxied servers expect to be at the root of their host, not under the proxy's
//! path.

pub(super) mod html;

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::{
    ACCEPT_ENCODING, ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS,
    ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_ENCODING, CONTENT_LENGTH,
    CONTENT_TYPE, HOST, HeaderName, HeaderValue, LOCATION,
};
use http::uri::Authority;
use http::{Method, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::BodyExt;
use http_body_util::combinators::BoxBody;

use super::StreamUpstream;
use crate::server::body::{Body, BodyError};
use html::HtmlRewriter;

/// The header with the original path.
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");

/// Redirects to the path of the proxy with a trailing slash, which relative links need. `rest` is
/// the part of the path after `proxy`.
pub(super) fn redirect_to_trailing_slash<B>(
    rest: &str,
    req: &Request<B>,
) -> Option<Response<Body>> {
    if !rest.is_empty() || !matches!(*req.method(), Method::GET | Method::HEAD) {
        return None;
    }
    let uri = req.uri();
    let query = uri.query().map_or_default(|q| format!("?{q}"));
    let location = HeaderValue::from_bytes(format!("{}/{query}", uri.path()).as_bytes()).ok()?;
    let mut r = Response::new(Body::empty());
    *r.status_mut() = StatusCode::MOVED_PERMANENTLY;
    r.headers_mut().insert(LOCATION, location);
    Some(r)
}

/// Rewrites the links of one page.
#[derive(Clone, Debug)]
pub(super) struct LinkRewriter {
    /// The path of the proxy, without a trailing slash.
    prefix: String,
    /// The hosts of links to the same server: its address, and the host in the request.
    hosts: [String; 2],
}

impl LinkRewriter {
    /// Prepares the request, whose path ends with `rest`.
    pub(super) fn new<B>(
        rest: &str,
        upstream: &StreamUpstream,
        req: &mut Request<B>,
    ) -> LinkRewriter {
        let path = req.uri().path().to_owned();
        let request_host = req.headers().get(HOST).and_then(|h| h.to_str().ok());
        let request_host = request_host.or_else(|| req.uri().authority().map(Authority::as_str));
        let hosts = [
            upstream.authority(),
            request_host.unwrap_or_default().to_owned(),
        ];
        let headers = req.headers_mut();
        // Links in compressed pages cannot be rewritten.
        headers.remove(ACCEPT_ENCODING);
        if let Ok(uri) = HeaderValue::from_bytes(path.as_bytes()) {
            headers.insert(FORWARDED_URI, uri);
        }
        LinkRewriter {
            prefix: path.strip_suffix(rest).unwrap_or(&path).to_owned(),
            hosts,
        }
    }

    /// A rewriter for this prefix that knows no hosts.
    #[cfg(test)]
    pub(super) fn with_prefix(prefix: &str) -> LinkRewriter {
        LinkRewriter {
            prefix: prefix.to_owned(),
            hosts: Default::default(),
        }
    }

    /// The link through the proxy; `None` if it needs no change.
    pub(super) fn rewrite_link(&self, link: &str) -> Option<String> {
        let authority = match link.split_once("//") {
            Some(("" | "http:" | "https:", after)) => {
                Some(after.split(['/', '?', '#']).next().unwrap_or_default())
            }
            _ => None,
        };
        let path = match authority {
            Some(host) if self.hosts.iter().any(|h| h == host) => {
                link.split_once("//")?.1.strip_prefix(host)?
            }
            Some(_) => return None,
            None => link,
        };
        if !path.starts_with('/') || (path.starts_with(&self.prefix) && authority.is_none()) {
            return None;
        }
        let prefix = if path.starts_with(&self.prefix) {
            ""
        } else {
            &self.prefix
        };
        Some(format!("{prefix}{path}"))
    }

    /// Rewrites the response.
    pub(super) fn rewrite_response(self, mut response: Response<Body>) -> Response<Body> {
        let headers = response.headers_mut();
        // CORS headers would apply to this server, not to the one behind the proxy.
        for name in [
            ACCESS_CONTROL_ALLOW_CREDENTIALS,
            ACCESS_CONTROL_ALLOW_HEADERS,
            ACCESS_CONTROL_ALLOW_METHODS,
            ACCESS_CONTROL_ALLOW_ORIGIN,
        ] {
            headers.remove(name);
        }
        let text = |name| {
            headers
                .get(name)
                .and_then(|v: &HeaderValue| v.to_str().ok())
        };
        if let Some(location) = text(LOCATION) {
            let proxied = self.rewrite_link(location);
            if let Some(Ok(l)) = proxied.map(|l| HeaderValue::from_bytes(l.as_bytes())) {
                headers.insert(LOCATION, l);
            }
            return response;
        }
        let media = text(CONTENT_TYPE).unwrap_or_default().split(';').next();
        let is_html = media.is_some_and(|m| m.trim().eq_ignore_ascii_case("text/html"));
        if !is_html || headers.contains_key(CONTENT_ENCODING) {
            return response;
        }
        headers.remove(CONTENT_LENGTH);
        response.map(|body| match body {
            Body::Stream(page) => Body::Stream(
                RewrittenBody {
                    page,
                    html: Some(HtmlRewriter::new(self)),
                }
                .boxed(),
            ),
            other => other,
        })
    }
}

/// A page whose links are rewritten while it is streamed.
struct RewrittenBody {
    page: BoxBody<Bytes, BodyError>,
    html: Option<HtmlRewriter>,
}

impl http_body::Body for RewrittenBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        loop {
            let Some(html) = &mut this.html else {
                return Poll::Ready(None);
            };
            let mut out = Vec::new();
            match ready!(Pin::new(&mut this.page).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => html.push(&data, &mut out),
                    // Trailers are not forwarded.
                    Err(_) => continue,
                },
                Some(Err(e)) => return Poll::Ready(Some(Err(e))),
                None => {
                    html.finish(&mut out);
                    this.html = None;
                }
            }
            if !out.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(out.into()))));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::StreamBackend;
    use super::*;

    #[test]
    fn links_to_the_same_server_are_rewritten() {
        let up = StreamUpstream {
            node: String::new(),
            backend: StreamBackend::Pod,
            host: "10.0.0.1".into(),
            port: 80,
            path: "/a/".into(),
            forwards_query: true,
            tls: false,
        };
        let prefix = "/api/v1/namespaces/n/pods/p/proxy";
        let mut req = Request::builder()
            .uri(format!("{prefix}/a/?q=1"))
            .header(HOST, "localhost:8001")
            .body(())
            .expect("a request");
        let links = LinkRewriter::new("/a/", &up, &mut req);
        assert_eq!(
            req.headers()[FORWARDED_URI].to_str().expect("text"),
            format!("{prefix}/a/")
        );
        let through = |to: &str| Some(format!("{prefix}{to}"));
        assert_eq!(links.rewrite_link("/"), through("/"));
        assert_eq!(links.rewrite_link("/x?y=//z"), through("/x?y=//z"));
        assert_eq!(links.rewrite_link("http://10.0.0.1:80/x"), through("/x"));
        assert_eq!(links.rewrite_link("//localhost:8001/x"), through("/x"));
        let own = format!("http://localhost:8001{prefix}/x");
        assert_eq!(links.rewrite_link(&own), through("/x"));
        for other in [
            "x/y",
            "",
            "#top",
            "?q",
            "mailto:a@b",
            "https://example.com/x",
            "http://10.0.0.1:80",
            &format!("{prefix}/x"),
        ] {
            assert_eq!(links.rewrite_link(other), None, "{other}");
        }
    }

    #[test]
    fn the_root_of_a_proxy_is_redirected() {
        let get = |uri: &str| Request::get(uri).body(()).expect("a request");
        let r = redirect_to_trailing_slash("", &get("/p/proxy?a=b")).expect("a redirect");
        assert_eq!(
            (r.status().as_u16(), &r.headers()[LOCATION]),
            (301, &HeaderValue::from_static("/p/proxy/?a=b"))
        );
        assert!(redirect_to_trailing_slash("/", &get("/p/proxy/")).is_none());
        let post = Request::post("/p/proxy").body(()).expect("a request");
        assert!(redirect_to_trailing_slash("", &post).is_none());
    }
}
