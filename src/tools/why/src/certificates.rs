//! Certificates of Ingresses and Gateways that have expired, or will soon.

use jiff::{SignedDuration, Timestamp};
use kontiki_api::catalogue::known;
use kontiki_gateway::certificates::validity;
use kontiki_gateway::views::gateway_api::{GatewayView, ListenerView, Reference};

use crate::inquiry::{Finding, Inquiry, Outcome};
use crate::objects::Object;
use crate::suspects::Suspect;
use crate::text;

/// A certificate with less time left is a finding.
const TIME_LEFT_MIN: SignedDuration = SignedDuration::from_hours(14 * 24);
/// cert-manager marks its Secrets so, and renews them with a third of their lifetime left.
const CERT_MANAGER_ANNOTATION: &str = "cert-manager.io/certificate-name";

/// The finding, and whether clients are affected already.
fn judge(
    secret: &Object,
    (not_before, not_after): (Timestamp, Timestamp),
    now: Timestamp,
) -> Option<(Finding, bool)> {
    let metadata = &secret.metadata;
    let left = not_after.duration_since(now);
    let manager = metadata.annotations.get(CERT_MANAGER_ANNOTATION);
    let is_due = manager.is_none() || left < not_after.duration_since(not_before) / 4;
    let hours = usize::try_from((left.as_mins() + 30) / 60).unwrap_or(0);
    let state = match hours {
        _ if not_after <= now => format!(
            "has expired at {}, so clients refuse the connection",
            text::time(not_after)
        ),
        _ if not_before > now => format!("is not valid before {}", text::time(not_before)),
        _ if left >= TIME_LEFT_MIN || !is_due => return None,
        0..24 => format!(
            "expires in {}, at {}",
            text::count(hours, "hour"),
            text::time(not_after)
        ),
        _ => format!(
            "expires in {}, at {}",
            text::count((hours + 12) / 24, "day"),
            text::time(not_after)
        ),
    };
    let remedy = match manager {
        Some(certificate) => format!(
            "cert-manager has not renewed it: see `kubectl describe certificate -n {} {certificate}`.",
            metadata.namespace
        ),
        None => format!(
            "Renew it, and run `kubectl create secret tls -n {} {} --cert FILE --key FILE --dry-run=client -o yaml | kubectl apply -f -`.",
            metadata.namespace, metadata.name
        ),
    };
    let message = format!("the certificate in the Secret {} {state}", metadata.name);
    // A change is at fault only if it has stored a certificate that was not valid then.
    let stored = Suspect::object("Secret", metadata, &["data.tls.crt"]);
    let suspect = match () {
        () if not_after <= now => Some(stored.within(not_after..=Timestamp::MAX)),
        () if not_before > now => Some(stored),
        () => None,
    };
    let is_invalid = suspect.is_some();
    Some((
        Finding::cause(message, remedy).suspecting(suspect),
        is_invalid,
    ))
}

/// Returns whether the Secret is known to be missing. A certificate that is still valid is
/// reported only if nothing fails now.
pub(crate) async fn check(inquiry: &mut Inquiry, namespace: &str, name: &str) -> Outcome<bool> {
    inquiry.relate("Secret", name);
    let secret = match inquiry
        .get::<Object>(known::secrets(), namespace, name)
        .await
    {
        Ok(Some(secret)) => secret,
        Ok(None) => return Ok(true),
        Err(error) => {
            inquiry.note_unchecked("when certificates expire", &error.message);
            return Ok(false);
        }
    };
    let validity = secret.view().ok().and_then(|secret| validity(&secret));
    let period = validity.map(|v| (v.not_before, v.not_after));
    match period.and_then(|period| judge(&secret, period, Timestamp::now())) {
        Some((finding, true)) => return Err(finding),
        Some((finding, false)) => inquiry.deferred.push((inquiry.chain.clone(), finding)),
        None => {}
    }
    Ok(false)
}

/// Whether a route with this parent and these hostnames is served by a listener.
pub(crate) fn serves(listener: &ListenerView, parent: &Reference, hostnames: &[String]) -> bool {
    let covers = |pattern: &str, host: &str| {
        (pattern.strip_prefix('*')).map_or(pattern == host, |suffix| host.ends_with(suffix))
    };
    let is_for = |own: &String| hostnames.iter().any(|h| covers(own, h) || covers(h, own));
    parent
        .section_name
        .as_ref()
        .is_none_or(|name| *name == listener.name)
        && parent.port.is_none_or(|port| port == listener.port)
        && (hostnames.is_empty() || listener.hostname.as_ref().is_none_or(is_for))
}

pub(crate) async fn check_listeners(
    inquiry: &mut Inquiry,
    gateway: &Object,
    is_wanted: impl Fn(&ListenerView) -> bool,
) -> Outcome {
    let Ok(GatewayView { metadata, spec, .. }) = gateway.view() else {
        return Ok(());
    };
    let wanted = spec.listeners.into_iter().filter(|l| is_wanted(l));
    let references = wanted
        .flat_map(|l| l.tls)
        .flat_map(|tls| tls.certificate_refs);
    let mut references = Vec::from_iter(references);
    references.retain(|r| r.is("", "Secret"));
    for reference in references {
        let namespace = reference.namespace.as_ref().unwrap_or(&metadata.namespace);
        // The Gateway's conditions tell of a missing Secret.
        check(inquiry, namespace, &reference.name).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_reported_when_its_renewal_is_overdue() {
        let now = Timestamp::now();
        let day = |days: i64| now + SignedDuration::from_hours(24 * days);
        for (from, until, is_managed, want) in [
            (-60, 30, false, None),
            (0, 2, false, Some(("expires in 2 days", false))),
            (-1, 2, true, None),
            (-88, 2, true, Some(("expires in 2 days", false))),
            (-9, -1, false, Some(("has expired", true))),
            (1, 90, false, Some(("is not valid before", true))),
        ] {
            let mut secret = Object::default();
            if is_managed {
                let annotations = &mut secret.metadata.annotations;
                annotations.insert(CERT_MANAGER_ANNOTATION.into(), "c".into());
            }
            match (judge(&secret, (day(from), day(until)), now), want) {
                (None, None) => {}
                (Some((finding, is_invalid)), Some((text, want))) => {
                    assert!(finding.message.contains(text), "{}", finding.message);
                    assert_eq!(is_invalid, want);
                }
                (found, _) => panic!("{from} to {until}: {found:?}"),
            }
        }
    }
}
