//! The routes of an Ingress whose restriction is not enforced. They stay in the table and respond
//! with 503, as another rule for the same backend would otherwise get their requests.

use kontiki_api::networking_v1::PathType;

use super::IngressRoute;
use super::settings::HttpsRedirect;
use crate::config::{Filter, PathMatch};
use crate::ingress::restrictions::REFUSED_REASON;
use crate::problem::Problem;
use crate::regular_expression::{is_special, is_valid_regex, literal_prefix};
use crate::views::ObjectName;

/// The response for the other Ingresses of a hostname that one of them restricts as a whole.
pub(super) fn host_filter() -> Filter {
    let reason =
        "Another Ingress restricts this hostname in a way that the gateway does not enforce.";
    Filter::Refuse(reason.into())
}

/// The Event for them.
pub(super) fn host_problem(restricting: &ObjectName) -> Problem {
    let message = format!(
        "requests get the status 503: the Ingress {restricting} restricts one of its hostnames in a way that the gateway does not enforce. The Events of that Ingress have the remedy"
    );
    Problem::new(REFUSED_REASON, message)
}

impl IngressRoute {
    /// Replaces all that the route does by this response.
    pub(super) fn refuse(&mut self, refusal: &Filter) {
        self.ranked.route.filters = vec![refusal.clone()];
        self.https_redirect = HttpsRedirect::Never;
    }
}

/// The conditions for a path of a refused route. They cover what the other controller has matched,
/// which may have read the path as a pattern.
pub(super) fn path_matches(path: &str, path_type: Option<PathType>) -> Vec<PathMatch> {
    // Kong marks regular expressions, and ALB and GKE end prefixes with a wildcard.
    let path = path.strip_prefix("/~").unwrap_or(path);
    let (path, path_type) = match path.strip_suffix("/*") {
        Some(prefix) => (prefix, Some(PathType::Prefix)),
        None => (path, path_type),
    };
    let pattern = format!("(?i){}", path.replace("/*", "/.*"));
    let expression = is_valid_regex(&pattern).then_some(PathMatch::Regex(pattern));
    if path.contains(is_special) {
        return vec![expression.unwrap_or_else(|| PathMatch::Prefix(literal_prefix(path)))];
    }
    let trimmed = path.trim_matches('/');
    let mut matches = vec![match path_type {
        Some(PathType::Exact) => PathMatch::Exact(path.to_owned()),
        _ => PathMatch::Prefix(format!("/{trimmed}")),
    }];
    // For nginx, Traefik and HAProxy, `/admin` also matches `/admin.php`.
    if !matches!(path_type, Some(PathType::Exact | PathType::Prefix)) && !trimmed.is_empty() {
        matches.extend(expression);
    }
    matches
}
