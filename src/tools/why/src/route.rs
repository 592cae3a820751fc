//! Why requests through an Ingress or an HTTPRoute fail.

use kontiki_api::catalogue::known;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::well_known::{DEFAULT_INGRESS_CLASS_ANNOTATION, GATEWAY_CONTROLLER_NAME};
use kontiki_api::{ObjectMeta, interned};
use kontiki_networkpolicy::verdict::ConnectionSource;

use crate::inquiry::{Finding, Inquiry, Outcome, resource};
use crate::service::{self, Service, ServicePort};
use crate::views::{ConditionsStatus, Metadata, Object, views};

views! {
    struct IngressSpec { ingress_class_name: String, default_backend: Option<Backend>, rules: Vec<IngressRule>, tls: Vec<IngressTls> }
    struct IngressRule { http: HttpPaths }
    struct HttpPaths { paths: Vec<HttpPath> }
    struct HttpPath { backend: Backend }
    struct Backend { service: Option<ServiceBackend> }
    struct ServiceBackend { name: String, port: BackendPort }
    struct BackendPort { name: String, number: u16 }
    struct IngressTls { secret_name: String }
    struct ClassSpec { controller: String }
    struct RouteSpec { parent_refs: Vec<Reference>, rules: Vec<RouteRule> }
    struct RouteRule { backend_refs: Vec<Reference> }
    struct Reference { kind: String, namespace: Option<String>, name: String, port: u16 }
    struct RouteStatus { parents: Vec<RouteParent> }
    struct RouteParent { controller_name: String, conditions: Vec<Condition> }
}

pub(crate) async fn explain_ingress(
    inquiry: &mut Inquiry,
    ingress: &Object<IngressSpec, ConditionsStatus>,
) -> Outcome {
    let Object { metadata, spec, .. } = ingress;
    let class_name = metadata
        .annotations
        .get("kubernetes.io/ingress.class")
        .unwrap_or(&spec.ingress_class_name);
    inquiry.enter("Ingress", metadata, format!("has the class {class_name:?}"))?;
    let classes = resource("networking.k8s.io", "ingressclasses");
    let classes: Outcome<Vec<Object<ClassSpec, ConditionsStatus>>> =
        inquiry.list(classes, "", "").await;
    let is_class = |class: &ObjectMeta| match class_name.is_empty() {
        true => class
            .annotations
            .get(DEFAULT_INGRESS_CLASS_ANNOTATION)
            .is_some_and(|v| v == "true"),
        false => class.name == *class_name,
    };
    let is_built_in = match classes
        .as_ref()
        .map(|all| all.iter().find(|class| is_class(&class.metadata)))
    {
        Ok(None) => {
            let message = format!(
                "there is no IngressClass {class_name:?}, so no controller serves the Ingress"
            );
            return Err(Finding::cause(
                message,
                "Set spec.ingressClassName to one of `kubectl get ingressclasses`, and remove an annotation kubernetes.io/ingress.class.",
            ));
        }
        Ok(Some(class)) => class.spec.controller == GATEWAY_CONTROLLER_NAME,
        Err(_) => class_name == "kontiki",
    };
    let paths = spec.rules.iter().flat_map(|rule| &rule.http.paths);
    let backends = paths
        .map(|path| &path.backend)
        .chain(&spec.default_backend)
        .filter_map(|backend| Some((metadata.namespace.clone(), backend.service.clone()?)))
        .collect();
    let outcome = explain_backends(inquiry, backends, is_built_in).await;
    if outcome.as_ref().is_err_and(Finding::is_cause) {
        return outcome;
    }
    let secrets = spec.tls.iter().map(|tls| &tls.secret_name);
    for name in secrets.filter(|name| !name.is_empty()) {
        let secret = inquiry.get::<Metadata>(known::secrets(), &metadata.namespace, name);
        if matches!(secret.await, Ok(None)) {
            let message = format!(
                "the Secret {name} with the certificate does not exist, so clients get another certificate"
            );
            return Err(Finding::cause(
                message,
                format!(
                    "`kubectl create secret tls -n {} {name} --cert FILE --key FILE`",
                    metadata.namespace
                ),
            ));
        }
    }
    outcome?;
    let events = inquiry.events(&metadata.namespace, &metadata.uid).await?;
    match events.iter().find(|e| e.is_warning()) {
        Some(e) => Err(Finding::unknown(format!(
            "its backends work, but its controller has warned, perhaps of an earlier state: {}",
            e.message
        ))),
        None if !is_built_in => Err(Finding::unknown(
            "its backends work; its controller is not the built-in one, and is not checked",
        )),
        None => Ok(()),
    }
}

pub(crate) async fn explain_http_route(
    inquiry: &mut Inquiry,
    route: &Object<RouteSpec, RouteStatus>,
) -> Outcome {
    let (metadata, spec, status) = (&route.metadata, &route.spec, &route.status);
    let (served, all) = (status.parents.len(), spec.parent_refs.len());
    let state = format!("is served by {served} of {all} parents");
    inquiry.enter("HTTPRoute", metadata, state)?;
    let namespace = |r: &Reference| r.namespace.as_ref().unwrap_or(&metadata.namespace).clone();
    let gateways =
        interned::custom_resource("gateway.networking.k8s.io/v1", "gateways", "Gateway", true);
    for parent in spec.parent_refs.iter().filter(|p| p.kind == "Gateway") {
        let (namespace, name) = (namespace(parent), &parent.name);
        let found = inquiry.get::<Object<ClassSpec, ConditionsStatus>>(gateways, &namespace, name);
        let gateway = match found.await {
            Ok(Some(gateway)) => gateway,
            Ok(None) => {
                return Err(Finding::cause(
                    format!("the Gateway {namespace}/{name} does not exist"),
                    "Create it, or correct spec.parentRefs.",
                ));
            }
            Err(_) => continue,
        };
        if let Some(c) = conditions::find(&gateway.status.conditions, "Programmed")
            .filter(|c| c.status == "False")
        {
            inquiry.enter("Gateway", &gateway.metadata, "is not programmed")?;
            return Err(Finding::cause(
                format!("the Gateway is not served ({}): {}", c.reason, c.message),
                "Correct what the message names in the Gateway.",
            ));
        }
    }
    let mut all = status.parents.iter().flat_map(|parent| &parent.conditions);
    if let Some(c) =
        all.find(|c| matches!(&*c.kind, "Accepted" | "ResolvedRefs") && c.status == "False")
    {
        return Err(Finding::cause(
            format!("its gateway reports {}: {}", c.reason, c.message),
            "Correct what the message names in the route or its Gateway.",
        ));
    }
    if status.parents.is_empty() {
        return Err(Finding::unknown("no controller has reported on the route")
            .with_remedy("Check spec.parentRefs, and the class of the Gateway."));
    }
    let references = spec
        .rules
        .iter()
        .flat_map(|rule| &rule.backend_refs)
        .filter(|r| r.kind == "Service");
    let backend = |r: &Reference| {
        let port = BackendPort {
            number: r.port,
            name: String::new(),
        };
        let name = r.name.clone();
        (namespace(r), ServiceBackend { name, port })
    };
    let is_built_in = status
        .parents
        .iter()
        .all(|parent| parent.controller_name == GATEWAY_CONTROLLER_NAME);
    explain_backends(inquiry, references.map(backend).collect(), is_built_in).await
}

/// Returns the first cause; without one, the first other finding. Each backend has its namespace.
async fn explain_backends(
    inquiry: &mut Inquiry,
    mut backends: Vec<(String, ServiceBackend)>,
    is_built_in: bool,
) -> Outcome {
    const BACKENDS_MAX: usize = 16;
    let source = if is_built_in {
        ConnectionSource::Gateway
    } else {
        ConnectionSource::Any
    };
    let key = |(namespace, b): &(String, ServiceBackend)| {
        (
            namespace.clone(),
            b.name.clone(),
            b.port.name.clone(),
            b.port.number,
        )
    };
    backends.sort_by_key(key);
    backends.dedup_by_key(|backend| key(backend));
    let too_many = (backends.len() > BACKENDS_MAX)
        .then(|| Finding::unknown(format!("only {BACKENDS_MAX} of its backends were checked")));
    let (length, mut doubt) = (inquiry.chain.len(), None);
    for (namespace, ServiceBackend { name, port }) in backends.into_iter().take(BACKENDS_MAX) {
        let service: Option<Service> = inquiry.get(known::services(), &namespace, &name).await?;
        let service = service.ok_or_else(|| {
            Finding::cause(
                format!(
                    "its backend, the Service {name}, does not exist in the namespace {namespace}"
                ),
                "Create it, or correct the name.",
            )
        })?;
        let ports = &service.spec.ports;
        let found = ports.iter().find(|p| match &*port.name {
            "" => p.port == port.number,
            name => p.name == name,
        });
        if found.is_none() && service.spec.r#type != "ExternalName" {
            let wanted = if port.name.is_empty() {
                port.number.to_string()
            } else {
                port.name
            };
            let describe = |p: &ServicePort| format!("{} {}", p.port, p.name).trim().to_owned();
            let all = Vec::from_iter(ports.iter().map(describe)).join(", ");
            return Err(Finding::cause(
                format!("the Service {name} has no port {wanted}, only {all}"),
                "Correct the port of the backend.",
            ));
        }
        match service::explain(inquiry, &service, found.map(|p| p.port), source).await {
            Err(finding) if finding.is_cause() => return Err(finding),
            other => {
                doubt = doubt.or(other.err().map(|f| Finding {
                    message: format!("the Service {name}: {}", f.message),
                    ..f
                }));
            }
        }
        inquiry.chain.truncate(length);
    }
    doubt.or(too_many).map_or(Ok(()), Err)
}
