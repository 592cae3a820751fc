//! Sends queries and health checks to one upstream DNS resolver, over UDP and TCP. A health check
//! queries a unique name, the check name, which also detects a resolver that forwards back to this
//! server.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hickory_proto::op::{Edns, Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use hickory_proto::serialize::binary::BinDecodable;
use kontiki_base::{Backoff, HasIpFamily};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Semaphore;

use crate::cache::Question;
use crate::message::UDP_BYTES_MAX;

/// The number of failed checks in a row after which a resolver is down.
const FAILURES_MAX: u32 = 2;
/// The initial and maximum interval between checks of a resolver that does not answer.
const CHECK_INTERVAL_INITIAL: Duration = Duration::from_millis(500);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// How long to wait for the answer to a check.
const CHECK_DEADLINE: Duration = Duration::from_secs(1);
/// The last label of the names in health checks. The domain does not exist, and every resolver can
/// answer that.
const CHECK_DOMAIN: &str = "kontiki-dns-check";
/// The maximum number of concurrent queries to one resolver; further queries wait. Each query has a
/// socket, and a resolver that does not answer must not exhaust the file descriptors of the
/// process.
const QUERIES_MAX: usize = 150;
/// The largest answer over UDP that is read whole. Some resolvers exceed the size in the request.
const ANSWER_BYTES_MAX: usize = 4096;

/// Why a resolver gave no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UpstreamError {
    #[error("it cannot be reached")]
    Io(#[from] std::io::Error),
    #[error("it answered {0}")]
    Refused(ResponseCode),
    #[error("it did not answer in time")]
    Timeout,
    #[error("the question cannot be written, or the answer cannot be read")]
    Malformed,
}

/// The health of a resolver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum UpstreamHealth {
    /// The resolver answers, or has not been checked.
    Up,
    /// The resolver does not answer.
    Down,
    /// The resolver forwards queries back to this server.
    Looping,
}

/// A resolver and its health.
#[derive(Debug)]
pub(crate) struct UpstreamResolver {
    pub(crate) address: SocketAddr,
    /// The unique name in health checks: a request for it means that the resolver forwards to this
    /// server.
    check_name: Name,
    /// Whether `check_name` was requested from this server since the last check began.
    has_looped: AtomicBool,
    health: Mutex<UpstreamHealth>,
    /// Whether a task is checking the resolver's health.
    is_being_checked: AtomicBool,
    /// Limits concurrent queries.
    permits: Semaphore,
}

impl UpstreamResolver {
    /// A resolver that counts as healthy until a check fails.
    pub(crate) fn new(address: SocketAddr) -> Arc<UpstreamResolver> {
        let token: u64 = rand::random();
        let name = format!("{token:016x}.{CHECK_DOMAIN}.");
        Arc::new(UpstreamResolver {
            address,
            check_name: Name::from_ascii(name).expect("two short labels are a name"),
            has_looped: AtomicBool::new(false),
            health: Mutex::new(UpstreamHealth::Up),
            is_being_checked: AtomicBool::new(false),
            permits: Semaphore::new(QUERIES_MAX),
        })
    }

    pub(crate) fn health(&self) -> UpstreamHealth {
        *self.health.lock()
    }

    /// Records that the resolver answered a query.
    pub(crate) fn mark_responsive(&self) {
        let mut health = self.health.lock();
        if *health == UpstreamHealth::Down {
            *health = UpstreamHealth::Up;
            tracing::info!(upstream = %self.address, "the upstream resolver has recovered");
        }
    }

    /// Whether a requested name is the check name of this resolver. If so, the resolver is marked
    /// as looping.
    pub(crate) fn detect_loop(&self, name: &Name) -> bool {
        let is_check_name = *name == self.check_name;
        if is_check_name {
            self.has_looped.store(true, Ordering::Relaxed);
            *self.health.lock() = UpstreamHealth::Looping;
        }
        is_check_name
    }

    /// Checks the resolver until it is healthy or no longer in use. Returns at once if another task
    /// is checking it.
    pub(crate) async fn check_until_healthy(
        weak: Weak<UpstreamResolver>,
        on_failure: impl Fn(SocketAddr),
    ) {
        let start_check =
            |u: Arc<UpstreamResolver>| !u.is_being_checked.swap(true, Ordering::Relaxed);
        if !weak.upgrade().is_some_and(start_check) {
            return;
        }
        let mut backoff = Backoff::new(CHECK_INTERVAL_INITIAL, CHECK_INTERVAL_MAX);
        let mut failures = 0;
        while let Some(upstream) = weak.upgrade() {
            let before = upstream.health();
            match upstream.check().await {
                UpstreamHealth::Up => {
                    upstream.mark_responsive();
                    *upstream.health.lock() = UpstreamHealth::Up;
                    upstream.is_being_checked.store(false, Ordering::Relaxed);
                    return;
                }
                UpstreamHealth::Down => {
                    failures += 1;
                    on_failure(upstream.address);
                    // An answered query can have marked the resolver as up since the limit was
                    // reached.
                    if failures >= FAILURES_MAX && upstream.health() != UpstreamHealth::Down {
                        *upstream.health.lock() = UpstreamHealth::Down;
                        tracing::warn!(upstream = %upstream.address, "the resolver does not answer; others are preferred");
                    }
                }
                UpstreamHealth::Looping if before != UpstreamHealth::Looping => tracing::warn!(
                    upstream = %upstream.address,
                    "the resolver forwards queries back to this node's DNS server and is not used; set --kubelet-resolv-conf to a file with \
                     its upstream resolvers, such as /run/systemd/resolve/resolv.conf"
                ),
                UpstreamHealth::Looping => {}
            }
            drop(upstream);
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Queries the check name. Any answer means that the resolver is up, unless the query came back
    /// to this server.
    async fn check(&self) -> UpstreamHealth {
        let question = Question {
            name: self.check_name.clone(),
            record_type: RecordType::TXT,
            dnssec_ok: false,
        };
        self.has_looped.store(false, Ordering::Relaxed);
        let query = tokio::time::timeout(CHECK_DEADLINE, self.query_without_permit(&question));
        let result = query.await.unwrap_or(Err(UpstreamError::Timeout));
        match result {
            _ if self.has_looped.load(Ordering::Relaxed) => UpstreamHealth::Looping,
            Err(UpstreamError::Io(_) | UpstreamError::Timeout) => UpstreamHealth::Down,
            Ok(_) | Err(UpstreamError::Refused(_) | UpstreamError::Malformed) => UpstreamHealth::Up,
        }
    }

    /// Sends a query, waiting for a permit first. There is no timeout.
    pub(crate) async fn query(&self, question: &Question) -> Result<Message, UpstreamError> {
        let _permit = self.permits.acquire().await;
        self.query_without_permit(question).await
    }

    /// Sends a query, and again without EDNS to a resolver that does not support it.
    async fn query_without_permit(&self, question: &Question) -> Result<Message, UpstreamError> {
        let answer = self.exchange(&request(question)).await?;
        if lacks_edns(&answer) {
            let mut without_edns = request(question);
            without_edns.edns = None;
            return check_response_code(self.exchange(&without_edns).await?);
        }
        check_response_code(answer)
    }

    /// Sends a request over UDP, and again over TCP if the answer is truncated.
    async fn exchange(&self, request: &Message) -> Result<Message, UpstreamError> {
        let bytes = request.to_vec().map_err(|_| UpstreamError::Malformed)?;
        let local_address = SocketAddr::new(self.address.ip().family().unspecified(), 0);
        // A new socket for each query: together with the ID, its random port protects against
        // forged answers.
        let socket = UdpSocket::bind(local_address).await?;
        socket.connect(self.address).await?;
        socket.send(&bytes).await?;
        let mut buffer = vec![0; ANSWER_BYTES_MAX];
        loop {
            let n = socket.recv(&mut buffer).await?;
            // Some resolvers cut the answer within a record, or count those that they left out.
            if Header::from_bytes(&buffer[..n])
                .is_ok_and(|h| h.metadata.id == request.metadata.id && h.metadata.truncation)
            {
                return self.exchange_over_tcp(request, &bytes).await;
            }
            match Message::from_vec(&buffer[..n]) {
                Ok(m) if is_response_to(request, &m) => return Ok(m),
                // A forged or late answer; the right one may still arrive.
                _ => {}
            }
        }
    }

    async fn exchange_over_tcp(
        &self,
        request: &Message,
        bytes: &[u8],
    ) -> Result<Message, UpstreamError> {
        let mut stream = TcpStream::connect(self.address).await?;
        let length = u16::try_from(bytes.len()).map_err(|_| UpstreamError::Malformed)?;
        let framed = [&length.to_be_bytes()[..], bytes].concat();
        stream.write_all(&framed).await?;
        let length = stream.read_u16().await?;
        let mut buffer = vec![0; length.into()];
        stream.read_exact(&mut buffer).await?;
        let answer = Message::from_vec(&buffer).ok();
        answer
            .filter(|m| is_response_to(request, m))
            .ok_or(UpstreamError::Malformed)
    }
}

/// Whether a name has the form of a check name.
pub(crate) fn is_health_check_name(name: &Name) -> bool {
    let is_domain = |l: &[u8]| l.eq_ignore_ascii_case(CHECK_DOMAIN.as_bytes());
    name.num_labels() == 2 && name.iter().next_back().is_some_and(is_domain)
}

fn request(question: &Question) -> Message {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(question.name.clone(), question.record_type));
    let mut edns = Edns::new();
    edns.set_max_payload(UDP_BYTES_MAX);
    edns.set_dnssec_ok(question.dnssec_ok);
    message.set_edns(edns);
    message
}

fn is_response_to(request: &Message, answer: &Message) -> bool {
    let same_question = match (request.queries.first(), answer.queries.first()) {
        (Some(sent), Some(received)) => {
            received.query_type() == sent.query_type() && received.name() == sent.name()
        }
        // A resolver that refuses the question need not repeat it.
        _ => !is_result(answer),
    };
    same_question
        && answer.metadata.id == request.metadata.id
        && answer.metadata.message_type == MessageType::Response
        && answer.metadata.op_code == OpCode::Query
}

/// Whether the resolver does not support EDNS (RFC 6891, section 7).
fn lacks_edns(answer: &Message) -> bool {
    let is_rejected = matches!(
        answer.metadata.response_code,
        ResponseCode::FormErr | ResponseCode::NotImp
    );
    is_rejected && answer.edns.is_none()
}

/// Turns error codes into errors, so that another resolver is tried.
fn check_response_code(message: Message) -> Result<Message, UpstreamError> {
    if is_result(&message) {
        return Ok(message);
    }
    Err(UpstreamError::Refused(message.metadata.response_code))
}

fn is_result(answer: &Message) -> bool {
    let code = answer.metadata.response_code;
    matches!(code, ResponseCode::NoError | ResponseCode::NXDomain)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queries a resolver that answers over UDP with only a header with these flags, which counts
    /// one question and one record. Over TCP it says that there is no such name.
    async fn query_with_bare_header(flags: u16) -> Result<Message, UpstreamError> {
        let (udp, tcp) = loop {
            let tcp = tokio::net::TcpListener::bind("127.0.0.1:0")
                .await
                .expect("bound");
            if let Ok(udp) = UdpSocket::bind(tcp.local_addr().expect("an address")).await {
                break (udp, tcp);
            }
        };
        let upstream = UpstreamResolver::new(udp.local_addr().expect("an address"));
        tokio::spawn(async move {
            let mut query = [0; 512];
            let (_, client) = udp.recv_from(&mut query).await.expect("a query");
            let count = u16::from(flags & TRUNCATED != 0);
            let rest = [flags, count, count, 0, 0].map(u16::to_be_bytes);
            let header = [&query[..2], rest.as_flattened()].concat();
            udp.send_to(&header, client).await.expect("sent");
            let (mut stream, _) = tcp.accept().await.expect("a connection");
            let length = stream.read_u16().await.expect("a length");
            let answer = &mut query[..length.into()];
            stream.read_exact(answer).await.expect("a query");
            answer[2..4].copy_from_slice(&(RESPONSE | 3).to_be_bytes());
            stream.write_u16(length).await.expect("sent");
            stream.write_all(answer).await.expect("sent");
        });
        let question = Question {
            name: Name::from_ascii("example.test.").expect("a name"),
            record_type: RecordType::A,
            dnssec_ok: false,
        };
        let answer = tokio::time::timeout(Duration::from_secs(20), upstream.query(&question));
        answer.await.expect("the header counts")
    }

    const RESPONSE: u16 = 0x8000;
    const TRUNCATED: u16 = 0x0200;

    #[tokio::test]
    async fn the_header_of_a_cut_answer_or_a_refusal_is_enough() {
        let over_tcp = query_with_bare_header(RESPONSE | TRUNCATED).await;
        let code = over_tcp.expect("an answer").metadata.response_code;
        assert_eq!(code, ResponseCode::NXDomain);
        let refused = query_with_bare_header(RESPONSE | 5).await;
        let error = refused.expect_err("it is refused");
        assert!(
            matches!(error, UpstreamError::Refused(ResponseCode::Refused)),
            "{error}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_resolver_that_answers_one_query_and_fails_again_is_down_again() {
        let silent = UdpSocket::bind("127.0.0.1:0").await.expect("bound");
        let upstream = UpstreamResolver::new(silent.local_addr().expect("an address"));
        let mut checks = Box::pin(UpstreamResolver::check_until_healthy(
            Arc::downgrade(&upstream),
            |_| {},
        ));
        for outage in 1..=2 {
            let ended = tokio::time::timeout(CHECK_INTERVAL_MAX * 3, &mut checks).await;
            assert!(ended.is_err(), "the checks continue");
            assert_eq!(upstream.health(), UpstreamHealth::Down, "outage {outage}");
            upstream.mark_responsive();
        }
    }
}
