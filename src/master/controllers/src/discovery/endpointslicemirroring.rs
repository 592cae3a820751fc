//! The EndpointSlice mirroring controller: copies Endpoints that users maintain, for Services
//! without a selector, to EndpointSlices.

mod plan;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_model::metadata_mut;
use kontiki_reconcile::{Action, CallError, EventRecorder, Informer, ObjectRef, Reconciler};

use crate::context::{ControllerContext, ControllerKey, key_of, queue_of_keys};
use crate::discovery::managed_endpointslices::ManagedEndpointSlices;
use crate::views::{Endpoints, Service};
use crate::writes::is_namespace_terminating;

use plan::{MANAGED_BY_LABEL_VALUE, MirrorResult, MirroringCommand};

const WORKERS: usize = 5;
const FIELD_MANAGER: &str = "endpointslicemirroring-controller";

struct EndpointSliceMirroringController {
    services: Informer<Service>,
    endpoints: Informer<Endpoints>,
    slices: ManagedEndpointSlices,
    recorder: EventRecorder,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let services = context.informer::<Service>(known::services());
    let endpoints = context.informer::<Endpoints>(known::endpoints());
    let slices = ManagedEndpointSlices::managed_by(context, MANAGED_BY_LABEL_VALUE, FIELD_MANAGER);
    let queue = queue_of_keys(&services);
    let q = queue.clone();
    endpoints.add_event_handler(move |e| q.add(key_of(&e.object().metadata)));
    let q = queue.clone();
    slices.add_slice_change_handler(move |key| q.add(key));
    let controller = EndpointSliceMirroringController {
        services,
        endpoints,
        slices,
        recorder: context.recorder("endpoint-slice-mirroring-controller"),
    };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<ControllerKey> for EndpointSliceMirroringController {
    fn name(&self) -> &'static str {
        "endpointslicemirroring"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(
            self.services.wait_for_sync(),
            self.endpoints.wait_for_sync(),
            self.slices.wait_for_sync()
        );
        let slices = self.slices.for_service(key);
        let service = self.services.get(&key.0, &key.1);
        let endpoints = self.endpoints.get(&key.0, &key.1).filter(|e| {
            plan::is_mirrored(e) && service.is_some_and(|s| s.spec.selector.is_empty())
        });
        let Some(endpoints) = endpoints else {
            for slice in slices {
                self.slices.delete_if_same_uid(&slice).await?;
            }
            return Ok(Action::AwaitChange);
        };
        if let Err(reason) = plan::BUDGET.check_object(plan::size(&endpoints)) {
            let object = ObjectRef::new(known::endpoints(), &endpoints.metadata);
            let text = format!("its EndpointSlices are not updated: {reason}");
            self.recorder.warning(object, "TooLarge", text);
            return Ok(Action::AwaitChange);
        }
        let mirrored = plan::mirror_subsets(&endpoints.subsets);
        self.record_skipped_addresses(&endpoints, &mirrored);
        for command in plan::plan(&endpoints, mirrored.slices, &slices) {
            match self.execute(&endpoints, command).await {
                Ok(()) => {}
                Err(e) if is_namespace_terminating(&e) => return Ok(Action::AwaitChange),
                Err(e) => return Err(e),
            }
        }
        Ok(Action::AwaitChange)
    }
}

impl EndpointSliceMirroringController {
    fn record_skipped_addresses(&self, endpoints: &Endpoints, mirrored: &MirrorResult) {
        let object_ref = || ObjectRef::new(known::endpoints(), &endpoints.metadata);
        if mirrored.invalid_addresses > 0 {
            let text = format!(
                "Skipped {} invalid IP addresses when mirroring to EndpointSlices",
                mirrored.invalid_addresses
            );
            self.recorder
                .warning(object_ref(), "InvalidIPAddress", text);
        }
        if mirrored.skipped_addresses > 0 {
            let text = format!(
                "A max of {} addresses can be mirrored to EndpointSlices per Endpoints subset. {} addresses were skipped",
                plan::SUBSET_ADDRESSES_MAX,
                mirrored.skipped_addresses
            );
            self.recorder
                .warning(object_ref(), "TooManyAddressesToMirror", text);
        }
    }

    async fn execute(
        &self,
        endpoints: &Endpoints,
        command: MirroringCommand,
    ) -> Result<(), CallError> {
        match command {
            MirroringCommand::Delete(slice) => self.slices.delete_if_same_uid(&slice).await,
            MirroringCommand::Create(new) => {
                let mut slice = plan::slice_object(endpoints, &new);
                metadata_mut(&mut slice)
                    .generate_name()
                    .set(&format!("{}-", endpoints.metadata.name));
                let namespace = &endpoints.metadata.namespace;
                self.slices.create(namespace, &slice).await.map(drop)
            }
            MirroringCommand::Update(old, new) => {
                let mut slice = plan::slice_object(endpoints, &new);
                let mut metadata = metadata_mut(&mut slice);
                metadata.name().set(&old.metadata.name);
                metadata.uid().set(&old.metadata.uid);
                metadata
                    .resource_version()
                    .set(&old.metadata.resource_version);
                self.slices.update(&old, &slice).await
            }
        }
    }
}
