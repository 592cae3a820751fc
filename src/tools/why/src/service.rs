//! Why connections to a Service or a pod fail.

use std::collections::HashMap;
use std::net::SocketAddr;

use kontiki_api::catalogue::known;
use kontiki_api::labels::Selector;
use kontiki_api::networking_v1::PolicyType;
use kontiki_config::HealthCheck;
use kontiki_json::Value;
use kontiki_model::Field;
use kontiki_model::apps_v1::Deployment;
use kontiki_model::core_v1::{ContainerPort, PodPhase, ServiceInternalTrafficPolicy, ServiceType};
use kontiki_networkpolicy::verdict::{ConnectionSource, PodConnection};
use kontiki_networkpolicy::views::{PodView, PolicyView};
use kontiki_reconcile::views::{EndpointSliceView, NamespaceView, ServicePort, ServiceView};

use crate::inquiry::{self, Finding, Inquiry, Outcome, resource};
use crate::objects::{Object, Pod, labels_text};
use crate::suspects::{Edit, RECENT_TIME, Suspect};
use crate::{pod, proxy, workload};

/// So many of a Service's pods are connected to.
const PODS_MAX: usize = 5;
const CONNECTIONS_MAX: usize = 30;

/// `port` limits the checks to one port of the Service.
pub(crate) async fn explain(
    inquiry: &mut Inquiry,
    service: &ServiceView,
    port: Option<u16>,
    source: ConnectionSource<'_>,
) -> Outcome {
    let (metadata, spec, status) = (&service.metadata, &service.spec, &service.status);
    let (namespace, selector) = (&metadata.namespace, labels_text(&spec.selector));
    let built_in = match (&**namespace, &*metadata.name, &*selector) {
        ("kube-system", "kube-dns", "") => Some(("is served by each node", HealthCheck::Dns)),
        ("default", "kubernetes", "") => Some(("is served by the masters", HealthCheck::Services)),
        _ => None,
    };
    if let Some((state, check)) = built_in {
        inquiry.enter("Service", metadata, state)?;
        let client_node = match source {
            ConnectionSource::Pod(client) => Some(&*client.node_name),
            _ => None,
        };
        return proxy::run_check(inquiry, check, client_node).await;
    }
    let state = match &*selector {
        "" => "has no selector".to_owned(),
        _ => format!("selects {selector}"),
    };
    inquiry.enter("Service", metadata, state)?;
    if service.is_external_name() {
        return Err(Finding::unknown(format!(
            "it is only another name for {}, which is not checked",
            spec.external_name
        )));
    }
    if selector.is_empty() {
        let label = format!("kubernetes.io/service-name={}", metadata.name);
        let slices: Vec<EndpointSliceView> = inquiry
            .list(known::endpointslices(), namespace, &label)
            .await?;
        let is_empty = slices.iter().all(|slice| slice.endpoints.is_empty());
        return Err(match is_empty {
            true => Finding::cause(
                "the Service has no selector, and no EndpointSlice gives it addresses",
                "Add spec.selector, or an EndpointSlice.",
            ),
            false => {
                Finding::unknown("its addresses come from EndpointSlices, and are not checked")
            }
        });
    }
    let mut pods: Vec<Pod> = inquiry.list(known::pods(), namespace, &selector).await?;
    let former =
        Vec::from_iter(pods.extract_if(.., |pod| pod.has_ended() || pod.metadata.is_deleting()));
    if pods.is_empty() {
        return Err(explain_missing_pods(inquiry, service, &former).await?);
    }
    let ready = Vec::from_iter(pods.iter().filter(|pod| {
        pod.is_ready() || spec.publish_not_ready_addresses && pod.is_in(PodPhase::Running)
    }));
    if ready.is_empty() {
        pod::explain_any(inquiry, &pods).await?;
        return Err(Finding::waiting("no pod of the Service is ready yet"));
    }
    if let ConnectionSource::Pod(client) = source
        && spec.internal_traffic_policy == ServiceInternalTrafficPolicy::Local
        && !ready.iter().any(|pod| pod.node_name() == client.node_name)
    {
        let message = format!(
            "the Service has internalTrafficPolicy: Local, and no ready pod on the client's node {}",
            client.node_name
        );
        return Err(Finding::cause(
            message,
            "Set the policy to Cluster, or run a pod on each node.",
        ));
    }
    let mut doubt = None;
    for port in spec
        .ports
        .iter()
        .filter(|p| port.is_none_or(|wanted| wanted == p.port))
        .take(CONNECTIONS_MAX + 1)
    {
        let targets = Vec::from_iter(
            ready
                .iter()
                .filter_map(|pod| Some((*pod, target_port(pod, port)?))),
        );
        if let (Some(Value::String(name)), true) = (&port.target_port, targets.is_empty()) {
            let message = format!(
                "the Service's port {} has the targetPort {name}, and no pod has a {} port of that name",
                port.port, port.protocol
            );
            return Err(Finding::cause(
                message,
                "Correct the targetPort, or name the container's port so.",
            )
            .suspecting(port_suspects(service, ready[0])));
        }
        if let Some((_, number)) = targets
            .first()
            .filter(|(_, number)| service.is_headless() && *number != port.port)
        {
            let message = format!(
                "the Service is headless, so it translates no port: clients have to use {number}, and not {}",
                port.port
            );
            doubt = doubt.or(Some(Finding::unknown(message)));
        }
        let (length, mut has_good_pod, mut cause) = (inquiry.chain.len(), false, None);
        for (pod, number) in targets.into_iter().take(PODS_MAX) {
            match check_connection(inquiry, pod, (port.protocol.as_str(), number), source).await {
                Ok(()) => has_good_pod = true,
                // A NetworkPolicy has suspects of its own.
                Err(finding) if finding.is_cause() && finding.evidence.suspects.is_empty() => {
                    cause = cause.or(Some(finding.suspecting(port_suspects(service, pod))));
                }
                Err(finding) if finding.is_cause() => cause = cause.or(Some(finding)),
                Err(finding) => doubt = doubt.or(Some(finding)),
            }
        }
        let node = match source {
            ConnectionSource::Pod(client) => Some(&*client.node_name),
            ConnectionSource::Any => Some(ready[0].node_name()),
            // It connects to the pods themselves.
            ConnectionSource::Gateway => None,
        };
        if let (Some(node), Ok(ip), "TCP") = (node, spec.cluster_ip.parse(), port.protocol.as_str())
        {
            inquiry
                .service_addresses
                .push((node.to_owned(), SocketAddr::new(ip, port.port)));
        }
        if let Some(cause) = cause {
            inquiry.chain.truncate(length + 1);
            let remedy = "Other pods of the Service accept connections: check whether its selector should match this one.";
            return Err(if has_good_pod {
                cause.with_remedy(remedy)
            } else {
                cause
            });
        }
    }
    if spec.kind == ServiceType::LoadBalancer
        && status.load_balancer.ingress.is_empty()
        && port.is_none()
    {
        let events = inquiry.events(namespace, &metadata.uid).await?;
        return Err(match events.iter().find(|e| e.is_warning) {
            Some(e) => Finding::cause(
                format!("the Service gets no external address: {}", e.message),
                "Use another port, or set spec.network.loadBalancerPool of the ClusterConfig.",
            ),
            None => Finding::unknown(
                "its pods work, but no load balancer has given the Service an address",
            ),
        });
    }
    pod::explain_any(inquiry, &pods).await?;
    doubt.map_or(Ok(()), Err)
}

/// What decides whether the ports of a Service are those of a pod.
fn port_suspects(service: &ServiceView, pod: &Pod) -> Vec<Suspect> {
    let paths = ["spec.ports", "spec.selector"];
    let mut all = vec![Suspect::object("Service", &service.metadata, &paths).if_recent()];
    // The pod has never accepted connections only if it is new.
    if inquiry::age(&pod.metadata) < RECENT_TIME {
        let fields = ["ports", "image", "command", "args"];
        let containers = pod.containers().map(|c| c.name().get());
        all.extend(containers.map(|name| Suspect::container(pod, name, &fields).if_before(pod)));
    }
    all
}

fn target_port(pod: &Pod, port: &ServicePort) -> Option<u16> {
    match &port.target_port {
        Some(Value::String(name)) => {
            let mut all = pod.ports().into_iter();
            let named = all.find(|p| {
                p.name().get() == name.as_str() && p.protocol().get() == port.protocol.as_str()
            });
            named.map(container_port)
        }
        Some(number) => number.as_i64()?.try_into().ok(),
        None => Some(port.port),
    }
}

fn container_port(port: Field<'_, ContainerPort>) -> u16 {
    port.container_port().get().try_into().unwrap_or_default()
}

/// `former` are the selected pods that have ended or are being deleted.
async fn explain_missing_pods(
    inquiry: &mut Inquiry,
    service: &ServiceView,
    former: &[Pod],
) -> Outcome<Finding> {
    let (namespace, wanted) = (&service.metadata.namespace, &service.spec.selector);
    for resource in
        ["deployments", "statefulsets", "daemonsets"].map(|plural| resource("apps", plural))
    {
        let all: Vec<Object> = inquiry.list(resource, namespace, "").await?;
        if let Some(found) = all.iter().find(|w| {
            let template = w.read::<Deployment>().spec().template();
            Selector::from_map(wanted).matches(&template.metadata().labels())
        }) {
            workload::explain(inquiry, resource.kind, found).await?;
            return Ok(Finding::waiting("its pods are starting"));
        }
    }
    if !former.is_empty() {
        pod::explain_any(inquiry, former).await?;
        return Ok(Finding::cause(
            "all pods that the Service selects have completed",
            "Run them with a Deployment, and a command that keeps running.",
        ));
    }
    let pods: Vec<kontiki_reconcile::pod::Pod> = inquiry.list(known::pods(), namespace, "").await?;
    let likeness = |pod: &&kontiki_reconcile::pod::Pod| {
        let common = |(key, value): (&String, &String)| match pod.metadata.labels.get(key) {
            None => 0,
            Some(own) if own == value => 1000,
            Some(own) => {
                let pairs = own.chars().zip(value.chars());
                1 + pairs.take_while(|(a, b)| a == b).count()
            }
        };
        wanted.iter().map(common).sum::<usize>()
    };
    let nearest = pods
        .iter()
        .filter(|pod| likeness(pod) > 0)
        .max_by_key(likeness);
    inquiry.notes.extend(nearest.map(|pod| {
        format!(
            "the most similar pod is {}, with {}",
            pod.metadata.name,
            labels_text(&pod.metadata.labels)
        )
    }));
    let message = format!(
        "the selector {} matches no running pod in the namespace {namespace}",
        labels_text(wanted)
    );
    let labels = pods.iter().map(|pod| pod.metadata.labels.clone());
    let selector = Suspect::object("Service", &service.metadata, &["spec.selector"]);
    let finding = Finding::cause(message, "Correct the selector, or the labels of the pods.");
    Ok(finding.suspecting([selector.with(Edit::Unmatched(wanted.clone(), labels.collect()))]))
}

/// Checks the connections of a client to the ports that a pod declares.
pub(crate) async fn explain_connections_to(
    inquiry: &mut Inquiry,
    pod: &Pod,
    source: ConnectionSource<'_>,
) -> Outcome {
    if matches!(source, ConnectionSource::Any) {
        return Ok(());
    }
    let ports = pod.ports();
    for port in &ports {
        let port = (port.protocol().get(), container_port(*port));
        check_connection(inquiry, pod, port, source).await?;
    }
    match ports.is_empty() {
        true => Err(Finding::unknown(
            "the pod declares no port; ask about its Service",
        )),
        false => Ok(()),
    }
}

async fn check_connection(
    inquiry: &mut Inquiry,
    pod: &Pod,
    (protocol, port): (&str, u16),
    source: ConnectionSource<'_>,
) -> Outcome {
    let (namespace, name) = (&pod.metadata.namespace, &pod.metadata.name);
    inquiry.connections += 1;
    if inquiry.connections > CONNECTIONS_MAX {
        return Err(Finding::unknown(format!(
            "only the first {CONNECTIONS_MAX} pairs of a pod and a port were checked"
        )));
    }
    let policies = check_policies(inquiry, pod, (protocol, port), source).await;
    let declared = Vec::from_iter(
        pod.ports()
            .into_iter()
            .map(|p| format!("{}/{}", container_port(p), p.protocol().get())),
    );
    let is_declared = declared.contains(&format!("{port}/{protocol}"));
    let hint = if is_declared || declared.is_empty() {
        String::new()
    } else {
        format!("; it declares {}", declared.join(", "))
    };
    let api = inquiry.client.api();
    let tried = match protocol {
        "TCP" => Some(api.accepts_connections((namespace, name), port).await),
        _ => None,
    };
    let is_silent = tried.as_ref().and_then(inquiry::silence).is_some();
    let accepts = tried.and_then(Result::ok);
    if accepts == Some(false) {
        inquiry.enter("Pod", &pod.metadata, "is ready")?;
        return Err(Finding::cause(
            format!("the pod {name} refuses connections to its port {port}{hint}"),
            "Set the Service's targetPort to the port of the application, and let that listen on all addresses, not on localhost.",
        ));
    }
    policies?;
    if is_silent {
        return Err(Finding::unknown(format!(
            "the pod {name} neither accepts nor refuses connections to its port {port}"
        )));
    }
    match accepts.is_none() && !is_declared {
        true => Err(Finding::unknown(format!(
            "the port {port}/{protocol} of the pod {name} was not checked, as that needs TCP and the permission to get pods/proxy{hint}"
        ))),
        false => Ok(()),
    }
}

/// The finding if NetworkPolicies close all ports of a Service's pod to a client.
pub(crate) async fn find_blocking_policy(
    inquiry: &mut Inquiry,
    service: &ServiceView,
    pod: &Pod,
    client: &Pod,
) -> Option<Finding> {
    let (namespace, name) = (&client.metadata.namespace, &client.metadata.name);
    let client: PodView = inquiry.get(known::pods(), namespace, name).await.ok()??;
    let mut finding = None;
    for port in service.spec.ports.iter().take(CONNECTIONS_MAX) {
        let port = (port.protocol.as_str(), target_port(pod, port)?);
        let checked = check_policies(inquiry, pod, port, ConnectionSource::Pod(&client)).await;
        finding = Some(checked.err().filter(Finding::is_cause)?);
    }
    finding
}

async fn check_policies(
    inquiry: &mut Inquiry,
    pod: &Pod,
    (protocol, port): (&str, u16),
    source: ConnectionSource<'_>,
) -> Outcome {
    let mut namespaces = vec![&pod.metadata.namespace];
    if let ConnectionSource::Pod(client) = source {
        namespaces.push(&client.metadata.namespace);
    }
    namespaces.dedup();
    let mut policies: Vec<PolicyView> = Vec::new();
    let network_policies = resource("networking.k8s.io", "networkpolicies");
    for namespace in &namespaces {
        policies.extend(inquiry.list(network_policies, namespace, "").await?);
    }
    if policies.is_empty() {
        return Ok(());
    }
    inquiry.has_policies = true;
    // Connections are dropped after a policy has come or changed, or one that allowed them has
    // gone.
    let policy_suspects = Vec::from_iter(namespaces.iter().map(|namespace| {
        let all = Suspect::named("NetworkPolicy", namespace, "", &["spec"]);
        all.with(Edit::AnyWrite).if_recent()
    }));
    let mut labels = HashMap::new();
    for namespace in namespaces {
        let found: Option<NamespaceView> = inquiry.get(known::namespaces(), "", namespace).await?;
        labels.insert(namespace.clone(), found.unwrap_or_default().metadata.labels);
    }
    let destination: Option<PodView> = inquiry
        .get(known::pods(), &pod.metadata.namespace, &pod.metadata.name)
        .await?;
    let destination = destination.unwrap_or_default();
    let connection = PodConnection {
        source,
        destination: &destination,
        protocol,
        port,
        namespaces: &labels,
    };
    let names = |found: Vec<&PolicyView>| {
        Some(Vec::from_iter(found.iter().map(|p| p.metadata.key())).join(", "))
            .filter(|names| !names.is_empty())
    };
    let target = format!(
        "the port {port}/{protocol} of the pod {}",
        pod.metadata.name
    );
    let (client, peer) = match source {
        ConnectionSource::Pod(client) => {
            (format!("the pod {}", client.metadata.name), "the client")
        }
        ConnectionSource::Gateway => (
            "the gateway of other nodes".to_owned(),
            "the namespace gateway.kontiki.dev",
        ),
        ConnectionSource::Any => ("every pod".to_owned(), "its clients"),
    };
    if let Some(names) = names(connection.dropped_at_egress(&policies)) {
        let message = format!(
            "the NetworkPolicy {names} drops connections that leave {client} for {target}: no egress rule allows them"
        );
        return Err(
            Finding::cause(message, "Add an egress rule for that pod and port.")
                .suspecting(policy_suspects),
        );
    }
    if let Some(names) = names(connection.dropped_at_ingress(&policies)) {
        let message = format!(
            "the NetworkPolicy {names} drops connections from {client} to {target}: no ingress rule allows them"
        );
        return Err(Finding::cause(
            message,
            format!(
                "Add an ingress rule for {peer}. Its ports are those of the pod, and a peer of another namespace needs a namespaceSelector."
            ),
        )
        .suspecting(policy_suspects));
    }
    let stranger = PodView::default();
    let of_stranger = PodConnection {
        source: ConnectionSource::Pod(&stranger),
        ..connection
    };
    let is_egress = |p: &PolicyView| p.spec.policy_types.iter().any(|t| *t == PolicyType::Egress);
    let mut restricting = of_stranger.dropped_at_ingress(&policies);
    restricting.extend(policies.iter().filter(|p| is_egress(p)));
    restricting.dedup_by_key(|p| &p.metadata.uid);
    match names(restricting).filter(|_| matches!(source, ConnectionSource::Any)) {
        Some(names) => Err(Finding {
            depends_on_client: true,
            remedy: "Name the client with --from POD.".to_owned(),
            ..Finding::unknown(format!(
                "it depends on the client, because of the NetworkPolicy {names}"
            ))
        }),
        None => Ok(()),
    }
}
