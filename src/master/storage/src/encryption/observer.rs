//! The observer that `EncryptedStore` registers on the underlying store to decrypt changes.

use std::sync::Arc;

use kontiki_raft::{Observer, Revision, StatePart, StoreChange};

use super::has_encrypted_value;
use super::keyring::Keyring;

/// Decrypts changes before it passes them to another observer. A whole state arrives as
/// `StatePart`s, which are iterators over key-value pairs.
pub(super) struct DecryptingObserver {
    pub(super) keyring: Arc<Keyring>,
    pub(super) observer: Arc<dyn Observer>,
}

impl Observer for DecryptingObserver {
    fn replace_state(&self, parts: Vec<StatePart<'_>>, revision: Revision) {
        let decrypted = parts.into_iter().map(|part| {
            let keyring = self.keyring.clone();
            let part: StatePart<'_> = Box::new(part.map(move |kv| keyring.decrypt_kv(kv)));
            part
        });
        self.observer.replace_state(decrypted.collect(), revision);
    }

    fn apply_changes(&self, changes: &[Arc<StoreChange>]) {
        if !changes.iter().any(|c| has_encrypted_value(c)) {
            return self.observer.apply_changes(changes);
        }
        let decrypted = changes.iter().map(|c| self.keyring.decrypt_change(c));
        let decrypted: Vec<Arc<StoreChange>> = decrypted.collect();
        self.observer.apply_changes(&decrypted);
    }
}
