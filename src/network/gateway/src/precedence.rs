//! Orders the routes of a hostname by precedence, and detects routes that another route shadows. No
//! I/O.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::collections::hash_map::Entry;

use crate::change::RouteId;
use crate::config::{HttpRoute, PathMatch, RequestMatch};
use crate::views::ObjectName;
use crate::views::gateway_api::RouteKind;

/// The sort key of a route: if two routes match a request, the smaller key wins. The order follows
/// the Gateway API, which is compatible with Ingresses: exact paths, then longer paths, then more
/// conditions, then older objects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Precedence {
    is_inexact: bool,
    path_bytes: Reverse<usize>,
    is_any_method: bool,
    headers: Reverse<usize>,
    parameters: Reverse<usize>,
    /// The creation time of the object, as RFC 3339 text.
    created_at: String,
    object: ObjectName,
    /// The index of the rule in its object.
    rule_index: usize,
    origin: RouteOrigin,
}

/// The API that a route is from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RouteOrigin {
    /// An Ingress.
    Ingress,
    /// A route of the Gateway API.
    GatewayApi(RouteKind),
}

impl Precedence {
    /// The precedence of a rule of an object that was created at this time.
    pub fn new(
        matches: &RequestMatch,
        created: &str,
        object: &ObjectName,
        rule: usize,
        origin: RouteOrigin,
    ) -> Self {
        Precedence {
            is_inexact: !matches!(matches.path, PathMatch::Exact(_)),
            path_bytes: Reverse(path_text(&matches.path).len()),
            is_any_method: matches.method.is_none(),
            headers: Reverse(matches.headers.len()),
            parameters: Reverse(matches.query.len()),
            created_at: created.to_owned(),
            object: object.clone(),
            rule_index: rule,
            origin,
        }
    }

    /// Ranks the rule below those that name a gRPC service, and above those for all calls.
    #[must_use]
    pub fn of_grpc_method_without_service(self) -> Precedence {
        Precedence {
            path_bytes: Reverse("/".len()),
            is_any_method: false,
            ..self
        }
    }

    /// The object that the route is from.
    pub fn object(&self) -> &ObjectName {
        &self.object
    }

    /// That object, if it is of the Gateway API.
    pub(crate) fn route(&self) -> Option<RouteId> {
        match self.origin {
            RouteOrigin::Ingress => None,
            RouteOrigin::GatewayApi(kind) => Some((kind, self.object.clone())),
        }
    }

    /// The precedence of a route of the same rule with other conditions.
    #[must_use]
    pub fn with_request_match(&self, matches: &RequestMatch) -> Precedence {
        Precedence::new(
            matches,
            &self.created_at,
            &self.object,
            self.rule_index,
            self.origin,
        )
    }
}

/// A route with its precedence.
#[derive(Clone, Debug, PartialEq)]
pub struct RankedRoute {
    /// The precedence.
    pub precedence: Precedence,
    /// The route.
    pub route: HttpRoute,
}

/// A route that gets no requests, because another object has one with the same conditions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteConflict {
    /// The object whose route gets no requests.
    pub object: ObjectName,
    /// The API of that object.
    pub origin: RouteOrigin,
    /// The path that both routes have.
    pub path: String,
    /// The kind and name of the object that gets the requests.
    pub shadowed_by: String,
    /// Whether that object has won by refusing the requests, and not by its age.
    pub is_guarded: bool,
}

/// Sorts the routes by precedence. If several have the same conditions, only the first is kept, or
/// a later one that refuses the requests for its backend.
pub fn sort_by_precedence(mut routes: Vec<RankedRoute>) -> (Vec<HttpRoute>, Vec<RouteConflict>) {
    routes.sort_by(|a, b| a.precedence.cmp(&b.precedence));
    let mut first: HashMap<RequestMatch, (Precedence, usize)> = HashMap::new();
    let mut out: Vec<HttpRoute> = Vec::with_capacity(routes.len());
    let mut conflicts = Vec::new();
    for RankedRoute {
        precedence,
        mut route,
    } in routes
    {
        match first.entry(route.matches.clone()) {
            Entry::Vacant(free) => {
                free.insert((precedence, out.len()));
                out.push(route);
            }
            Entry::Occupied(mut taken) => {
                let (winner, index) = taken.get_mut();
                let kept = &mut out[*index];
                let mut loser = precedence;
                let is_guarded = route.guards_backend_of(kept);
                if is_guarded {
                    std::mem::swap(kept, &mut route);
                    std::mem::swap(winner, &mut loser);
                }
                if winner.object != loser.object {
                    conflicts.push(RouteConflict {
                        object: loser.object,
                        origin: loser.origin,
                        path: path_text(&route.matches.path).to_owned(),
                        shadowed_by: kept.source.clone(),
                        is_guarded,
                    });
                }
            }
        }
    }
    (out, conflicts)
}

/// The path as the user wrote it, without the case-insensitivity flag that regular expressions of
/// Ingresses get.
fn path_text(path: &PathMatch) -> &str {
    match path {
        PathMatch::Exact(text) | PathMatch::Prefix(text) => text,
        PathMatch::Regex(text) => text.strip_prefix("(?i)").unwrap_or(text),
    }
}
