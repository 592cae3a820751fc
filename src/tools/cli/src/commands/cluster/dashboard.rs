//! `kontiki dashboard`: gets a link that logs in once, and opens it.

use std::io::Write;
use std::process::{self, Stdio};

use anyhow::{Context, Result};
use bytes::Bytes;
use kontiki_client::{RestClient, percent_encode};
use kontiki_json::Value;

use crate::cluster_access::ClusterAccess;
use crate::output;
use crate::program::{Command, Program, block_on};

/// Opens the dashboard in a browser, logged in with the permissions of the kubeconfig
#[derive(Debug, clap::Parser)]
pub(crate) struct DashboardCommand {
    #[command(flatten)]
    access: ClusterAccess,
    /// The namespace to show [default: that of the kubeconfig, else all]
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    /// Only prints the link
    #[arg(long)]
    no_browser: bool,
}

impl Command for DashboardCommand {
    const EXAMPLES: &str = "
        kontiki dashboard  # Opens a browser
        kontiki dashboard -n shop --no-browser  # On a server";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(&self))
    }
}

/// A link that logs in once with the credential of the client.
///
/// # Errors
/// The master refuses.
pub(crate) async fn link(client: &RestClient, namespace: Option<&str>) -> Result<String> {
    let answer = client
        .request_raw(http::Method::POST, "/dashboard/api/links", "", Bytes::new())
        .await;
    let answer: Value =
        serde_json::from_slice(&answer.context("cannot get a link to the dashboard")?.body)?;
    let secret = answer["link"].as_str().context("the answer has no link")?;
    let namespace = namespace.map_or_default(|name| format!("&ns={}", percent_encode(name)));
    // A browser does not send the fragment, so no log has the secret.
    Ok(format!(
        "{}/dashboard/#/?link={secret}{namespace}",
        client.current_master().trim_end_matches('/')
    ))
}

async fn run(args: &DashboardCommand) -> Result<()> {
    let link = link(
        &args.access.connect()?,
        args.access.namespace(args.namespace.as_deref()).as_deref(),
    )
    .await?;
    writeln!(output::stdout(), "{link}")?;
    let has_display = ["DISPLAY", "WAYLAND_DISPLAY"]
        .iter()
        .any(|name| std::env::var_os(name).is_some());
    if !args.no_browser {
        writeln!(
            std::io::stderr(),
            "The link works once, within 15 minutes. A browser warns until it trusts the cluster's CA."
        )?;
    }
    if has_display && !args.no_browser {
        // Other users of this machine can read arguments, so the browser gets a private file.
        let mut page = tempfile::Builder::new().suffix(".html").tempfile()?;
        write!(
            page,
            r#"<meta http-equiv="refresh" content="0;url={link}">"#
        )?;
        let path = page.keep()?.1;
        process::Command::new("xdg-open")
            .arg(path)
            .stdout(Stdio::null())
            .spawn()
            .context("cannot start a browser; open the link yourself")?;
    }
    Ok(())
}
