//! Translates the paths of Ingresses into match conditions and rewrites. No I/O.

use kontiki_api::networking_v1::PathType;

use super::settings::Settings;
use crate::config::{PathMatch, PathRewrite};
use crate::regular_expression::{is_special, is_valid_regex};

/// The condition for a path of an Ingress; `None` if it is not a valid regular expression.
///
/// As in ingress-nginx, `use-regex` or a `rewrite-target` with groups turns the paths into
/// case-insensitive regular expressions.
pub(super) fn path_match(
    path: &str,
    path_type: Option<PathType>,
    settings: &Settings,
) -> Option<PathMatch> {
    let path = if path.is_empty() { "/" } else { path };
    let has_groups = settings.rewrite_target.as_deref();
    let has_groups = has_groups.is_some_and(|target| target.contains('$'));
    if path.contains(is_special) && (settings.use_regex || has_groups) {
        let pattern = format!("(?i){path}");
        return is_valid_regex(&pattern).then_some(PathMatch::Regex(pattern));
    }
    if path_type == Some(PathType::Exact) {
        return Some(PathMatch::Exact(path.to_owned()));
    }
    let prefix = path.trim_end_matches('/');
    let prefix = if prefix.is_empty() { "/" } else { prefix };
    Some(PathMatch::Prefix(prefix.to_owned()))
}

/// The further requests that nginx has sent to a path with forward authentication: for it, `/admin`
/// also matches `/admin.php`. Another rule for the same backend would pass them without it.
pub(super) fn authenticated_match(
    path: &str,
    path_type: Option<PathType>,
    settings: &Settings,
) -> Option<PathMatch> {
    let is_partial = !matches!(path_type, Some(PathType::Exact | PathType::Prefix))
        && settings.forward_auth.is_some()
        && settings.canary.is_none()
        && !path.is_empty()
        && !path.ends_with('/')
        && !path.contains(is_special)
        && is_valid_regex(path);
    // Escapes would give it precedence over longer paths.
    is_partial.then(|| PathMatch::Regex(path.to_owned()))
}

/// The rewrite for requests that match this path, if any.
pub(super) fn rewrite(path: &str, settings: &Settings) -> Option<PathRewrite> {
    let target = settings.rewrite_target.as_ref()?;
    // ingress-nginx leaves requests unchanged in this common case.
    if target == path {
        return None;
    }
    let has_groups = target.contains('$');
    Some(if has_groups {
        PathRewrite::Template(target.clone())
    } else {
        PathRewrite::Full(target.clone())
    })
}
