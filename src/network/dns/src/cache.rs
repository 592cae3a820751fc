//! The in-memory cache of DNS answers from upstream resolvers. Expired answers are kept, to be
//! served when no resolver responds (RFC 8767).

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The maximum number of cached records; an answer without records counts as one. At the limit, the
/// answers that expire first are evicted.
const RECORDS_MAX: usize = 50_000;
/// Answers with more records than this are not cached.
const ANSWER_RECORDS_MAX: usize = 100;
/// A long answer counts as one record for each this many bytes, because a single record can have 64
/// KiB.
const RECORD_BYTES: usize = 128;
/// The maximum lifetime of an answer, regardless of the TTL of its records, as in kubeadm's CoreDNS
/// configuration.
const TTL_SECONDS_MAX: u32 = 30;
/// How long a failure is cached.
const FAILURE_TTL_SECONDS: u32 = 5;
/// How long an answer is kept after it has expired (RFC 8767).
const STALE_MAX: Duration = Duration::from_secs(24 * 3600);
/// An answer that was used more often than this is refreshed before it expires.
const PREFETCH_HITS_THRESHOLD: u32 = 3;
/// The refresh starts when the remaining lifetime falls to the full lifetime divided by this
/// number.
const REFRESH_LIFETIME_DIVISOR: u32 = 10;

/// The key of the cache: the name in lower case, the type, and whether DNSSEC signatures are
/// wanted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Question {
    pub(crate) name: Name,
    pub(crate) record_type: RecordType,
    pub(crate) dnssec_ok: bool,
}

/// An answer from the cache.
#[derive(Clone, Debug)]
pub(crate) struct CachedAnswer {
    pub(crate) message: Arc<Message>,
    pub(crate) age_seconds: u32,
    /// Whether the answer has expired.
    pub(crate) is_stale: bool,
    /// Whether the caller should refresh the answer now. Only one lookup gets `true`.
    pub(crate) needs_refresh: bool,
}

impl CachedAnswer {
    /// An answer that was just received.
    pub(crate) fn fresh(message: Arc<Message>) -> CachedAnswer {
        CachedAnswer {
            message,
            age_seconds: 0,
            is_stale: false,
            needs_refresh: false,
        }
    }
}

struct DnsCacheEntry {
    message: Arc<Message>,
    stored_at: Instant,
    expiry: Expiry,
    hits: u32,
    /// The number of records that the answer counts as.
    weight: usize,
}

/// When an answer expires, and a serial number that makes the key unique.
type Expiry = (Instant, u64);

#[derive(Default)]
struct CacheState {
    entries: HashMap<Question, DnsCacheEntry>,
    by_expiry: BTreeMap<Expiry, Question>,
    total_weight: usize,
    /// The number of negative answers (NXDOMAIN or no data), which CoreDNS's metrics call denials.
    negative_answers: usize,
    serial: u64,
}

/// The number of cached answers, and how many of them are negative.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CachedAnswerCounts {
    pub(crate) total: usize,
    pub(crate) negative: usize,
}

/// A cache of answers.
#[derive(Default)]
pub(crate) struct AnswerCache(Mutex<CacheState>);

impl AnswerCache {
    /// The cached answer, expired or not.
    pub(crate) fn get(&self, question: &Question) -> Option<CachedAnswer> {
        let mut state = self.0.lock();
        let entry = state.entries.get_mut(question)?;
        let now = Instant::now();
        let (age, lifetime) = (now - entry.stored_at, entry.expiry.0 - entry.stored_at);
        let is_stale = age >= lifetime;
        if is_stale && (is_failure(&entry.message) || age >= lifetime + STALE_MAX) {
            return None;
        }
        entry.hits = entry.hits.saturating_add(1);
        let needs_refresh = !is_stale
            && entry.hits > PREFETCH_HITS_THRESHOLD
            && lifetime.saturating_sub(age) <= lifetime / REFRESH_LIFETIME_DIVISOR;
        if needs_refresh {
            entry.hits = 0;
        }
        Some(CachedAnswer {
            message: entry.message.clone(),
            age_seconds: u32::try_from(age.as_secs()).unwrap_or(u32::MAX),
            is_stale,
            needs_refresh,
        })
    }

    /// Stores an answer for its lifetime. A failure does not replace an earlier answer. Returns the
    /// number of evicted answers.
    pub(crate) fn put(&self, question: Question, message: &Arc<Message>) -> usize {
        let weight = weight(message);
        let lifetime = lifetime_seconds(message).filter(|_| weight <= ANSWER_RECORDS_MAX);
        let Some(ttl_seconds) = lifetime else {
            return 0;
        };
        let mut state = self.0.lock();
        let is_answer = |entry: &DnsCacheEntry| !is_failure(&entry.message);
        if is_failure(message) && state.entries.get(&question).is_some_and(is_answer) {
            return 0;
        }
        state.serial += 1;
        let stored = Instant::now();
        let expiry = (
            stored + Duration::from_secs(ttl_seconds.into()),
            state.serial,
        );
        let entry = DnsCacheEntry {
            message: message.clone(),
            stored_at: stored,
            expiry,
            hits: 0,
            weight,
        };
        state.remove(&question);
        state.total_weight += weight;
        state.negative_answers += usize::from(is_negative_answer(message));
        state.by_expiry.insert(expiry, question.clone());
        state.entries.insert(question, entry);
        let mut evicted = 0;
        while state.total_weight > RECORDS_MAX || state.is_oldest_past_stale_limit(stored) {
            let Some((_, first)) = state.by_expiry.pop_first() else {
                break;
            };
            state.remove(&first);
            evicted += 1;
        }
        evicted
    }

    /// Removes all answers.
    pub(crate) fn clear(&self) {
        *self.0.lock() = CacheState::default();
    }

    /// The number of cached answers.
    pub(crate) fn total_and_negative_counts(&self) -> CachedAnswerCounts {
        let state = self.0.lock();
        CachedAnswerCounts {
            total: state.entries.len(),
            negative: state.negative_answers,
        }
    }
}

impl CacheState {
    fn remove(&mut self, question: &Question) {
        if let Some(old) = self.entries.remove(question) {
            self.by_expiry.remove(&old.expiry);
            self.total_weight -= old.weight;
            self.negative_answers -= usize::from(is_negative_answer(&old.message));
        }
    }

    fn is_oldest_past_stale_limit(&self, now: Instant) -> bool {
        let first = self.by_expiry.first_key_value();
        first.is_some_and(|((expired, _), _)| now.duration_since(*expired) >= STALE_MAX)
    }
}

/// Whether the answer is an error other than NXDOMAIN.
pub(crate) fn is_failure(message: &Message) -> bool {
    !matches!(
        message.metadata.response_code,
        ResponseCode::NoError | ResponseCode::NXDomain
    )
}

/// Whether the answer is negative (NXDOMAIN or no data).
pub(crate) fn is_negative_answer(message: &Message) -> bool {
    message.answers.is_empty()
}

fn weight(message: &Message) -> usize {
    let bytes = message.to_vec().map_or(usize::MAX, |encoded| encoded.len());
    message
        .all_sections()
        .count()
        .max(bytes / RECORD_BYTES)
        .max(1)
}

/// The lifetime of an answer; `None` if it is not to be cached.
fn lifetime_seconds(message: &Message) -> Option<u32> {
    if message.metadata.truncation {
        return None;
    }
    let ttl = match message.metadata.response_code {
        ResponseCode::NoError if !message.answers.is_empty() => {
            message.answers.iter().map(|r| r.ttl).min()
        }
        // Negative answers have the lifetime in the SOA record (RFC 2308), and are not cached
        // without one.
        ResponseCode::NoError | ResponseCode::NXDomain => {
            message.authorities.iter().find_map(|r| match &r.data {
                RData::SOA(soa) => Some(soa.minimum.min(r.ttl)),
                _ => None,
            })
        }
        // Repeated requests must not reach the resolvers each time (RFC 9520).
        _ => Some(FAILURE_TTL_SECONDS),
    };
    ttl.filter(|t| *t > 0).map(|t| t.min(TTL_SECONDS_MAX))
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::OpCode;
    use hickory_proto::rr::Record;

    use super::*;

    fn question(name: &str) -> Question {
        Question {
            name: Name::from_ascii(name).expect("valid"),
            record_type: RecordType::A,
            dnssec_ok: false,
        }
    }

    fn answer(name: &str, ttl: u32) -> Arc<Message> {
        let mut message = Message::response(1, OpCode::Query);
        let ip = std::net::Ipv4Addr::new(192, 0, 2, 1);
        let name = Name::from_ascii(name).expect("valid");
        message.add_answer(Record::from_rdata(name, ttl, RData::from(ip)));
        message.into()
    }

    fn put(cache: &AnswerCache, name: &str, ttl: u32) {
        cache.put(question(name), &answer(name, ttl));
    }

    async fn advance_seconds(seconds: u64) {
        tokio::time::advance(Duration::from_secs(seconds)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn answers_age_and_expire_and_stay_available_as_stale() {
        let cache = AnswerCache::default();
        put(&cache, "a.", 20);
        put(&cache, "b.", 3600);
        put(&cache, "c.", 0);
        let cached = |name: &str| {
            cache
                .get(&question(name))
                .map(|k| (k.age_seconds, k.is_stale))
        };
        assert_eq!(cached("c."), None, "a TTL of zero is not cached");
        advance_seconds(15).await;
        assert_eq!(cached("a."), Some((15, false)));
        advance_seconds(10).await;
        assert_eq!(
            (cached("a."), cached("b.")),
            (Some((25, true)), Some((25, false)))
        );
        advance_seconds(10).await;
        assert_eq!(
            cached("b."),
            Some((35, true)),
            "no answer lives longer than the limit"
        );
        advance_seconds(24 * 3600).await;
        assert_eq!(cached("b."), None);
        put(&cache, "d.", 20);
        assert_eq!(
            cache.total_and_negative_counts(),
            CachedAnswerCounts {
                total: 1,
                negative: 0
            },
            "answers past the stale limit are evicted"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_popular_answer_is_refreshed_once_before_it_expires() {
        let cache = AnswerCache::default();
        put(&cache, "often.", 20);
        put(&cache, "seldom.", 20);
        let needs_refresh = |name: &str| cache.get(&question(name)).expect("cached").needs_refresh;
        assert!((0..PREFETCH_HITS_THRESHOLD).all(|_| !needs_refresh("often.")));
        advance_seconds(19).await;
        assert_eq!(
            (needs_refresh("often."), needs_refresh("seldom.")),
            (true, false)
        );
        assert!(
            !needs_refresh("often."),
            "the refresh has already been requested"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_cached_briefly_and_replaces_no_answer() {
        let cache = AnswerCache::default();
        let mut failure = Message::response(1, OpCode::Query);
        failure.metadata.response_code = ResponseCode::ServFail;
        let failure = Arc::new(failure);
        put(&cache, "a.", 20);
        advance_seconds(25).await;
        for name in ["a.", "b."] {
            cache.put(question(name), &failure);
        }
        assert!(cache.get(&question("a.")).expect("cached").is_stale);
        assert!(is_failure(
            &cache.get(&question("b.")).expect("cached").message
        ));
        advance_seconds(5).await;
        assert!(cache.get(&question("b.")).is_none());
        cache.put(question("b."), &failure);
        assert!(
            cache.get(&question("b.")).is_some(),
            "a new failure replaces an expired one"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_cache_does_not_grow_past_its_limit() {
        let cache = AnswerCache::default();
        for i in 0..RECORDS_MAX + 50 {
            put(&cache, &format!("n{i}."), 20);
        }
        let state = cache.0.lock();
        assert_eq!(
            (
                state.entries.len(),
                state.by_expiry.len(),
                state.total_weight
            ),
            (RECORDS_MAX, RECORDS_MAX, RECORDS_MAX)
        );
    }

    #[test]
    fn a_huge_record_is_not_cached() {
        let cache = AnswerCache::default();
        for (name, strings, is_cached) in [("short.", 2, true), ("huge.", 200, false)] {
            let text =
                hickory_proto::rr::rdata::TXT::try_new(std::iter::repeat_n([b'x'; 255], strings))
                    .expect("short strings");
            let mut message = Message::response(1, OpCode::Query);
            message.add_answer(Record::from_rdata(
                question(name).name,
                30,
                RData::TXT(text),
            ));
            cache.put(question(name), &message.into());
            assert_eq!(cache.get(&question(name)).is_some(), is_cached, "{name}");
        }
    }
}
