//! Caches the *forms* of a custom resource. A form is the stored object converted to one API
//! version, and pruned and defaulted with one revision of its CustomResourceDefinition. No I/O.
//!
//! Changing a definition does not touch its objects. The first request that needs an object in a
//! new form converts it, and later requests reuse the result.

use std::sync::Arc;

use kontiki_base::CancellationToken;
use kontiki_cost::{Mutex, Reservation};

use crate::storage::cache::Entry;

/// Identifies a form: an API version at one revision of the CustomResourceDefinition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FormId {
    /// The revision of the definition. Zero means the object as it was stored, possibly under an
    /// earlier definition.
    pub(crate) definition_revision: u64,
    /// The version, as in `v1`.
    pub(crate) version: &'static str,
}

impl FormId {
    /// The form of objects that were stored at an unknown time.
    pub(crate) const STORED_AT_UNKNOWN_REVISION: FormId = FormId {
        definition_revision: 0,
        version: "",
    };
}

/// The form of a cached custom resource, and its other forms.
#[derive(Debug)]
pub(in crate::storage::cache) struct Forms {
    id: FormId,
    conversions: Mutex<Vec<(FormId, CachedConversion)>>,
    /// The memory of this form, unless it shares its bytes with the stored object.
    copy: Option<Reservation>,
}

#[derive(Debug)]
enum CachedConversion {
    Ready(Arc<Entry>),
    /// A request is converting the object. The token is cancelled when it has finished or failed.
    InProgress(CancellationToken),
}

/// The result of [`Entry::claim_form`].
pub(crate) enum ConversionClaim {
    Ready(Arc<Entry>),
    /// Another request is converting the object.
    InProgress(CancellationToken),
    /// The caller must convert the object.
    Granted,
}

impl Forms {
    pub(in crate::storage::cache) fn new(id: FormId) -> Box<Forms> {
        Forms::of_copy(id, None)
    }

    /// The forms of an object that was converted.
    pub(in crate::storage::cache) fn of_copy(id: FormId, copy: Option<Reservation>) -> Box<Forms> {
        Box::new(Forms {
            id,
            conversions: Mutex::default(),
            copy,
        })
    }
}

impl Entry {
    /// Whether it has this form. Built-in kinds have only one.
    pub(crate) fn has_form(&self, form: FormId) -> bool {
        self.forms.as_ref().is_none_or(|forms| forms.id == form)
    }

    /// Returns the object in this form, if it has already been converted.
    pub(crate) fn cached_form(self: &Arc<Entry>, form: FormId) -> Option<Arc<Entry>> {
        if self.has_form(form) {
            return Some(self.clone());
        }
        let others = self.forms.as_ref()?.conversions.lock();
        others.iter().find_map(|(other, entry)| match entry {
            CachedConversion::Ready(entry) if *other == form => Some(entry.clone()),
            _ => None,
        })
    }

    /// Returns the object in this form, or grants the caller the exclusive right to convert it
    /// until `token` is cancelled.
    pub(crate) fn claim_form(
        self: &Arc<Entry>,
        form: FormId,
        token: &CancellationToken,
    ) -> ConversionClaim {
        let Some(forms) = self.forms.as_ref().filter(|forms| forms.id != form) else {
            return ConversionClaim::Ready(self.clone());
        };
        let mut others = forms.conversions.lock();
        let existing = others.iter().find(|(other, _)| *other == form);
        match existing.map(|(_, other)| other) {
            Some(CachedConversion::Ready(entry)) => return ConversionClaim::Ready(entry.clone()),
            Some(CachedConversion::InProgress(other)) if !other.is_cancelled() => {
                return ConversionClaim::InProgress(other.clone());
            }
            _ => {}
        }
        // Forms of earlier revisions of the definition are no longer needed.
        others.retain(|(other, _)| {
            other.definition_revision == form.definition_revision && *other != form
        });
        others.push((form, CachedConversion::InProgress(token.clone())));
        ConversionClaim::Granted
    }

    /// Keeps the object in another form for later requests, if there is enough memory for it.
    pub(crate) fn cache_form(&self, form: FormId, entry: &Arc<Entry>) {
        let is_copy = entry.forms.as_ref().is_some_and(|f| f.copy.is_some());
        if is_copy && !self.memory().process.copies.has_room() {
            return;
        }
        if let Some(forms) = &self.forms {
            let mut others = forms.conversions.lock();
            others.retain(|(other, _)| {
                other.definition_revision == form.definition_revision && *other != form
            });
            others.push((form, CachedConversion::Ready(entry.clone())));
        }
    }
}
