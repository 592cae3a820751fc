//! Tests which route the proxy selects for a request, and the effect of route filters.
//! `set_routes_and_web_backend` puts its routes under the empty hostname, which matches all hosts.

use crate::config::{
    Filter, HeaderChanges, HttpRoute, ListenerProtocol, PathMatch, PathRewrite, Redirect,
    RequestMatch, ValueMatch, VirtualHost,
};

use crate::tests::{
    ProxyUnderTest, backend_with_endpoints, echo_server, refs_to_web_backend, status_code,
};

/// A route that adds its name to each request, so that the test can identify it.
fn route(name: &str, path: PathMatch) -> HttpRoute {
    let name = Filter::RequestHeaders(HeaderChanges {
        set: vec![("x-route".into(), name.into())],
        ..HeaderChanges::default()
    });
    HttpRoute {
        matches: RequestMatch {
            path,
            ..RequestMatch::default()
        },
        filters: vec![name],
        backends: refs_to_web_backend(),
        ..HttpRoute::default()
    }
}

fn prefix(path: &str) -> PathMatch {
    PathMatch::Prefix(path.into())
}

#[tokio::test]
async fn requests_take_the_first_route_that_matches() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
    let mut post = route("post", prefix("/api"));
    post.matches.method = Some("POST".into());
    let mut header = route("header", prefix("/api"));
    header.matches.headers = vec![("x-version".into(), ValueMatch::Regex("v[23]".into()))];
    let mut query = route("query", prefix("/api"));
    query.matches.query = vec![("debug".into(), ValueMatch::Exact("on & off".into()))];
    let mut routes = vec![route("exact", PathMatch::Exact("/api/one".into()))];
    routes.extend([
        post,
        header,
        query,
        route("invalid", PathMatch::Regex("/api(".into())),
    ]);
    routes.extend([
        route("regex", PathMatch::Regex("(?i)/IMG/[0-9]+$".into())),
        route("api", prefix("/api")),
    ]);
    gateway.set_routes_and_web_backend(routes, backend_with_endpoints(&[echo_server().await.0]));
    gateway.update(|config| {
        for (hostname, name) in [("shop.example.com", "shop"), ("*.example.com", "wildcard")] {
            let host = VirtualHost {
                fallbacks: Vec::new(),
                listener_hostname: None,
                tls: None,
                routes: vec![route(name, prefix("/"))],
            };
            config.hosts.insert(gateway.host_key(hostname), host);
        }
    });
    for (line, host, headers, expected) in [
        ("GET /api/one", "x", "", "exact"),
        ("GET /api/one/", "x", "", "api"),
        ("GET /api", "x", "", "api"),
        ("GET /apis", "x", "", "404"),
        ("POST /api", "x", "", "post"),
        ("GET /api", "x", "x-version: v3\r\n", "header"),
        ("GET /api", "x", "x-version: v34\r\n", "api"),
        ("GET /api?a=b&debug=on+%26%20off", "x", "", "query"),
        ("GET /img/17", "x", "", "regex"),
        ("GET /img/17a", "x", "", "404"),
        ("GET /img/../%61pi/one", "x", "", "exact"),
        ("GET /", "Shop.example.com:80", "", "shop"),
        ("GET /api", "a.b.example.com", "", "wildcard"),
        ("GET /api", "example.com", "", "api"),
    ] {
        let request =
            format!("{line} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n{headers}\r\n");
        let response = gateway.exchange(&request).await;
        let route = response.lines().find_map(|l| l.strip_prefix("x-route: "));
        assert_eq!(
            route.unwrap_or(status_code(&response)),
            expected,
            "{line} {host} {headers}"
        );
    }
}

#[tokio::test]
async fn filters_answer_or_change_requests() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
    let route_with_filter = |path: &str, filter: Filter| {
        let mut route = route("r", PathMatch::Regex(format!("{path}(/|$)(.*)")));
        route.filters.push(filter);
        route
    };
    let redirect = Redirect {
        scheme: Some("https".into()),
        status: 308,
        ..Redirect::default()
    };
    let rewrite = Filter::Rewrite {
        hostname: Some("inside".into()),
        path: Some(PathRewrite::Template("/v2/$2".into())),
    };
    let auth = Filter::BasicAuth {
        realm: "shop".into(),
        users: vec!["ann:{SHA}0DPiKuNIrrVmD8IUCuw1hQxNqZc=".into()],
    };
    let routes = vec![
        route_with_filter("/secure", Filter::Redirect(redirect)),
        route_with_filter("/old", rewrite),
        route_with_filter(
            "/private",
            Filter::AllowSources(vec!["10.0.0.0/8".parse().expect("a range")]),
        ),
        route_with_filter("/small", Filter::MaxBodySize(3)),
        route_with_filter("/users", auth),
        route_with_filter("/gone", Filter::Respond(500)),
        HttpRoute {
            matches: RequestMatch {
                path: prefix("/none"),
                ..RequestMatch::default()
            },
            ..HttpRoute::default()
        },
    ];
    gateway.set_routes_and_web_backend(routes, backend_with_endpoints(&[echo_server().await.0]));
    for (line, headers, expected, text) in [
        (
            "GET /secure/a?b=c",
            "",
            "308",
            "location: https://shop/secure/a?b=c",
        ),
        ("GET /old/a/b?c=d", "", "200", "GET /v2/a/b?c=d"),
        ("GET /old", "", "200", "host: inside"),
        ("GET /old", "", "200", "x-forwarded-host: shop"),
        (
            "GET /old",
            "x-forwarded-for: 1.2.3.4\r\n",
            "200",
            "x-forwarded-for: 127.0.0.1",
        ),
        ("GET /private", "", "403", "403 Forbidden"),
        ("POST /small", "content-length: 4\r\n", "413", "413"),
        (
            "GET /users",
            "",
            "401",
            "www-authenticate: Basic realm=\"shop\"",
        ),
        (
            "GET /users",
            "authorization: Basic YW5uOmFkbWlu\r\n",
            "200",
            "GET /users",
        ),
        ("GET /gone", "", "500", "500"),
        ("GET /none", "", "500", "500"),
        ("GET /unknown", "", "404", "default backend - 404"),
    ] {
        let request =
            format!("{line} HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n{headers}\r\n");
        let response = gateway.exchange(&request).await;
        assert_eq!(status_code(&response), expected, "{line}: {response}");
        assert!(response.contains(text), "{line}: {response}");
    }
    let chunked = "POST /small HTTP/1.1\r\nhost: shop\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n";
    assert_eq!(status_code(&gateway.exchange(chunked).await), "413");
}

#[tokio::test]
async fn ten_thousand_routes_are_served_and_changed() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Http);
    let routes = (0..10_000)
        .map(|i| route(&format!("r{i}"), prefix(&format!("/service/{i}"))))
        .collect();
    gateway.set_routes_and_web_backend(routes, backend_with_endpoints(&[echo_server().await.0]));
    let request = "GET /service/9999/x HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n";
    assert!(gateway.exchange(request).await.contains("x-route: r9999\n"));
    gateway.update(|config| {
        config
            .hosts
            .get_mut(&gateway.host_key(""))
            .expect("a host")
            .routes
            .truncate(9999);
    });
    assert_eq!(status_code(&gateway.exchange(request).await), "404");
}
