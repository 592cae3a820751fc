//! [`Client`]: typed get, list, create, update, patch and delete calls over an [`Api`].

use std::sync::Arc;

use bytes::Bytes;
use kontiki_api::catalogue::known;
use kontiki_api::{ObjectMeta, Resource, model};
use kontiki_json::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::api::{Api, CallError, ListParams, PatchKind, Request, Verb, if_exists};
use crate::decode::decode;

/// The `subresource` argument of a call that addresses the object itself.
pub const NO_SUBRESOURCE: &str = "";
/// The page size of [`Client::list`].
const LIST_PAGE_OBJECTS: usize = 500;

/// Typed calls with a field manager. Clones share the connection.
#[derive(Clone)]
pub struct Client {
    api: Arc<dyn Api>,
    manager: &'static str,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("manager", &self.manager)
            .finish_non_exhaustive()
    }
}

fn from_json<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, CallError> {
    serde_json::from_slice(bytes).map_err(|e| CallError::Malformed(e.to_string()))
}

fn to_json(body: &impl Serialize) -> Result<Bytes, CallError> {
    serde_json::to_vec(body)
        .map(Bytes::from)
        .map_err(|e| CallError::Malformed(e.to_string()))
}

/// Options of [`Client::delete`].
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DeleteOptions {
    /// The grace period in seconds. `Some(0)` deletes immediately.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grace_period_seconds: Option<i64>,
    /// Preconditions of the deletion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preconditions: Option<Preconditions>,
    /// `Foreground`, `Background` or `Orphan`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub propagation_policy: Option<&'static str>,
}

impl DeleteOptions {
    /// Deletes the object with this uid, and no later object of the same name.
    #[must_use]
    pub fn for_uid(uid: &str) -> DeleteOptions {
        DeleteOptions {
            preconditions: Some(Preconditions {
                uid: Some(uid.to_owned()),
                resource_version: None,
            }),
            ..DeleteOptions::default()
        }
    }

    /// Adds the precondition that the object still has this resourceVersion.
    #[must_use]
    pub fn with_resource_version(mut self, resource_version: &str) -> DeleteOptions {
        self.preconditions
            .get_or_insert_with(Preconditions::default)
            .resource_version = Some(resource_version.to_owned());
        self
    }
}

/// Preconditions of a deletion.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Preconditions {
    /// The uid of the object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    /// The resourceVersion of the object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource_version: Option<String>,
}

impl Client {
    /// A client whose writes have this field manager.
    pub fn new(api: Arc<dyn Api>, manager: &'static str) -> Client {
        Client { api, manager }
    }

    /// The underlying API.
    pub fn api(&self) -> &Arc<dyn Api> {
        &self.api
    }

    /// Reads an object.
    ///
    /// # Errors
    /// The API refuses the call, or cannot be reached.
    pub async fn get<T: DeserializeOwned>(
        &self,
        resource: &'static Resource,
        ns: &str,
        name: &str,
    ) -> Result<T, CallError> {
        from_json(
            &self
                .call(Verb::Get, resource, ns, name, NO_SUBRESOURCE, Bytes::new())
                .await?,
        )
    }

    /// Reads an object. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// The API refuses the call for another reason, or cannot be reached.
    pub async fn get_opt<T: DeserializeOwned>(
        &self,
        resource: &'static Resource,
        ns: &str,
        name: &str,
    ) -> Result<Option<T>, CallError> {
        if_exists(self.get(resource, ns, name).await)
    }

    /// Reads all objects, page by page. Objects that cannot be decoded are logged and left out.
    ///
    /// # Errors
    /// The API refuses the call, or cannot be reached.
    pub async fn list<T: DeserializeOwned + Send>(
        &self,
        resource: &'static Resource,
        params: ListParams,
    ) -> Result<Vec<T>, CallError> {
        let mut out = Vec::new();
        let mut push = |item: &[u8]| out.extend(decode(resource, item).ok());
        self.visit(resource, params, &mut push).await?;
        Ok(out)
    }

    /// Calls `visit` with the JSON of each object of a list. One page is in memory at a time.
    ///
    /// # Errors
    /// The API refuses the call, or cannot be reached.
    pub async fn visit(
        &self,
        resource: &'static Resource,
        mut params: ListParams,
        visit: &mut (dyn FnMut(&[u8]) + Send),
    ) -> Result<(), CallError> {
        params.limit = LIST_PAGE_OBJECTS;
        loop {
            let page = self.api.list(resource, params.clone()).await?;
            page.items.iter().for_each(|item| visit(item));
            if page.continue_token.is_empty() {
                return Ok(());
            }
            params.continue_token = page.continue_token;
        }
    }

    /// Creates an object. Returns the stored object.
    ///
    /// # Errors
    /// The API refuses the call, or cannot be reached.
    pub async fn create(
        &self,
        resource: &'static Resource,
        ns: &str,
        object: &impl Serialize,
    ) -> Result<Value, CallError> {
        let (verb, key) = (Verb::Create, (ns, ""));
        self.write(verb, resource, key, NO_SUBRESOURCE, object)
            .await
    }

    /// Creates a subresource of an object, such as the `binding` or `eviction` of a pod.
    ///
    /// # Errors
    /// The API refuses the call, or cannot be reached.
    pub async fn create_subresource(
        &self,
        resource: &'static Resource,
        (ns, name): (&str, &str),
        subresource: &'static str,
        object: &impl Serialize,
    ) -> Result<Value, CallError> {
        let (verb, key) = (Verb::Create, (ns, name));
        self.write(verb, resource, key, subresource, object).await
    }

    /// Evicts the pod with this uid, or only asks whether it could.
    ///
    /// # Errors
    /// The API refuses the call, as for a disruption budget, or cannot be reached.
    pub async fn evict(&self, pod: &ObjectMeta, is_dry_run: bool) -> Result<(), CallError> {
        let eviction = model!(policy_v1::Eviction, {
            "apiVersion": "policy/v1", "kind": "Eviction",
            "metadata": {"name": pod.name, "namespace": pod.namespace},
            "deleteOptions": {
                "preconditions": {"uid": pod.uid}, "dryRun"?: is_dry_run.then_some(["All"]),
            },
        });
        let key = (&*pod.namespace, &*pod.name);
        let evicted = self.create_subresource(known::pods(), key, "eviction", &eviction);
        evicted.await.map(drop)
    }

    /// Replaces an object or one of its subresources. A resourceVersion in the object is a
    /// precondition.
    ///
    /// # Errors
    /// The API refuses the call, or cannot be reached.
    pub async fn update(
        &self,
        resource: &'static Resource,
        (ns, name): (&str, &str),
        subresource: &'static str,
        object: &impl Serialize,
    ) -> Result<Value, CallError> {
        let (verb, key) = (Verb::Update, (ns, name));
        self.write(verb, resource, key, subresource, object).await
    }

    /// Patches an object or one of its subresources. `metadata.resourceVersion` in the patch is a
    /// precondition.
    ///
    /// # Errors
    /// The API refuses the call, or cannot be reached.
    pub async fn patch(
        &self,
        resource: &'static Resource,
        (ns, name): (&str, &str),
        subresource: &'static str,
        kind: PatchKind,
        patch: &impl Serialize,
    ) -> Result<Value, CallError> {
        let (verb, key) = (Verb::Patch(kind), (ns, name));
        self.write(verb, resource, key, subresource, patch).await
    }

    /// Applies an object on the server, and takes over the fields that other managers own.
    ///
    /// # Errors
    /// The API refuses the call, or cannot be reached.
    pub async fn force_apply(
        &self,
        resource: &'static Resource,
        (ns, name): (&str, &str),
        object: &Value,
    ) -> Result<(), CallError> {
        let request = Request {
            verb: Verb::Patch(PatchKind::Apply),
            resource,
            namespace: ns.to_owned(),
            name: name.to_owned(),
            subresource: NO_SUBRESOURCE,
            query: vec![
                ("fieldManager", self.manager.to_owned()),
                ("force", "true".to_owned()),
                ("fieldValidation", "Strict".to_owned()),
            ],
            body: to_json(object)?,
        };
        self.api.call(request).await.map(drop)
    }

    /// Deletes an object.
    ///
    /// # Errors
    /// The API refuses the call, or cannot be reached.
    pub async fn delete(
        &self,
        resource: &'static Resource,
        ns: &str,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<(), CallError> {
        self.call(
            Verb::Delete,
            resource,
            ns,
            name,
            NO_SUBRESOURCE,
            to_json(options)?,
        )
        .await
        .map(drop)
    }

    /// Sends an object or a patch, and returns the stored object.
    async fn write(
        &self,
        verb: Verb,
        resource: &'static Resource,
        (ns, name): (&str, &str),
        subresource: &'static str,
        body: &impl Serialize,
    ) -> Result<Value, CallError> {
        let call = self.call(verb, resource, ns, name, subresource, to_json(body)?);
        // Most callers read little of the response, or nothing.
        Value::from_encoded(call.await?).map_err(|e| CallError::Malformed(e.to_string()))
    }

    /// Sends a request with a body that is already encoded, and returns the undecoded response.
    ///
    /// # Errors
    /// The API refuses the request, or does not answer.
    pub async fn call(
        &self,
        verb: Verb,
        resource: &'static Resource,
        namespace: &str,
        name: &str,
        subresource: &'static str,
        body: Bytes,
    ) -> Result<Bytes, CallError> {
        let query = match verb {
            Verb::Get | Verb::Delete => Vec::new(),
            _ => vec![("fieldManager", self.manager.to_owned())],
        };
        let (namespace, name) = (namespace.to_owned(), name.to_owned());
        self.api
            .call(Request {
                verb,
                resource,
                namespace,
                name,
                subresource,
                query,
                body,
            })
            .await
    }
}
