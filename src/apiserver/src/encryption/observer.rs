//! Observers that `EncryptedStore` registers on the underlying store: one decrypts changes, the other signals that keys have changed.

use std::sync::Arc;

use kontiki_raft::{Change, Observer, Revision, StatePart};
use tokio::sync::Notify;

use super::is_encrypted;
use super::keyring::Keyring;

/// Decrypts changes before it passes them to another observer.
pub(super) struct DecryptingObserver {
    pub(super) keyring: Arc<Keyring>,
    pub(super) observer: Arc<dyn Observer>,
}

impl Observer for DecryptingObserver {
    fn replace(&self, parts: Vec<StatePart<'_>>, revision: Revision) {
        let decrypted = parts.into_iter().map(|part| {
            let keyring = self.keyring.clone();
            let part: StatePart<'_> = Box::new(part.map(move |kv| keyring.plain_kv(kv)));
            part
        });
        self.observer.replace(decrypted.collect(), revision);
    }

    fn applied(&self, changes: &[Arc<Change>]) {
        if !changes.iter().any(|c| is_encrypted(c)) {
            return self.observer.applied(changes);
        }
        let decrypted = changes.iter().map(|c| self.keyring.plain_change(c));
        let decrypted: Vec<Arc<Change>> = decrypted.collect();
        self.observer.applied(&decrypted);
    }
}

/// Notifies a waiting task of every change.
pub(super) struct NotifyingObserver(pub(super) Arc<Notify>);

impl Observer for NotifyingObserver {
    fn replace(&self, _: Vec<StatePart<'_>>, _: Revision) {
        self.0.notify_one();
    }

    fn applied(&self, _: &[Arc<Change>]) {
        self.0.notify_one();
    }
}
