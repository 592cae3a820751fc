//! Finds the claims whose pods a node has stopped, because they were filling its disk.

use jiff::{SignedDuration, Timestamp};
use kontiki_api::ObjectMeta;
use kontiki_api::local_volumes::{VOLUME_RESUMED_REASON, VOLUME_STOPPED_REASON};

use crate::inquiry::{Finding, Inquiry, Outcome};

/// The node repeats its Event more often than this.
const EVENT_AGE_MAX: SignedDuration = SignedDuration::from_mins(25);

pub(crate) async fn check(inquiry: &Inquiry, claim: &ObjectMeta) -> Outcome {
    let events = inquiry.events(&claim.namespace, &claim.uid).await;
    let reasons = [VOLUME_STOPPED_REASON, VOLUME_RESUMED_REASON];
    let mut events = events.into_iter().flatten();
    let newest = events.find(|e| reasons.contains(&&*e.reason));
    let is_current = |time| Timestamp::now().duration_since(time) < EVENT_AGE_MAX;
    match newest.filter(|e| e.reason == VOLUME_STOPPED_REASON && is_current(e.time)) {
        Some(event) => Err(Finding::cause(
            event.message,
            "Do what the message names; the pods then start by themselves.",
        )),
        None => Ok(()),
    }
}
