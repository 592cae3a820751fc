//! Decides from IngressClasses which Ingresses this gateway serves. No I/O.

use std::sync::Arc;

use crate::views::{IngressClassView, IngressView};
use kontiki_api::well_known::{
    DEFAULT_INGRESS_CLASS_ANNOTATION, GATEWAY_CONTROLLER_NAME, INGRESS_CLASS_ANNOTATION,
};

/// The name of the IngressClass that clusters have from the start.
pub const CLASS_NAME: &str = "kontiki";

/// The IngressClasses that this gateway serves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServedClasses {
    names: Vec<String>,
    default: Option<String>,
}

impl ServedClasses {
    /// Selects the classes that this gateway serves.
    pub fn from_classes(classes: &[Arc<IngressClassView>]) -> ServedClasses {
        let served = classes
            .iter()
            .filter(|c| c.spec.controller == GATEWAY_CONTROLLER_NAME);
        ServedClasses {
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

    /// The served class of an Ingress, according to its `ingressClassName`, else its deprecated
    /// class annotation, else the default class.
    pub fn class_of<'a>(&'a self, ingress: &'a IngressView) -> Option<&'a String> {
        let annotation = ingress.metadata.annotations.get(INGRESS_CLASS_ANNOTATION);
        let class = ingress.spec.ingress_class_name.as_ref().or(annotation);
        let class = class.filter(|c| !c.is_empty()).or(self.default.as_ref());
        class.filter(|class| self.names.contains(class))
    }
}

/// Whether this class is the default for Ingresses without a class.
pub fn is_default(class: &IngressClassView) -> bool {
    let annotation = class
        .metadata
        .annotations
        .get(DEFAULT_INGRESS_CLASS_ANNOTATION);
    annotation.is_some_and(|v| v == "true")
}
