//! Creates the IngressClass `kontiki`, and marks it as the default class unless another class is
//! the default or the gateway is disabled.

use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::catalogue::Resource;
use kontiki_api::model;
use kontiki_api::well_known::{
    DEFAULT_INGRESS_CLASS_ANNOTATION, GATEWAY_CONTROLLER_NAME, INGRESS_CLASS_NAME,
};
use kontiki_base::Tasks;
use kontiki_json::Value;
use kontiki_reconcile::{
    Action, CallError, Client, Informer, PatchKind, Reconciler, Selection, SharedInformerFactory,
    WorkQueue, run,
};

use super::COMPONENT;
use crate::ingress::class::is_default;
use crate::plan_updater::ingress_class_resource;
use crate::views::IngressClassView;

struct ClassController {
    is_gateway_enabled: bool,
    classes: Informer<IngressClassView>,
    client: Client,
}

/// Starts the controller.
pub(super) fn start(informers: &SharedInformerFactory, is_gateway_enabled: bool, tasks: &Tasks) {
    let queue: WorkQueue<()> = WorkQueue::default();
    let classes = informers.get::<IngressClassView>(
        ingress_class_resource(),
        Selection::default(),
        tasks.token(),
    );
    let event_queue = queue.clone();
    classes.add_event_handler(move |_| event_queue.add(()));
    // An empty list of classes produces no watch event, so the first reconcile is queued here.
    queue.add(());
    let controller = ClassController {
        is_gateway_enabled,
        classes,
        client: Client::new(informers.api().clone(), COMPONENT),
    };
    // One worker is enough, because the queue has only one key.
    run(tasks, &queue, 1, Arc::new(controller));
}

/// A write to the IngressClass.
#[derive(Debug, PartialEq)]
enum ClassWrite {
    Create(Value),
    /// A merge patch.
    Patch(Value),
}

/// Decides the next write. If an administrator has set the default-class annotation to `false`, it
/// is kept. A missing annotation means that the class deferred to another default.
fn plan(classes: &[Arc<IngressClassView>], is_gateway_enabled: bool) -> Option<ClassWrite> {
    let mut others = classes
        .iter()
        .filter(|c| c.metadata.name != INGRESS_CLASS_NAME);
    let must_not_be_default = !is_gateway_enabled || others.any(|c| is_default(c));
    let Some(own_class) = classes
        .iter()
        .find(|c| c.metadata.name == INGRESS_CLASS_NAME)
    else {
        if !is_gateway_enabled {
            return None;
        }
        let is_default = (!must_not_be_default).then_some("true");
        let annotations =
            is_default.map(|v| model!(Map<str>, {DEFAULT_INGRESS_CLASS_ANNOTATION: v}));
        return Some(ClassWrite::Create(model!(networking_v1::IngressClass, {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "IngressClass",
            "metadata": {"name": INGRESS_CLASS_NAME, "annotations": annotations},
            "spec": {"controller": GATEWAY_CONTROLLER_NAME},
        })));
    };
    if own_class.spec.controller != GATEWAY_CONTROLLER_NAME {
        return None;
    }
    let current = own_class
        .metadata
        .annotations
        .get(DEFAULT_INGRESS_CLASS_ANNOTATION);
    let desired = match (current.map(String::as_str), must_not_be_default) {
        (Some("true"), true) => None,
        (None, false) => Some("true"),
        _ => return None,
    };
    Some(ClassWrite::Patch(
        model!(networking_v1::IngressClass, {"metadata": {
            "resourceVersion": own_class.metadata.resource_version,
            "annotations": {DEFAULT_INGRESS_CLASS_ANNOTATION: desired},
        }}),
    ))
}

#[async_trait]
impl Reconciler<()> for ClassController {
    fn name(&self) -> &'static str {
        "gateway-ingressclass"
    }

    async fn reconcile(&self, (): &()) -> Result<Action, CallError> {
        self.classes.wait_for_sync().await;
        let resource: &'static Resource = ingress_class_resource();
        let written = match plan(&self.classes.list(), self.is_gateway_enabled) {
            None => return Ok(Action::AwaitChange),
            Some(ClassWrite::Create(class)) => self.client.create(resource, "", &class).await?,
            Some(ClassWrite::Patch(patch)) => {
                let kind = PatchKind::Merge;
                self.client
                    .patch(resource, ("", INGRESS_CLASS_NAME), "", kind, &patch)
                    .await?
            }
        };
        self.classes.cache_write_response(&written);
        Ok(Action::AwaitChange)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn class(name: &str, controller: &str, default: Option<&str>) -> Arc<IngressClassView> {
        let annotations = default.map(|v| json!({DEFAULT_INGRESS_CLASS_ANNOTATION: v}));
        let metadata = json!({"name": name, "annotations": annotations});
        let class = json!({"metadata": metadata, "spec": {"controller": controller}});
        Arc::new(kontiki_json::from_value(class).expect("a class"))
    }

    #[test]
    fn the_class_is_the_default_unless_another_one_is() {
        let kontiki_class = |default| class(INGRESS_CLASS_NAME, GATEWAY_CONTROLLER_NAME, default);
        let other = |default| class("nginx", "k8s.io/ingress-nginx", default);
        let written = |classes: &[Arc<IngressClassView>]| match plan(classes, true) {
            None => "nothing".to_owned(),
            Some(ClassWrite::Create(o)) => {
                format!(
                    "create {}",
                    o["metadata"]["annotations"][DEFAULT_INGRESS_CLASS_ANNOTATION]
                )
            }
            Some(ClassWrite::Patch(o)) => {
                format!(
                    "patch {}",
                    o["metadata"]["annotations"][DEFAULT_INGRESS_CLASS_ANNOTATION]
                )
            }
        };
        for (classes, expected) in [
            (vec![], "create \"true\""),
            (vec![other(None)], "create \"true\""),
            (vec![other(Some("true"))], "create null"),
            (vec![kontiki_class(Some("true"))], "nothing"),
            (
                vec![kontiki_class(Some("true")), other(Some("true"))],
                "patch null",
            ),
            (vec![kontiki_class(None), other(Some("true"))], "nothing"),
            (vec![kontiki_class(None), other(None)], "patch \"true\""),
            (vec![kontiki_class(Some("false"))], "nothing"),
            (
                vec![class(INGRESS_CLASS_NAME, "example.com/other", None)],
                "nothing",
            ),
        ] {
            assert_eq!(written(&classes), expected, "{classes:?}");
        }
        assert_eq!(plan(&[], false), None);
        let when_disabled = plan(&[kontiki_class(Some("true"))], false);
        assert!(
            matches!(when_disabled, Some(ClassWrite::Patch(_))),
            "{when_disabled:?}"
        );
    }
}
