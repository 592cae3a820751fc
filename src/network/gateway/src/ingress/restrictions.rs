//! Finds the annotations by which other controllers restrict who may send requests, and which this
//! gateway does not enforce. Serving such an object would expose its backend, so it is refused.
//!
//! A name that no table has is judged by its words, so that an unknown restriction fails closed.

mod key;
mod rules;
mod snippets;
#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeMap;

use kontiki_api::host_claims::list_items;

use self::key::Key;
use self::rules::Rule;
pub(crate) use self::snippets::nginx_directives;
use crate::config::Filter;
use crate::problem::Problem;

/// The prefix of the annotations of ingress-nginx.
pub const NGINX_PREFIX: &str = "nginx.ingress.kubernetes.io/";
/// On an Ingress, a route or a Service: the keys of the annotations, separated by commas, that may
/// go unenforced.
pub const ACCEPT_ANNOTATION: &str = "kontiki.dev/accept-unenforced";
/// The reason of the Event about requests that are refused.
pub const REFUSED_REASON: &str = "AccessDenied";

/// The restrictions of ingress-nginx that the gateway enforces for Ingresses.
const ENFORCED: [&str; 5] = [
    "allowlist-source-range",
    "auth-secret",
    "auth-type",
    "auth-url",
    "whitelist-source-range",
];
/// The restrictions that are reported for one object.
const REPORTED_MAX: usize = 16;

type Annotations = BTreeMap<String, String>;

/// An annotation with a restriction that the gateway does not enforce.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restriction {
    /// The key of the annotation.
    pub annotation: String,
    /// The name of the Service that has it; `None` if the Ingress or route has it.
    pub service: Option<String>,
    /// Whether its controller applies it to the other Ingresses of the hostname too.
    pub covers_host: bool,
}

impl Restriction {
    /// The Event, with the remedy.
    pub fn problem(&self) -> Problem {
        let key = &self.annotation;
        let of = self.service.as_ref();
        let of = of.map_or_else(String::new, |name| format!(" of the Service {name}"));
        let message = format!(
            "requests get the status 503: the annotation {key}{of} may restrict access, and the gateway does not enforce it. Replace it, or serve everyone with the annotation {ACCEPT_ANNOTATION}={key}"
        );
        Problem::new(REFUSED_REASON, message)
    }

    /// The response. Anyone can read it, so it has neither values nor names of objects.
    pub(crate) fn filter(&self) -> Filter {
        let key = &self.annotation;
        let of = self.service.as_ref().map_or("", |_| " of the Service");
        Filter::Refuse(format!(
            "The annotation {key}{of} may restrict access, and the gateway does not enforce it."
        ))
    }
}

/// The restrictions of an Ingress with these annotations.
pub fn of_ingress(annotations: &Annotations) -> Vec<Restriction> {
    // Charts repeat an annotation under the prefixes of several controllers.
    let is_enforced = |key: &Key<'_>, value: &str| {
        let name = key.text.rsplit('/').next().unwrap_or_default();
        let twin = || annotations.get(&format!("{NGINX_PREFIX}{name}"));
        // An Ingress's own URL replaces that of the controller's settings.
        let has_url = || {
            let url = annotations.get(&format!("{NGINX_PREFIX}auth-url"));
            url.is_some_and(|url| !url.trim().is_empty())
        };
        (ENFORCED.contains(&name) && twin().is_some_and(|twin| twin.trim() == value))
            || (name == "enable-global-auth" && has_url())
    };
    let is_master = annotations.get("nginx.org/mergeable-ingress-type");
    let is_master = is_master.is_some_and(|kind| kind == "master");
    let mut found = find(annotations, |key, value| !is_enforced(key, value));
    for restriction in &mut found {
        restriction.covers_host |= is_master;
    }
    found
}

/// The restrictions of a Gateway API route with these annotations.
pub fn of_route(annotations: &Annotations) -> Vec<Restriction> {
    find(annotations, |_, _| true)
}

/// The restrictions of a Service with these annotations, for an Ingress or a route with the
/// annotations `user`.
pub fn of_service(name: &str, annotations: &Annotations, user: &Annotations) -> Vec<Restriction> {
    let is_candidate =
        |key: &Key<'_>, _: &str| rules::is_read_from_services(key) && !is_accepted(key.text, user);
    let of_service = |restriction| Restriction {
        service: Some(name.to_owned()),
        covers_host: false,
        ..restriction
    };
    Vec::from_iter(find(annotations, is_candidate).into_iter().map(of_service))
}

/// Whether an annotation of an Ingress can matter to the functions of this module.
pub(crate) fn is_relevant(key: &str) -> bool {
    let parsed = Key::parse(key);
    key == ACCEPT_ANNOTATION || parsed.is_of_controller() || parsed.looks_like_restriction()
}

/// Whether an annotation of another controller than ingress-nginx admits only HTTPS.
pub(crate) fn forbids_http(annotations: &Annotations) -> bool {
    annotations.iter().any(|(key, value)| {
        let parsed = Key::parse(key);
        !key.starts_with(NGINX_PREFIX)
            && parsed.is_of_controller()
            && rules::forbids_http(&parsed, value.trim())
    })
}

/// Whether an annotation asks another controller than ingress-nginx for something that its owner
/// may miss, such as a rewrite or a rate limit.
pub(crate) fn is_missed(key: &str, value: &str) -> bool {
    let parsed = Key::parse(key);
    !key.starts_with(NGINX_PREFIX)
        && parsed.is_of_controller()
        && !values::is_off(value.trim())
        && !rules::is_needless(&parsed)
}

fn is_accepted(key: &str, annotations: &Annotations) -> bool {
    let accepted = annotations.get(ACCEPT_ANNOTATION);
    accepted.is_some_and(|keys| list_items(keys).any(|accepted| accepted == key))
}

fn find(all: &Annotations, is_candidate: impl Fn(&Key<'_>, &str) -> bool) -> Vec<Restriction> {
    let accepted = all.get(ACCEPT_ANNOTATION).into_iter();
    let accepted = std::collections::BTreeSet::from_iter(accepted.flat_map(|a| list_items(a)));
    let mut found = Vec::new();
    for (text, value) in all {
        let key = Key::parse(text);
        let value = value.trim();
        if !accepted.contains(&**text) && restricts(&key, value, all) && is_candidate(&key, value) {
            found.push(Restriction {
                annotation: text.clone(),
                service: None,
                covers_host: rules::covers_host(&key),
            });
        }
    }
    found.sort_by_key(|restriction| !restriction.covers_host);
    found.truncate(REPORTED_MAX);
    found
}

fn restricts(key: &Key<'_>, value: &str, all: &Annotations) -> bool {
    if value.is_empty() {
        return false;
    }
    let sibling = |name: &str| all.get(&format!("{}/{name}", key.prefix));
    match rules::find(key) {
        Some(Rule::Harmless) => false,
        Some(Rule::Unless(is_open)) => !is_open(value),
        Some(Rule::SwitchedBy(switch)) => !sibling(switch).is_some_and(|v| values::is_off(v)),
        Some(Rule::ParameterOf(names)) => {
            !values::is_off(value) && names.iter().all(|name| sibling(name).is_none())
        }
        None if !key.looks_like_restriction() => false,
        None if key.is_negated() => !values::is_on(value),
        None if key.is_allowlist() => !values::admits_all_addresses(value),
        None => !values::is_off(value),
    }
}
