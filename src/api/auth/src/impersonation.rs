//! Parses and authorizes the impersonation headers `Impersonate-User`, `-Group`, `-Uid` and
//! `-Extra-KEY`.
//!
//! Follows upstream's "User impersonation": the user needs the verb `impersonate` for each user,
//! group, service account, UID and extra field, or the permissions of [`constrained`]
//! impersonation.

use http::{HeaderMap, HeaderName};
use kontiki_api::ApiError;
use kontiki_api::user::{ANONYMOUS, AUTHENTICATED, UNAUTHENTICATED, UserInfo};
use percent_encoding::percent_decode_str;

use crate::ConsistentReader;
use crate::authorizer::{Attributes, Authorizer, Decision, forbidden};
use crate::serviceaccount;

mod constrained;

/// The header with the name of the impersonated user.
pub const USER_HEADER: &str = "impersonate-user";
const HEADER_PREFIX: &str = "impersonate-";
const EXTRA_PREFIX: &str = "impersonate-extra-";
/// The API group of uids and extra fields.
const AUTHENTICATION_API_GROUP: &str = "authentication.k8s.io";

/// Whether a request has headers for impersonation.
pub fn is_requested(headers: &HeaderMap) -> bool {
    headers
        .keys()
        .any(|k| k.as_str().starts_with(HEADER_PREFIX))
}

/// The user that a request with these attributes acts as: the impersonated one, or `user` if the
/// headers name none.
///
/// # Errors
/// `Forbidden`, or headers without a user.
pub async fn impersonate(
    user: UserInfo,
    headers: &HeaderMap,
    request: &Attributes<'_>,
    authorizer: &Authorizer,
    objects: &dyn ConsistentReader,
) -> Result<UserInfo, ApiError> {
    let Some(impersonated) = parse(headers)? else {
        return Ok(user);
    };
    let constrained = || constrained::check(&user, &impersonated, request, authorizer, objects);
    if let Some(Ok(allowed)) = constrained() {
        return Ok(allowed);
    }
    for permission in required_permissions(&impersonated) {
        if let Decision::Denied(reason) = authorizer.authorize(&user, &permission, objects).await {
            // `authorize` has waited for the newest permissions, so constrained impersonation is
            // checked again. If it applies and fails too, upstream reports its error.
            let denied = forbidden(&user, &permission, &reason);
            return constrained().unwrap_or(Err(denied));
        }
    }
    Ok(with_default_groups(impersonated))
}

/// Removes the headers, so that a proxy does not pass them on.
pub fn remove_headers(headers: &mut HeaderMap) {
    let is_impersonation = |h: &&HeaderName| h.as_str().starts_with(HEADER_PREFIX);
    let names: Vec<HeaderName> = headers.keys().filter(is_impersonation).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

/// The impersonated user that the headers describe.
fn parse(headers: &HeaderMap) -> Result<Option<UserInfo>, ApiError> {
    if !is_requested(headers) {
        return Ok(None);
    }
    let all_values = |name: &str| -> Vec<String> {
        let values = headers.get_all(name).iter();
        // No value may be dropped: without its user name, the request would run with the
        // permissions of the impersonating user.
        values
            .map(|v| String::from_utf8_lossy(v.as_bytes()).into_owned())
            .collect()
    };
    let first_value = |name: &str| all_values(name).into_iter().next().unwrap_or_default();
    let extra = headers.keys().filter_map(|k| {
        let key = k.as_str().strip_prefix(EXTRA_PREFIX)?;
        let key = percent_decode_str(key).decode_utf8_lossy().into_owned();
        Some((key, all_values(k.as_str())))
    });
    let user = UserInfo {
        name: first_value(USER_HEADER),
        uid: first_value("impersonate-uid"),
        groups: all_values("impersonate-group"),
        extra: extra.collect(),
    };
    if !user.name.is_empty() {
        return Ok(Some(user));
    }
    if user == UserInfo::default() {
        return Ok(None);
    }
    Err(ApiError::bad_request(format!(
        "requested {} without impersonating a user name",
        format_as_go(&user)
    )))
}

/// Formats the user as Go prints it, for upstream's message.
fn format_as_go(user: &UserInfo) -> String {
    let strings = |all: &[String]| {
        let all: Vec<String> = all.iter().map(|s| format!("{s:?}")).collect();
        match all.len() {
            0 => "[]string(nil)".to_owned(),
            _ => format!("[]string{{{}}}", all.join(", ")),
        }
    };
    let extra = user.extra.iter();
    let extra: Vec<String> = extra
        .map(|(k, v)| format!("{k:?}:{}", strings(v)))
        .collect();
    let extra = match extra.len() {
        0 => "(nil)".to_owned(),
        _ => format!("{{{}}}", extra.join(", ")),
    };
    format!(
        "&user.DefaultInfo{{Name:\"\", UID:{:?}, Groups:{}, Extra:map[string][]string{extra}}}",
        user.uid,
        strings(&user.groups)
    )
}

/// The requests that have to be allowed for impersonating this user.
fn required_permissions(impersonated: &UserInfo) -> Vec<Attributes<'_>> {
    let impersonate = |group, resource, name| Attributes {
        verb: "impersonate",
        group,
        resource,
        name,
        ..Attributes::default()
    };
    let mut permissions = vec![match serviceaccount::split_username(&impersonated.name) {
        Some((namespace, name)) => Attributes {
            namespace,
            ..impersonate("", "serviceaccounts", name)
        },
        None => impersonate("", "users", &impersonated.name),
    }];
    permissions.extend(
        impersonated
            .groups
            .iter()
            .map(|g| impersonate("", "groups", g)),
    );
    for (key, values) in &impersonated.extra {
        permissions.extend(values.iter().map(|v| Attributes {
            subresource: key,
            ..impersonate(AUTHENTICATION_API_GROUP, "userextras", v)
        }));
    }
    if !impersonated.uid.is_empty() {
        permissions.push(impersonate(
            AUTHENTICATION_API_GROUP,
            "uids",
            &impersonated.uid,
        ));
    }
    permissions
}

/// Adds the groups that authentication would add.
fn with_default_groups(mut user: UserInfo) -> UserInfo {
    if let Some((namespace, _)) = serviceaccount::split_username(&user.name)
        && user.groups.is_empty()
    {
        user.groups = serviceaccount::group_names(namespace);
    }
    if !user.is_in_group(AUTHENTICATED) && !user.is_in_group(UNAUTHENTICATED) {
        let is_anonymous = user.name == ANONYMOUS;
        let group = if is_anonymous {
            UNAUTHENTICATED
        } else {
            AUTHENTICATED
        };
        user.groups.push(group.to_owned());
    }
    user
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn headers(all: &[(&str, &str)]) -> HeaderMap {
        let mut h = HeaderMap::new();
        for (k, v) in all {
            let name = HeaderName::from_bytes(k.as_bytes()).expect("a header");
            h.append(
                name,
                HeaderValue::from_bytes(v.as_bytes()).expect("a value"),
            );
        }
        h
    }

    #[test]
    fn every_part_needs_its_own_permission() {
        let h = headers(&[
            ("impersonate-user", "jane"),
            ("impersonate-group", "a"),
            ("impersonate-group", "b"),
            ("impersonate-uid", "7"),
            ("impersonate-extra-example.com%2fscope", "read"),
        ]);
        let jane = parse(&h).expect("valid").expect("a user");
        let permissions: Vec<String> = required_permissions(&jane)
            .iter()
            .map(|a| format!("{}/{}/{} {}", a.group, a.resource, a.subresource, a.name))
            .collect();
        assert_eq!(
            permissions,
            [
                "/users/ jane",
                "/groups/ a",
                "/groups/ b",
                "authentication.k8s.io/userextras/example.com/scope read",
                "authentication.k8s.io/uids/ 7",
            ]
        );
        assert_eq!(with_default_groups(jane).groups, ["a", "b", AUTHENTICATED]);
    }

    #[test]
    fn service_accounts_are_impersonated_as_service_accounts() {
        let robot = headers(&[("impersonate-user", "system:serviceaccount:ns:robot")]);
        let robot = parse(&robot).expect("valid").expect("a user");
        let a = &required_permissions(&robot)[0];
        assert_eq!(
            (a.resource, a.namespace, a.name),
            ("serviceaccounts", "ns", "robot")
        );
        assert_eq!(
            with_default_groups(robot).groups,
            [
                "system:serviceaccounts",
                "system:serviceaccounts:ns",
                AUTHENTICATED
            ]
        );
        let anonymous = headers(&[("impersonate-user", ANONYMOUS)]);
        let anonymous = parse(&anonymous).expect("valid").expect("a user");
        assert_eq!(with_default_groups(anonymous).groups, [UNAUTHENTICATED]);
    }

    #[test]
    fn headers_without_a_user_are_refused() {
        assert_eq!(parse(&headers(&[("accept", "*/*")])).expect("none"), None);
        let e = parse(&headers(&[("impersonate-group", "x")])).expect_err("no user");
        assert_eq!(
            (e.code(), e.to_string().as_str()),
            (
                400,
                "requested &user.DefaultInfo{Name:\"\", UID:\"\", Groups:[]string{\"x\"}, Extra:map[string][]string(nil)} without impersonating a user name"
            )
        );
    }

    #[test]
    fn names_need_not_be_ascii() {
        let h = headers(&[("impersonate-user", "josé")]);
        assert_eq!(parse(&h).expect("valid").expect("a user").name, "josé");
        let h = headers(&[("impersonate-user", "jane"), ("impersonate-group", "büro")]);
        assert_eq!(parse(&h).expect("valid").expect("a user").groups, ["büro"]);
    }
}
