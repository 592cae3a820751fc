//! An in-memory cache of recently verified service account tokens, like upstream's token cache. The
//! revisions of the objects that a token depends on are checked on each request, so deleting its
//! ServiceAccount, Pod or Secret takes effect at once.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::object;
use kontiki_api::user::UserInfo;
use kontiki_json::Value;

use crate::ConsistentReader;
use crate::expiring_cache::{CacheKey, ExpiringCache};

/// How long a verified token is not verified again (upstream's success TTL).
const TTL: Duration = Duration::from_secs(10);
/// The maximum number of cached tokens.
const TOKENS_MAX: usize = 16_384;

/// An object that a token depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Dependency {
    /// The resource, in the core group.
    pub(super) plural: &'static str,
    pub(super) namespace: String,
    pub(super) name: String,
}

/// The revisions of the objects that a token depends on. They are read before the objects, so that
/// no change is missed.
pub(super) struct DependencyRevisions(Vec<(Dependency, Option<u64>)>);

impl DependencyRevisions {
    pub(super) fn read(
        dependencies: Vec<Dependency>,
        objects: &dyn ConsistentReader,
    ) -> DependencyRevisions {
        let with_revision = |d: Dependency| {
            let revision = revision(&d, objects);
            (d, revision)
        };
        DependencyRevisions(dependencies.into_iter().map(with_revision).collect())
    }

    fn are_current(&self, objects: &dyn ConsistentReader) -> bool {
        let mut all = self.0.iter();
        all.all(|(d, known)| revision(d, objects) == *known)
    }
}

fn revision(d: &Dependency, objects: &dyn ConsistentReader) -> Option<u64> {
    objects.revision_of("", d.plural, &d.namespace, &d.name)
}

struct VerifiedToken {
    user: UserInfo,
    revisions: DependencyRevisions,
}

/// The users of recently verified tokens, by the hash of the token.
pub(super) struct VerifiedTokens(ExpiringCache<CacheKey, Arc<VerifiedToken>>);

impl VerifiedTokens {
    pub(super) fn new() -> VerifiedTokens {
        VerifiedTokens(ExpiringCache::new(TOKENS_MAX))
    }

    /// Returns the user of the token, if it was verified recently and none of the objects that it
    /// depends on has changed.
    pub(super) fn get(
        &self,
        key: &CacheKey,
        objects: &dyn ConsistentReader,
        now: Timestamp,
    ) -> Option<UserInfo> {
        let token = self.0.get(key, now)?;
        let is_valid = token.revisions.are_current(objects);
        is_valid.then(|| token.user.clone())
    }

    /// Adds a token that was valid at these revisions.
    pub(super) fn insert(
        &self,
        key: CacheKey,
        user: &UserInfo,
        revisions: DependencyRevisions,
        claims: &Value,
        now: Timestamp,
    ) {
        let expiration = object::int(claims, &["exp"]);
        let expiration = expiration.and_then(|t| Timestamp::from_second(t).ok());
        let until = (now + TTL).min(expiration.unwrap_or(Timestamp::MAX));
        let user = user.clone();
        let token = Arc::new(VerifiedToken { user, revisions });
        self.0.insert(key, token, now, until);
    }

    /// Removes all tokens; called when the keys change.
    pub(super) fn clear(&self) {
        self.0.clear();
    }
}
