//! Decides which Secrets and ConfigMaps the node authorizer lets a node read for its built-in
//! gateway: those that an Ingress, a Gateway or a ListenerSet of a class that it serves names, and
//! the CA ConfigMaps of BackendTLSPolicies. Reads these objects from the watch cache.

use kontiki_api::ObjectReader;
use kontiki_api::object::{name, namespace};
use kontiki_api::view;
use kontiki_api::well_known::{
    DEFAULT_INGRESS_CLASS_ANNOTATION, GATEWAY_CONTROLLER_NAME, GATEWAY_NODE_ROLE_ANNOTATION,
    INGRESS_CLASS_ANNOTATION, NODE_ROLE_LABEL_PREFIX,
};
use kontiki_json::Value;
use kontiki_model::metadata;
use kontiki_model::networking_v1::{Ingress, IngressClass};
use serde::Deserialize;

const INGRESS_GROUP: &str = "networking.k8s.io";
const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
/// The annotation of an Ingress that names the Secret with the users and passwords for basic
/// authentication.
const AUTH_ANNOTATION: &str = "nginx.ingress.kubernetes.io/auth-secret";

/// The references in a Gateway, a ListenerSet, a GatewayClass, a BackendTLSPolicy or a
/// ReferenceGrant.
#[view(unchecked)]
struct Spec {
    controller_name: String,
    gateway_class_name: String,
    listeners: Vec<Listener>,
    parent_ref: Reference,
    tls: GatewayTls,
    validation: Certificates,
    from: Vec<Reference>,
    to: Vec<Reference>,
}

#[view(unchecked)]
struct Listener {
    tls: Certificates,
}

#[view(unchecked)]
struct GatewayTls {
    backend: Certificates,
    frontend: Frontend,
}

#[view(unchecked)]
struct Frontend {
    default: Validation,
    per_port: Vec<Port>,
}

#[view(unchecked)]
struct Port {
    tls: Validation,
}

#[view(unchecked)]
struct Validation {
    validation: Certificates,
}

#[view(unchecked)]
struct Certificates {
    certificate_refs: Vec<Reference>,
    ca_certificate_refs: Vec<Reference>,
    client_certificate_ref: Option<Reference>,
}

#[view(unchecked)]
struct Reference {
    group: String,
    kind: String,
    namespace: Option<String>,
    name: String,
}

impl Spec {
    /// The references of a Gateway or a ListenerSet to objects of this kind, if they are valid.
    fn references(&self, kind: &str) -> Vec<&Reference> {
        if kind == "Secret" {
            let listeners = self.listeners.iter().flat_map(|l| &l.tls.certificate_refs);
            return listeners
                .chain(&self.tls.backend.client_certificate_ref)
                .collect();
        }
        let frontend = &self.tls.frontend;
        let ports = frontend
            .per_port
            .iter()
            .map(|port| &port.tls)
            .chain([&frontend.default]);
        ports
            .flat_map(|tls| &tls.validation.ca_certificate_refs)
            .collect()
    }
}

fn spec_of(object: &Value) -> Spec {
    Spec::deserialize(&object["spec"]).unwrap_or_default()
}

/// Whether a Node serves an IngressClass or a GatewayClass with this controller.
fn serves(node: &Value, class: &Value, controller: &str) -> bool {
    let role = metadata(class)
        .annotations()
        .entry(GATEWAY_NODE_ROLE_ANNOTATION)
        .opt();
    let label = role.map(|role| format!("{NODE_ROLE_LABEL_PREFIX}{role}"));
    controller == GATEWAY_CONTROLLER_NAME
        && label.is_none_or(|label| metadata(node).labels().entry(&label).is_set())
}

/// Whether the Node exists, and serves an Ingress or a Gateway that names this Secret.
pub(super) fn references_secret(
    node: &str,
    in_namespace: &str,
    secret: &str,
    objects: &dyn ObjectReader,
) -> bool {
    objects.get("", "nodes", "", node).is_some_and(|node| {
        is_referenced_by_ingress(&node, in_namespace, secret, objects)
            || is_referenced_by_gateway(&node, ("Secret", in_namespace, secret), objects)
    })
}

/// Whether the Node exists, and a BackendTLSPolicy or a Gateway that it serves names this ConfigMap
/// of CA certificates.
pub(super) fn references_config_map(
    node: &str,
    in_namespace: &str,
    config_map: &str,
    objects: &dyn ObjectReader,
) -> bool {
    let mut is_referenced = false;
    objects.for_each_in_namespace(
        GATEWAY_GROUP,
        "backendtlspolicies",
        in_namespace,
        &mut |policy| {
            let references = spec_of(policy).validation.ca_certificate_refs;
            is_referenced |= references
                .iter()
                .any(|r| r.kind == "ConfigMap" && r.name == config_map);
        },
    );
    objects.get("", "nodes", "", node).is_some_and(|node| {
        is_referenced
            || is_referenced_by_gateway(&node, ("ConfigMap", in_namespace, config_map), objects)
    })
}

fn is_referenced_by_ingress(
    node: &Value,
    in_namespace: &str,
    secret: &str,
    objects: &dyn ObjectReader,
) -> bool {
    let (mut classes, mut has_default) = (Vec::new(), false);
    objects.for_each(INGRESS_GROUP, "ingressclasses", &mut |class| {
        if serves(
            node,
            class,
            IngressClass::of(class).spec().controller().get(),
        ) {
            has_default |= metadata(class)
                .annotations()
                .entry(DEFAULT_INGRESS_CLASS_ANNOTATION)
                .get()
                == "true";
            classes.push(name(class).to_owned());
        }
    });
    if classes.is_empty() {
        return false;
    }

    let mut is_referenced = false;
    objects.for_each_in_namespace_while(INGRESS_GROUP, "ingresses", in_namespace, &mut |ingress| {
        let (annotations, spec) = (metadata(ingress).annotations(), Ingress::of(ingress).spec());
        let names_secret = spec.tls().iter().any(|t| t.secret_name().get() == secret)
            || annotations.entry(AUTH_ANNOTATION).get() == secret;
        if names_secret {
            let class = match spec.ingress_class_name().get() {
                "" => annotations.entry(INGRESS_CLASS_ANNOTATION).get(),
                class => class,
            };
            is_referenced = classes.iter().any(|c| c == class) || (class.is_empty() && has_default);
        }
        !is_referenced
    });
    is_referenced
}

/// The kind, namespace and name of a Secret or a ConfigMap.
type Target<'a> = (&'a str, &'a str, &'a str);

fn is_referenced_by_gateway(node: &Value, target: Target<'_>, objects: &dyn ObjectReader) -> bool {
    let (target_kind, in_namespace, target_name) = target;
    let serves_class = |gateway: &Spec| {
        let class = objects.get(
            GATEWAY_GROUP,
            "gatewayclasses",
            "",
            &gateway.gateway_class_name,
        );
        class.is_some_and(|class| serves(node, &class, &spec_of(&class).controller_name))
    };
    let mut is_referenced = false;
    for (kind, plural) in [("Gateway", "gateways"), ("ListenerSet", "listenersets")] {
        objects.for_each(GATEWAY_GROUP, plural, &mut |object| {
            let (own_namespace, spec) = (namespace(object), spec_of(object));
            let names_target = spec.references(target_kind).iter().any(|r| {
                r.name == target_name
                    && r.namespace.as_deref().unwrap_or(own_namespace) == in_namespace
            });
            let is_served = || {
                let parent = &spec.parent_ref;
                let namespace = parent.namespace.as_deref().unwrap_or(own_namespace);
                let gateway = objects.get(GATEWAY_GROUP, "gateways", namespace, &parent.name);
                serves_class(&spec)
                    || gateway.is_some_and(|gateway| serves_class(&spec_of(&gateway)))
            };
            is_referenced = is_referenced
                || names_target
                    && is_served()
                    && (own_namespace == in_namespace
                        || has_reference_grant((kind, own_namespace), target, objects));
        });
    }
    is_referenced
}

/// Whether a ReferenceGrant lets the objects of a kind and a namespace name an object of another
/// one.
fn has_reference_grant(
    (from_kind, from): (&str, &str),
    (kind, to, name): Target<'_>,
    objects: &dyn ObjectReader,
) -> bool {
    let mut is_granted = false;
    objects.for_each_in_namespace(GATEWAY_GROUP, "referencegrants", to, &mut |grant| {
        let spec = spec_of(grant);
        let is_from = spec.from.iter().any(|f| {
            f.group == GATEWAY_GROUP && f.kind == from_kind && f.namespace.as_deref() == Some(from)
        });
        let is_to = spec
            .to
            .iter()
            .any(|t| t.group.is_empty() && t.kind == kind && ["", name].contains(&&*t.name));
        is_granted |= is_from && is_to;
    });
    is_granted
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use kontiki_model::FakeObjectReader;

    use super::*;

    #[test]
    fn nodes_read_the_secrets_of_the_routes_that_they_serve() {
        let ingress = |namespace: &str, class: Option<&str>, secret: &str, users: &str| {
            let metadata = json!({"namespace": namespace, "name": secret, "annotations": {AUTH_ANNOTATION: users}});
            let spec = json!({"ingressClassName": class, "tls": [{"secretName": secret}]});
            let object = json!({"metadata": metadata, "spec": spec});
            (INGRESS_GROUP, "ingresses", object)
        };
        let gateway = |namespace: &str, class: &str, secret: &str| {
            let references = json!([{"name": secret, "namespace": "certs"}]);
            let listeners = json!([{"tls": {"certificateRefs": references}}]);
            let client = json!({"clientCertificateRef": {"name": format!("{secret}-client")}});
            let frontend =
                json!({"default": {"validation": {"caCertificateRefs": [{"name": secret}]}}});
            let tls = json!({"backend": client, "frontend": frontend});
            let spec = json!({"gatewayClassName": class, "listeners": listeners, "tls": tls});
            let object = json!({"metadata": {"namespace": namespace, "name": "g"}, "spec": spec});
            (GATEWAY_GROUP, "gateways", object)
        };
        let set = |gateway_namespace: &str, secret: &str| {
            let references = json!([{"name": secret}, {"name": "ungranted", "namespace": "certs"}]);
            let parent = json!({"name": "g", "namespace": gateway_namespace});
            let spec = json!({"parentRef": parent, "listeners": [{"tls": {"certificateRefs": references}}]});
            let object = json!({"metadata": {"namespace": "infra", "name": secret}, "spec": spec});
            (GATEWAY_GROUP, "listenersets", object)
        };
        let class = json!({"metadata": {"name": "kontiki", "annotations": {GATEWAY_NODE_ROLE_ANNOTATION: "edge"}}, "spec": {"controller": GATEWAY_CONTROLLER_NAME, "controllerName": GATEWAY_CONTROLLER_NAME}});
        let grant = json!({"metadata": {"namespace": "certs", "name": "g"}, "spec": {
            "from": [{"group": GATEWAY_GROUP, "kind": "Gateway", "namespace": "infra"}],
            "to": [{"group": "", "kind": "Secret"}],
        }});
        let objects = FakeObjectReader(vec![
            (
                "",
                "nodes",
                json!({"metadata": {"name": "edge", "labels": {"node-role.kubernetes.io/edge": ""}}}),
            ),
            ("", "nodes", json!({"metadata": {"name": "inner"}})),
            (INGRESS_GROUP, "ingressclasses", class.clone()),
            (GATEWAY_GROUP, "gatewayclasses", class),
            (GATEWAY_GROUP, "referencegrants", grant),
            ingress("shop", Some("kontiki"), "tls", "users"),
            ingress("shop", Some("nginx"), "other", ""),
            ingress("shop", None, "classless", ""),
            gateway("infra", "kontiki", "wildcard"),
            gateway("rogue", "kontiki", "stolen"),
            gateway("infra", "istio", "foreign"),
            set("rogue", "of-set"),
            set("missing", "of-orphan"),
        ]);
        for (namespace, secret, expected) in [
            ("shop", "tls", true),
            ("shop", "users", true),
            ("bank", "tls", false),
            ("shop", "other", false),
            // The class is not the default one.
            ("shop", "classless", false),
            ("certs", "wildcard", true),
            ("certs", "stolen", false),
            ("certs", "foreign", false),
            ("infra", "wildcard-client", true),
            ("infra", "of-set", true),
            ("infra", "of-orphan", false),
            // The grant is for Gateways.
            ("certs", "ungranted", false),
            // This is the name of a ConfigMap.
            ("infra", "wildcard", false),
        ] {
            let decision = ["edge", "inner", "deleted"]
                .map(|node| references_secret(node, namespace, secret, &objects));
            assert_eq!(decision, [expected, false, false], "{namespace}/{secret}");
        }
        let reads_ca = |node| references_config_map(node, "infra", "wildcard", &objects);
        assert!(reads_ca("edge") && !reads_ca("inner"));
    }
}
