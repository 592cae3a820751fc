//! The verb `list`: reads from the watch cache, or page by page from the store's history at one
//! revision.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD};
use kontiki_api::field::selector;
use kontiki_api::field::{Error, Path};
use kontiki_api::{ApiError, labels};
use kontiki_json::Value;
use kontiki_raft::{Range, Revision, StoreError};
use kontiki_storage::keys;
use serde::{Deserialize, Serialize};

use super::{Engine, read, store_api_error};
use crate::engine::options::refuse_if_invalid;
use crate::engine::request::RequestQuery;
use crate::kinds::kind::Kind;
use crate::storage::cache::{CacheFilter, Entry, ResourceScope};

/// How many objects are read at a time to fill a page with objects that match a selector.
const SCAN_OBJECTS: usize = 1000;
/// A page ends before its limit when its large objects have so many bytes.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// The `resourceVersionMatch` of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ResourceVersionMatch {
    #[default]
    Unset,
    Exact,
    NotOlderThan,
}

/// The options of a list or deletecollection.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListOptions {
    pub(crate) labels: labels::Selector,
    pub(crate) fields: selector::Selector,
    pub(crate) limit: usize,
    /// Whether the client has asked for no pages by a negative limit. `limit` is 0 then.
    pub(crate) has_negative_limit: bool,
    pub(crate) continue_token: String,
    /// `None` for the newest state.
    pub(crate) revision: Option<u64>,
    pub(crate) resource_version_match: ResourceVersionMatch,
    /// Whether the caller reads only names, owners and finalizers, which no conversion changes.
    pub(crate) is_ownership_only: bool,
}

/// Decides where a page ends.
struct PageRoom {
    objects: usize,
    bytes: usize,
}

impl PageRoom {
    /// 0 is no limit.
    fn new(limit: usize) -> PageRoom {
        let (objects, bytes) = match limit {
            0 => (usize::MAX, usize::MAX),
            _ => (limit, PAGE_BYTES_MAX),
        };
        PageRoom { objects, bytes }
    }

    /// Counts an object, and returns whether it is the last one of the page.
    fn is_filled_by(&mut self, entry: &Entry) -> bool {
        self.objects -= 1;
        self.bytes = (self.bytes).saturating_sub(usize::from(entry.is_large()) * entry.len());
        self.objects == 0 || self.bytes == 0
    }
}

/// A list, or a page of one.
pub(crate) struct List {
    pub(crate) entries: Vec<Arc<Entry>>,
    pub(crate) revision: u64,
    /// The token of the next page; empty on the last.
    pub(crate) continue_token: String,
    /// The number of objects after this page, where it is known.
    pub(crate) remaining_item_count: Option<u64>,
}

impl List {
    /// A whole list, or its last page.
    fn complete(entries: Vec<Arc<Entry>>, revision: u64) -> List {
        List {
            entries,
            revision,
            continue_token: String::new(),
            remaining_item_count: None,
        }
    }

    /// A page of the list of a namespace, with the token that continues after its last entry.
    fn page(entries: Vec<Arc<Entry>>, revision: u64, namespace: &str, rest: Option<u64>) -> List {
        let start = relative_key(entries.last().expect("the page is full"), namespace);
        let token_revision = i64::try_from(revision).unwrap_or(INCONSISTENT_REVISION);
        let is_slow_to_count =
            |count: &u64| *count > RECOUNTED_OBJECTS_MAX || entries.iter().any(|e| e.is_large());
        let counted = rest.filter(is_slow_to_count);
        List {
            entries,
            revision,
            continue_token: ContinueToken::encode(&start, token_revision, counted),
            remaining_item_count: rest,
        }
    }
}

impl ListOptions {
    /// Parses the options of a list.
    pub(crate) fn from_query(query: &RequestQuery, kind: &Kind) -> Result<ListOptions, ApiError> {
        let limit = query.integer("limit")?.unwrap_or(0);
        query.integer("timeoutSeconds")?;
        let (labels, fields) = parse_selectors(query, kind)?;
        let mut errors = Vec::new();
        let (revision, matching) = (
            query.get("resourceVersion"),
            query.get("resourceVersionMatch"),
        );
        let token = query.get("continue");
        let path = Path::new("resourceVersionMatch");
        let parsed = match matching {
            "Exact" => ResourceVersionMatch::Exact,
            "NotOlderThan" => ResourceVersionMatch::NotOlderThan,
            _ => ResourceVersionMatch::Unset,
        };
        if !matching.is_empty() {
            if revision.is_empty() {
                errors.push(Error::forbidden(
                    &path,
                    "resourceVersionMatch is forbidden unless resourceVersion is provided",
                ));
            }
            if !token.is_empty() {
                errors.push(Error::forbidden(
                    &path,
                    "resourceVersionMatch is forbidden when continue is provided",
                ));
            }
            if parsed == ResourceVersionMatch::Unset {
                errors.push(Error::not_supported(
                    &path,
                    matching,
                    &["Exact", "NotOlderThan", ""],
                ));
            }
            if parsed == ResourceVersionMatch::Exact && revision == "0" {
                let detail =
                    "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"";
                errors.push(Error::forbidden(&path, detail));
            }
        }
        if query.has("sendInitialEvents") {
            errors.push(Error::forbidden(
                &Path::new("sendInitialEvents"),
                "sendInitialEvents is forbidden for list",
            ));
        }
        refuse_if_invalid("ListOptions", &errors)?;
        if !token.is_empty() && !revision.is_empty() && revision != "0" {
            return Err(ApiError::bad_request(
                "specifying resource version is not allowed when using continue",
            ));
        }
        Ok(ListOptions {
            labels,
            fields,
            limit: usize::try_from(limit).unwrap_or(0),
            has_negative_limit: limit < 0,
            continue_token: token.to_owned(),
            revision: parse_revision(revision)?,
            resource_version_match: parsed,
            is_ownership_only: false,
        })
    }
}

/// Parses a resourceVersion; empty is `None`.
pub(crate) fn parse_revision(text: &str) -> Result<Option<u64>, ApiError> {
    if text.is_empty() {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|_| {
        let why = format!("strconv.ParseUint: parsing {text:?}: invalid syntax");
        let e = Error::invalid(&Path::new("resourceVersion"), text, why);
        ApiError::bad_request(format!("invalid resource version: {e}"))
    })
}

/// Parses the selectors of a query and checks that the kind has the fields.
pub(super) fn parse_selectors(
    query: &RequestQuery,
    kind: &Kind,
) -> Result<(labels::Selector, selector::Selector), ApiError> {
    let labels = labels::Selector::parse(query.get("labelSelector"))?;
    let mut fields = selector::Selector::parse(query.get("fieldSelector"))?;
    fields
        .terms
        .retain(|term| !(term.field.is_empty() && term.value.is_empty()));
    let selectable = kind.strategy.selectable_fields(&Value::Null);
    for term in &mut fields.terms {
        if !kind.is_storage_version() {
            term.field = kind.strategy.to_storage_field_name(&term.field);
        }
        let field = term.field.as_str();
        let is_supported = field == "metadata.name"
            || (field == "metadata.namespace")
            || selectable.iter().any(|(name, _)| *name == field);
        if !is_supported {
            return Err(ApiError::bad_request(
                if selectable.is_empty() && kind.custom_resource().is_none() {
                    format!(
                        "{field:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
                    )
                } else {
                    format!("field label not supported: {field}")
                },
            ));
        }
    }
    Ok((labels, fields))
}

/// The content of a `continue` token.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct ContinueToken {
    #[serde(rename = "v", default)]
    version: String,
    #[serde(rename = "rv", default)]
    revision: i64,
    #[serde(default)]
    start: String,
    /// The number of objects from `start` on, if there are too many to count them for each page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    remaining: Option<u64>,
}

const TOKEN_VERSION: &str = "meta.k8s.io/v1";
/// The most objects after a page that the store counts again for the next one.
const RECOUNTED_OBJECTS_MAX: u64 = 1000;
/// The revision of a token that continues with the newest state.
const INCONSISTENT_REVISION: i64 = -1;

impl ContinueToken {
    fn encode(start: &str, revision: i64, remaining: Option<u64>) -> String {
        let t = ContinueToken {
            version: TOKEN_VERSION.into(),
            revision,
            start: format!("{start}\0"),
            remaining,
        };
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(&t).expect("a token is written to memory"))
    }

    fn decode(text: &str) -> Result<ContinueToken, ApiError> {
        let refuse = |why: String| {
            ApiError::bad_request(format!(
                "invalid continue token: continue key is not valid: {why}"
            ))
        };
        let trimmed = text.trim_end_matches('=');
        let bytes = URL_SAFE_NO_PAD
            .decode(trimmed)
            .or_else(|_| STANDARD_NO_PAD.decode(trimmed))
            .or_else(|_| URL_SAFE.decode(text))
            .map_err(|e| refuse(e.to_string()))?;
        let token: ContinueToken =
            serde_json::from_slice(&bytes).map_err(|e| refuse(e.to_string()))?;
        match token.version.as_str() {
            TOKEN_VERSION if token.revision == 0 => Err(refuse(format!(
                "incorrect encoded start resourceVersion (version {TOKEN_VERSION})"
            ))),
            TOKEN_VERSION if token.start.is_empty() => Err(refuse(format!(
                "encoded start key empty (version {TOKEN_VERSION})"
            ))),
            TOKEN_VERSION if token.start.split('/').any(|p| p == "..") => {
                Err(refuse("the start key is outside of the list".into()))
            }
            TOKEN_VERSION => Ok(token),
            other => Err(refuse(format!(
                "server does not recognize this encoded version {other}"
            ))),
        }
    }
}

impl Engine {
    /// Lists the objects of a namespace (all namespaces if empty), or one page of them.
    pub(crate) async fn list(
        &self,
        kind: &Kind,
        namespace: &str,
        options: &ListOptions,
    ) -> Result<List, ApiError> {
        let filter = CacheFilter::new(
            namespace,
            options.labels.clone(),
            options.fields.clone(),
            ResourceScope::of(kind.resource),
        );
        if let Some(mut entries) = self.component_statuses(kind).await {
            entries.retain(|entry| filter.matches(entry));
            return Ok(List::complete(entries, self.store.applied_revision().0));
        }
        if !options.continue_token.is_empty() {
            return self.continue_list(kind, namespace, &filter, options).await;
        }
        let exact = options.resource_version_match == ResourceVersionMatch::Exact
            || (options.resource_version_match == ResourceVersionMatch::Unset && options.limit > 0);
        let current_revision = self.wait_for_revision(options.revision).await?;
        if exact && options.revision.is_some_and(|r| r > 0) {
            let page_start = PageStart {
                kind,
                namespace,
                start: String::new(),
                remaining: None,
            };
            let page = self
                .read_page_from_store(&page_start, &filter, options.limit, options.revision)
                .await;
            return page.map_err(ApiError::from);
        }
        // Upstream's watch cache ignores the limit for revision 0.
        let limit = options.limit * usize::from(options.revision != Some(0));
        if options.is_ownership_only && limit == 0 && !filter.has_selectors() {
            let all = kind.cache.snapshot(&filter);
            return Ok(List::complete(
                all.entries,
                all.revision.max(current_revision),
            ));
        }
        let (entries, rest, revision) = self.read_from_cache(kind, &filter, limit).await?;
        let revision = revision.max(current_revision);
        if rest == 0 || entries.is_empty() {
            return Ok(List::complete(entries, revision));
        }
        let remaining = (!filter.has_selectors()).then_some(rest as u64);
        Ok(List::page(entries, revision, namespace, remaining))
    }

    /// Continues a list after the key in its `continue` token.
    async fn continue_list(
        &self,
        kind: &Kind,
        namespace: &str,
        filter: &CacheFilter,
        options: &ListOptions,
    ) -> Result<List, ApiError> {
        let token = ContinueToken::decode(&options.continue_token)?;
        let page_start = PageStart {
            kind,
            namespace,
            start: token.start.clone(),
            remaining: token.remaining,
        };
        let revision = u64::try_from(token.revision).ok();
        self.wait_for_revision(revision).await?;
        let page = self
            .read_page_from_store(&page_start, filter, options.limit, revision)
            .await;
        page.map_err(|e| match e {
            PageError::Store(StoreError::Compacted { .. }) if revision.is_some() => {
                let mut e = ApiError::expired(
                    "The provided continue parameter is too old to display a consistent list result. You can start a new \
                     list without the continue parameter, or use the continue token in this response to retrieve the \
                     remainder of the results. Continuing with the provided token results in an inconsistent list - \
                     objects that were created, modified, or deleted between the time the first chunk was returned and \
                     now may show up in the list.",
                );
                e.0.continue_token = ContinueToken::encode(token.start.trim_end_matches('\0'), INCONSISTENT_REVISION, None);
                e
            }
            e => e.into(),
        })
    }

    /// Returns the first matching objects in the version of the kind, the number of matches beyond
    /// the limit, and the newest revision of the resource.
    async fn read_from_cache(
        &self,
        kind: &Kind,
        filter: &CacheFilter,
        limit: usize,
    ) -> Result<(Vec<Arc<Entry>>, usize, u64), ApiError> {
        // Labels and fields of custom resources can differ between versions: all are converted
        // before they are selected.
        let selects_after_conversion = kind.crd_converter.is_some() && filter.has_selectors();
        let snapshot = if selects_after_conversion {
            kind.cache.snapshot(&filter.namespace_and_name_only())
        } else {
            kind.cache.snapshot(filter)
        };
        let mut entries = snapshot.entries;
        if selects_after_conversion {
            entries = self.converter.convert(kind, entries).await?;
            entries.retain(|e| filter.matches(e));
        }
        let mut room = PageRoom::new(limit);
        let last = (limit > 0).then(|| entries.iter().position(|e| room.is_filled_by(e)));
        let length = last.flatten().map_or(entries.len(), |last| last + 1);
        let rest = entries.len() - length;
        entries.truncate(length);
        let entries = self.converter.convert(kind, entries).await?;
        Ok((entries, rest, snapshot.revision))
    }

    /// A page from the store's history.
    async fn read_page_from_store(
        &self,
        page_start: &PageStart<'_>,
        filter: &CacheFilter,
        limit: usize,
        revision: Option<u64>,
    ) -> Result<List, PageError> {
        let (kind, prefix) = (page_start.kind, page_start.prefix());
        let mut range = Range::prefix(prefix.clone());
        if !page_start.start.is_empty() {
            range.start = range
                .start
                .max(format!("{prefix}{}", page_start.start).into());
        }
        let mut at_revision = revision.map(Revision);
        let (mut entries, mut room) = (Vec::new(), PageRoom::new(limit));
        let is_counted = !filter.has_selectors();
        loop {
            let chunk = match is_counted {
                true => room.objects.min(SCAN_OBJECTS),
                false => SCAN_OBJECTS,
            };
            let page = self.store.range(range.clone(), at_revision, chunk)?;
            at_revision = Some(page.revision);
            let stored = page.kvs.iter().filter_map(|kv| {
                let (_, object_key) = keys::split(&kv.key)?;
                kind.cache.cached_or_decoded_entry(object_key, kv)
            });
            let converted = self.converter.convert(kind, stored.collect()).await?;
            let total = converted.len();
            for (i, entry) in converted.into_iter().enumerate() {
                if !filter.matches(&entry) {
                    continue;
                }
                let is_last = room.is_filled_by(&entry);
                entries.push(entry.clone());
                if is_last && (page.more || i + 1 < total) {
                    let key = keys::object(kind.cache.prefix(), &entry.namespace, &entry.name);
                    let count = || self.store.count(&range.after(&key), at_revision);
                    let remaining = match page_start.remaining {
                        _ if !is_counted => None,
                        Some(count) => Some(count.saturating_sub(entries.len() as u64)),
                        None => Some(kontiki_base::run_cpu_bound(count)?),
                    };
                    let namespace = page_start.namespace;
                    return Ok(List::page(entries, page.revision.0, namespace, remaining));
                }
            }
            match page.kvs.last().filter(|_| page.more) {
                Some(last) => range = range.after(&last.key),
                None => return Ok(List::complete(entries, page.revision.0)),
            }
            // A selector that matches few objects scans the whole resource, which must not delay
            // other requests.
            tokio::task::yield_now().await;
        }
    }
}

/// An error in reading a page.
#[derive(Debug, thiserror::Error)]
enum PageError {
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The objects cannot be converted.
    #[error(transparent)]
    Conversion(#[from] ApiError),
}

impl From<PageError> for ApiError {
    fn from(e: PageError) -> ApiError {
        match e {
            PageError::Store(StoreError::FutureRevision { requested, current }) => {
                read::resource_version_too_large(requested.0, current.0)
            }
            PageError::Store(e) => store_api_error(&e),
            PageError::Conversion(e) => e,
        }
    }
}

/// The start of a page.
struct PageStart<'a> {
    kind: &'a Kind,
    namespace: &'a str,
    start: String,
    /// The number of objects from `start` on, if an earlier page has counted them.
    remaining: Option<u64>,
}

impl PageStart<'_> {
    fn prefix(&self) -> String {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        format!("{}{}{slash}", self.kind.cache.prefix(), self.namespace)
    }
}

/// The storage key of the object, relative to the prefix of the list.
fn relative_key(e: &Entry, namespace: &str) -> String {
    if namespace.is_empty() {
        keys::namespaced_name(&e.namespace, &e.name)
    } else {
        e.name.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_continue_tokens_are_refused() {
        let t = ContinueToken::decode(&ContinueToken::encode("ns/a", 7, None)).expect("own token");
        assert_eq!((t.start.as_str(), t.revision), ("ns/a\0", 7));
        for bad in ["garbage", "eyJ2IjoieCJ9", "e30", "!"] {
            assert_eq!(ContinueToken::decode(bad).expect_err(bad).code(), 400);
        }
    }
}
