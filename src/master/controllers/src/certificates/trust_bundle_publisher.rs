//! Publishes the CAs of the API server as the only ClusterTrustBundle of the signer
//! `kubernetes.io/kube-apiserver-serving`.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::{Feature, ObjectMeta, model, view};
use kontiki_pki::trust_bundle;
use kontiki_reconcile::{Action, Api, CallError, Reconciler, Selection, impl_view};
use sha2::{Digest, Sha256};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, queue_of};

const WORKERS: usize = 1;
const NAME: &str = "kube-apiserver-serving-clustertrustbundle-publisher";
const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";
const CLUSTER_TRUST_BUNDLE: Feature = Feature::named("ClusterTrustBundle");
/// How often the served version is read while it lacks the kind.
const VERSION_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The length of the hash of the certificates in the name of the bundle.
const HASH_DIGITS: usize = 24;

#[view(of = certificates_v1::ClusterTrustBundle)]
struct ClusterTrustBundle {
    metadata: ObjectMeta,
    spec: ClusterTrustBundleSpec,
}

#[view(of = certificates_v1::ClusterTrustBundleSpec)]
struct ClusterTrustBundleSpec {
    trust_bundle: String,
}

impl_view!(ClusterTrustBundle);

struct TrustBundlePublisher {
    api: Arc<dyn Api>,
    bundles: CachedClient<ClusterTrustBundle>,
    name: String,
    pem: String,
}

/// Starts the controller, which publishes these certificates.
pub fn start(context: &ControllerContext, ca_pem: &str) {
    let selection = Selection {
        field_selector: format!("spec.signerName={SIGNER}"),
        ..Selection::default()
    };
    let bundles = context.filtered_cached_client(known::clustertrustbundles(), selection, NAME);
    let pem = trust_bundle::merge([ca_pem]);
    if pem.is_empty() {
        return;
    }
    let queue = queue_of(&bundles, |_| Some(SIGNER.to_owned()));
    queue.add(SIGNER.to_owned());
    let hash = hex::encode(Sha256::digest(&pem));
    let controller = TrustBundlePublisher {
        api: context.api.clone(),
        bundles,
        name: format!("{}:{}", SIGNER.replace('/', ":"), &hash[..HASH_DIGITS]),
        pem,
    };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<String> for TrustBundlePublisher {
    fn name(&self) -> &'static str {
        NAME
    }

    async fn reconcile(&self, _: &String) -> Result<Action, CallError> {
        if !self.api.kubernetes_version().has(CLUSTER_TRUST_BUNDLE) {
            return Ok(Action::RequeueAfter(VERSION_CHECK_INTERVAL));
        }
        self.bundles.wait_for_sync().await;
        let spec = model!(certificates_v1::ClusterTrustBundleSpec, {
            "signerName": SIGNER, "trustBundle": self.pem,
        });
        match self.bundles.get("", &self.name) {
            Some(bundle) if bundle.spec.trust_bundle == self.pem => {}
            Some(bundle) => {
                let patch = model!(certificates_v1::ClusterTrustBundle, {"spec": spec});
                self.bundles.patch(&bundle, patch).await?;
            }
            None => {
                let bundle = model!(certificates_v1::ClusterTrustBundle, {
                    "apiVersion": "certificates.k8s.io/v1",
                    "kind": "ClusterTrustBundle",
                    "metadata": {"name": self.name},
                    "spec": spec,
                });
                self.bundles.create("", &bundle).await?;
            }
        }
        // The old bundles go last, so that the signer always has one.
        for bundle in self.bundles.list() {
            if bundle.metadata.name != self.name {
                self.bundles.delete_if_same_uid(&bundle).await?;
            }
        }
        Ok(Action::AwaitChange)
    }
}
