//! `kontiki members`: lists the masters with their Raft state, and removes one.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_api::Reason;
use kontiki_client::{RestClient, percent_encode};
use kontiki_reconcile::CallError;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use crate::cluster_access::ClusterAccess;
use crate::endpoint;
use crate::output::{self, Confirmation};
use crate::program::{Command, Program, block_on};
use crate::report::{OutputFormat, ProblemFound};

/// The endpoint for the members of the Raft cluster.
const PATH: &str = "/kontiki/v1/members";
/// How long the members are watched after a removal whose response was lost.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Lists the masters of the cluster, or removes one
#[derive(Debug, clap::Parser)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct MembersCommand {
    #[command(flatten)]
    access: ClusterAccess,
    #[command(flatten)]
    format: OutputFormat,
    #[command(subcommand)]
    change: Option<MembersChange>,
}

/// The subcommands of `members`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum MembersChange {
    /// Removes a master from the cluster
    Remove(MembersRemoveArgs),
}

/// Options of `members remove`.
#[derive(Debug, clap::Args)]
pub(crate) struct MembersRemoveArgs {
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    access: ClusterAccess,
    /// The name or id of the master
    #[arg(value_name = "NAME|ID")]
    member: String,
}

impl Command for MembersCommand {
    const EXAMPLES: &str = "
        kontiki members  # The masters, their roles and their lag
        kontiki members remove master-3  # A master that is lost for good";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(&self))
    }
}

async fn run(args: &MembersCommand) -> Result<()> {
    let out = &mut output::stdout();
    match &args.change {
        None => list(&args.access.connect()?, args.format, out).await,
        Some(MembersChange::Remove(r)) => {
            r.confirmation.ask(&format!(
                "{} leaves the cluster, and can only join again with an empty disk",
                r.member
            ))?;
            remove(&r.access.connect()?, &r.member, out).await
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MemberList {
    members: Vec<MemberView>,
    has_quorum: bool,
    problems: Vec<String>,
}

/// The masters in brief.
#[derive(Debug, Default)]
pub(crate) struct MembersSummary {
    /// How many are healthy.
    pub(crate) state: String,
    /// What is wrong, with the remedies.
    pub(crate) problems: Vec<String>,
    /// Whether the answering master reaches too few voters. No status is refreshed then.
    pub(crate) has_lost_quorum: bool,
}

/// The state of the masters, for `kontiki status` and `doctor`.
///
/// # Errors
/// No master answers, or a quorum answers and has no leader.
pub(crate) async fn summarize(client: &RestClient) -> Result<MembersSummary> {
    let list: MemberList = match crate::raw::get(client, PATH).await {
        Err(CallError::Refused(e)) if e.reason() == Reason::Forbidden => {
            return Ok(MembersSummary {
                state: "not known: this user may not list them".into(),
                ..MembersSummary::default()
            });
        }
        response => {
            serde_json::from_slice(&response.context("the masters cannot be listed")?.body)?
        }
    };
    let healthy = list.members.iter().filter(|m| m.healthy).count();
    let state = format!("{healthy} healthy of {}", list.members.len());
    Ok(MembersSummary {
        state,
        problems: list.problems,
        has_lost_quorum: !list.has_quorum,
    })
}

/// The address at which the other masters reach the one of this name; `None` if it is no member.
///
/// # Errors
/// The masters cannot be listed.
pub async fn peer_address(client: &RestClient, name: &str) -> Result<Option<String>> {
    Ok(find(client, name).await?.map(|m| m.address))
}

/// The member with this name or id.
async fn find(client: &RestClient, member: &str) -> Result<Option<MemberView>> {
    let response = crate::raw::get(client, PATH).await?;
    let list: MemberList = serde_json::from_slice(&response.body)?;
    let mut members = list.members.into_iter();
    Ok(members.find(|m| m.name == member || m.id == member))
}

/// Whether the member with this id is gone within [`REMOVAL_TIMEOUT`].
async fn is_gone(client: &RestClient, id: &str) -> bool {
    let deadline = Instant::now() + REMOVAL_TIMEOUT;
    while Instant::now() < deadline {
        if matches!(find(client, id).await, Ok(None)) {
            return true;
        }
        sleep(POLL_INTERVAL).await;
    }
    false
}

/// A master, as the endpoint returns it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MemberView {
    id: String,
    name: String,
    address: String,
    role: String,
    leader: bool,
    lag_entries: Option<u64>,
    last_contact_ms: Option<u64>,
    healthy: bool,
}

/// Prints the masters as a table, or as data the response of the server.
///
/// # Errors
/// No master answers, or a quorum answers and has no leader. After printing: there is no quorum, a
/// master is unhealthy, or the store is full.
pub(crate) async fn list(
    client: &RestClient,
    format: OutputFormat,
    out: &mut dyn Write,
) -> Result<()> {
    let failure = "the masters cannot be listed";
    let body = endpoint::request(client, http::Method::GET, PATH, failure).await?;
    let describe = |list: &MemberList| member_table(&list.members);
    endpoint::print_response(&body, format, describe, out)?;
    ProblemFound::check(&serde_json::from_slice::<MemberList>(&body)?.problems)
}

/// Removes a master by name or id.
///
/// # Errors
/// The server refuses: there is no such member, or its removal would break the quorum.
pub(crate) async fn remove(client: &RestClient, member: &str, out: &mut dyn Write) -> Result<()> {
    #[derive(Deserialize)]
    struct Removed {
        removed: MemberView,
    }
    let path = format!("{PATH}/{}", percent_encode(member));
    let failure = format!("removing {member}");
    let before = find(client, member).await.ok().flatten();
    let m = match endpoint::request(client, http::Method::DELETE, &path, failure).await {
        Ok(body) => serde_json::from_slice::<Removed>(&body)?.removed,
        // A leader that is removed gives up the virtual IP, which resets this connection.
        Err(error) => match (before, error.downcast_ref()) {
            (Some(m), Some(CallError::Unavailable { .. })) if is_gone(client, &m.id).await => m,
            _ => return Err(error),
        },
    };
    writeln!(
        out,
        "{} ({}) at {} is no longer a member",
        m.name, m.id, m.address
    )?;
    Ok(())
}

fn member_table(members: &[MemberView]) -> String {
    let rows = members.iter().map(|m| {
        let role = if m.leader { "leader" } else { &m.role };
        [
            m.id.clone(),
            m.name.clone(),
            m.address.clone(),
            role.to_owned(),
            m.lag_entries.map_or("-".into(), |n| n.to_string()),
            m.last_contact_ms.map_or("-".into(), format_age),
            if m.healthy { "healthy" } else { "unhealthy" }.to_owned(),
        ]
    });
    let titles = [
        "ID",
        "NAME",
        "ADDRESS",
        "ROLE",
        "LAG",
        "LAST CONTACT",
        "HEALTH",
    ];
    crate::report::render_table(titles, rows)
}

fn format_age(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms}ms ago"),
        1000..120_000 => format!("{}s ago", ms / 1000),
        _ => format!("{}m ago", ms / 60_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_role_and_lag() {
        let list: MemberList = serde_json::from_str(
            r#"{"clusterId": "c", "hasQuorum": true, "problems": [], "members": [
                {"id": "00000000000000aa", "name": "m1", "address": "192.0.2.1:2380", "role": "voter", "leader": true,
                 "lagEntries": 0, "lastContactMs": 0, "healthy": true},
                {"id": "00000000000000ab", "name": "master-2", "address": "192.0.2.2:2380", "role": "learner", "leader": false,
                 "lagEntries": null, "lastContactMs": null, "healthy": false}]}"#,
        )
        .expect("a list");
        let want = "ID                NAME      ADDRESS         ROLE     LAG  LAST CONTACT  HEALTH\n\
                    00000000000000aa  m1        192.0.2.1:2380  leader   0    0ms ago       healthy\n\
                    00000000000000ab  master-2  192.0.2.2:2380  learner  -    -             unhealthy\n";
        assert_eq!(member_table(&list.members), want);
        assert_eq!(
            (format_age(61_000), format_age(7_200_000)),
            ("61s ago".into(), "120m ago".into())
        );
        assert_eq!(percent_encode("a/b c"), "a%2Fb%20c");
    }
}
