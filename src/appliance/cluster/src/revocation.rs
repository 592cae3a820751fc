//! A view of Revocations. `definitions.txt` describes their fields.

#![allow(missing_docs, reason = "the fields are those of the definition")]

use jiff::{SignedDuration, Timestamp};
use kontiki_api::{ObjectMeta, view};
use kontiki_pki::Revocation;

#[view(of = "Revocation")]
pub struct RevocationObject {
    pub metadata: ObjectMeta,
    pub spec: RevocationSpec,
}

kontiki_reconcile::impl_view!(RevocationObject);

#[view(of = "Revocation.spec")]
pub struct RevocationSpec {
    pub user: Option<String>,
    pub fingerprint: String,
    pub expires: Option<Timestamp>,
}

impl RevocationObject {
    /// The time of creation has whole seconds, so a revocation covers that whole second.
    pub fn revocation(&self) -> Revocation {
        let Some(user) = &self.spec.user else {
            return Revocation::Certificate(self.spec.fingerprint.clone());
        };
        let created = self
            .metadata
            .creation_timestamp
            .as_ref()
            .and_then(|t| t.parse::<Timestamp>().ok());
        let end = created.and_then(|t| t.checked_add(SignedDuration::from_secs(1)).ok());
        Revocation::User(user.clone(), end.unwrap_or(Timestamp::MAX))
    }
}
