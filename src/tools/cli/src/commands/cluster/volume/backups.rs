//! `kontiki volume backups`: lists what the repositories of the volumes hold.

use anyhow::Result;
use kontiki_client::{RestClient, percent_encode};
use kontiki_cluster::volume_copies::{BACKUPS_PATH, BackupList};
use kontiki_snapshot::transfer::format_size;

use super::operation::{self, short_id};
use crate::cluster_access::ReportArgs;
use crate::report::{ProblemFound, render_table};
use crate::{endpoint, output};

/// Options of `volume backups`.
#[derive(Debug, clap::Args)]
pub(crate) struct BackupsArgs {
    /// Only the backups of this PersistentVolumeClaim
    claim: Option<String>,
    /// Only those of this namespace [default: all; with a claim, that of the kubeconfig]
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    report: ReportArgs,
}

/// The backups, the oldest first.
///
/// # Errors
/// The master refuses, or none answers.
pub(crate) async fn read(
    client: &RestClient,
    namespace: Option<&str>,
    claim: Option<&str>,
) -> Result<BackupList> {
    let query = [("namespace", namespace), ("claim", claim)].into_iter();
    let query = query.filter_map(|(key, value)| Some(format!("{key}={}", percent_encode(value?))));
    let path = format!("{BACKUPS_PATH}?{}", Vec::from_iter(query).join("&"));
    let _progress = output::progress("reading the list of backups");
    let failure = "cannot list the backups";
    endpoint::parse_response(&endpoint::request(client, http::Method::GET, &path, failure).await?)
}

pub(super) async fn run(args: &BackupsArgs) -> Result<()> {
    let ReportArgs { access, format } = &args.report;
    let client = access.connect()?;
    operation::ensure_supported(&client).await?;
    let namespace = match args.claim {
        Some(_) => Some(access.namespace_or_default(args.namespace.as_deref())),
        None => args.namespace.clone(),
    };
    let mut list = read(&client, namespace.as_deref(), args.claim.as_deref()).await?;
    list.backups
        .sort_by(|a, b| (&a.namespace, &a.claim).cmp(&(&b.namespace, &b.claim)));
    let rows = list.backups.iter().map(|backup| {
        [
            backup.namespace.clone(),
            backup.claim.clone(),
            short_id(&backup.id).to_owned(),
            format!("{:.0}", backup.time),
            format_size(backup.bytes),
            backup.repository.clone(),
        ]
    });
    let titles = ["NAMESPACE", "CLAIM", "ID", "TIME", "SIZE", "REPOSITORY"];
    let text = || match (list.backups.is_empty(), list.problems.is_empty()) {
        (true, true) => "there are no such backups\n".to_owned(),
        (true, false) => String::new(),
        (false, _) => render_table(titles, rows),
    };
    format.print(&list.backups, text, &mut output::stdout())?;
    ProblemFound::check(&list.problems)
}
