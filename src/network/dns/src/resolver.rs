//! Answers DNS requests from the cluster's zone, from static hosts, or by forwarding to upstream
//! resolvers.

use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RData, Record};
use tokio::sync::watch;

use crate::cache::{CachedAnswer, Question};
use crate::cluster_cache::ClusterCache;
use crate::forward::{ForwardError, Forwarder};
use crate::message::{self, DnsRequest};
use crate::records::{DnsZone, LookupResult, RecordQuery, ZoneAnswer};
use crate::upstream;

/// How long a request waits for the caches to sync. Clients retry after five seconds.
const READY_TIMEOUT: Duration = Duration::from_secs(4);

/// The conditions that must hold before requests are answered.
#[derive(Clone)]
pub(crate) struct ResolverReadiness {
    /// The caches to answer names of the cluster from, once there are any.
    pub(crate) cluster: watch::Receiver<Option<Arc<ClusterCache>>>,
    /// Whether the resolvers of other names are configured.
    pub(crate) is_configured: watch::Receiver<bool>,
}

/// Answers requests.
pub(crate) struct DnsResolver {
    zone: DnsZone,
    zone_metric_label: Arc<str>,
    forwarder: Arc<Forwarder>,
    readiness: ResolverReadiness,
}

impl DnsResolver {
    pub(crate) fn new(
        zone: DnsZone,
        forwarder: Arc<Forwarder>,
        readiness: ResolverReadiness,
    ) -> DnsResolver {
        DnsResolver {
            zone_metric_label: zone.domain.to_ascii().into(),
            zone,
            forwarder,
            readiness,
        }
    }

    /// The zone of a name, as a label for metrics.
    pub(crate) fn zone_metric_label(&self, name: &Name) -> Arc<str> {
        if self.zone.is_authoritative_for(name) {
            self.zone_metric_label.clone()
        } else {
            self.forwarder
                .routes()
                .route_for(name)
                .metrics_label
                .clone()
        }
    }

    /// Looks a name up in the cluster's zone; `None` while the caches or the other resolvers that
    /// it needs are not ready.
    fn look_up(&self, request: &DnsRequest, limit_bytes: u16) -> Option<LookupResult> {
        if !self.zone.is_authoritative_for(request.query().name())
            && !*self.readiness.is_configured.borrow()
        {
            return None;
        }
        let cluster = self.readiness.cluster.borrow().clone();
        match cluster {
            Some(cluster) => Some(
                self.zone
                    .answer(&cluster, &record_query(request, limit_bytes)),
            ),
            None if self.zone.is_authoritative_for(request.query().name()) => None,
            None => Some(LookupResult::NotInZone),
        }
    }

    async fn wait_until_ready_for(&self, name: &Name) {
        let readiness = &self.readiness;
        if self.zone.is_authoritative_for(name) {
            _ = readiness.cluster.clone().wait_for(Option::is_some).await;
        } else {
            _ = readiness.is_configured.clone().wait_for(|is| *is).await;
        }
    }

    /// The answer, if it is available without waiting.
    pub(crate) fn answer_without_waiting(
        &self,
        request: &DnsRequest,
        limit_bytes: u16,
    ) -> Option<Message> {
        let name = request.query().name();
        // If this server's own health check of an upstream resolver arrives here, that resolver
        // forwards back to this server: a loop.
        if upstream::is_health_check_name(name) && self.forwarder.routes().detect_loop(name) {
            return Some(message::empty_response(
                &request.message,
                ResponseCode::Refused,
            ));
        }
        match self.look_up(request, limit_bytes)? {
            LookupResult::Authoritative(answer) if answer.unresolved_alias_target.is_none() => {
                Some(message::authoritative_answer(request, answer))
            }
            LookupResult::Authoritative(_) => None,
            LookupResult::NotInZone => {
                let static_hit = self.static_answer(request, name);
                let cached = || self.forwarder.cached_answer(&question(request, name));
                Some(message::forwarded_answer(
                    request,
                    &static_hit.or_else(cached)?,
                ))
            }
        }
    }

    /// The answer, waiting for the caches and other resolvers if necessary.
    pub(crate) async fn answer(&self, request: &DnsRequest, limit_bytes: u16) -> Message {
        let name = request.query().name();
        _ = tokio::time::timeout(READY_TIMEOUT, self.wait_until_ready_for(name)).await;
        let Some(found) = self.look_up(request, limit_bytes) else {
            return message::empty_response(&request.message, ResponseCode::ServFail);
        };
        match found {
            LookupResult::Authoritative(mut answer) => {
                match answer.unresolved_alias_target.take() {
                    Some(target) => self.follow_alias(request, answer, &target).await,
                    None => message::authoritative_answer(request, answer),
                }
            }
            LookupResult::NotInZone => match self.forward(request, name).await {
                Ok(answer) => message::forwarded_answer(request, &answer),
                Err(_) => message::empty_response(&request.message, ResponseCode::ServFail),
            },
        }
    }

    /// Completes the answer with the records of an alias's target outside of the cluster.
    async fn follow_alias(
        &self,
        request: &DnsRequest,
        mut answer: ZoneAnswer,
        target: &Name,
    ) -> Message {
        match self.forward(request, target).await {
            Ok(cached) => {
                let upstream = message::forwarded_answer(request, &cached);
                answer.code = upstream.metadata.response_code;
                answer.answers.extend(upstream.answers);
                answer.authorities = upstream.authorities;
            }
            // The answer still has the alias, which some clients can follow themselves.
            Err(_) => answer.code = ResponseCode::ServFail,
        }
        message::authoritative_answer(request, answer)
    }

    async fn forward(
        &self,
        request: &DnsRequest,
        name: &Name,
    ) -> Result<CachedAnswer, ForwardError> {
        if let Some(static_hit) = self.static_answer(request, name) {
            return Ok(static_hit);
        }
        let result = self.forwarder.resolve(&question(request, name)).await;
        result.inspect_err(|e| tracing::debug!(%name, error = %e, "a name could not be looked up"))
    }

    /// The answer for a name in the static hosts.
    fn static_answer(&self, request: &DnsRequest, name: &Name) -> Option<CachedAnswer> {
        let data = self
            .forwarder
            .routes()
            .static_hosts
            .find(name, request.query().query_type())?;
        let record = |d: RData| Record::from_rdata(name.clone(), self.zone.ttl_seconds, d);
        let mut m = message::empty_response(&request.message, ResponseCode::NoError);
        m.answers = data.into_iter().map(record).collect();
        Some(CachedAnswer::fresh(m.into()))
    }
}

fn record_query(request: &DnsRequest, limit_bytes: u16) -> RecordQuery<'_> {
    RecordQuery {
        name: request.query().name(),
        record_type: request.query().query_type(),
        round_robin_offset: request.rotation_offset(),
        records_max: message::records_max(limit_bytes),
    }
}

fn question(request: &DnsRequest, name: &Name) -> Question {
    Question {
        name: name.to_lowercase(),
        record_type: request.query().query_type(),
        dnssec_ok: request.dnssec_ok(),
    }
}
