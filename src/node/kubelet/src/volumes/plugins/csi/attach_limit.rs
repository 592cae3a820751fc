//! Keeps the number of volumes that a driver can attach to this node up to date in the CSINode, for
//! drivers with `nodeAllocatableUpdatePeriodSeconds` (KEP-4876).

use std::sync::{Arc, Once};
use std::time::Duration;

use async_trait::async_trait;
use kontiki_base::{Tasks, error_chain};
use kontiki_reconcile::{Action, CallError, Informer, Reconciler, Selection, View, run};

use super::driver_object::{CsiDriver, csi_drivers};
use super::{CsiPlugin, v1};

/// The number of concurrent updates. Each can block for as long as its driver hangs.
const WORKERS: usize = 2;

/// Updates the limit of each registered driver with the period of its CSIDriver.
struct AttachLimitUpdater {
    plugin: Arc<CsiPlugin>,
    objects: Informer<CsiDriver>,
    /// Only nodes with a driver watch CSIDrivers.
    informer_start: Once,
    tasks: Tasks,
}

pub(super) fn start(plugin: &Arc<CsiPlugin>, tasks: &Tasks) {
    let (objects, queue) = (
        Informer::<CsiDriver>::default(),
        plugin.attach_limit_queue.clone(),
    );
    objects.add_event_handler(move |event| {
        if event.changes(|driver| driver.spec.node_allocatable_update_period_seconds) {
            queue.add(event.object().metadata().name.clone());
        }
    });
    let updater = AttachLimitUpdater {
        plugin: plugin.clone(),
        objects,
        informer_start: Once::new(),
        tasks: tasks.clone(),
    };
    run(
        tasks,
        &plugin.attach_limit_queue,
        WORKERS,
        Arc::new(updater),
    );
}

#[async_trait]
impl Reconciler<String> for AttachLimitUpdater {
    fn name(&self) -> &'static str {
        "csi-attach-limit"
    }

    async fn reconcile(&self, driver: &String) -> Result<Action, CallError> {
        if self.plugin.drivers.get(driver).is_err() {
            return Ok(Action::AwaitChange);
        }
        self.informer_start.call_once(|| {
            let api = self.plugin.client.api();
            self.objects
                .run(&self.tasks, api, csi_drivers(), Selection::default());
        });
        let object = self.objects.get("", driver);
        let Some(seconds) = object.and_then(|d| d.spec.node_allocatable_update_period_seconds)
        else {
            return Ok(Action::AwaitChange);
        };
        self.plugin.update_attach_limit(driver).await;
        Ok(Action::RequeueAfter(Duration::from_secs(
            seconds.min(u32::MAX.into()),
        )))
    }
}

impl CsiPlugin {
    /// Asks a driver for its limit, and publishes it. After a failure the old limit stays.
    pub(super) async fn update_attach_limit(&self, name: &str) {
        let update = async {
            let driver = self.drivers.get(name).map_err(|e| error_chain(&e))?;
            let info = driver.node_get_info(v1::NodeGetInfoRequest {}).await;
            let info = info.map_err(|e| error_chain(&e))?;
            let published = self.set_attach_limit(name, &info).await;
            published.map_err(|e| error_chain(&e))
        };
        if let Err(error) = update.await {
            tracing::warn!(
                driver = name,
                error,
                "cannot update the number of attachable volumes"
            );
        }
    }
}
