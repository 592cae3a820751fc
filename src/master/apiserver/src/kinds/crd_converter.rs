//! [`CrdConverter`]: the parts of a CustomResourceDefinition that determine the *form* of its
//! served objects, that is, their schemas (for defaulting and pruning) and their conversion. No
//! I/O.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use kontiki_api::ApiError;
use kontiki_apiextensions::Conversion;
use kontiki_raft::{Precondition, Revision};
use kontiki_storage::keys;

use crate::storage::cache::FormId;

// The `ConversionReview` that is exchanged with a conversion webhook.
mod review;
mod webhook;

use webhook::ConversionWebhook;

/// The schemas and conversion settings of a definition, shared by the kinds of all its versions.
pub(crate) struct CrdConverter {
    /// The revision of the definition that introduced this form; it identifies the form.
    introduced_revision: u64,
    definition_key: Bytes,
    /// The latest revision of the definition; zero once the definition has changed the form or was
    /// deleted.
    definition_revision: AtomicU64,
    /// The webhook that converts objects, if there is one.
    pub(crate) webhook: Option<ConversionWebhook>,
}

impl CrdConverter {
    pub(crate) fn new(definition: &str, conversion: &Conversion, revision: u64) -> CrdConverter {
        let definitions =
            keys::resource_prefix("apiextensions.k8s.io", "customresourcedefinitions");
        CrdConverter {
            introduced_revision: revision,
            // The storage key of the definition, which has no namespace.
            definition_key: keys::object(&definitions, "", definition),
            definition_revision: AtomicU64::new(revision),
            webhook: match conversion {
                Conversion::None => None,
                Conversion::Webhook(config) => Some(ConversionWebhook::new(config)),
            },
        }
    }

    /// The form of a version.
    pub(crate) fn form_id(&self, version: &'static str) -> FormId {
        FormId {
            definition_revision: self.introduced_revision,
            version,
        }
    }

    /// Records a change of the definition. Zero means that this form is obsolete.
    pub(crate) fn set_definition_revision(&self, revision: u64) {
        self.definition_revision.store(revision, Ordering::Release);
    }

    /// Returns the precondition that the definition is unchanged. Every write has it, so that
    /// objects written after a change of the definition are known to have the new form.
    ///
    /// # Errors
    /// The definition has changed since the request began. The client is told to retry after one
    /// second.
    pub(crate) fn crd_unchanged_precondition(&self) -> Result<Precondition, ApiError> {
        match self.definition_revision.load(Ordering::Acquire) {
            0 => Err(ApiError::too_many_requests(
                "the definition of the resource has just changed, please try again",
                1,
            )),
            revision => Ok(Precondition::ModRevision {
                key: self.definition_key.clone(),
                revision: Revision(revision),
            }),
        }
    }
}
