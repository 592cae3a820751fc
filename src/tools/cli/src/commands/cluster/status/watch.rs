//! `kontiki status --watch`: a page that stays current.

use std::time::Duration;

use anyhow::{Result, ensure};
use console::{Term, style};
use kontiki_api::catalogue::known;
use kontiki_json::Value;
use kontiki_model::core_v1::Event;
use kontiki_reconcile::ListParams;

use super::{StatusChecks, wait_until_ready};
use crate::cluster_access::ClusterAccess;
use crate::commands::cluster::upgrade;
use crate::report::{OutputFormat, printable};

const WATCH_INTERVAL: Duration = Duration::from_secs(2);
const PAGE_TIME_MAX: Duration = Duration::from_secs(20);
/// Without a quorum, the reads of objects are retried for longer than a page may take.
const OBJECTS_TIME_MAX: Duration = Duration::from_secs(4);
const WARNINGS_MAX: usize = 8;

pub(super) async fn watch(access: &ClusterAccess, checks: StatusChecks) -> Result<()> {
    let terminal = Term::buffered_stdout();
    ensure!(
        terminal.is_term(),
        "--watch needs a terminal; --wait SECONDS is for scripts"
    );
    loop {
        let page = tokio::time::timeout(PAGE_TIME_MAX, page(access, checks)).await;
        let page = page.unwrap_or_else(|_| style("No master answers.").red().to_string());
        terminal.clear_screen()?;
        terminal.write_line(&format!(
            "{}  Ctrl-C ends this",
            jiff::ZonedDateTime::now().strftime("%T")
        ))?;
        for line in page
            .lines()
            .take(usize::from(terminal.size().0).saturating_sub(4))
        {
            terminal.write_line(line)?;
        }
        terminal.flush()?;
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

/// Leaves out the parts that cannot be read.
async fn page(access: &ClusterAccess, checks: StatusChecks) -> String {
    let (mut members, mut parts, format) = (Vec::new(), Vec::new(), OutputFormat::default());
    // One client, so that an address without a master is tried only once.
    let client = match access.connect() {
        Ok(client) => client,
        Err(e) => return style(printable(&format!("{e:#}"))).red().to_string(),
    };
    let headline = match wait_until_ready(
        || Ok(client.clone()),
        checks,
        Duration::ZERO,
        None,
        format,
        &mut parts,
    )
    .await
    {
        Ok(()) => style("The cluster is healthy.".to_owned()).green(),
        Err(e) => style(printable(&format!("{e:#}"))).red(),
    };
    let _in_the_headline =
        crate::commands::cluster::members::list(&client, format, &mut members).await;
    let (config, warnings) = tokio::join!(
        tokio::time::timeout(OBJECTS_TIME_MAX, Box::pin(upgrade::config(access))),
        tokio::time::timeout(OBJECTS_TIME_MAX, Box::pin(warnings(access)))
    );
    let conditions = config.ok().and_then(Result::ok).map(|config| {
        let rows = config
            .status
            .conditions
            .into_iter()
            .map(|c| [c.kind, c.status.to_string(), c.message]);
        crate::report::render_table(["CONDITION", "STATUS", "DETAILS"], rows)
    });
    let [members, parts] = [members, parts].map(|text| String::from_utf8_lossy(&text).into_owned());
    let sections = [
        format!("{}\n", headline.bold()),
        members,
        conditions.unwrap_or_default(),
        warnings.ok().and_then(Result::ok).unwrap_or_default(),
        parts,
    ];
    Vec::from_iter(sections.into_iter().filter(|section| !section.is_empty())).join("\n")
}

async fn warnings(access: &ClusterAccess) -> Result<String> {
    let params = ListParams {
        field_selector: "type=Warning".into(),
        ..ListParams::default()
    };
    let mut events: Vec<Value> = upgrade::client(access)?
        .list(known::events(), params)
        .await?;
    ensure!(!events.is_empty(), "there are none");
    let time = |event: &Value| {
        let event = Event::of(event);
        let time = event.last_timestamp().opt();
        time.unwrap_or(event.event_time().get()).to_owned()
    };
    events.sort_by_key(|event| std::cmp::Reverse(time(event)));
    let rows = events.iter().take(WARNINGS_MAX).map(|event| {
        let about = Event::of(event).involved_object();
        [
            time(event),
            format!("{}/{}", about.kind().get(), about.name().get()),
            Event::of(event).message().get().to_owned(),
        ]
    });
    Ok(crate::report::render_table(
        ["LAST SEEN", "OBJECT", "WARNING"],
        rows,
    ))
}
