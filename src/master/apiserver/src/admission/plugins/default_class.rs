//! Finds the default StorageClass or IngressClass, which an annotation marks, in the watch cache.

use std::cmp::Reverse;

use kontiki_api::ObjectReader;
use kontiki_api::object::name;
use kontiki_model::metadata;

/// Returns the class with one of these annotations. If there are several, the newest wins, then the
/// first by name. `built_in` names a class that Kontiki itself creates; it is chosen only if no
/// other class is marked.
pub(in crate::admission) fn default_class(
    objects: &dyn ObjectReader,
    (group, plural): (&str, &str),
    annotations: &[&str],
    built_in: Option<&str>,
) -> Option<String> {
    let mut defaults = Vec::new();
    objects.for_each(group, plural, &mut |class| {
        if metadata(class).is_marked_by(annotations) {
            let (name, created) = (name(class), metadata(class).creation_timestamp().get());
            defaults.push((
                Some(name) != built_in,
                created.to_owned(),
                Reverse(name.to_owned()),
            ));
        }
    });
    defaults.into_iter().max().map(|(.., name)| name.0)
}
