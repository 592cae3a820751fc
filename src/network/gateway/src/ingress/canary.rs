//! Builds the routes for an ingress-nginx canary: an Ingress that receives a part of the requests
//! of another Ingress with the same hostname and path. No I/O.

use crate::config::{Filter, HttpRoute, ValueMatch, WeightedBackend};

/// Selects the requests that a canary receives. The header takes precedence, then the cookie, then
/// the weight.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Canary {
    /// The canary's share of the requests that neither header nor cookie selects.
    pub weight: u32,
    /// The total that `weight` is relative to.
    pub weight_total: u32,
    /// A header name in lower case. Its value `always` selects the canary, and `never` the main
    /// route.
    pub header: Option<String>,
    /// The only value of the header that selects the canary, instead of `always` and `never`.
    pub header_value: Option<String>,
    /// Like `header_value`, as a regular expression.
    pub header_pattern: Option<String>,
    /// A cookie with the values `always` and `never`.
    pub cookie: Option<String>,
}

/// The backends of a canary's route, behind the restrictions that the main route does not have.
pub(super) fn canary_backends(canary: &HttpRoute, main: &HttpRoute) -> Vec<WeightedBackend> {
    let restrictions = canary.filters.iter().filter(|filter| {
        let is_restriction = matches!(
            filter,
            Filter::Refuse(_)
                | Filter::AllowSources(_)
                | Filter::BasicAuth { .. }
                | Filter::ForwardAuth(_)
        );
        is_restriction && !main.filters.contains(filter)
    });
    let restricted = |backend: &WeightedBackend| WeightedBackend {
        filters: restrictions.clone().cloned().collect(),
        ..backend.clone()
    };
    canary.backends.iter().map(restricted).collect()
}

/// A header condition, and whether matching requests go to the canary.
type CanaryCondition = ((String, ValueMatch), bool);

impl Canary {
    fn header_conditions(&self) -> Vec<CanaryCondition> {
        let mut out = Vec::new();
        if let Some(header) = &self.header {
            let exact = |value: &str| (header.clone(), ValueMatch::Exact(value.to_owned()));
            match (&self.header_value, &self.header_pattern) {
                (Some(value), _) => out.push((exact(value), true)),
                (None, Some(pattern)) => {
                    let pattern = ValueMatch::Regex(format!(".*(?:{pattern}).*"));
                    out.push(((header.clone(), pattern), true));
                }
                (None, None) => out.extend([(exact("always"), true), (exact("never"), false)]),
            }
        }
        if let Some(cookie) = &self.cookie {
            for (value, is_canary) in [("always", true), ("never", false)] {
                let name = regex::escape(cookie);
                let pattern = format!("(?:.*;)?\\s*{name}={value}\\s*(?:;.*)?");
                let condition = ("cookie".to_owned(), ValueMatch::Regex(pattern));
                out.push((condition, is_canary));
            }
        }
        out
    }

    /// Splits `main` into ordered routes that send the selected requests to the canary's
    /// `backends`. All of them keep the filters of `main`.
    pub fn split_route(&self, main: &HttpRoute, backends: &[WeightedBackend]) -> Vec<HttpRoute> {
        let selected = self
            .header_conditions()
            .into_iter()
            .map(|(condition, is_canary)| {
                let mut route = main.clone();
                route.matches.headers.push(condition);
                if is_canary {
                    route.backends = backends.to_vec();
                }
                route
            });
        let total = self.weight_total.max(1);
        let weight = self.weight.min(total);
        let share = |group: &[WeightedBackend], weight: u32| {
            let group = group.iter().cloned();
            group
                .map(|b| WeightedBackend { weight, ..b })
                .collect::<Vec<_>>()
        };
        let mut weighted = main.clone();
        if weight > 0 {
            weighted.backends = share(&main.backends, total - weight);
            weighted.backends.extend(share(backends, weight));
        }
        selected.chain([weighted]).collect()
    }
}
