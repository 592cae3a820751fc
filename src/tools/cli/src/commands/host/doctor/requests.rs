//! The steps of the acceptance test that start web servers, and send requests to them from pods.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use kontiki_api::catalogue::{self, known};
use kontiki_api::well_known::{DEFAULT_INGRESS_CLASS_ANNOTATION, INGRESS_CLASS_NAME};
use kontiki_api::{model, view};
use kontiki_cluster::some_of;
use kontiki_config::NetworkSettings;
use kontiki_installation::checks::{Found, failure, warning};
use kontiki_json::Value;
use kontiki_reconcile::ListParams;
use serde::Deserialize;

use super::environment::Environment;
use super::sandbox::{Named, PORT, Sandbox, TestPod};

/// Of a larger cluster, this many nodes are tested.
const NODES_MAX: usize = 20;
const SERVICE: &str = "web";
const SERVE: &str = r#"echo "$TOKEN" > /data/index.html; exec busybox httpd -f -p "$1" -h /data"#;
/// Repeats a request until a server of this test answers, and logs why it has failed.
const FETCH: &str = r#"
    until busybox timeout 5 busybox wget -qO- "$@" 2>/data/error | busybox grep -qx "$TOKEN"; do
        busybox grep wget /data/error || echo "no answer of a test pod from $1"
        busybox sleep 0.5
    done"#;

#[view(of = core_v1::Service)]
struct Service {
    spec: ServiceSpec,
}

#[view(of = core_v1::ServiceSpec)]
struct ServiceSpec {
    #[serde(rename = "clusterIP")]
    cluster_ip: String,
}

#[view(of = networking_v1::Ingress)]
struct Ingress {
    status: IngressStatus,
}

#[view(of = networking_v1::IngressStatus)]
struct IngressStatus {
    load_balancer: LoadBalancer,
}

#[view(of = networking_v1::IngressLoadBalancerStatus)]
struct LoadBalancer {
    ingress: Vec<IngressAddress>,
}

#[view(of = networking_v1::IngressLoadBalancerIngress)]
struct IngressAddress {
    ip: Option<String>,
    hostname: Option<String>,
}

/// A web server that is ready.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) node: String,
    address: String,
}

/// At most [`NODES_MAX`] of the nodes. They are spread over the list, in which pools are adjacent.
fn sample<T: Copy>(nodes: &[T]) -> Vec<T> {
    let count = nodes.len().min(NODES_MAX);
    Vec::from_iter((0..count).map(|index| nodes[index * nodes.len() / count]))
}

fn url(host: &str, port: i32) -> String {
    match host.contains(':') {
        true => format!("http://[{host}]:{port}/"),
        false => format!("http://{host}:{port}/"),
    }
}

/// A failure with each cause once, behind the places that have it; else `success`.
fn conclude(problems: Vec<(String, anyhow::Error)>, success: String) -> Found {
    let mut by_cause: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (place, error) in problems {
        let places = by_cause.entry(format!("{error:#}")).or_default();
        places.push(place);
    }
    if by_cause.is_empty() {
        return Ok(success);
    }
    let describe = |(cause, places)| format!("{}: {cause}", some_of(places, ","));
    failure(some_of(by_cause.into_iter().map(describe), "; "))
}

/// Starts a web server on each node, and adds those that become ready to `servers`.
pub(super) async fn start_servers(
    sandbox: &Sandbox,
    environment: &Environment,
    servers: &mut Vec<Server>,
) -> Result<Found> {
    let all = environment.machines.iter().filter(|m| m.runs_pods);
    let all = Vec::from_iter(all.map(|machine| &*machine.name));
    ensure!(!all.is_empty(), "no machine runs pods; join a worker");
    let nodes = sample(&all);
    let starts = nodes.iter().enumerate().map(async |(index, node)| {
        let pod = TestPod {
            name: format!("server-{index}"),
            nodes: vec![node],
            script: SERVE,
            arguments: vec![PORT.to_string()],
            is_server: true,
            claim: None,
        };
        ((*node).to_owned(), sandbox.run_pod(&pod).await)
    });
    let mut problems = Vec::new();
    for (node, started) in join_all(starts).await {
        match started {
            Ok(address) => servers.push(Server { node, address }),
            Err(error) => problems.push((node, error)),
        }
    }
    let success = format!(
        "a web server runs on {} of {} nodes",
        nodes.len(),
        all.len()
    );
    Ok(conclude(problems, success))
}

/// Runs wget in a pod on the node of each server, with the arguments for the server's index.
async fn fetch(
    sandbox: &Sandbox,
    step: &str,
    from: &[Server],
    arguments: impl Fn(usize) -> Vec<String>,
) -> Vec<(usize, anyhow::Error)> {
    let requests = from.iter().enumerate().map(async |(index, server)| {
        let pod = TestPod {
            name: format!("{step}-{index}"),
            nodes: vec![&server.node],
            script: FETCH,
            arguments: arguments(index),
            ..TestPod::default()
        };
        Some((index, sandbox.run_pod(&pod).await.err()?))
    });
    join_all(requests).await.into_iter().flatten().collect()
}

/// Sends the same request from each node. A failure has what `kontiki why` says about `object`.
async fn fetch_from_all(
    sandbox: &Sandbox,
    (step, object): (&str, &str),
    from: &[Server],
    arguments: &[String],
) -> Found {
    let problems = fetch(sandbox, step, from, |_| arguments.to_vec()).await;
    let place = |(index, error): (usize, _)| (format!("from {}", from[index].node), error);
    let nodes = some_of(from.iter().map(|server| &server.node), ",");
    let success = format!("{} answers pods on {nodes}", arguments[0]);
    match conclude(problems.into_iter().map(place).collect(), success) {
        Err((_, problem)) => match sandbox.why(object).await {
            Some(cause) => failure(format!("{problem}; {cause}")),
            None => failure(problem),
        },
        found => found,
    }
}

/// A request from each node to the server on the next one.
pub(super) async fn between_nodes(sandbox: &Sandbox, servers: &[Server]) -> Result<Found> {
    let next = |index: usize| &servers[(index + 1) % servers.len()];
    let arguments = |index| vec![url(&next(index).address, PORT)];
    let problems = fetch(sandbox, "peer", servers, arguments).await;
    let place = |(index, error): (usize, _)| {
        let place = format!("from {} to {}", servers[index].node, next(index).node);
        (place, error)
    };
    let success = match servers.len() {
        1 => "a pod reaches another on the only node".to_owned(),
        count => format!("a pod on each of {count} nodes reaches one on another node"),
    };
    Ok(conclude(problems.into_iter().map(place).collect(), success))
}

/// Creates the Service, and sends requests to its address.
pub(super) async fn to_service(sandbox: &Sandbox, servers: &[Server]) -> Result<Found> {
    let service = model!(core_v1::Service, {
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": SERVICE},
        "spec": {
            "selector": {"role": "server"},
            "ports": [{"port": 80, "targetPort": Value::from(PORT)}],
        },
    });
    let created = (sandbox.api).create(known::services(), &sandbox.namespace, &service);
    let created = created.await.context("cannot create the Service")?;
    let arguments = [url(&Service::deserialize(&created)?.spec.cluster_ip, 80)];
    Ok(fetch_from_all(sandbox, ("service", "service/web"), servers, &arguments).await)
}

/// Sends requests to the name of the Service.
pub(super) async fn to_service_name(
    sandbox: &Sandbox,
    servers: &[Server],
    environment: &Environment,
) -> Result<Found> {
    let domain = environment.settings.get_or_default(NetworkSettings::domain);
    let name = format!("http://{SERVICE}.{}.svc.{domain}/", sandbox.namespace);
    Ok(fetch_from_all(sandbox, ("dns", "service/web"), servers, &[name]).await)
}

/// Creates an Ingress of the default class, and sends a request to its first address.
pub(super) async fn through_ingress(
    sandbox: &Sandbox,
    from: &Server,
    environment: &Environment,
) -> Result<Found> {
    let resource = |plural| catalogue::by_name("networking.k8s.io", "v1", plural);
    let classes = resource("ingressclasses").expect("it is built in");
    let classes: Vec<Named> = sandbox.api.list(classes, ListParams::default()).await?;
    let default = classes.into_iter().map(|c| c.metadata).find(|class| {
        let annotation = class.annotations.get(DEFAULT_INGRESS_CLASS_ANNOTATION);
        annotation.is_some_and(|value| value == "true")
    });
    let Some(class) = default else {
        return Ok(warning("not run: no IngressClass is the default"));
    };
    let settings = &environment.settings;
    let mut port = 80;
    if class.name == INGRESS_CLASS_NAME {
        port = settings.get_or_default(NetworkSettings::ingress_http_port);
        if settings.get_or_default(NetworkSettings::gateway_proxy_protocol) {
            return Ok(warning("not run: the gateway expects the PROXY protocol"));
        }
    }
    // No application has a host in this reserved domain.
    let host = format!("{}.test", sandbox.namespace);
    let ingress = model!(networking_v1::Ingress, {
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": SERVICE},
        "spec": {"ingressClassName": class.name, "rules": [{"host": host, "http": {"paths": [{
            "path": "/", "pathType": "Prefix",
            "backend": {"service": {"name": SERVICE, "port": {"number": 80}}},
        }]}}]},
    });
    let ingresses = resource("ingresses").expect("it is built in");
    let created = sandbox.api.create(ingresses, &sandbox.namespace, &ingress);
    created.await.context("cannot create the Ingress")?;
    let address = sandbox.until(async || {
        let found = sandbox.api.get(ingresses, &sandbox.namespace, SERVICE);
        let Ingress { status } = found.await?;
        let mut addresses = status.load_balancer.ingress.into_iter();
        let address = addresses.find_map(|address| address.ip.or(address.hostname));
        address.context("the Ingress has no address")
    });
    let address = match address.await {
        Ok(address) => address,
        Err(error) => {
            let cause = sandbox.why("ingress/web").await;
            let cause = cause.map_or_default(|cause| format!("; {cause}"));
            return Ok(failure(format!("{error:#}{cause}")));
        }
    };
    let arguments = [url(&address, port.into()), format!("--header=Host: {host}")];
    let from = std::slice::from_ref(from);
    Ok(fetch_from_all(sandbox, ("ingress", "ingress/web"), from, &arguments).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_cluster_is_sampled_evenly() {
        let nodes = Vec::from_iter(0..1000);
        assert_eq!(sample(&nodes), Vec::from_iter((0..1000).step_by(50)));
        assert_eq!(sample(&nodes[..3]), [0, 1, 2]);
    }
}
