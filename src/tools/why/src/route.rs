//! Why requests through an Ingress or an HTTPRoute fail.

use kontiki_api::catalogue::known;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::core_v1::ConditionStatus;
use kontiki_api::well_known::{DEFAULT_INGRESS_CLASS_ANNOTATION, GATEWAY_CONTROLLER_NAME};
use kontiki_api::{ObjectMeta, interned};
use kontiki_gateway::ingress::restrictions;
use kontiki_gateway::views::gateway_api::{Reference, RouteView};
use kontiki_model::Field;
use kontiki_model::networking_v1::{Ingress, IngressClass, IngressSpec};
use kontiki_networkpolicy::verdict::ConnectionSource;
use kontiki_reconcile::views::{ServicePort, ServiceView};

use crate::inquiry::{Finding, Inquiry, Outcome, resource, view};
use crate::objects::Object;
use crate::suspects::{Edit, Suspect};
use crate::{certificates, gateway, service};

fn namespace_of<'a>(reference: &'a Reference, route: &'a ObjectMeta) -> &'a str {
    reference.namespace.as_ref().unwrap_or(&route.namespace)
}

fn has_kind(reference: &Reference, kind: &str) -> bool {
    reference.kind.as_deref() == Some(kind)
}

/// An object that a route names is missing since it was deleted, or since the route names it.
fn missing(route: (&str, &ObjectMeta), kind: &str, namespace: &str, name: &str) -> [Suspect; 2] {
    [
        Suspect::deleted(kind, namespace, name),
        Suspect::object(route.0, route.1, &["spec"]).with(Edit::Introduced(name.to_owned())),
    ]
}

/// A port of a Service, by its name or else by its number.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Backend<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) name: &'a str,
    port_name: &'a str,
    port: i64,
}

pub(crate) fn ingress_backends<'a>(
    namespace: &'a str,
    spec: Field<'a, IngressSpec>,
) -> Vec<Backend<'a>> {
    let paths = spec.rules().iter().flat_map(|r| r.http().paths().iter());
    let backends = paths.map(|p| p.backend()).chain([spec.default_backend()]);
    let services = backends.filter_map(|backend| backend.service().present());
    Vec::from_iter(services.map(|service| Backend {
        namespace,
        name: service.name().get(),
        port_name: service.port().name().get(),
        port: service.port().number().get(),
    }))
}

pub(crate) fn route_backends(route: &RouteView) -> Vec<Backend<'_>> {
    let references = (route.spec.rules.iter())
        .flat_map(|rule| &rule.backend_refs)
        .map(|backend| &backend.reference)
        .filter(|r| has_kind(r, "Service"));
    Vec::from_iter(references.map(|r| Backend {
        namespace: namespace_of(r, &route.metadata),
        name: &r.name,
        port_name: "",
        port: r.port.unwrap_or_default().into(),
    }))
}

pub(crate) async fn explain_ingress(inquiry: &mut Inquiry, ingress: &Object) -> Outcome {
    let (metadata, spec) = (&ingress.metadata, ingress.read::<Ingress>().spec());
    let class_name = metadata
        .annotations
        .get("kubernetes.io/ingress.class")
        .map_or(spec.ingress_class_name().get(), String::as_str);
    inquiry.enter("Ingress", metadata, format!("has the class {class_name:?}"))?;
    let classes = resource("networking.k8s.io", "ingressclasses");
    let classes: Outcome<Vec<Object>> = inquiry.list(classes, "", "").await;
    let is_class = |class: &ObjectMeta| match class_name.is_empty() {
        true => class
            .annotations
            .get(DEFAULT_INGRESS_CLASS_ANNOTATION)
            .is_some_and(|v| v == "true"),
        false => class.name == class_name,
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
            )
            .suspecting([
                Suspect::object("Ingress", metadata, &["spec.ingressClassName"]).if_recent(),
                Suspect::deleted("IngressClass", "", class_name),
            ]));
        }
        Ok(Some(class)) => {
            class.read::<IngressClass>().spec().controller().get() == GATEWAY_CONTROLLER_NAME
        }
        Err(_) => class_name == "kontiki",
    };
    // The nodes also know of the restrictions of its Services, and of other Ingresses.
    if is_built_in
        && let Some(restriction) = restrictions::of_ingress(&metadata.annotations).first()
    {
        return Err(gateway::refusal(&restriction.problem().message));
    }
    let backends = ingress_backends(&metadata.namespace, spec);
    let outcome = explain_backends(inquiry, ("Ingress", metadata), backends, is_built_in).await;
    if outcome.as_ref().is_err_and(Finding::is_cause) {
        return outcome;
    }
    let mut secrets = Vec::from_iter(spec.tls().iter().map(|tls| tls.secret_name().get()));
    secrets.retain(|name| !name.is_empty());
    for name in secrets {
        if certificates::check(inquiry, &metadata.namespace, name).await? {
            let message = format!(
                "the Secret {name} with the certificate does not exist, so clients get another certificate"
            );
            return Err(Finding::cause(
                message,
                format!(
                    "`kubectl create secret tls -n {} {name} --cert FILE --key FILE`",
                    metadata.namespace
                ),
            )
            .suspecting(missing(
                ("Ingress", metadata),
                "Secret",
                &metadata.namespace,
                name,
            )));
        }
    }
    let mut is_confirmed = false;
    if is_built_in {
        let hosts = Vec::from_iter(
            spec.rules()
                .iter()
                .map(|rule| rule.host().get())
                .filter(|h| !h.is_empty()),
        );
        is_confirmed = gateway::explain(inquiry, "Ingress", metadata, &hosts).await?;
    }
    outcome?;
    let addresses = ingress.read::<Ingress>().status().load_balancer().ingress();
    if is_confirmed && addresses.iter().next().is_some() {
        return Ok(());
    }
    let events = inquiry.events(&metadata.namespace, &metadata.uid).await?;
    match events.iter().find(|e| e.is_warning) {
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

pub(crate) async fn explain_http_route(inquiry: &mut Inquiry, route: &RouteView) -> Outcome {
    let (metadata, spec, status) = (&route.metadata, &route.spec, &route.status);
    let (served, all) = (status.parents.len(), spec.parent_refs.len());
    let state = format!("is served by {served} of {all} parents");
    inquiry.enter("HTTPRoute", metadata, state)?;
    let gateways =
        interned::custom_resource("gateway.networking.k8s.io/v1", "gateways", "Gateway", true);
    let parents: Outcome<Vec<Reference>> = spec.parent_refs.iter().map(view).collect();
    for parent in parents?.iter().filter(|p| has_kind(p, "Gateway")) {
        let (namespace, name) = (namespace_of(parent, metadata), &parent.name);
        let found = inquiry.get::<Object>(gateways, namespace, name);
        let gateway = match found.await {
            Ok(Some(gateway)) => gateway,
            Ok(None) => {
                return Err(Finding::cause(
                    format!("the Gateway {namespace}/{name} does not exist"),
                    "Create it, or correct spec.parentRefs.",
                )
                .suspecting(missing(
                    ("HTTPRoute", metadata),
                    "Gateway",
                    namespace,
                    name,
                )));
            }
            Err(error) => {
                inquiry.note_unchecked("its Gateway and the certificates of that", &error.message);
                continue;
            }
        };
        inquiry.enter("Gateway", &gateway.metadata, "is its parent")?;
        let serves = |listener: &_| certificates::serves(listener, parent, &spec.hostnames);
        certificates::check_listeners(inquiry, &gateway, serves).await?;
        inquiry.chain.pop();
        if let Some(c) = conditions::find(&gateway.conditions, "Programmed")
            .filter(|c| c.status == ConditionStatus::False)
        {
            inquiry.enter("Gateway", &gateway.metadata, "is not programmed")?;
            return Err(Finding::cause(
                format!("the Gateway is not served ({}): {}", c.reason, c.message),
                "Correct what the message names in the Gateway.",
            ));
        }
    }
    let all = status
        .parents
        .iter()
        .flat_map(|p| p["conditions"].as_array());
    let all: Outcome<Vec<Condition>> = all.flatten().map(view).collect();
    if let Some(c) = all?.iter().find(|c| {
        matches!(&*c.kind, "Accepted" | "ResolvedRefs") && c.status == ConditionStatus::False
    }) {
        return Err(Finding::cause(
            format!("its gateway reports {}: {}", c.reason, c.message),
            "Correct what the message names in the route or its Gateway.",
        ));
    }
    if status.parents.is_empty() {
        return Err(Finding::unknown("no controller has reported on the route")
            .with_remedy("Check spec.parentRefs, and the class of the Gateway."));
    }
    let backends = route_backends(route);
    let is_built_in = status
        .parents
        .iter()
        .all(|parent| parent["controllerName"] == GATEWAY_CONTROLLER_NAME);
    let outcome = explain_backends(inquiry, ("HTTPRoute", metadata), backends, is_built_in).await;
    if is_built_in && !outcome.as_ref().is_err_and(Finding::is_cause) {
        let hosts = Vec::from_iter(spec.hostnames.iter().map(String::as_str));
        gateway::explain(inquiry, "HTTPRoute", metadata, &hosts).await?;
    }
    outcome
}

/// Returns the first cause; without one, the first other finding.
async fn explain_backends(
    inquiry: &mut Inquiry,
    route: (&str, &ObjectMeta),
    mut backends: Vec<Backend<'_>>,
    is_built_in: bool,
) -> Outcome {
    const BACKENDS_MAX: usize = 16;
    let source = if is_built_in {
        ConnectionSource::Gateway
    } else {
        ConnectionSource::Any
    };
    backends.sort();
    backends.dedup();
    let too_many = (backends.len() > BACKENDS_MAX)
        .then(|| Finding::unknown(format!("only {BACKENDS_MAX} of its backends were checked")));
    let (length, mut doubt) = (inquiry.chain.len(), None);
    for backend in backends.into_iter().take(BACKENDS_MAX) {
        let (namespace, name) = (backend.namespace, backend.name);
        let service: Option<ServiceView> = inquiry.get(known::services(), namespace, name).await?;
        let service = service.ok_or_else(|| {
            Finding::cause(
                format!(
                    "its backend, the Service {name}, does not exist in the namespace {namespace}"
                ),
                "Create it, or correct the name.",
            )
            .suspecting(missing(route, "Service", namespace, name))
        })?;
        let ports = &service.spec.ports;
        let found = ports.iter().find(|p| match backend.port_name {
            "" => i64::from(p.port) == backend.port,
            name => p.name == name,
        });
        if found.is_none() && !service.is_external_name() {
            let wanted = match backend.port_name {
                "" => backend.port.to_string(),
                name => name.to_owned(),
            };
            let describe = |p: &ServicePort| format!("{} {}", p.port, p.name).trim().to_owned();
            let all = Vec::from_iter(ports.iter().map(describe)).join(", ");
            return Err(Finding::cause(
                format!("the Service {name} has no port {wanted}, only {all}"),
                "Correct the port of the backend.",
            )
            .suspecting([
                Suspect::object("Service", &service.metadata, &["spec.ports"]).if_recent(),
                Suspect::object(route.0, route.1, &["spec.rules", "spec.defaultBackend"])
                    .if_recent(),
            ]));
        }
        match service::explain(inquiry, &service, found.map(|p| p.port), source).await {
            Err(finding) if finding.is_cause() => return Err(finding),
            other => {
                doubt = doubt.or(other.err().map(|f| Finding {
                    message: format!("the Service {name}: {}", f.message),
                    depends_on_client: false,
                    ..f
                }));
            }
        }
        inquiry.chain.truncate(length);
    }
    doubt.or(too_many).map_or(Ok(()), Err)
}
