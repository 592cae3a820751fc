//! What the gateways of the nodes have answered to the requests of an Ingress or an HTTPRoute.

use kontiki_api::ObjectMeta;
use kontiki_gateway::ingress::restrictions::REFUSED_REASON;
use kontiki_gateway::observations::{
    CONFLICT_REASON, Observations, ObservedProblem, ObservedResponse,
};

use crate::inquiry::{Finding, Inquiry, Outcome, RouteTraffic, Symptom};
use crate::suspects::Suspect;

/// Older requests say nothing about the present.
const RECENT_MS: u64 = 5 * 60_000;
/// An error of this age still counts although a later request has succeeded, as one pod of several
/// may be at fault.
const INTERMITTENT_MS: u64 = 20_000;
/// The status of a request whose client has not waited for the response.
const CLIENT_CLOSED: u16 = 499;
const FORBIDDEN: u16 = 403;

const PROTOCOL: &str = "Declare the protocol that the backend speaks: with the Ingress annotation nginx.ingress.kubernetes.io/backend-protocol (HTTP, HTTPS or GRPC), or for a route with a BackendTLSPolicy or the appProtocol of the Service's port.";

/// Whether a node has answered, and what all have seen.
pub(crate) async fn observe(
    inquiry: &mut Inquiry,
    kind: &str,
    route: &ObjectMeta,
) -> (bool, Observations) {
    let part = Observations::part(kind, &route.namespace, &route.name);
    let answers = inquiry.ask_nodes::<Observations>(&part).await;
    let (has_answer, mut all) = (!answers.is_empty(), Observations::default());
    for (_, seen) in answers {
        all.responses.extend(seen.responses);
        all.unmatched.extend(seen.unmatched);
        all.problems.extend(seen.problems);
        all.traffic.extend(seen.traffic);
        all.unreachable_endpoint = all.unreachable_endpoint.or(seen.unreachable_endpoint);
    }
    (has_answer, all)
}

/// `hosts` are those that the object names. Returns whether a node has answered.
pub(crate) async fn explain(
    inquiry: &mut Inquiry,
    kind: &'static str,
    route: &ObjectMeta,
    hosts: &[&str],
) -> Outcome<bool> {
    let (has_answer, mut all) = observe(inquiry, kind, route).await;
    inquiry.routes.push(RouteTraffic {
        kind,
        metadata: route.clone(),
        is_shared: false,
        other_pods: Vec::new(),
        chain: inquiry.chain.clone(),
        slots: std::mem::take(&mut all.traffic),
        unreachable_endpoint: all.unreachable_endpoint,
    });
    judge(all, (kind, route), hosts, &mut inquiry.notes).map(|()| has_answer)
}

/// The finding for a restriction that the gateway does not enforce.
pub(crate) fn refusal(message: &str) -> Finding {
    Finding::cause(
        message,
        "The gateway enforces the annotations nginx.ingress.kubernetes.io/auth-type (basic), auth-url and allowlist-source-range. For other restrictions, keep their controller, or put a proxy in front of the application.",
    )
}

/// Adds what may lie behind a response to its finding.
fn trace(
    finding: Finding,
    response: &ObservedResponse,
    (kind, route): (&str, &ObjectMeta),
) -> Finding {
    let (annotation, symptom) = match (response.own_error.is_some(), response.status) {
        (true, 413) => (Some("proxy-body-size"), None),
        (true, 502) => (Some("backend-protocol"), None),
        (true, 504) => (Some("proxy-read-timeout"), Some(Symptom::Slowness)),
        (false, CLIENT_CLOSED | 504) => (None, Some(Symptom::Slowness)),
        (true, 503) | (false, 500..) => (None, Some(Symptom::Errors)),
        _ => (None, None),
    };
    let path =
        annotation.map(|name| format!("metadata.annotations.nginx.ingress.kubernetes.io/{name}"));
    let suspect = path.map(|path| Suspect::object(kind, route, &[&path]).if_recent());
    let mut finding = finding.suspecting(suspect);
    finding.evidence.symptom = symptom;
    finding
}

fn judge(
    mut seen: Observations,
    route: (&str, &ObjectMeta),
    hosts: &[&str],
    notes: &mut Vec<String>,
) -> Outcome {
    // Charts are full of annotations that nothing depends on.
    let is_ignored_annotation = |p: &&ObservedProblem| p.reason == "UnsupportedAnnotation";
    if let Some(problem) = seen.problems.iter().find(|p| p.reason == REFUSED_REASON) {
        return Err(refusal(&problem.message));
    }
    if let Some(problem) = seen.problems.iter().find(|p| !is_ignored_annotation(p)) {
        let remedy = match &*problem.reason {
            CONFLICT_REASON => "Delete one of the two, or give it another path or hostname.",
            _ => "Correct what the message names in the object, or in its Secret.",
        };
        return Err(Finding::cause(&problem.message, remedy));
    }
    notes.extend(seen.problems.first().map(|problem| problem.message.clone()));
    seen.responses.retain(|r| r.age_ms < RECENT_MS);
    seen.responses.sort_by_key(|r| r.age_ms);
    seen.unmatched.retain(|r| r.age_ms < RECENT_MS);
    seen.unmatched.sort_by_key(|r| r.age_ms);
    let success = seen.responses.iter().find(|r| r.status < 400);
    let is_current = |age_ms| success.is_none_or(|success| age_ms < success.age_ms);
    let failure = seen.responses.iter().find_map(|r| Some((r, remedy(r)?)));
    match failure {
        Some((response, remedy)) if is_current(response.age_ms) => {
            let remedy = format!("{remedy} Then send a request again.");
            return Err(trace(
                Finding::cause(describe(response), remedy),
                response,
                route,
            ));
        }
        Some((response, remedy)) if response.age_ms < INTERMITTENT_MS => {
            let message = format!("the last request has succeeded, but {}", describe(response));
            return Err(trace(
                Finding::unknown(message).with_remedy(remedy),
                response,
                route,
            ));
        }
        _ => {}
    }
    let is_own = |host: &str| {
        let covers = |own: &&str| {
            own.strip_prefix('*')
                .map_or(*own == host, |suffix| host.ends_with(suffix))
        };
        hosts.iter().any(covers)
    };
    let mut unmatched = seen.unmatched.iter().filter(|r| is_current(r.age_ms));
    if let Some(request) = unmatched.clone().find(|r| is_own(&r.host)) {
        // Scanners ask a public host for all kinds of paths.
        let message = format!(
            "{} s ago, a request for {}{} has matched no rule and got 404",
            request.age_ms / 1000,
            request.host,
            request.path
        );
        let remedy = "Add a rule for that path, or correct the path and its type.";
        return Err(match success {
            None => Finding::cause(message, remedy),
            Some(_) => Finding::unknown(message).with_remedy(remedy),
        });
    }
    match (seen.responses.first(), unmatched.next()) {
        (Some(last), _) if success.is_none() && last.own_error.is_none() => {
            let remedy = match last.status {
                400 => PROTOCOL,
                404 => {
                    "The backend gets the whole path. If it expects it without the rule's prefix, add the annotation rewrite-target or a URLRewrite filter."
                }
                CLIENT_CLOSED => "The backend may be slow, or may not speak HTTP: check its logs.",
                _ => "Check the logs of its pods.",
            };
            let message = format!("no recent request has succeeded: {}", describe(last));
            Err(trace(
                Finding::unknown(message).with_remedy(remedy),
                last,
                route,
            ))
        }
        (Some(last), _) if success.is_none() && last.status == FORBIDDEN => {
            let message = format!("no recent request has succeeded: {}", describe(last));
            Err(Finding::unknown(message).with_remedy(
                "Add the client's address to the annotation nginx.ingress.kubernetes.io/whitelist-source-range, unless it is meant to be refused.",
            ))
        }
        // The request may be that of a scanner, or meant for another Ingress.
        (None, Some(request)) if !hosts.is_empty() => {
            notes.push(format!(
                "no recent request has reached it; one for the host {:?} has matched no rule, and clients have to ask for {}",
                request.host,
                hosts.join(" or ")
            ));
            Ok(())
        }
        _ => Ok(()),
    }
}

fn describe(response: &ObservedResponse) -> String {
    let (status, seconds) = (response.status, response.age_ms / 1000);
    match response.own_error.as_deref() {
        None if status == CLIENT_CLOSED => {
            format!("{seconds} s ago, a client has given up before the response")
        }
        None => format!("{seconds} s ago, the backend has answered a request with {status}"),
        Some("") => format!("{seconds} s ago, the gateway has answered a request with {status}"),
        Some(reason) => {
            format!("{seconds} s ago, the gateway has answered a request with {status}: {reason}")
        }
    }
}

/// `None` for a response that is no fault of the route or its backend.
fn remedy(response: &ObservedResponse) -> Option<&'static str> {
    Some(match (response.own_error.is_some(), response.status) {
        (true, 413) => {
            "Raise or remove the annotation nginx.ingress.kubernetes.io/proxy-body-size."
        }
        (true, 502) => PROTOCOL,
        (true, 503) => "Check that the Service has ready pods all the time.",
        (true, 504) => {
            "Raise the annotation nginx.ingress.kubernetes.io/proxy-read-timeout or the route's timeouts, or find out why the backend is slow. If it cannot be reached, run `kontiki doctor`."
        }
        (true, 500..) => {
            "Check the rule's backends and filters, and the warnings in `kubectl describe`."
        }
        (false, 500..) => "Check the logs of its pods.",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use kontiki_gateway::observations::UnmatchedRequest;

    use super::*;
    use crate::Verdict::{self, Cause, NoFault, Unknown};

    /// Responses are status, age in seconds, and whether the gateway has made them.
    fn verdict(responses: &[(u16, u64, bool)], unmatched_host: Option<&str>) -> Verdict {
        let responses = responses
            .iter()
            .map(|&(status, age, is_own)| ObservedResponse {
                status,
                age_ms: age * 1000,
                own_error: is_own.then(String::new),
            });
        let unmatched = unmatched_host.map(|host| UnmatchedRequest {
            host: host.into(),
            path: "/".into(),
            age_ms: 0,
        });
        let seen = Observations {
            responses: responses.collect(),
            unmatched: Vec::from_iter(unmatched),
            ..Observations::default()
        };
        judge(
            seen,
            ("Ingress", &ObjectMeta::default()),
            &["*.example"],
            &mut Vec::new(),
        )
        .err()
        .map_or(NoFault, |finding| finding.verdict)
    }

    #[test]
    fn only_an_error_without_a_later_success_is_a_cause() {
        for (responses, unmatched_host, want) in [
            (&[][..], None, NoFault),
            (&[(502, 9, true), (200, 60, false)], None, Cause),
            (&[(500, 9, false)], None, Cause),
            (&[(502, 9, true), (200, 1, false)], None, Unknown),
            (&[(502, 60, true), (200, 1, false)], None, NoFault),
            (&[(502, 900, true)], None, NoFault),
            (&[(401, 1, true)], None, NoFault),
            (&[(404, 1, false)], None, Unknown),
            (&[(404, 1, false), (200, 9, false)], None, NoFault),
            (&[], Some("a.example"), Cause),
            (&[(200, 9, false)], Some("a.example"), Unknown),
            (&[], Some("192.0.2.1"), NoFault),
            (&[(403, 1, true)], None, Unknown),
            (&[(200, 9, false)], Some("192.0.2.1"), NoFault),
        ] {
            assert_eq!(
                verdict(responses, unmatched_host),
                want,
                "{responses:?} {unmatched_host:?}"
            );
        }
    }
}
