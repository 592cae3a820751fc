//! Sets the `Accepted` condition on the GatewayClasses whose `controllerName` is this gateway's.

use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::object::{list, text};
use kontiki_api::well_known::GATEWAY_CONTROLLER_NAME;
use kontiki_base::{Clock, Tasks};
use kontiki_json::{Value, json};
use kontiki_reconcile::{
    Action, CallError, Client, Informer, InformerEvent, Reconciler, Selection,
    SharedInformerFactory, WorkQueue, if_exists, run,
};

use super::{COMPONENT, patch_status};
use crate::gateway_api::condition::Condition;
use crate::gateway_api::gateway_classes;
use crate::views::gateway_api::GatewayClassView;

struct ClassController {
    classes: Informer<GatewayClassView>,
    client: Client,
    clock: Arc<dyn Clock>,
}

/// Starts the controller.
pub(super) fn start(informers: &SharedInformerFactory, clock: &Arc<dyn Clock>, tasks: &Tasks) {
    let queue: WorkQueue<String> = WorkQueue::default();
    let classes =
        informers.get::<GatewayClassView>(gateway_classes(), Selection::default(), tasks.token());
    let event_queue = queue.clone();
    classes.add_event_handler(move |e| {
        if !matches!(e, InformerEvent::Deleted(_)) {
            event_queue.add(e.object().metadata.name.clone());
        }
    });
    let controller = ClassController {
        classes,
        // `COMPONENT` is the field manager.
        client: Client::new(informers.api().clone(), COMPONENT),
        clock: clock.clone(),
    };
    // One worker.
    run(tasks, &queue, 1, Arc::new(controller));
}

#[async_trait]
impl Reconciler<String> for ClassController {
    fn name(&self) -> &'static str {
        "gateway-gatewayclass"
    }

    async fn reconcile(&self, name: &String) -> Result<Action, CallError> {
        let class = self.classes.get("", name);
        let Some(class) = class.filter(|c| c.spec.controller_name == GATEWAY_CONTROLLER_NAME)
        else {
            return Ok(Action::AwaitChange);
        };
        let meta = &class.metadata;
        let current = list(&class.status, &["conditions"]);
        // The type and the reason. `to_json` keeps the `lastTransitionTime` of `current` if the
        // status is unchanged.
        let accepted = Condition::new_true("Accepted", "Accepted");
        let accepted = accepted.to_json(current, meta.generation, self.clock.now());
        if current.contains(&accepted) {
            return Ok(Action::AwaitChange);
        }
        // Other controllers may own conditions of other types.
        let others = current.iter().filter(|c| text(c, &["type"]) != "Accepted");
        let conditions: Vec<Value> = others.cloned().chain([accepted]).collect();
        let status = json!({"conditions": conditions});
        if_exists(patch_status(&self.client, gateway_classes(), meta, status).await)?;
        Ok(Action::AwaitChange)
    }
}
