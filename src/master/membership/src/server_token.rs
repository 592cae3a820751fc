//! [`ServerToken`]: which masters a token has admitted, and when it ends. It gives the keys of the
//! cluster, so it must not outlive its use. No I/O.

use std::fmt;
use std::time::Duration;

use kontiki_api::{ApiError, ObjectMeta, Reason};
use kontiki_json::{Value, json};
use kontiki_raft::MemberStatus;
use serde::{Deserialize, Serialize};

use crate::join_request::JoinRequest;

/// The annotation of a token's Secret with its [`TokenLimit`].
pub const LIMIT_ANNOTATION: &str = "kontiki.dev/masters";
/// The annotation with the masters that have got the keys.
const ADMITTED_ANNOTATION: &str = "kontiki.dev/admitted";
/// A cluster has at most five masters, and the first needs no token.
pub const MASTERS_MAX: u8 = 4;
/// How long a [`TokenLimit::WholeCluster`] stays valid once there are three masters. Two more that
/// boot with them ask every 15 seconds.
pub const STRAGGLER_TIME: Duration = Duration::from_secs(60);

/// How many masters a token admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenLimit {
    /// So many.
    Masters(u8),
    /// Those that share a machine config, which does not say how many they are.
    WholeCluster,
}

impl fmt::Display for TokenLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TokenLimit::Masters(count) => count.fmt(f),
            TokenLimit::WholeCluster => f.write_str("cluster"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Admission {
    name: String,
    key_pin: String,
    has_joined: bool,
}

/// When a token ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenEnd {
    /// At its expiry, unless more masters join.
    AtExpiry,
    /// After [`STRAGGLER_TIME`].
    Soon,
    /// It has been used up.
    Now,
}

/// The use of a token for masters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerToken {
    /// How many masters it admits.
    pub limit: TokenLimit,
    admitted: Vec<Admission>,
}

impl ServerToken {
    /// Reads the Secret of a token. Without a limit it admits one master.
    pub fn of(secret: &ObjectMeta) -> ServerToken {
        let annotation = |name| secret.annotations.get(name).map_or("", String::as_str);
        let limit = match annotation(LIMIT_ANNOTATION) {
            limit if limit == TokenLimit::WholeCluster.to_string() => TokenLimit::WholeCluster,
            count => TokenLimit::Masters(count.parse().unwrap_or(1)),
        };
        let admitted = serde_json::from_str(annotation(ADMITTED_ANNOTATION)).unwrap_or_default();
        ServerToken { limit, admitted }
    }

    /// The annotations that record its use.
    pub fn annotations(&self) -> Value {
        json!({ADMITTED_ANNOTATION: json!(self.admitted).to_string()})
    }

    /// Whether a master has got the keys with it.
    pub fn is_used(&self) -> bool {
        !self.admitted.is_empty()
    }

    fn is_full(&self) -> bool {
        let max = match self.limit {
            TokenLimit::Masters(count) => count,
            TokenLimit::WholeCluster => MASTERS_MAX,
        };
        self.admitted.len() >= usize::from(max)
    }

    /// Records which of the admitted masters have become members.
    pub fn observe(&mut self, members: &[MemberStatus]) -> TokenEnd {
        for admission in &mut self.admitted {
            let pin = Some(&admission.key_pin);
            admission.has_joined |= members.iter().any(|m| m.member.key_pin.as_ref() == pin);
        }
        if !self.admitted.iter().all(|admission| admission.has_joined) {
            return TokenEnd::AtExpiry;
        }
        let is_for_cluster = self.is_used() && self.limit == TokenLimit::WholeCluster;
        match members.len() {
            _ if self.is_full() => TokenEnd::Now,
            5.. if is_for_cluster => TokenEnd::Now,
            3 if is_for_cluster => TokenEnd::Soon,
            _ => TokenEnd::AtExpiry,
        }
    }

    /// Admits a master. One whose join was interrupted may ask again.
    ///
    /// # Errors
    /// Other masters have used the token up.
    pub fn admit(
        &mut self,
        request: &JoinRequest,
        members: &[MemberStatus],
    ) -> Result<(), ApiError> {
        let has_ended = self.observe(members) == TokenEnd::Now;
        let earlier = self.admitted.iter().position(|a| a.name == request.name);
        if has_ended || earlier.is_none() && self.is_full() {
            let names = Vec::from_iter(self.admitted.iter().map(|a| a.name.as_str()));
            let why = format!(
                "this token was used by {}, and admits no further master: create another one with `kontiki token create --role server`",
                names.join(", ")
            );
            return Err(ApiError::new(Reason::Unauthorized, why));
        }
        self.admitted.retain(|a| a.name != request.name);
        self.admitted.push(Admission {
            name: request.name.clone(),
            key_pin: request.peer_key_pin.clone(),
            has_joined: false,
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{member, request};

    fn members(count: u8) -> Vec<MemberStatus> {
        let with_pin = |n| {
            let mut status = member(n, true);
            status.member.key_pin = Some(request(n).peer_key_pin);
            status
        };
        (1..=count).map(with_pin).collect()
    }

    fn token(limit: TokenLimit) -> ServerToken {
        with_annotations(&json!({LIMIT_ANNOTATION: limit.to_string()}))
    }

    fn with_annotations(annotations: &Value) -> ServerToken {
        let metadata = kontiki_json::from_value(json!({"annotations": annotations}));
        ServerToken::of(&metadata.expect("metadata"))
    }

    #[test]
    fn a_token_admits_one_master_until_that_has_joined() {
        let mut token = with_annotations(&json!({}));
        let mut interrupted = request(2);
        interrupted.peer_key_pin = request(9).peer_key_pin;
        token.admit(&interrupted, &members(1)).expect("admitted");
        let mut token = with_annotations(&token.annotations());
        let e = token.admit(&request(3), &members(1)).expect_err("taken");
        assert!(e.to_string().contains("was used by m2"), "{e}");
        token.admit(&request(2), &members(1)).expect("repeated");
        assert_eq!(token.observe(&members(1)), TokenEnd::AtExpiry);
        assert_eq!(token.observe(&members(2)), TokenEnd::Now);
        // The removal of the master does not revive it.
        assert!(token.admit(&request(2), &members(1)).is_err());
    }

    #[test]
    fn a_token_for_several_masters_ends_with_the_last() {
        use TokenEnd::{AtExpiry, Now, Soon};
        for (limit, want) in [
            (TokenLimit::Masters(2), &[AtExpiry, Now][..]),
            (TokenLimit::Masters(4), &[AtExpiry, AtExpiry, AtExpiry, Now]),
            (TokenLimit::WholeCluster, &[AtExpiry, Soon, AtExpiry, Now]),
        ] {
            let mut token = token(limit);
            for (n, want) in (2..).zip(want) {
                token.admit(&request(n), &members(n - 1)).expect("admitted");
                assert_eq!(token.observe(&members(n - 1)), AtExpiry);
                assert_eq!(token.observe(&members(n)), *want, "{limit}: m{n}");
            }
            assert!(token.admit(&request(7), &members(5)).is_err(), "{limit}");
        }
        assert_eq!(
            token(TokenLimit::WholeCluster).observe(&members(5)),
            AtExpiry
        );
    }
}
