//! The keys and certificates of `podCertificate` sources: makes PodCertificateRequests, waits for
//! the signer, and renews certificates.
//!
//! There is no task: each set-up or periodic refresh of a volume advances its sources. Keys are
//! only in memory and in the volume's tmpfs.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::{model, object};
use kontiki_base::{CancellationToken, Clock, error_chain};
use kontiki_json::Value;
use kontiki_model::certificates_v1::PodCertificateRequest;
use kontiki_pki::pod_certificate::{PodKeyType, clean_chain};
use kontiki_reconcile::events::EventRecorder;
use kontiki_reconcile::{CallError, Client, ListParams};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::VolumeError;
use crate::pod::events::pod_ref;
use crate::pod::view::Pod;
use crate::pod::view::volume::PodCertificateProjection;

/// The first delay between two reads of a request. It doubles up to [`POLL_DELAY_MAX`].
const POLL_DELAY_MIN: Duration = Duration::from_millis(50);
const POLL_DELAY_MAX: Duration = Duration::from_secs(2);
/// How long one set-up waits for a first certificate. It then fails, and is retried.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The time from a denied or failed request to the next one.
const RETRY_AFTER_REFUSAL: Duration = Duration::from_secs(10 * 60);
/// A renewal that is this late is reported.
const OVERDUE_AFTER_SECONDS: i64 = 10 * 60;

/// The paths and contents of the files of a source.
type CredentialFiles = Vec<(String, Vec<u8>)>;
/// The directory of a volume, and the index of a source in it.
type SourceKey = (PathBuf, usize);
type SourcesOfPod = HashMap<SourceKey, Arc<tokio::sync::Mutex<SourceState>>>;

#[derive(Default)]
struct SourceState {
    files: Option<CredentialFiles>,
    /// Unknown for the files of an earlier kubelet, which are renewed at once.
    validity: Option<CertificateTimes>,
    request: RequestState,
}

#[derive(Clone, Copy)]
struct CertificateTimes {
    begin_refresh_at: Timestamp,
    not_after: Timestamp,
}

#[derive(Default)]
enum RequestState {
    #[default]
    None,
    Pending {
        name: String,
        key_pem: String,
    },
    Refused {
        message: String,
        retry_at: Instant,
    },
}

/// The certificates of all pods of the node.
pub(super) struct PodCertificates {
    client: Client,
    recorder: EventRecorder,
    clock: Arc<dyn Clock>,
    node_name: String,
    /// By pod uid.
    pods: Mutex<HashMap<String, SourcesOfPod>>,
}

impl PodCertificates {
    pub(super) fn new(
        client: Client,
        recorder: EventRecorder,
        clock: Arc<dyn Clock>,
        node_name: String,
    ) -> PodCertificates {
        PodCertificates {
            client,
            recorder,
            clock,
            node_name,
            pods: Mutex::default(),
        }
    }

    /// Drops the keys of a pod.
    pub(super) fn forget_pod(&self, uid: &str) {
        self.pods.lock().remove(uid);
    }

    /// The files of the source at `index` of the volume in `dir`. Only the first certificate is
    /// waited for. If a renewal fails, the pod keeps its files and gets an Event.
    ///
    /// # Errors
    /// There is no certificate yet.
    pub(super) async fn files(
        &self,
        pod: &Pod,
        source: &PodCertificateProjection,
        (dir, index): (&Path, usize),
        terminating: &CancellationToken,
    ) -> Result<CredentialFiles, VolumeError> {
        let state = {
            let mut pods = self.pods.lock();
            let sources = pods.entry(pod.metadata.uid.clone()).or_default();
            sources.entry((dir.to_owned(), index)).or_default().clone()
        };
        let mut state = state.lock().await;
        if state.files.is_none() {
            state.files = existing_files(source, dir);
        }
        let deadline = Instant::now() + WAIT_MAX;
        let mut delay = POLL_DELAY_MIN;
        loop {
            let result = self.advance(pod, source, &mut state).await;
            if let Some(files) = &state.files {
                self.report_renewal(pod, state.validity, result);
                return Ok(files.clone());
            }
            result?;
            let pause = terminating.run_until_cancelled(tokio::time::sleep(delay));
            if Instant::now() >= deadline || pause.await.is_none() {
                return Err(VolumeError::Missing(format!(
                    "signer {:?} has not issued the pod's certificate yet; check that it runs",
                    source.signer_name
                )));
            }
            delay = (delay * 2).min(POLL_DELAY_MAX);
        }
    }

    /// Makes a request if one is due, or reads the pending one.
    async fn advance(
        &self,
        pod: &Pod,
        source: &PodCertificateProjection,
        state: &mut SourceState,
    ) -> Result<(), VolumeError> {
        let (name, key_pem) = match &state.request {
            RequestState::Pending { name, key_pem } => (name, key_pem),
            RequestState::Refused { message, retry_at } if Instant::now() < *retry_at => {
                return Err(VolumeError::Missing(message.clone()));
            }
            RequestState::None | RequestState::Refused { .. } => {
                if state
                    .validity
                    .is_none_or(|v| v.begin_refresh_at <= self.clock.now())
                {
                    state.request = self.request(pod, source).await?;
                }
                return Ok(());
            }
        };
        let Some(request) = self.read(pod, name).await.map_err(api_error)? else {
            state.request = RequestState::None;
            return Ok(());
        };
        let status = PodCertificateRequest::of(&request).status();
        // The API server allows one condition.
        let condition = status.conditions().item(0);
        match condition.type_().opt() {
            None => {}
            Some("Issued") => {
                let chain = clean_chain(status.certificate_chain().get());
                state.files = Some(credential_files(source, key_pem, &chain));
                state.validity = Some(CertificateTimes {
                    begin_refresh_at: status.begin_refresh_at().timestamp().unwrap_or_default(),
                    not_after: status.not_after().timestamp().unwrap_or_default(),
                });
                state.request = RequestState::None;
            }
            Some(outcome) => {
                let message = format!(
                    "PodCertificateRequest {}/{name} {}, reason={:?}, message={:?}",
                    pod.metadata.namespace,
                    if outcome == "Denied" {
                        "was denied"
                    } else {
                        "failed"
                    },
                    condition.reason().get(),
                    condition.message().get(),
                );
                self.recorder.warning(pod_ref(pod), outcome, &message);
                let retry_at = Instant::now() + RETRY_AFTER_REFUSAL;
                state.request = RequestState::Refused { message, retry_at };
            }
        }
        Ok(())
    }

    async fn request(
        &self,
        pod: &Pod,
        source: &PodCertificateProjection,
    ) -> Result<RequestState, VolumeError> {
        let key_type = PodKeyType::named(&source.key_type).ok_or_else(|| {
            let (name, advice) = (&source.key_type, PodKeyType::ADVICE);
            VolumeError::Invalid(format!("this node cannot generate {name} keys; {advice}"))
        })?;
        let key = key_type
            .generate()
            .map_err(|e| VolumeError::Invalid(error_chain(&e)))?;
        let (metadata, node_name) = (&pod.metadata, &self.node_name);
        let namespace = &metadata.namespace;
        let account_name = pod.spec.service_account_name.as_deref().unwrap_or_default();
        let account = self
            .client
            .get::<Value>(known::serviceaccounts(), namespace, account_name);
        let account = account
            .await
            .map_err(|e| VolumeError::Api("the service account", e))?;
        let node = self.client.get::<Value>(known::nodes(), "", node_name);
        let node = node.await.map_err(|e| VolumeError::Api("the Node", e))?;
        let request = model!(certificates_v1::PodCertificateRequest, {
            "apiVersion": "certificates.k8s.io/v1",
            "kind": "PodCertificateRequest",
            "metadata": {
                "namespace": namespace,
                "generateName": "req-",
                "ownerReferences": [
                    {"apiVersion": "v1", "kind": "Pod", "name": metadata.name, "uid": metadata.uid},
                ],
            },
            "spec": {
                "signerName": source.signer_name,
                "podName": metadata.name,
                "podUID": metadata.uid,
                "serviceAccountName": account_name,
                "serviceAccountUID": object::uid(&account),
                "nodeName": node_name,
                "nodeUID": object::uid(&node),
                "maxExpirationSeconds": source.max_expiration_seconds,
                "stubPKCS10Request": BASE64.encode(&key.stub_request),
                "unverifiedUserAnnotations": source.user_annotations,
            },
        });
        let created = self
            .client
            .create(known::podcertificaterequests(), namespace, &request);
        Ok(RequestState::Pending {
            name: object::name(&created.await.map_err(api_error)?).to_owned(),
            key_pem: key.pem,
        })
    }

    /// This is a list, because a node's GET of a deleted request is forbidden, not "not found".
    async fn read(&self, pod: &Pod, name: &str) -> Result<Option<Value>, CallError> {
        let params = ListParams {
            namespace: pod.metadata.namespace.clone(),
            field_selector: format!("spec.nodeName={},metadata.name={name}", self.node_name),
            ..ListParams::default()
        };
        Ok(self
            .client
            .list(known::podcertificaterequests(), params)
            .await?
            .pop())
    }

    fn report_renewal(
        &self,
        pod: &Pod,
        validity: Option<CertificateTimes>,
        result: Result<(), VolumeError>,
    ) {
        let warn = |reason, message: &str| self.recorder.warning(pod_ref(pod), reason, message);
        if let Err(e) = result {
            warn(
                "FailedMount",
                &format!("cannot renew a certificate: {}", error_chain(&e)),
            );
        }
        let Some(validity) = validity else { return };
        let now = self.clock.now();
        if now > validity.not_after {
            warn("CertificateExpired", "PodCertificate expired");
        } else if now.duration_since(validity.begin_refresh_at).as_secs() > OVERDUE_AFTER_SECONDS {
            warn(
                "CertificateOverdueForRefresh",
                "PodCertificate refresh overdue",
            );
        }
    }
}

fn api_error(error: CallError) -> VolumeError {
    VolumeError::Api("the PodCertificateRequest", error)
}

fn credential_files(source: &PodCertificateProjection, key: &str, chain: &str) -> CredentialFiles {
    let files = [
        (&source.credential_bundle_path, [key, chain].concat()),
        (&source.key_path, key.to_owned()),
        (&source.certificate_chain_path, chain.to_owned()),
    ];
    let wanted = files.into_iter().filter(|(path, _)| !path.is_empty());
    wanted
        .map(|(path, text)| (path.clone(), text.into_bytes()))
        .collect()
}

/// The files that an earlier kubelet has written, with which a running pod does not depend on its
/// signer. Containers cannot change them: they mount the volume read-only.
fn existing_files(source: &PodCertificateProjection, dir: &Path) -> Option<CredentialFiles> {
    let paths = credential_files(source, "", "").into_iter();
    paths
        .map(|(path, _)| {
            fs::read(dir.join(&path))
                .ok()
                .map(|content| (path, content))
        })
        .collect()
}
