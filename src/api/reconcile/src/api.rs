//! [`Api`]: the trait through which components call the Kubernetes API, independent of its
//! transport, with its request and error types.

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use kontiki_api::{ApiError, KubernetesVersion, Resource};

use crate::history::{HistoryPage, HistoryQuery};

/// The format of a patch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchKind {
    /// RFC 6902.
    Json,
    /// RFC 7386.
    Merge,
    /// Strategic merge patch.
    Strategic,
    /// Server-side apply.
    Apply,
}

impl PatchKind {
    /// The media type of a patch of this kind.
    pub fn content_type(self) -> &'static str {
        match self {
            PatchKind::Json => "application/json-patch+json",
            PatchKind::Merge => "application/merge-patch+json",
            PatchKind::Strategic => "application/strategic-merge-patch+json",
            PatchKind::Apply => "application/apply-patch+yaml",
        }
    }
}

/// The operation of a [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the verbs are the API's")]
pub enum Verb {
    Get,
    Create,
    Update,
    Patch(PatchKind),
    Delete,
}

/// A call about one object.
#[derive(Clone, Debug)]
pub struct Request {
    /// The operation.
    pub verb: Verb,
    /// The resource.
    pub resource: &'static Resource,
    /// The namespace; empty for cluster-scoped resources.
    pub namespace: String,
    /// The name of the object; empty when an object is created.
    pub name: String,
    /// The subresource, or empty.
    pub subresource: &'static str,
    /// Query parameters, as in `("fieldManager", "kubelet")`; values are not yet encoded.
    pub query: Vec<(&'static str, String)>,
    /// The body as JSON (for apply patches: YAML or JSON), or empty.
    pub body: Bytes,
}

/// Selects objects of a resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListParams {
    /// The namespace; empty for all.
    pub namespace: String,
    /// Label selector in text form; empty for all.
    pub label_selector: String,
    /// Field selector in text form; empty for all.
    pub field_selector: String,
    /// The page size; 0 for all objects.
    pub limit: usize,
    /// The token of the previous page, or empty.
    pub continue_token: String,
    /// Asks for only the fields of Nodes that `PeerNodeView` has, and for no events about others.
    /// A server may ignore it.
    pub is_reduced: bool,
    /// Says that only the metadata is read, without labels, annotations and managed fields. The
    /// in-process API then reads no large object from the disk, and converts none.
    pub is_ownership_only: bool,
}

/// A page of a list. Objects are JSON.
#[derive(Clone, Debug, Default)]
pub struct ListPage {
    /// The objects, each with its resourceVersion.
    pub items: Vec<Bytes>,
    /// The revision of the list.
    pub resource_version: String,
    /// The token of the next page; empty on the last one.
    pub continue_token: String,
}

/// Selects the objects and the first revision of a watch.
#[derive(Clone, Debug, Default)]
pub struct WatchParams {
    /// The namespace; empty for all.
    pub namespace: String,
    /// Label selector in text form; empty for all.
    pub label_selector: String,
    /// Field selector in text form; empty for all.
    pub field_selector: String,
    /// Events after this revision are sent.
    pub resource_version: String,
    /// See [`ListParams::is_reduced`].
    pub is_reduced: bool,
    /// See [`ListParams::is_ownership_only`].
    pub is_ownership_only: bool,
}

/// An event of a watch. Objects are JSON with their resourceVersion.
#[derive(Clone, Debug)]
pub enum WatchEvent {
    /// The object was created, or started to match the selectors.
    Added(Bytes),
    /// The object was changed.
    Modified(Bytes),
    /// The object was deleted, or stopped to match; its last state.
    Deleted(Bytes),
    /// There were no further events up to this revision.
    Bookmark(String),
    /// The watch has ended with an error. `Expired` requires a new list.
    Error(ApiError),
}

/// The events of a watch. If the stream ends without an error, a new watch can continue from the
/// last revision.
pub type WatchStream = BoxStream<'static, WatchEvent>;

/// A failed call.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// The server refused the call. Nothing was changed.
    #[error("{0}")]
    Refused(ApiError),
    /// No response was received.
    #[error("the API cannot be reached: {reason}")]
    Unavailable {
        /// The reason.
        reason: String,
        /// Whether the call may have been executed.
        maybe_executed: bool,
    },
    /// The response could not be decoded.
    #[error("cannot decode the API response: {0}")]
    Malformed(String),
}

impl CallError {
    /// The server's error, if it refused the call.
    pub fn api_error(&self) -> Option<&ApiError> {
        match self {
            CallError::Refused(e) => Some(e),
            _ => None,
        }
    }

    /// Whether the object does not exist.
    pub fn is_not_found(&self) -> bool {
        self.api_error().is_some_and(ApiError::is_not_found)
    }

    /// Whether a precondition failed.
    pub fn is_conflict(&self) -> bool {
        self.api_error().is_some_and(ApiError::is_conflict)
    }

    /// Whether the object exists already.
    pub fn is_already_exists(&self) -> bool {
        self.api_error()
            .is_some_and(|e| e.reason() == kontiki_api::Reason::AlreadyExists)
    }

    /// Whether the client's certificate has ended with its Node.
    pub fn is_node_deleted(&self) -> bool {
        self.api_error().is_some_and(ApiError::is_node_deleted)
    }
}

/// The result of a call, or `None` if the object or resource does not exist.
///
/// # Errors
/// Any other error of the call.
pub fn if_exists<T>(result: Result<T, CallError>) -> Result<Option<T>, CallError> {
    match result {
        Err(e) if e.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

/// The resources of extension API servers (aggregated APIs), as opposed to built-in and custom
/// resources.
#[derive(Clone, Debug, Default)]
pub struct ExtensionResources {
    /// The resources in every version.
    pub resources: Vec<&'static Resource>,
    /// The group versions whose resources are not known at present, such as `example.com/v1`.
    pub undiscovered_group_versions: Vec<String>,
}

/// The Kubernetes API: in masters an in-process call of the API server, elsewhere HTTPS to a
/// master.
#[async_trait]
pub trait Api: Send + Sync + 'static {
    /// Executes a call. Returns the object or `Status` as JSON.
    async fn call(&self, request: Request) -> Result<Bytes, CallError>;

    /// Reads a page of objects.
    async fn list(
        &self,
        resource: &'static Resource,
        params: ListParams,
    ) -> Result<ListPage, CallError>;

    /// Watches the objects after a revision.
    async fn watch(
        &self,
        resource: &'static Resource,
        params: WatchParams,
    ) -> Result<WatchStream, CallError>;

    /// The version of Kubernetes that the cluster serves now. Only the in-process API of a master
    /// knows it. That one also lists and watches the kinds of later versions, which have no
    /// objects.
    fn kubernetes_version(&self) -> KubernetesVersion {
        KubernetesVersion::newest()
    }

    /// Requests a bookmark on every watch. Returns a revision that is not older than any write that
    /// was acknowledged before this call. An implementation that cannot determine the revision
    /// returns 0.
    async fn request_watch_progress(&self) -> Result<u64, CallError> {
        Ok(0)
    }

    /// The last lines of the log of a pod's container, or of its previous run. Only the in-process
    /// API of a master returns them.
    async fn tail_log(
        &self,
        _pod: (&str, &str),
        _container: &str,
        _is_previous: bool,
        _lines: usize,
    ) -> Result<String, CallError> {
        Err(CallError::Refused(ApiError::bad_request(
            "this client reads no logs",
        )))
    }

    /// The recent load of a pod, as the JSON of its kubelet. It names no other pod. It needs the
    /// right to read the log of the container, and the in-process API of a master.
    async fn pod_load(&self, _pod: (&str, &str), _container: &str) -> Result<Bytes, CallError> {
        Err(CallError::Refused(ApiError::bad_request(
            "this client connects to no kubelets",
        )))
    }

    /// Whether a pod accepts or refuses a TCP connection, on which nothing is sent. It needs the
    /// right to get `pods/proxy`, and the in-process API of a master.
    async fn accepts_connections(&self, _pod: (&str, &str), _port: u16) -> Result<bool, CallError> {
        Err(CallError::Refused(ApiError::bad_request(
            "this client connects to no pods",
        )))
    }

    /// The response of a node's kubelet to a GET of a path such as `/healthz`. It needs the right
    /// to get `nodes/proxy`, and the in-process API of a master.
    async fn get_from_kubelet(&self, _node: &str, _path: &str) -> Result<Bytes, CallError> {
        Err(CallError::Refused(ApiError::bad_request(
            "this client connects to no kubelets",
        )))
    }

    /// A page of the changes that people and tools have made, as far as the user may read them.
    async fn history(&self, _query: HistoryQuery) -> Result<HistoryPage, CallError> {
        Err(CallError::Refused(ApiError::bad_request(
            "this client reads no history",
        )))
    }

    /// The resources of extension API servers. Only the in-process API of a master returns any.
    fn extension_resources(&self) -> ExtensionResources {
        ExtensionResources::default()
    }
}
