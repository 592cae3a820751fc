//! The token cleaner: deletes the Secrets of expired bootstrap tokens.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_base::Clock;
use kontiki_pki::bootstrap::NAMESPACE;
use kontiki_reconcile::{Action, CallError, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, queue_of_names};
use crate::views::{BootstrapTokenSecret, Expiration};

const WORKERS: usize = 1;
/// Tokens with a later expiration are checked again after this time, as the clock may be adjusted.
const RECHECK_INTERVAL_MAX: Duration = Duration::from_secs(3600);

struct TokenCleaner {
    tokens: CachedClient<BootstrapTokenSecret>,
    clock: Arc<dyn Clock>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let selection = BootstrapTokenSecret::selection();
    let tokens: CachedClient<BootstrapTokenSecret> =
        context.filtered_cached_client(known::secrets(), selection, "token-cleaner");
    let queue = queue_of_names(&tokens);
    let controller = TokenCleaner {
        tokens,
        clock: context.clock.clone(),
    };
    context.run(&queue, WORKERS, controller);
}

/// The action for a token.
#[derive(Debug, PartialEq, Eq)]
enum BootstrapTokenCommand {
    Keep,
    RecheckAfter(Duration),
    Delete,
}

fn plan(expiration: Expiration, now: Timestamp) -> BootstrapTokenCommand {
    match expiration {
        Expiration::Never => BootstrapTokenCommand::Keep,
        e if e.is_past(now) => BootstrapTokenCommand::Delete,
        Expiration::At(t) => {
            let delay = Duration::try_from(t.duration_since(now)).unwrap_or_default();
            BootstrapTokenCommand::RecheckAfter(delay.min(RECHECK_INTERVAL_MAX))
        }
        Expiration::Invalid => BootstrapTokenCommand::Delete,
    }
}

#[async_trait]
impl Reconciler<String> for TokenCleaner {
    fn name(&self) -> &'static str {
        "token-cleaner"
    }

    async fn reconcile(&self, key: &String) -> Result<Action, CallError> {
        self.tokens.wait_for_sync().await;
        let Some(token) = self.tokens.get(NAMESPACE, key) else {
            return Ok(Action::AwaitChange);
        };
        match plan(token.expiration(), self.clock.now()) {
            BootstrapTokenCommand::Keep => return Ok(Action::AwaitChange),
            BootstrapTokenCommand::RecheckAfter(delay) => return Ok(Action::RequeueAfter(delay)),
            BootstrapTokenCommand::Delete => {}
        }
        self.tokens.delete_if_same_uid(&token).await?;
        Ok(Action::AwaitChange)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_tokens_are_deleted() {
        let at = |t: &str| Expiration::At(t.parse().expect("a time"));
        let now: Timestamp = "2030-01-01T00:00:00Z".parse().expect("a time");
        assert_eq!(plan(Expiration::Never, now), BootstrapTokenCommand::Keep);
        assert_eq!(
            plan(at("2030-01-01T00:00:00Z"), now),
            BootstrapTokenCommand::Delete
        );
        assert_eq!(
            plan(Expiration::Invalid, now),
            BootstrapTokenCommand::Delete
        );
        let soon = BootstrapTokenCommand::RecheckAfter(Duration::from_secs(5));
        assert_eq!(plan(at("2030-01-01T00:00:05Z"), now), soon);
        assert_eq!(
            plan(at("2031-01-01T00:00:05Z"), now),
            BootstrapTokenCommand::RecheckAfter(RECHECK_INTERVAL_MAX)
        );
    }
}
