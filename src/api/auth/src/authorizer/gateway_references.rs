//! Decides which Secrets and ConfigMaps the node authorizer lets a node read for its built-in
//! gateway: Secrets that an Ingress or a Gateway of a class that it serves names, and the CA
//! ConfigMaps of BackendTLSPolicies. Reads these objects from the watch cache.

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

/// The references in a Gateway, a GatewayClass, a BackendTLSPolicy or a ReferenceGrant.
#[view(unchecked)]
struct Spec {
    controller_name: String,
    gateway_class_name: String,
    listeners: Vec<Listener>,
    validation: Certificates,
    from: Vec<Reference>,
    to: Vec<Reference>,
}

#[view(unchecked)]
struct Listener {
    tls: Certificates,
}

#[view(unchecked)]
struct Certificates {
    certificate_refs: Vec<Reference>,
    ca_certificate_refs: Vec<Reference>,
}

#[view(unchecked)]
struct Reference {
    group: String,
    kind: String,
    namespace: Option<String>,
    name: String,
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
            || is_referenced_by_gateway(&node, in_namespace, secret, objects)
    })
}

/// Whether the Node exists, and a BackendTLSPolicy names this ConfigMap of CA certificates.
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
    is_referenced && objects.get("", "nodes", "", node).is_some()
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

fn is_referenced_by_gateway(
    node: &Value,
    in_namespace: &str,
    secret: &str,
    objects: &dyn ObjectReader,
) -> bool {
    let mut is_referenced = false;
    objects.for_each(GATEWAY_GROUP, "gateways", &mut |gateway| {
        let gateway_namespace = namespace(gateway);
        let spec = spec_of(gateway);
        let mut references = spec.listeners.iter().flat_map(|l| &l.tls.certificate_refs);
        let names_secret = references.any(|r| {
            r.name == secret && r.namespace.as_deref().unwrap_or(gateway_namespace) == in_namespace
        });
        is_referenced = is_referenced
            || names_secret
                && objects
                    .get(
                        GATEWAY_GROUP,
                        "gatewayclasses",
                        "",
                        &spec.gateway_class_name,
                    )
                    .is_some_and(|class| serves(node, &class, &spec_of(&class).controller_name))
                && (gateway_namespace == in_namespace
                    || has_reference_grant(gateway_namespace, in_namespace, secret, objects));
    });
    is_referenced
}

/// Whether a ReferenceGrant lets Gateways of a namespace name a Secret of another one.
fn has_reference_grant(from: &str, to: &str, secret: &str, objects: &dyn ObjectReader) -> bool {
    let mut is_granted = false;
    objects.for_each_in_namespace(GATEWAY_GROUP, "referencegrants", to, &mut |grant| {
        let spec = spec_of(grant);
        let from_gateways = spec.from.iter().any(|f| {
            f.group == GATEWAY_GROUP && f.kind == "Gateway" && f.namespace.as_deref() == Some(from)
        });
        let to_secret = spec
            .to
            .iter()
            .any(|t| t.group.is_empty() && t.kind == "Secret" && ["", secret].contains(&&*t.name));
        is_granted |= from_gateways && to_secret;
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
            let spec = json!({"gatewayClassName": class, "listeners": listeners});
            let object = json!({"metadata": {"namespace": namespace, "name": "g"}, "spec": spec});
            (GATEWAY_GROUP, "gateways", object)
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
        ] {
            let decision = ["edge", "inner", "deleted"]
                .map(|node| references_secret(node, namespace, secret, &objects));
            assert_eq!(decision, [expected, false, false], "{namespace}/{secret}");
        }
    }
}
