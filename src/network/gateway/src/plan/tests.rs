//! Unit tests of `GatewayPlan`, which computes the proxy's configuration, for Ingresses: path and
//! host matching, ingress-nginx annotations, canaries, TLS and incremental updates. The outcome of
//! a simulated request is a status code, or the filters followed by the backends, each as
//! `NAMESPACE/SERVICE:PORT*WEIGHT`. `FakeObjects` puts objects into the namespace `shop`, and names
//! the EndpointSlice of a Service `SERVICE-1`.

use kontiki_json::{Value, json};

use super::fake::{
    FakeObjects, now, options, secret, service_with_slice, simulate_request, tls_secret,
};
use super::*;
use crate::config::{HostKey, TlsMode};
use crate::views::NGINX_PREFIX as PREFIX;

/// An Ingress with ingress-nginx annotations and rules such as `host/path=service`. A `!` before
/// the path makes it an exact match.
pub(super) fn ingress(
    name: &str,
    annotations: &[(&str, &str)],
    rules: &[&str],
) -> (&'static str, Value) {
    let rules = rules.iter().map(|rule| {
        let (host_and_path, service) = rule.split_once('=').expect("host/path=service");
        let (host, path) = host_and_path.split_at(host_and_path.find(['/', '!']).expect("a path"));
        let kind = if path.starts_with('!') {
            "Exact"
        } else {
            "Prefix"
        };
        let backend = json!({"service": {"name": service, "port": {"number": 80}}});
        let path =
            json!({"path": path.trim_start_matches('!'), "pathType": kind, "backend": backend});
        json!({"host": host, "http": {"paths": [path]}})
    });
    let annotations = annotations.iter();
    let annotations = annotations.map(|(k, v)| (format!("{PREFIX}{k}"), Value::from(*v)));
    let annotations: kontiki_json::Map = annotations.collect();
    let rules: Vec<Value> = rules.collect();
    let metadata = json!({"name": name, "annotations": annotations, "creationTimestamp": "2026-01-01T00:00:00Z"});
    (
        "Ingress",
        json!({"metadata": metadata, "spec": {"rules": rules}}),
    )
}

pub(super) fn with_tls(
    mut ingress: (&'static str, Value),
    hosts: &[&str],
    secret: &str,
) -> (&'static str, Value) {
    ingress.1["spec"]["tls"] = json!([{"hosts": hosts, "secretName": secret}]);
    ingress
}

pub(super) fn problem_reasons(objects: &FakeObjects, ingress: &str) -> Vec<&'static str> {
    let name = ObjectName::new("shop", ingress);
    let all = objects.plan().problems(&name, objects);
    all.iter().map(|p| p.reason).collect()
}

#[track_caller]
pub(super) fn assert_outcomes(objects: &FakeObjects, requests: &[(&str, &str)]) {
    let plan = objects.plan();
    for (request, expected) in requests {
        assert_eq!(
            simulate_request(plan.config(), request),
            *expected,
            "{request}"
        );
    }
}

#[test]
fn paths_and_hosts_match_as_kubernetes_documents_it() {
    let rules = [
        "a.example.com/=root",
        "a.example.com/aaa/bbb=b",
        "a.example.com/aaa/=a",
        "a.example.com!/aaa=exact",
        "*.example.com/=wildcard",
        "b.example.com/foo=foo",
    ];
    assert_outcomes(
        &FakeObjects::new([ingress("web", &[], &rules)]),
        &[
            ("GET http://a.example.com/", "shop/root:80"),
            ("GET http://a.example.com/aaaa", "shop/root:80"),
            ("GET http://a.example.com/aaa", "shop/exact:80"),
            ("GET http://a.example.com/aaa/", "shop/a:80"),
            ("GET http://a.example.com/aaa/bbbb", "shop/a:80"),
            ("GET http://a.example.com/aaa/bbb/c", "shop/b:80"),
            ("GET http://c.example.com/x", "shop/wildcard:80"),
            ("GET http://b.example.com/x", "404"),
            ("GET http://example.org/", "404"),
            ("GET https://a.example.com/", "shop/root:80"),
        ],
    );
}

/// A test case: annotations, the rule's path, the request's path, and the expected outcome.
type AnnotationCase<'a> = (&'a [(&'a str, &'a str)], &'a str, &'a str, &'a str);

#[test]
fn annotations_of_ingress_nginx_have_their_effect() {
    let (_, users) = secret("users", &[("auth", "joe:$apr1$x\n# no user\n")]);
    let mut objects = FakeObjects::new([("Secret", users)]);
    let cases: [AnnotationCase; 27] = [
        (
            &[("rewrite-target", "/$2")],
            "/app(/|$)(.*)",
            "/app/x/y",
            "path=/x/y shop/s:80",
        ),
        (
            &[("rewrite-target", "/$2")],
            "/app(/|$)(.*)",
            "/APP",
            "path=/ shop/s:80",
        ),
        (
            &[("rewrite-target", "/")],
            "/app",
            "/app/x",
            "path=/ shop/s:80",
        ),
        (&[("rewrite-target", "/")], "/app", "/apple", "404"),
        (&[("rewrite-target", "/")], "/", "/x", "shop/s:80"),
        (&[("use-regex", "true")], "/v[12]/.*", "/v2/x", "shop/s:80"),
        (&[("use-regex", "true")], "/v[12]/.*", "/v3/x", "404"),
        (&[("use-regex", "true")], "/v[12", "/v1", "404"),
        (
            &[("force-ssl-redirect", "true")],
            "/",
            "/x",
            "308 https://*/x",
        ),
        (
            &[("force-ssl-redirect", "true")],
            "/",
            "/x x-forwarded-proto=https",
            "shop/s:80",
        ),
        (&[("ssl-redirect", "true")], "/", "/x", "shop/s:80"),
        (
            &[("proxy-body-size", "8m")],
            "/",
            "/",
            "body=8388608 shop/s:80",
        ),
        (&[("proxy-body-size", "0")], "/", "/", "shop/s:80"),
        (
            &[("backend-protocol", "HTTPS")],
            "/",
            "/",
            "shop/s:80+https",
        ),
        (&[("backend-protocol", "GRPC")], "/", "/", "shop/s:80+h2c"),
        (
            &[("whitelist-source-range", "10.0.0.0/8, 192.0.2.1")],
            "/",
            "/",
            "from=[10.0.0.0/8, 192.0.2.1/32] shop/s:80",
        ),
        // An invalid access restriction denies requests instead of allowing them.
        (
            &[("whitelist-source-range", "10.0.0.0/99")],
            "/",
            "/",
            "503",
        ),
        (
            &[("auth-type", "basic"), ("auth-secret", "users")],
            "/",
            "/",
            "users=joe:$apr1$x shop/s:80",
        ),
        (
            &[("auth-type", "basic"), ("auth-secret", "none")],
            "/",
            "/",
            "503",
        ),
        (
            &[("auth-type", "digest"), ("auth-secret", "users")],
            "/",
            "/",
            "503",
        ),
        (&[("auth-url", "http://auth.example.com/")], "/", "/", "503"),
        (&[("app-root", "/start")], "/", "/", "302 *://*/start"),
        (
            &[("permanent-redirect", "https://example.org/new")],
            "/",
            "/x",
            "301 https://example.org/new",
        ),
        (
            &[("permanent-redirect", "https://example.org/new$request_uri")],
            "/",
            "/x",
            "301 https://example.org/new/x",
        ),
        (
            &[("temporal-redirect", "https://example.org$request_uri")],
            "/",
            "/x",
            "302 https://example.org/x",
        ),
        (
            &[("permanent-redirect", "https://$host$request_uri")],
            "/",
            "/x",
            "shop/s:80",
        ),
        (
            &[("affinity", "cookie"), ("session-cookie-name", "route")],
            "/",
            "/",
            "shop/s:80+cookie=route",
        ),
    ];
    for (annotations, rule_path, path, expected) in cases {
        let (kind, object) = ingress(
            "web",
            annotations,
            &[&format!("a.example.com{rule_path}=s")],
        );
        objects.put(kind, object);
        let plan = objects.plan();
        let request = format!("GET http://a.example.com{path}");
        assert_eq!(
            simulate_request(plan.config(), &request),
            expected,
            "{annotations:?} {rule_path} {path}"
        );
    }
}

#[test]
fn canaries_receive_a_part_of_the_requests() {
    let canary = |conditions: &[(&str, &str)]| {
        let annotations = [&[("canary", "true")], conditions].concat();
        FakeObjects::new([
            ingress("web", &[], &["a.example.com/=main"]),
            ingress("canary", &annotations, &["a.example.com/=new"]),
        ])
    };
    assert_outcomes(
        &canary(&[("canary-weight", "10")]),
        &[(
            "GET http://a.example.com/",
            "shop/main:80*90 shop/new:80*10",
        )],
    );
    assert_outcomes(
        &canary(&[("canary-by-header", "X-New"), ("canary-by-cookie", "new")]),
        &[
            ("GET http://a.example.com/", "shop/main:80"),
            ("GET http://a.example.com/ x-new=always", "shop/new:80"),
            (
                "GET http://a.example.com/ x-new=never cookie=new=always",
                "shop/main:80",
            ),
            ("GET http://a.example.com/ cookie=new=always", "shop/new:80"),
        ],
    );
    let alone = [("canary", "true")];
    let objects = FakeObjects::new([ingress("canary", &alone, &["a.example.com/=new"])]);
    assert_outcomes(&objects, &[("GET http://a.example.com/", "404")]);
    assert_eq!(
        problem_reasons(&objects, "canary"),
        ["CanaryWithoutRoute", "ServiceNotFound"]
    );
}

#[test]
fn default_backends_get_what_no_path_matches() {
    let backend = |name: &str| json!({"service": {"name": name, "port": {"name": "http"}}});
    let mut own = ingress("web", &[], &["a.example.com/x=s"]);
    own.1["spec"]["defaultBackend"] = backend("own");
    let all = json!({"metadata": {"name": "all"}, "spec": {"defaultBackend": backend("all")}});
    assert_outcomes(
        &FakeObjects::new([
            own,
            ingress("other", &[], &["b.example.com/x=s"]),
            ("Ingress", all),
        ]),
        &[
            ("GET http://a.example.com/x", "shop/s:80"),
            ("GET http://a.example.com/y", "shop/own:http"),
            ("GET http://b.example.com/y", "shop/all:http"),
            ("GET http://c.example.com/x", "shop/all:http"),
        ],
    );
}

#[test]
fn hosts_with_a_certificate_are_redirected_to_https() {
    let objects = FakeObjects::new([
        tls_secret("good", "*.example.com"),
        tls_secret("other", "example.org"),
        with_tls(
            ingress("good", &[], &["a.example.com/=s"]),
            &["a.example.com"],
            "good",
        ),
        with_tls(
            ingress(
                "acme",
                &[],
                &["a.example.com!/.well-known/acme-challenge/x=s"],
            ),
            &[],
            "none",
        ),
        with_tls(
            ingress("other", &[], &["b.example.com/=s"]),
            &["b.example.com"],
            "other",
        ),
        with_tls(
            ingress("both", &[("ssl-redirect", "false")], &["c.example.com/=s"]),
            &["c.example.com"],
            "good",
        ),
    ]);
    assert_outcomes(
        &objects,
        &[
            ("GET http://a.example.com/x", "308 https://*/x"),
            ("GET https://a.example.com/x", "shop/s:80"),
            (
                "GET http://a.example.com/.well-known/acme-challenge/x",
                "shop/s:80",
            ),
            // The certificate of this host is for another name.
            ("GET http://b.example.com/", "308 https://*/"),
            ("GET http://c.example.com/", "shop/s:80"),
        ],
    );
    let plan = objects.plan();
    let tls = |hostname: &str| {
        let hostname = hostname.to_owned();
        let key = HostKey {
            port: 443,
            hostname,
        };
        match &plan.config().hosts[&key].tls {
            Some(TlsMode::Terminate(c)) if c.certificates[0].chain_pem == "default" => "default",
            Some(_) => "own",
            None => "none",
        }
    };
    assert_eq!(
        ["a.example.com", "b.example.com", ""].map(tls),
        ["own", "none", "default"]
    );
    assert_eq!(
        problem_reasons(&objects, "other"),
        ["InvalidCertificate", "ServiceNotFound"]
    );
}

#[test]
fn mistakes_are_reported_and_the_oldest_ingress_wins() {
    let mut newer = ingress(
        "a-newer",
        &[("server-snippet", "gzip on;")],
        &["a.example.com/=new"],
    );
    newer.1["metadata"]["creationTimestamp"] = "2026-02-01T00:00:00Z".into();
    let older = ingress("older", &[], &["a.example.com/=old", "a_b/=old"]);
    let resource = json!({"resource": {"kind": "Bucket", "name": "b"}});
    let bucket = json!({"metadata": {"name": "bucket"}, "spec": {"defaultBackend": resource}});
    let foreign = json!({"metadata": {"name": "foreign"}, "spec": {"ingressClassName": "nginx", "defaultBackend": resource}});
    let objects = service_with_slice("old", "10.244.0.5").into_iter();
    let objects = objects.chain([newer, older, ("Ingress", bucket), ("Ingress", foreign)]);
    let objects = FakeObjects::new(objects);
    assert_outcomes(
        &objects,
        &[
            ("GET http://a.example.com/", "shop/old:80"),
            ("GET http://b.example.com/", "503"),
        ],
    );
    assert_eq!(problem_reasons(&objects, "older"), ["InvalidHostname"]);
    let newer_problems = ["Conflict", "ServiceNotFound", "UnsupportedAnnotation"];
    assert_eq!(problem_reasons(&objects, "a-newer"), newer_problems);
    assert_eq!(problem_reasons(&objects, "bucket"), ["UnsupportedBackend"]);
    assert_eq!(problem_reasons(&objects, "foreign"), [""; 0]);
}

/// Incremental updates produce the same configuration as a plan built from all objects at once.
#[test]
fn a_change_recomputes_what_depends_on_it() {
    let mut objects = FakeObjects::new(service_with_slice("s", "10.244.0.5"));
    let mut plan = objects.plan();
    assert!(plan.config().listeners.is_empty());
    let all = json!({"metadata": {"name": "all"}, "spec": {"defaultBackend": {"service": {"name": "s", "port": {"name": "http"}}}}});
    let tls = with_tls(
        ingress("a", &[], &["a.example.com/=s", "b.example.com/=s"]),
        &[],
        "tls",
    );
    let steps = [
        ingress("a", &[], &["a.example.com/=s"]),
        tls,
        tls_secret("tls", "a.example.com"),
        ingress("b", &[], &["a.example.com/x=t", "c.example.com/=s"]),
        ("Ingress", all),
        service_with_slice("t", "10.244.0.6")[0].clone(),
        service_with_slice("t", "10.244.0.6")[1].clone(),
        service_with_slice("s", "10.244.0.7")[1].clone(),
    ];
    for (kind, object) in steps {
        let name = objects.put(kind, object);
        let change = match kind {
            "Ingress" => GatewayObjectChange::Ingress(name),
            "Secret" => GatewayObjectChange::Secret(name),
            "Service" => GatewayObjectChange::Service(name),
            _ => GatewayObjectChange::Endpoints(ObjectName::new(
                "shop",
                name.name.trim_end_matches("-1"),
            )),
        };
        let before = plan.config().clone();
        let is_changed = plan.update(&[change.clone()].into(), &objects, now());
        assert!(is_changed || *plan.config() == before, "{change:?}");
        assert_eq!(plan.config(), objects.plan().config(), "{change:?}");
    }
    assert_eq!(
        plan.config().backends["shop/s:80"].endpoints,
        ["10.244.0.7:8080".parse().expect("valid")]
    );
    for name in ["all", "a", "b"] {
        let name = ObjectName::new("shop", name);
        objects.0.remove(&("Ingress", name.clone()));
        plan.update(
            &[GatewayObjectChange::Ingress(name)].into(),
            &objects,
            now(),
        );
        assert_eq!(plan.config(), objects.plan().config());
    }
    assert_eq!(plan.config(), &GatewayConfig::default());
}

#[test]
fn ten_thousand_hostnames_are_served() {
    let routes =
        (0..10_000).map(|i| ingress(&format!("i{i}"), &[], &[&format!("h{i}.example.com/=s")]));
    let mut objects = FakeObjects::new(routes);
    let mut plan = GatewayPlan::new(options());
    plan.update(&objects.initial_changes(), &objects, now());
    // Each hostname, and the empty one for all other hosts, has an entry for port 80 and one for
    // port 443. One more holds the default certificate.
    assert_eq!(plan.config().hosts.len(), 20_003);
    let (kind, changed) = ingress("i7", &[], &["h7.example.com/=t"]);
    let name = objects.put(kind, changed);
    plan.update(
        &[GatewayObjectChange::Ingress(name)].into(),
        &objects,
        now(),
    );
    assert_eq!(
        simulate_request(plan.config(), "GET http://h7.example.com/"),
        "shop/t:80"
    );
}
