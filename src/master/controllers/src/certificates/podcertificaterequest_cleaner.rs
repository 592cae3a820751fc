//! Deletes PodCertificateRequests some time after their creation, whatever their state. A kubelet
//! that still waits then makes a new request.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::{ObjectMeta, view};
use kontiki_base::Clock;
use kontiki_reconcile::{Action, CallError, Reconciler, impl_view};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, queue_of_keys};

const WORKERS: usize = 1;
const NAME: &str = "podcertificaterequestcleaner";
const TTL: Duration = Duration::from_secs(15 * 60);

#[view(of = certificates_v1::PodCertificateRequest)]
struct PodCertificateRequest {
    metadata: ObjectMeta,
}

impl_view!(PodCertificateRequest);

struct PodCertificateRequestCleaner {
    requests: CachedClient<PodCertificateRequest>,
    clock: Arc<dyn Clock>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let requests = context.cached_client(known::podcertificaterequests(), NAME);
    let queue = queue_of_keys(&requests);
    let clock = context.clock.clone();
    context.run(
        &queue,
        WORKERS,
        PodCertificateRequestCleaner { requests, clock },
    );
}

#[async_trait]
impl Reconciler<ControllerKey> for PodCertificateRequestCleaner {
    fn name(&self) -> &'static str {
        NAME
    }

    async fn reconcile(&self, (namespace, name): &ControllerKey) -> Result<Action, CallError> {
        let Some(request) = self.requests.get(namespace, name) else {
            return Ok(Action::AwaitChange);
        };
        let created = request.metadata.creation_timestamp.as_deref();
        let Some(created) = created.and_then(|text| text.parse::<Timestamp>().ok()) else {
            return Ok(Action::AwaitChange);
        };
        let age = Duration::try_from(self.clock.now().duration_since(created)).unwrap_or_default();
        if age < TTL {
            return Ok(Action::RequeueAfter(TTL.saturating_sub(age)));
        }
        self.requests.delete_if_same_uid(&request).await?;
        Ok(Action::AwaitChange)
    }
}
