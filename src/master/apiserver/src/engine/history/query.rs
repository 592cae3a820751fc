//! Answers queries of the history with what their user may read, and erases entries.

use std::sync::Arc;

use kontiki_api::{ApiError, UserInfo, object};
use kontiki_auth::authorizer::{Attributes, forbidden};
use kontiki_base::run_cpu_bound;
use kontiki_reconcile::history::{Change, HistoryPage, HistoryQuery};
use kontiki_storage::history::{Entry, Filter, Found, Scope, diff};

use crate::admission::NamespaceReader;
use crate::engine::request::RequestQuery;
use crate::engine::{Engine, store_api_error};

const CHANGES_DEFAULT: usize = 50;
const CHANGES_MAX: usize = 1000;
/// A page ends once its entries have this size.
const PAGE_BYTES: usize = 2 << 20;

/// The query of a request for `/kontiki/v1/history`.
pub(crate) fn parse_query(query: &RequestQuery) -> Result<HistoryQuery, ApiError> {
    fn parse<T: std::str::FromStr>(
        query: &RequestQuery,
        name: &str,
    ) -> Result<Option<T>, ApiError> {
        let text = query.get(name);
        let invalid = |_| ApiError::bad_request(format!("{text:?} is not valid for {name}"));
        (!text.is_empty())
            .then(|| text.parse().map_err(invalid))
            .transpose()
    }
    Ok(HistoryQuery {
        namespace: query.get("namespace").into(),
        kind: query.get("kind").into(),
        name: query.get("name").into(),
        user: query.get("user").into(),
        since: parse(query, "since")?,
        before: parse(query, "before")?,
        limit: parse(query, "limit")?,
        has_objects: query.flag("objects"),
        has_secrets: query.flag("secrets"),
    })
}

/// Entries, and the revision before which the next page begins.
type EntryPage = (Vec<(Found, Entry)>, Option<u64>);

/// The resource that a query names.
struct Named {
    group: String,
    resource: String,
    is_cluster_scoped: bool,
}

fn is_namespace(group: &str, resource: &str) -> bool {
    (group, resource) == ("", "namespaces")
}

/// The permission to read the objects that a query for `name` finds.
fn reading<'a>(
    (group, resource): (&'a str, &'a str),
    namespace: &'a str,
    name: &'a str,
) -> Attributes<'a> {
    let name = match is_namespace(group, resource) && name.is_empty() {
        true => namespace,
        false => name,
    };
    Attributes {
        verb: if name.is_empty() { "list" } else { "get" },
        group,
        namespace,
        resource,
        name,
        ..Attributes::default()
    }
}

fn to_change(found: &Found, entry: &Entry, query: &HistoryQuery) -> Change {
    let header = entry.header();
    let (mut before, mut after) = (entry.before(), entry.after());
    let both = before.as_ref().zip(after.as_ref());
    let mut fields = both.map_or_default(|(before, after)| diff::fields(before, after));
    if found.id.is_encrypted() && !query.has_secrets {
        diff::hide_in_fields(&mut fields);
        before
            .iter_mut()
            .chain(&mut after)
            .for_each(diff::hide_in_object);
    }
    let slash = if header.group.is_empty() { "" } else { "/" };
    Change {
        revision: found.revision,
        time: found.id.time(),
        user: header.user.into(),
        client: header.client.into(),
        verb: header.verb,
        cause: header.cause,
        api_version: format!("{}{slash}{}", header.group, header.version),
        kind: header.kind.into(),
        resource: header.resource.into(),
        namespace: header.namespace.into(),
        name: header.name.into(),
        uid: header.uid.into(),
        fields,
        before: before.filter(|_| query.has_objects),
        after: after.filter(|_| query.has_objects),
        is_erased: header.is_erased,
    }
}

impl Engine {
    /// The resource with a name such as `deploy` or `widgets.example.com`, also if its definition
    /// has been deleted.
    fn resolve_kind(&self, text: &str) -> Result<Named, ApiError> {
        let text = text.to_lowercase();
        let (word, group) = match text.split_once('.') {
            Some((word, group)) => (word, Some(group)),
            None => (&*text, None),
        };
        let is_meant = |of_group: &str, names: &[&str]| {
            group.is_none_or(|group| group == of_group)
                && names.iter().any(|name| name.eq_ignore_ascii_case(word))
        };
        let served = self.kinds.all().into_iter().find_map(|kind| {
            let resource = kind.storage_resource;
            let is_named = is_meant(resource.group, &[resource.plural, resource.kind])
                || is_meant(resource.group, kind.options.short_names);
            is_named.then(|| Named {
                group: resource.group.into(),
                resource: resource.plural.into(),
                is_cluster_scoped: !resource.namespaced,
            })
        });
        let former = || {
            let scopes = (self.history).scopes(|s| is_meant(&s.group, &[&s.resource, &s.kind]));
            let scope = scopes.into_iter().min_by(|a, b| a.group.cmp(&b.group))?;
            Some(Named {
                group: scope.group.to_string(),
                resource: scope.resource.to_string(),
                is_cluster_scoped: scope.namespace.is_empty(),
            })
        };
        served.or_else(former).ok_or_else(|| {
            let why = format!("there is no kind {text:?}; `kubectl api-resources` lists them");
            ApiError::bad_request(why)
        })
    }

    /// A permission in a namespace does not count for an earlier one of the same name.
    fn may_read(&self, user: &UserInfo, scope: &Scope, name: &str) -> bool {
        let mut attributes = reading((&scope.group, &scope.resource), &scope.namespace, name);
        let namespace = self.namespace(&scope.namespace);
        if namespace.is_none_or(|present| object::uid(&present) != &*scope.namespace_uid) {
            attributes.namespace = "";
        }
        self.allows(user, &attributes)
    }

    /// The scopes that a query selects and its user may read, and their namespace if there is one.
    async fn select_scopes<'a>(
        &self,
        user: &UserInfo,
        query: &'a HistoryQuery,
    ) -> Result<(Vec<Arc<Scope>>, Option<&'a str>), ApiError> {
        self.history.sync().await.map_err(|e| store_api_error(&e))?;
        let named = match (&*query.kind, &*query.name) {
            ("", "") => None,
            ("", _) => return Err(ApiError::bad_request("a name needs a kind")),
            (kind, _) => Some(self.resolve_kind(kind)?),
        };
        let namespace = match &named {
            Some(n) if is_namespace(&n.group, &n.resource) => Some(&*query.name),
            Some(named) if named.is_cluster_scoped => None,
            _ => Some(&*query.namespace),
        };
        let is_anywhere = namespace == Some("");
        let namespace = namespace.unwrap_or_default();
        if let Some(named) = named.as_ref().filter(|_| !is_anywhere) {
            let attributes = reading((&named.group, &named.resource), namespace, &query.name);
            if !self.allows(user, &attributes) {
                return Err(forbidden(user, &attributes, ""));
            }
        }
        let mut scopes = self.history.scopes(|scope| {
            (is_anywhere || *scope.namespace == *namespace)
                && (named.as_ref())
                    .is_none_or(|n| *n.group == *scope.group && *n.resource == *scope.resource)
        });
        run_cpu_bound(|| scopes.retain(|scope| self.may_read(user, scope, &query.name)));
        Ok((scopes, (!is_anywhere).then_some(namespace)))
    }

    fn read_page(
        &self,
        scopes: &[Arc<Scope>],
        query: &HistoryQuery,
    ) -> Result<EntryPage, ApiError> {
        let limit = query.limit.unwrap_or(CHANGES_DEFAULT).clamp(1, CHANGES_MAX);
        let mut filter = Filter {
            scopes,
            name: &query.name,
            user: &query.user,
            since: query.since,
            before: query.before,
            is_for_deletions: false,
        };
        let (mut page, mut bytes) = (Vec::new(), 0);
        loop {
            let candidates = self.history.find(&filter, limit + 1);
            let is_last = candidates.len() <= limit;
            for found in candidates {
                if page.len() == limit || bytes >= PAGE_BYTES {
                    return Ok((page, filter.before));
                }
                filter.before = Some(found.revision);
                let entry = self.history.read(found.id);
                let is_named = |e: &Entry| query.name.is_empty() || e.header().name == query.name;
                if let Some(entry) = entry.map_err(|e| store_api_error(&e))?.filter(is_named) {
                    bytes += entry.bytes();
                    page.push((found, entry));
                }
            }
            if is_last {
                return Ok((page, None));
            }
        }
    }

    /// A page of the changes that a user may read.
    pub(crate) async fn read_history(
        &self,
        user: &UserInfo,
        query: &HistoryQuery,
    ) -> Result<HistoryPage, ApiError> {
        let (scopes, namespace) = self.select_scopes(user, query).await?;
        run_cpu_bound(|| {
            let (page, next) = self.read_page(&scopes, query)?;
            let changes = page.iter().map(|(found, e)| to_change(found, e, query));
            let complete_since = self.history.complete_since(namespace, &query.user);
            Ok(HistoryPage {
                changes: changes.collect(),
                next,
                complete_since: complete_since.map_err(|e| store_api_error(&e))?,
            })
        })
    }

    /// Erases the contents of all changes of the objects of one name, and returns their number.
    pub(crate) async fn erase_history(
        &self,
        user: &UserInfo,
        mut query: HistoryQuery,
    ) -> Result<usize, ApiError> {
        if query.name.is_empty() {
            let why = "only the history of a named object can be erased";
            return Err(ApiError::bad_request(why));
        }
        let (scopes, _) = self.select_scopes(user, &query).await?;
        let mut erased = 0;
        loop {
            let (page, next) = run_cpu_bound(|| self.read_page(&scopes, &query))?;
            erased += page.len();
            let writes = page
                .iter()
                .map(|(found, e)| self.history.erase(found.id, e));
            let written = futures::future::try_join_all(writes).await;
            written.map_err(|e| store_api_error(&e))?;
            query.before = next;
            if next.is_none() {
                return Ok(erased);
            }
        }
    }
}
