//! Sends one DNS question to upstream resolvers, with staggered attempts, until one answers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hickory_proto::op::{Message, OpCode};

use super::{ForwardError, Forwarder};
use crate::cache::Question;
use crate::upstream::{UpstreamError, UpstreamHealth, UpstreamResolver};

/// How long to wait for a resolver before the next one is tried as well. The first answer of any is
/// used.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(800);
/// The total time to wait for one resolver.
const ATTEMPT_DEADLINE: Duration = Duration::from_secs(2);
/// The minimum number of attempts, because packets can be lost. If there are fewer resolvers, they
/// are tried repeatedly.
const ATTEMPTS_MIN: usize = 5;

impl Forwarder {
    /// Tries one resolver after the other until one answers. If all refuse, the refusal is the
    /// answer.
    pub(super) async fn query_upstreams(
        &self,
        upstreams: &[Arc<UpstreamResolver>],
        question: &Question,
    ) -> Result<Message, ForwardError> {
        let order = order_by_health(upstreams);
        match order.first().map(|u| u.health()) {
            None => return Err(ForwardError::NoUpstreams),
            Some(UpstreamHealth::Up) => {}
            Some(_) => self.metrics.count_no_healthy_upstream(),
        }
        let attempts = order.len().max(ATTEMPTS_MIN);
        let mut candidates = order.iter().cycle().take(attempts);
        let (mut running, mut refusals) = (FuturesUnordered::new(), 0);
        loop {
            let next = candidates.next();
            running.extend(next.map(|u| self.attempt(u, question)));
            let result = tokio::select! {
                result = running.next() => result,
                () = tokio::time::sleep(ATTEMPT_INTERVAL), if next.is_some() => continue,
            };
            match result {
                Some(Ok(answer)) => return Ok(answer),
                Some(Err(UpstreamError::Refused(code))) => {
                    refusals += 1;
                    if refusals >= order.len() {
                        return Ok(Message::error_msg(0, OpCode::Query, code));
                    }
                }
                // The next resolver is tried at once.
                Some(Err(_)) => {}
                None => return Err(ForwardError::NoAnswer),
            }
        }
    }

    async fn attempt(
        &self,
        upstream: &Arc<UpstreamResolver>,
        question: &Question,
    ) -> Result<Message, UpstreamError> {
        let started = Instant::now();
        let mut query = Box::pin(upstream.query(question));
        let result = match tokio::time::timeout(ATTEMPT_INTERVAL, &mut query).await {
            Ok(result) => result,
            Err(_) => {
                self.start_health_checks(upstream);
                let rest = ATTEMPT_DEADLINE - ATTEMPT_INTERVAL;
                let late_result = tokio::time::timeout(rest, query).await;
                late_result.unwrap_or(Err(UpstreamError::Timeout))
            }
        };
        let code = match &result {
            Ok(m) => m.metadata.response_code,
            Err(UpstreamError::Refused(code)) => *code,
            Err(e) => {
                tracing::debug!(upstream = %upstream.address, name = %question.name, error = %e, "a resolver failed");
                if matches!(e, UpstreamError::Io(_)) {
                    self.start_health_checks(upstream);
                }
                return result;
            }
        };
        upstream.mark_responsive();
        self.metrics
            .record_upstream_response(upstream.address, code, started.elapsed());
        result
    }
}

/// The healthy resolvers first, otherwise in the configured order. Resolvers that forward to this
/// server are left out.
fn order_by_health(upstreams: &[Arc<UpstreamResolver>]) -> Vec<Arc<UpstreamResolver>> {
    let mut by_health: Vec<(UpstreamHealth, &Arc<UpstreamResolver>)> =
        upstreams.iter().map(|u| (u.health(), u)).collect();
    by_health.retain(|(health, _)| *health != UpstreamHealth::Looping);
    by_health.sort_by_key(|(health, _)| *health);
    by_health.into_iter().map(|(_, u)| u.clone()).collect()
}
