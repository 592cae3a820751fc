//! Measures how long a change of one of 1,000 routes takes, from the write of the object to the
//! first response that shows it, while other clients send requests. The API is in memory; the
//! gateway and the proxy's process are the real ones.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kontiki_api::Resource;
use kontiki_api::catalogue::{self, known};
use kontiki_api::well_known::GATEWAY_CONTROLLER_NAME;
use kontiki_base::Tasks;
use kontiki_base::testing::reserve_tcp_port;
use kontiki_gateway::gateway_api::{gateway_classes, gateways, route_resource};
use kontiki_gateway::views::gateway_api::RouteKind;
use kontiki_gateway::{Gateway, GatewayOptions, GatewayProxy};
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::{Error, START_TIMEOUT};

const ROUTES: usize = 1000;
const CHANGES: usize = 41;
/// The pause between two requests of a client, which leaves processor time for the change.
const REQUEST_INTERVAL: Duration = Duration::from_micros(500);

/// The kinds of objects that define routes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RouteObjectKind {
    Ingress,
    HttpRoute,
}

fn resource(group: &str, plural: &str) -> &'static Resource {
    catalogue::by_name(group, "v1", plural).expect("the resource is in the catalogue")
}

fn put(api: &FakeApi, resource: &'static Resource, name: &str, mut object: Value) {
    object["metadata"]["name"] = name.into();
    object["metadata"]["namespace"] = "shop".into();
    api.put(resource, object);
}

/// Writes the route of the host `hNUMBER`. It always has the path `/always`, and the path
/// `/VERSION`.
fn put_route(api: &FakeApi, kind: RouteObjectKind, number: usize, version: usize) {
    let (name, paths) = (
        format!("h{number}"),
        ["/always".to_owned(), format!("/{version}")],
    );
    match kind {
        RouteObjectKind::Ingress => {
            let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
            let paths =
                paths.map(|path| json!({"path": path, "pathType": "Prefix", "backend": backend}));
            let spec = json!({"ingressClassName": "kontiki", "rules": [{"host": name, "http": {"paths": paths}}]});
            put(
                api,
                resource("networking.k8s.io", "ingresses"),
                &name,
                json!({"spec": spec}),
            );
        }
        RouteObjectKind::HttpRoute => {
            let matches = paths.map(|path| json!({"path": {"type": "PathPrefix", "value": path}}));
            let rule = json!({"matches": matches, "backendRefs": [{"name": "web", "port": 80}]});
            let spec =
                json!({"parentRefs": [{"name": "web"}], "hostnames": [name], "rules": [rule]});
            put(
                api,
                route_resource(RouteKind::Http),
                &name,
                json!({"spec": spec}),
            );
        }
    }
}

/// An API with all routes of this kind for `port`, and their Service.
fn api_with_routes(kind: RouteObjectKind, port: u16, backend: SocketAddr) -> FakeApi {
    let api = FakeApi::default();
    api.put(known::nodes(), json!({"metadata": {"name": "n1"}}));
    let class = |spec| json!({"metadata": {"name": "kontiki"}, "spec": spec});
    api.put(
        resource("networking.k8s.io", "ingressclasses"),
        class(json!({"controller": GATEWAY_CONTROLLER_NAME})),
    );
    api.put(
        gateway_classes(),
        class(json!({"controllerName": GATEWAY_CONTROLLER_NAME})),
    );
    if let RouteObjectKind::HttpRoute = kind {
        let listeners = json!([{"name": "http", "protocol": "HTTP", "port": port}]);
        put(
            &api,
            gateways(),
            "web",
            json!({"spec": {"gatewayClassName": "kontiki", "listeners": listeners}}),
        );
    }
    let ports = |port: u16| json!([{"name": "http", "port": port, "protocol": "TCP"}]);
    put(
        &api,
        known::services(),
        "web",
        json!({"spec": {"ports": ports(80)}}),
    );
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "web"}},
        "endpoints": [{"addresses": [backend.ip()], "conditions": {"ready": true}}],
        "ports": ports(backend.port()),
    });
    put(&api, known::endpointslices(), "web-1", slice);
    for number in 0..ROUTES {
        put_route(&api, kind, number, 0);
    }
    api
}

/// Sends a request, and returns whether its status is 200.
async fn is_served(
    stream: &mut BufReader<TcpStream>,
    number: usize,
    path: &str,
) -> Result<bool, Error> {
    let request = format!("GET {path} HTTP/1.1\r\nhost: h{number}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await? == 0 {
            return Err("the gateway has closed a connection".into());
        }
    }
    let length = head
        .lines()
        .find_map(|l| l.strip_prefix("content-length: "));
    let mut body = vec![0; length.ok_or("a response has no length")?.parse()?];
    stream.read_exact(&mut body).await?;
    Ok(head.starts_with("HTTP/1.1 200"))
}

/// Waits until the gateway serves this path, and returns the time that this took.
async fn wait_until_served(
    port: u16,
    number: usize,
    path: &str,
    start: Instant,
) -> Result<Duration, Error> {
    while start.elapsed() < START_TIMEOUT {
        if let Ok(stream) = TcpStream::connect(("127.0.0.1", port)).await
            && is_served(&mut BufReader::new(stream), number, path).await?
        {
            return Ok(start.elapsed());
        }
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
    Err(format!("the path {path} of h{number} is not served").into())
}

/// Requests the unchanged path of the changing routes on one connection until `is_done`. Returns
/// the numbers of all and of failed requests.
async fn request_continuously(
    port: u16,
    is_done: Arc<AtomicBool>,
) -> Result<(usize, usize), Error> {
    let mut stream = BufReader::new(TcpStream::connect(("127.0.0.1", port)).await?);
    let (mut all, mut failed) = (0, 0);
    while !is_done.load(Ordering::Relaxed) {
        failed += usize::from(!is_served(&mut stream, all % 2, "/always").await?);
        all += 1;
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
    Ok((all, failed))
}

/// Runs the measurement with this proxy, and prints it.
pub(crate) async fn measure(
    kind: RouteObjectKind,
    proxy: &GatewayProxy,
    backend: SocketAddr,
) -> Result<(), Error> {
    let (port, tasks) = (reserve_tcp_port()?.port(), Tasks::default());
    let api = api_with_routes(kind, port, backend);
    let options = GatewayOptions {
        node_name: "n1".into(),
        http_port: match kind {
            RouteObjectKind::Ingress => port,
            RouteObjectKind::HttpRoute => reserve_tcp_port()?.port(),
        },
        https_port: reserve_tcp_port()?.port(),
    };
    Gateway::start(
        &options,
        &api.informers(&tasks),
        Arc::new(proxy.clone()),
        &tasks,
    )?;
    wait_until_served(port, ROUTES - 1, "/0", Instant::now()).await?;

    let is_done = Arc::new(AtomicBool::new(false));
    let client = tokio::spawn(request_continuously(port, is_done.clone()));
    let mut times = Vec::new();
    for version in 1..=CHANGES {
        let start = Instant::now();
        put_route(&api, kind, version % 2, version);
        times.push(wait_until_served(port, version % 2, &format!("/{version}"), start).await?);
    }
    is_done.store(true, Ordering::Relaxed);
    let (all, failed) = client.await??;
    tasks.stop().await;
    times.sort_unstable();
    println!(
        "{ROUTES} routes ({kind:?}): a change is in force after {:.1?}, at most {:.1?} (goal 50 ms); {failed} of {all} requests failed meanwhile (goal 0)",
        times[CHANGES / 2],
        times[CHANGES - 1]
    );
    Ok(())
}
