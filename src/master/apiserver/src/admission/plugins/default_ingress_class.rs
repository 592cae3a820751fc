//! The `DefaultIngressClass` admission plugin: sets the default IngressClass on a new Ingress that
//! names no class, and warns of a class that does not exist.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_api::well_known::{
    DEFAULT_INGRESS_CLASS_ANNOTATION, INGRESS_CLASS_ANNOTATION, INGRESS_CLASS_NAME,
    missing_class_warning,
};
use kontiki_model::networking_v1::Ingress;

use super::default_class::default_class;
use crate::admission::{AdmissionContext, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct DefaultIngressClass;

#[async_trait]
impl AdmissionPlugin for DefaultIngressClass {
    fn name(&self) -> &'static str {
        "DefaultIngressClass"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.is_for("networking.k8s.io", "ingresses") && request.written_object().is_some()
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let is_new = request.old_object.is_none();
        let mut ingress = Ingress::of_mut(request.object_mut());
        let annotation = ingress
            .read()
            .metadata()
            .annotations()
            .entry(INGRESS_CLASS_ANNOTATION);
        let classes = ("networking.k8s.io", "ingressclasses");
        if let Some(class) = ingress
            .read()
            .spec()
            .ingress_class_name()
            .opt()
            .or(annotation.opt())
        {
            let exists = |name| cx.objects.get(classes.0, classes.1, "", name).is_some();
            // Some controllers serve the deprecated annotation without an IngressClass.
            let has_address = !ingress.read().status().load_balancer().ingress().is_empty();
            if !exists(class) && !has_address {
                cx.effects
                    .warnings
                    .push(missing_class_warning(class, exists(INGRESS_CLASS_NAME)));
            }
            return Ok(());
        }
        if !is_new {
            return Ok(());
        }
        // `None`: no class is ranked last for being built in.
        if let Some(class) = default_class(
            cx.objects,
            classes,
            &[DEFAULT_INGRESS_CLASS_ANNOTATION],
            None,
        ) {
            ingress.spec().ingress_class_name().set(&class);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue;
    use kontiki_json::{Value, json};

    use super::*;
    use crate::admission::testing;

    #[test]
    fn an_ingress_without_a_class_gets_the_default_one() {
        let class = |name: &str, default: &str| {
            let metadata =
                json!({"name": name, "annotations": {DEFAULT_INGRESS_CLASS_ANNOTATION: default}});
            let class = json!({ "metadata": metadata });
            ("networking.k8s.io", "ingressclasses", "", class)
        };
        let objects = testing::fake_reader(vec![
            class("a", "false"),
            class("c", "true"),
            class("b", "true"),
        ]);
        let ingresses = catalogue::by_name("networking.k8s.io", "v1", "ingresses").expect("served");
        let class_of = |ingress: Value| {
            let admitted = testing::admit(&DefaultIngressClass, &objects, ingresses, ingress);
            admitted.expect("admitted")["spec"]["ingressClassName"].clone()
        };
        assert_eq!(class_of(json!({"spec": {}})), "b");
        assert_eq!(class_of(json!({"spec": {"ingressClassName": "x"}})), "x");
        let annotated =
            json!({"metadata": {"annotations": {INGRESS_CLASS_ANNOTATION: "x"}}, "spec": {}});
        assert_eq!(class_of(annotated), Value::Null);
    }
}
