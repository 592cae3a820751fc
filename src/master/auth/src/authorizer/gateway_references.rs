//! Decides which Secrets and ConfigMaps the node authorizer lets a node read for its built-in
//! gateway: Secrets that an Ingress or a Gateway of a class that it serves names, and the CA
//! ConfigMaps of BackendTLSPolicies. Reads these objects from the watch cache.

use kontiki_api::ObjectReader;
use kontiki_api::object::{get, list, name, namespace, text};
use kontiki_api::well_known::{
    DEFAULT_INGRESS_CLASS_ANNOTATION, GATEWAY_CONTROLLER_NAME, GATEWAY_NODE_ROLE_ANNOTATION,
    INGRESS_CLASS_ANNOTATION, NODE_ROLE_LABEL_PREFIX,
};
use serde_json::Value;

const INGRESS_GROUP: &str = "networking.k8s.io";
const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
/// The annotation of an Ingress that names the Secret with the users and passwords for basic
/// authentication.
const AUTH_ANNOTATION: &str = "nginx.ingress.kubernetes.io/auth-secret";

/// Whether a Node serves an IngressClass or a GatewayClass, whose controller is in `field`.
fn serves(node: &Value, class: &Value, field: &str) -> bool {
    let role = get(
        class,
        &["metadata", "annotations", GATEWAY_NODE_ROLE_ANNOTATION],
    )
    .and_then(Value::as_str);
    let has_role = |role| {
        get(
            node,
            &[
                "metadata",
                "labels",
                &format!("{NODE_ROLE_LABEL_PREFIX}{role}"),
            ],
        )
        .is_some()
    };
    text(class, &["spec", field]) == GATEWAY_CONTROLLER_NAME && role.is_none_or(has_role)
}

/// Whether the Node exists, and serves an Ingress or a Gateway that names this Secret.
pub(super) fn references_secret(
    node: &str,
    in_namespace: &str,
    secret: &str,
    objects: &dyn ObjectReader,
) -> bool {
    objects
        .get_metadata("", "nodes", "", node)
        .is_some_and(|node| {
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
            let mut references = list(policy, &["spec", "validation", "caCertificateRefs"]).iter();
            is_referenced |= references
                .any(|r| (text(r, &["kind"]), text(r, &["name"])) == ("ConfigMap", config_map));
        },
    );
    is_referenced && objects.get_metadata("", "nodes", "", node).is_some()
}

fn is_referenced_by_ingress(
    node: &Value,
    in_namespace: &str,
    secret: &str,
    objects: &dyn ObjectReader,
) -> bool {
    let (mut classes, mut has_default) = (Vec::new(), false);
    objects.for_each(INGRESS_GROUP, "ingressclasses", &mut |class| {
        if serves(node, class, "controller") {
            let default = text(
                class,
                &["metadata", "annotations", DEFAULT_INGRESS_CLASS_ANNOTATION],
            );
            has_default |= default == "true";
            classes.push(name(class).to_owned());
        }
    });
    if classes.is_empty() {
        return false;
    }
    let annotation = |ingress: &Value, key: &str| -> String {
        text(ingress, &["metadata", "annotations", key]).to_owned()
    };
    let mut is_referenced = false;
    objects.for_each_in_namespace_while(INGRESS_GROUP, "ingresses", in_namespace, &mut |ingress| {
        let tls = list(ingress, &["spec", "tls"]);
        let names_secret = tls.iter().any(|t| text(t, &["secretName"]) == secret)
            || annotation(ingress, AUTH_ANNOTATION) == secret;
        if names_secret {
            let class = match text(ingress, &["spec", "ingressClassName"]) {
                "" => annotation(ingress, INGRESS_CLASS_ANNOTATION),
                class => class.to_owned(),
            };
            is_referenced = classes.contains(&class) || (class.is_empty() && has_default);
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
        let listeners = list(gateway, &["spec", "listeners"]).iter();
        let mut references = listeners.flat_map(|l| list(l, &["tls", "certificateRefs"]));
        let names_secret = references.any(|r| {
            let ref_namespace = get(r, &["namespace"]).and_then(Value::as_str);
            text(r, &["name"]) == secret
                && ref_namespace.unwrap_or(gateway_namespace) == in_namespace
        });
        is_referenced = is_referenced
            || names_secret
                && serves_class_of_gateway(node, gateway, objects)
                && (gateway_namespace == in_namespace
                    || has_reference_grant(gateway_namespace, in_namespace, secret, objects));
    });
    is_referenced
}

fn serves_class_of_gateway(node: &Value, gateway: &Value, objects: &dyn ObjectReader) -> bool {
    let class = text(gateway, &["spec", "gatewayClassName"]);
    let class = objects.get(GATEWAY_GROUP, "gatewayclasses", "", class);
    class.is_some_and(|c| serves(node, &c, "controllerName"))
}

/// Whether a ReferenceGrant lets Gateways of a namespace name a Secret of another one.
fn has_reference_grant(from: &str, to: &str, secret: &str, objects: &dyn ObjectReader) -> bool {
    let mut is_granted = false;
    objects.for_each_in_namespace(GATEWAY_GROUP, "referencegrants", to, &mut |grant| {
        let from_gateways = list(grant, &["spec", "from"]).iter().any(|f| {
            (text(f, &["group"]), text(f, &["kind"])) == (GATEWAY_GROUP, "Gateway")
                && text(f, &["namespace"]) == from
        });
        let to_secret = list(grant, &["spec", "to"]).iter().any(|t| {
            (text(t, &["group"]), text(t, &["kind"])) == ("", "Secret")
                && ["", secret].contains(&text(t, &["name"]))
        });
        is_granted |= from_gateways && to_secret;
    });
    is_granted
}

#[cfg(test)]
mod tests {
    use kontiki_model::FakeObjectReader;
    use serde_json::json;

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
