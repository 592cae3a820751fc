//! Converts stored custom resources to the *form* in which they are served: the requested version,
//! with the defaults and pruning of the current CustomResourceDefinition. May call conversion
//! webhooks over HTTPS.
//!
//! A stored object has the version and the schema of the time at which it was written.
//! [`Converter::convert`] applies the defaults of that version, converts the object (by webhook, if
//! the definition names one), and prunes it. All reads and writes of custom resources use it:
//! single objects, lists, pages from the history, and watch events. Each object is converted once
//! for each requested version ([`crate::storage::cache::FormId`]).
//!
//! Objects that were written under the current definition are served in its storage version without
//! conversion.

use std::borrow::Cow;
use std::sync::Arc;

use kontiki_api::object::text;
use kontiki_api::{ApiError, Reason};
use kontiki_apiextensions::CustomResourceVersion;
use kontiki_base::{CancellationToken, run_cpu_bound};
use kontiki_cost::ProcessMemory;
use kontiki_json::Value;
use kontiki_registry::{CustomResource, SharedStrategy};
use kontiki_storage::stored;

use crate::egress::webhook_client::WebhookClient;
use crate::kinds::crd_converter::CrdConverter;
use crate::kinds::kind::Kind;
use crate::storage::cache::{Cache, ConversionClaim, Entry, FormId, Reconvert};

mod services;

use services::ServiceReader;

/// The maximum size, with defaults, of the objects that are decoded together and sent in one
/// ConversionReview. A single object may be larger.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Copies beyond their share are not kept after their request. At this multiple of the share no
/// more objects are converted: a definition can give small objects large defaults.
const COPIES_SHARES_MAX: u64 = 8;

/// Converts custom resources.
pub(crate) struct Converter {
    client: WebhookClient,
    services: ServiceReader,
    memory: Arc<ProcessMemory>,
}

impl Converter {
    /// Creates a converter that locates webhooks through these caches of Services and
    /// EndpointSlices.
    pub(crate) fn new(
        client: WebhookClient,
        services: Arc<Cache>,
        endpoint_slices: Arc<Cache>,
        memory: Arc<ProcessMemory>,
    ) -> Converter {
        let services = ServiceReader {
            services,
            endpoint_slices,
        };
        Converter {
            client,
            services,
            memory,
        }
    }

    /// Returns the objects in the version of `kind`. Objects of built-in kinds are returned
    /// unchanged.
    ///
    /// # Errors
    /// 500: a webhook has failed or its response is invalid. 429: the defaulted objects exceed the
    /// memory limit.
    pub(crate) async fn convert(
        &self,
        kind: &Kind,
        mut entries: Vec<Arc<Entry>>,
    ) -> Result<Vec<Arc<Entry>>, ApiError> {
        let Some((custom, converter)) = kind.custom_resource_and_converter() else {
            return Ok(entries);
        };
        let id = converter.form_id(kind.resource.version);
        if entries.iter().all(|e| e.has_form(id)) {
            return Ok(entries);
        }
        // The first pass waits for conversions that other requests have started. The second
        // converts whatever is still missing.
        for waits_for_other_requests in [true, false] {
            let token = CancellationToken::new();
            let cancel_on_drop = token.clone().drop_guard();
            let (mut claimed, mut in_progress) = (Vec::new(), Vec::new());
            for (i, entry) in entries.iter_mut().enumerate() {
                match entry.claim_form(id, &token) {
                    ConversionClaim::Ready(ready) => *entry = ready,
                    ConversionClaim::InProgress(other) if waits_for_other_requests => {
                        in_progress.push(other);
                    }
                    ConversionClaim::InProgress(_) | ConversionClaim::Granted => claimed.push(i),
                }
            }
            let mut rest = &claimed[..];
            while !rest.is_empty() {
                let copies = &self.memory.copies;
                if copies.used() > copies.limit() * COPIES_SHARES_MAX {
                    return Err(memory_limit_error(kind));
                }
                let converted =
                    self.convert_batch(&mut entries, rest, id, (custom, converter), kind);
                rest = &rest[converted.await?..];
                if !rest.is_empty() {
                    // Lets other tasks run between batches, and lets a cancelled request stop here.
                    tokio::task::yield_now().await;
                }
            }
            drop(cancel_on_drop);
            if in_progress.is_empty() {
                break;
            }
            for other in in_progress {
                other.cancelled().await;
            }
        }
        Ok(entries)
    }

    /// [`Converter::convert`] for one object.
    pub(crate) async fn convert_one(
        &self,
        kind: &Kind,
        entry: Arc<Entry>,
    ) -> Result<Arc<Entry>, ApiError> {
        if kind.crd_converter.is_none() {
            return Ok(entry);
        }
        let mut converted = self.convert(kind, vec![entry]).await?;
        Ok(converted
            .pop()
            .expect("conversion returns one object per input"))
    }

    /// Converts one batch from the start of `rest`, which holds indexes into `entries`, and returns
    /// the length of the batch.
    async fn convert_batch(
        &self,
        entries: &mut [Arc<Entry>],
        rest: &[usize],
        id: FormId,
        (custom, converter): (&CustomResource, &CrdConverter),
        kind: &Kind,
    ) -> Result<usize, ApiError> {
        let (mut objects, details): (Vec<Value>, Vec<_>) = run_cpu_bound(|| {
            let mut bytes = 0;
            let decode = rest.iter().map_while(|i| {
                let is_full = bytes > 0 && bytes + entries[*i].len() > BATCH_BYTES_MAX;
                (!is_full).then(|| {
                    let mut object = entries[*i].read()?;
                    let reconvert = reconversion(kind, &entries[*i], &object);
                    // Applies the defaults. Large ones may be returned as encoded JSON instead,
                    // which is inserted when the object is encoded.
                    let (added, defaults) = custom.default_for_encoding(&mut object);
                    bytes += entries[*i].len() + added;
                    Ok((object, (defaults, reconvert)))
                })
            });
            decode.collect::<Result<_, ApiError>>()
        })?;
        self.change_version(converter, custom, custom.version(), &mut objects)
            .await?;
        let converted = objects.len();
        run_cpu_bound(|| {
            for ((i, object), (defaults, reconvert)) in rest.iter().zip(objects).zip(details) {
                let stored = stored::encode_with_defaults(&object, &defaults);
                let entry = entries[*i].to_form((&object, &stored), id, custom, reconvert)?;
                entries[*i].cache_form(id, &entry);
                entries[*i] = entry;
            }
            Ok(converted)
        })
    }

    /// An object of the kind as it is stored: in the storage version, with its defaults.
    ///
    /// # Errors
    /// 500: a webhook has failed, or its answer is not valid.
    pub(crate) async fn to_storage<'a>(
        &self,
        kind: &Kind,
        object: &'a Value,
    ) -> Result<Cow<'a, Value>, ApiError> {
        let Some(custom) = kind
            .custom_resource()
            .filter(|_| !kind.is_storage_version())
        else {
            return Ok(Cow::Borrowed(object));
        };
        let storage = custom.definition().storage_version();
        let mut object = self.convert_to(kind, storage, object.clone()).await?;
        storage.schema.apply_defaults(&mut object);
        Ok(Cow::Owned(object))
    }

    /// The object as it would be read after it was stored, for the answer to a dry run.
    ///
    /// # Errors
    /// A conversion webhook fails.
    pub(crate) async fn through_storage(
        &self,
        kind: &Kind,
        object: Value,
    ) -> Result<Value, ApiError> {
        let Cow::Owned(stored) = self.to_storage(kind, &object).await? else {
            return Ok(object);
        };
        self.convert_to_served_version(kind, stored).await
    }

    /// Decodes an object without waiting. If it needs a webhook and no request has converted it
    /// yet, it keeps its stored version.
    pub(crate) fn decode_without_webhook(&self, kind: &Kind, entry: &Arc<Entry>) -> Value {
        let Some((custom, converter)) = kind.custom_resource_and_converter() else {
            return entry.decode();
        };
        let id = converter.form_id(kind.resource.version);
        if let Some(entry) = entry.cached_form(id) {
            return entry.decode();
        }
        let mut object = entry.decode();
        let reconvert = reconversion(kind, entry, &object);
        custom.default_for_object_version(&mut object);
        let Some(object) = self.convert_without_webhook(kind, &object) else {
            return object;
        };
        let stored = stored::encode(&object);
        if let Ok(converted) = entry.to_form((&object, &stored), id, custom, reconvert) {
            entry.cache_form(id, &converted);
        }
        object
    }

    /// [`Converter::convert_to_served_version`] for code that cannot wait; `None` if only a webhook
    /// can convert the object.
    pub(crate) fn convert_without_webhook(&self, kind: &Kind, object: &Value) -> Option<Value> {
        let (custom, converter) = kind.custom_resource_and_converter()?;
        let has_other_version = text(object, &["apiVersion"]) != kind.resource.api_version();
        if has_other_version && converter.webhook.is_some() {
            return None;
        }
        let mut object = object.clone();
        set_version_and_prune(&mut object, &kind.resource.api_version(), custom.version());
        Some(object)
    }

    /// Converts an object of any version to the version of `kind`.
    ///
    /// # Errors
    /// 500: a webhook has failed or its response is invalid.
    pub(crate) async fn convert_to_served_version(
        &self,
        kind: &Kind,
        object: Value,
    ) -> Result<Value, ApiError> {
        let has_other_version = text(&object, &["apiVersion"]) != kind.resource.api_version();
        match kind.custom_resource().filter(|_| has_other_version) {
            Some(custom) => self.convert_to(kind, custom.version(), object).await,
            None => Ok(object),
        }
    }

    /// Converts a custom resource to a version of its kind, which need not be served.
    ///
    /// # Errors
    /// 500: a webhook has failed or its response is invalid.
    pub(crate) async fn convert_to(
        &self,
        kind: &Kind,
        version: &CustomResourceVersion,
        object: Value,
    ) -> Result<Value, ApiError> {
        let mut objects = [object];
        if let Some((custom, converter)) = kind.custom_resource_and_converter() {
            self.change_version(converter, custom, version, &mut objects)
                .await?;
        }
        let [object] = objects;
        Ok(object)
    }

    /// Converts the objects that have another version, and prunes all.
    async fn change_version(
        &self,
        converter: &CrdConverter,
        custom: &CustomResource,
        version: &CustomResourceVersion,
        objects: &mut [Value],
    ) -> Result<(), ApiError> {
        let api_version = format!("{}/{}", custom.definition().group, version.name);
        let has_other_version = |object: &Value| text(object, &["apiVersion"]) != api_version;
        if let Some(webhook) = &converter.webhook
            && objects.iter().any(has_other_version)
        {
            let to_convert: Vec<&mut Value> = objects
                .iter_mut()
                .filter(|o| has_other_version(o))
                .collect();
            let converted = webhook.convert(&self.client, &self.services, to_convert, &api_version);
            // Boxed, because every read and write would carry and copy the state of this call.
            let converted = Box::pin(converted).await;
            // Upstream's error has no reason.
            converted.map_err(|why| ApiError::new(Reason::Unknown, why))?;
        }
        run_cpu_bound(|| {
            for object in objects {
                set_version_and_prune(object, &api_version, version);
            }
        });
        Ok(())
    }
}

/// How a large object is converted again after its result has left the memory; `None` if that needs
/// a webhook.
fn reconversion(kind: &Kind, entry: &Entry, object: &Value) -> Option<Reconvert> {
    let (SharedStrategy::Custom(custom), true) = (&kind.strategy, entry.is_large()) else {
        return None;
    };
    let (custom, api_version) = (custom.clone(), kind.resource.api_version());
    if kind.crd_converter.as_ref()?.webhook.is_some()
        && text(object, &["apiVersion"]) != api_version
    {
        return None;
    }
    Some(Arc::new(move |mut object| {
        let (_, defaults) = custom.default_for_encoding(&mut object);
        set_version_and_prune(&mut object, &api_version, custom.version());
        stored::encode_with_defaults(&object, &defaults)
    }))
}

/// The last step of every conversion: sets the `apiVersion` and prunes the object.
fn set_version_and_prune(object: &mut Value, api_version: &str, version: &CustomResourceVersion) {
    object["apiVersion"] = api_version.into();
    version.schema.prune(object);
}

/// The error for a request whose converted objects exceed the memory limit.
fn memory_limit_error(kind: &Kind) -> ApiError {
    let resource = kind.resource;
    let message = format!(
        "the defaults or the version of {}.{} make its objects too large to convert all of them: request them with a limit",
        resource.plural, resource.group
    );
    // The client may retry after one second.
    ApiError::too_many_requests(message, 1)
}

#[cfg(test)]
mod tests;
