//! Decides from IngressClasses which Ingresses this gateway serves. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::views::{IngressClassView, IngressView};
use kontiki_api::well_known::{
    DEFAULT_INGRESS_CLASS_ANNOTATION, GATEWAY_CONTROLLER_NAME, INGRESS_CLASS_ANNOTATION,
};

/// On an IngressClass: the namespace whose Ingresses may supply the default certificate.
pub const DEFAULT_CERTIFICATE_ANNOTATION: &str = "kontiki.dev/default-certificate-namespace";

/// The IngressClasses that this gateway serves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServedClasses {
    names: Vec<String>,
    default: Option<String>,
    /// The value of [`DEFAULT_CERTIFICATE_ANNOTATION`], by the name of the class.
    default_certificate_namespaces: BTreeMap<String, String>,
}

impl ServedClasses {
    /// Selects the classes that this gateway serves.
    pub fn from_classes(classes: &[Arc<IngressClassView>]) -> ServedClasses {
        let served = classes
            .iter()
            .filter(|c| c.spec.controller == GATEWAY_CONTROLLER_NAME);
        let namespaces = served.clone().filter_map(|c| {
            let namespace = c.metadata.annotations.get(DEFAULT_CERTIFICATE_ANNOTATION)?;
            Some((c.metadata.name.clone(), namespace.clone()))
        });
        ServedClasses {
            default_certificate_namespaces: namespaces.collect(),
            names: served.clone().map(|c| c.metadata.name.clone()).collect(),
            default: served
                .filter(|c| is_default(c))
                .map(|c| c.metadata.name.clone())
                .min(),
        }
    }

    /// Whether the gateway serves an Ingress.
    pub fn serves(&self, ingress: &IngressView) -> bool {
        self.class_of(ingress).is_some()
    }

    /// Whether an Ingress may supply the certificate for all hostnames that have none.
    pub fn allows_default_certificate(&self, ingress: &IngressView) -> bool {
        let class = self.class_of(ingress);
        let namespace = class.and_then(|class| self.default_certificate_namespaces.get(class));
        namespace == Some(&ingress.metadata.namespace)
    }

    /// The served class of an Ingress, which is the default class if it names none.
    pub fn class_of<'a>(&'a self, ingress: &'a IngressView) -> Option<&'a String> {
        let class = named_class(ingress).or(self.default.as_ref());
        class.filter(|class| self.names.contains(class))
    }
}

/// The class in an Ingress's `ingressClassName`, or else in its deprecated annotation.
pub fn named_class(ingress: &IngressView) -> Option<&String> {
    let annotation = ingress.metadata.annotations.get(INGRESS_CLASS_ANNOTATION);
    let class = ingress.spec.ingress_class_name.as_ref().or(annotation);
    class.filter(|class| !class.is_empty())
}

/// Whether this class is the default for Ingresses without a class.
pub fn is_default(class: &IngressClassView) -> bool {
    let annotation = class
        .metadata
        .annotations
        .get(DEFAULT_INGRESS_CLASS_ANNOTATION);
    annotation.is_some_and(|v| v == "true")
}
