//! `kontiki history`: prints the changes of objects, and erases leaked values.

pub(crate) mod text;

use anyhow::{Context, Result, bail};
use http::Method;
use jiff::{Span, SpanRelativeTo, Timestamp};
use kontiki_api::{Resource, catalogue, interned};
use kontiki_auth::authorizer::HISTORY_PATH;
use kontiki_client::{RestClient, percent_encode};
use kontiki_json::Value;
use kontiki_model::metadata;
use kontiki_reconcile::history::{Change, HistoryPage, HistoryQuery};
use kontiki_why::object_arguments;

use crate::cluster_access::ReportArgs;
use crate::output::{self, Confirmation, print};
use crate::program::{Command, Program, block_on};
use crate::{endpoint, raw};

pub(super) const NO_HISTORY: &str = "this cluster keeps no history: its store.historyRetention is 0s, or its upgrade to 0.3.0 is not finalized";

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Lists the changes of objects, with their users and times
#[derive(Debug, clap::Parser)]
pub(crate) struct HistoryCommand {
    /// An object or a kind, as in deploy/web or secrets [default: all]
    #[arg(value_name = "KIND[/NAME]", num_args = 0..=2)]
    object: Vec<String>,
    /// Only this namespace [default: all]
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    /// Only later changes: a time such as 2027-01-10T15:00:00Z, or an age such as 2h
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// Only the changes of this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The number of changes; 0 for all
    #[arg(long, value_name = "COUNT", default_value_t = 50)]
    limit: usize,
    /// Prints the values of Secrets and Addons
    #[arg(long)]
    show_secrets: bool,
    /// Erases the former values of the object. The users and times of its changes stay
    #[arg(long, requires = "object", conflicts_with_all = ["since", "user", "limit", "show_secrets"])]
    erase: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    report: ReportArgs,
}

impl Command for HistoryCommand {
    const EXAMPLES: &str = "
        kontiki history -n shop --since 2h  # What has changed in a namespace
        kontiki history configmap/settings -n shop  # The changes of one object
        kontiki history secret/payment -n shop --erase  # After replacing a value that has leaked";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(&self))
    }
}

/// A time with its offset, or an age.
pub(super) fn parse_time(text: &str) -> Result<Timestamp> {
    let age = || {
        let span: Span = text.parse()?;
        let age = span.to_duration(SpanRelativeTo::days_are_24_hours())?;
        Timestamp::now().checked_sub(age.abs())
    };
    // 15:02:11 is a time of day without a zone, and not an age.
    let age = || age().ok().filter(|_| !text.contains(':'));
    let time = text.parse().ok().or_else(age);
    time.context("expected a time such as 2027-01-10T15:00:00Z, or an age such as 90m or 2d")
}

/// The kind and the name in `KIND[/NAME]` or `KIND NAME`.
pub(super) fn parse_object(words: &[String]) -> Result<(String, String)> {
    let text = words.join("/");
    match text.split('/').collect::<Vec<_>>()[..] {
        [kind] => Ok((kind.to_owned(), String::new())),
        [kind, name] if !kind.is_empty() && !name.is_empty() => Ok((kind.into(), name.into())),
        _ => bail!("{text:?} is not KIND/NAME, as in deployment/web"),
    }
}

/// The resource of a change, also if it is no longer served.
pub(super) fn resource_of(change: &Change) -> &'static Resource {
    let Change {
        api_version,
        resource,
        kind,
        namespace,
        ..
    } = change;
    catalogue::by_api_version(api_version, kind).unwrap_or_else(|| {
        interned::custom_resource(api_version, resource, kind, !namespace.is_empty())
    })
}

async fn request(
    client: &RestClient,
    method: Method,
    query: &HistoryQuery,
) -> Result<bytes::Bytes> {
    let pairs = query.pairs().into_iter();
    let pairs = pairs.map(|(key, value)| format!("{key}={}", percent_encode(&value)));
    let path = format!("{HISTORY_PATH}?{}", Vec::from_iter(pairs).join("&"));
    match client
        .request_raw(method, &path, "", bytes::Bytes::new())
        .await
    {
        Err(e) if e.is_not_found() => bail!(NO_HISTORY),
        response => Ok(response?.body),
    }
}

/// The newest changes, as many as `query.limit` or else all, from as many pages as they take.
pub(crate) async fn read(client: &RestClient, query: &HistoryQuery) -> Result<HistoryPage> {
    let wanted = query.limit.unwrap_or(usize::MAX);
    let mut all = HistoryPage {
        next: query.before,
        ..HistoryPage::default()
    };
    loop {
        let query = HistoryQuery {
            before: all.next,
            limit: Some(wanted - all.changes.len()),
            ..query.clone()
        };
        let body = request(client, Method::GET, &query).await?;
        let page: HistoryPage = endpoint::parse_response(&body)?;
        all.changes.extend(page.changes);
        all.next = page.next;
        all.complete_since = Some(page.complete_since.context(NO_HISTORY)?);
        if all.next.is_none() || all.changes.len() >= wanted {
            return Ok(all);
        }
    }
}

async fn erase(args: &HistoryCommand, client: &RestClient, mut query: HistoryQuery) -> Result<()> {
    #[derive(serde::Deserialize)]
    struct Erasure {
        erased: usize,
    }
    if query.name.is_empty() {
        bail!("--erase needs one object, as in secret/payment");
    }
    query.namespace = (args.report.access).namespace_or_default(args.namespace.as_deref());
    let changes = read(client, &query).await?.changes;
    let newest = changes.first().with_context(|| {
        let HistoryQuery {
            kind,
            name,
            namespace,
            ..
        } = &query;
        format!("the history has no {kind}/{name} in the namespace {namespace}")
    })?;
    let object = object_arguments(newest);
    (args.confirmation).ask(&format!("the changes of {object} can then not be undone"))?;
    let present = raw::api_client(client);
    let present = present.get_opt::<Value>(resource_of(newest), &newest.namespace, &newest.name);
    if let Some(present) = present.await? {
        let has_copy = metadata(&present)
            .annotations()
            .entry(LAST_APPLIED)
            .is_set();
        output::print_error(&match has_copy {
            true => format!(
                "warning: the annotation {LAST_APPLIED} of {object} may still have the value; remove it or apply the new value, and erase again"
            ),
            false => format!(
                "note: the present values of {object} enter the history with its next change"
            ),
        });
    }
    query.limit = None;
    let Erasure { erased } =
        endpoint::parse_response(&request(client, Method::DELETE, &query).await?)?;
    print(&format!(
        "erased the values in {erased} changes of {object}; earlier snapshots still have them"
    ))
}

async fn run(args: &HistoryCommand) -> Result<()> {
    let ReportArgs { access, format } = &args.report;
    let (kind, name) = parse_object(&args.object)?;
    let query = HistoryQuery {
        namespace: args.namespace.clone().unwrap_or_default(),
        kind,
        name,
        user: args.user.clone().unwrap_or_default(),
        since: args.since,
        before: None,
        limit: Some(args.limit).filter(|limit| *limit > 0),
        has_objects: !format.is_text(),
        has_secrets: args.show_secrets,
    };
    let client = access.connect()?;
    if args.erase {
        return erase(args, &client, query).await;
    }
    let page = read(&client, &query).await?;
    if args.show_secrets {
        output::make_private()?;
    }
    format.print(
        &page,
        || text::page(&page, args.since),
        &mut output::stdout(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_has_an_offset_or_is_an_age() {
        let time = parse_time("2027-01-10T16:00:00+01:00").unwrap();
        assert_eq!(time.to_string(), "2027-01-10T15:00:00Z");
        for (text, minutes) in [
            ("90m", 90),
            ("1h30m", 90),
            ("2d", 2880),
            ("2 hours ago", 120),
        ] {
            let time = parse_time(text).unwrap();
            assert_eq!(
                Timestamp::now().duration_since(time).as_mins(),
                minutes,
                "{text}"
            );
        }
        for text in ["15:02", "15:02:11", "2027-01-10 15:02", "5", ""] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }
}
