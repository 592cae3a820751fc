//! Helpers for the Pod Security Standards checks: accessors for a pod or pod template, and message
//! formatting. No I/O.

use std::collections::BTreeSet;

use kontiki_model::core_v1::{Container, OSName, PodSpec, SecurityContext};
use kontiki_model::{Field, Map};

/// A pod, or the template of one.
#[derive(Clone, Copy)]
pub(super) struct PodMetadataAndSpec<'a> {
    pub(super) annotations: Field<'a, Map<str>>,
    pub(super) spec: Field<'a, PodSpec>,
}

impl<'a> PodMetadataAndSpec<'a> {
    /// The names of the containers for which `is_bad` holds.
    pub(super) fn container_names_where(
        self,
        mut is_bad: impl FnMut(Field<'a, Container>) -> bool,
    ) -> Vec<&'a str> {
        let bad = self.spec.all_containers().filter(|c| is_bad(*c));
        bad.map(|c| c.name().get()).collect()
    }

    /// Names the containers for which `is_bad` holds; `None` if there are none.
    pub(super) fn containers_where(
        self,
        is_bad: impl FnMut(Field<'a, Container>) -> bool,
    ) -> Option<String> {
        noun_with_names("container", self.container_names_where(is_bad))
    }

    /// Names the pod and the containers for whose security context `is_bad` holds; `None` if there
    /// are none. It may read only the fields that the contexts of pods and containers share.
    pub(super) fn violators(
        self,
        mut is_bad: impl FnMut(Field<'a, SecurityContext>) -> bool,
    ) -> Option<String> {
        let pod = is_bad(self.spec.security_context().cast()).then(|| "pod".to_owned());
        let containers = self.containers_where(|c| is_bad(c.security_context()));
        let all = Vec::from_iter(pod.into_iter().chain(containers));
        (!all.is_empty()).then(|| all.join(" and "))
    }

    /// Whether the pod runs in a user namespace of its own.
    pub(super) fn has_user_namespace(self) -> bool {
        self.spec.host_users().opt() == Some(false)
    }

    pub(super) fn is_for_windows(self) -> bool {
        self.spec.os().name().is(OSName::Windows)
    }
}

/// Quotes the items, and separates them by commas.
pub(super) fn quoted<'a>(items: impl IntoIterator<Item = &'a str>) -> String {
    let items: Vec<String> = items.into_iter().map(|i| format!("\"{i}\"")).collect();
    items.join(", ")
}

/// `container "a"` or `containers "a", "b"`; `None` without names.
pub(super) fn noun_with_names(noun: &str, names: Vec<&str>) -> Option<String> {
    let count = names.len();
    (count > 0).then(|| format!("{} {}", singular_or_plural(noun, count), quoted(names)))
}

/// `container "a" uses` or `containers "a", "b" use`; `None` without names.
pub(super) fn subject_with_use(noun: &str, names: Vec<&str>) -> Option<String> {
    let verb = if names.len() == 1 { "uses" } else { "use" };
    noun_with_names(noun, names).map(|subject| format!("{subject} {verb}"))
}

/// Returns the noun in singular or plural for this count.
pub(super) fn singular_or_plural(noun: &str, n: usize) -> String {
    format!("{noun}{}", if n == 1 { "" } else { "s" })
}

/// Values in alphabetical order, without duplicates.
pub(super) type SortedValues<'a> = BTreeSet<&'a str>;
