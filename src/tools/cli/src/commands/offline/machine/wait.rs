//! `kontiki machine wait`: waits until the machines of a cluster have joined it.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_api::catalogue::known;
use kontiki_client::RestClient;
use kontiki_membership::server_token::TokenLimit;
use kontiki_pki::BootstrapToken;
use kontiki_reconcile::views::{EndpointSliceView, NodeView};
use kontiki_reconcile::{CallError, Client, ListParams, if_exists};
use tokio::time::Instant;

use crate::cluster_access::ClusterAccess;
use crate::commands::cluster::token;
use crate::output::WaitNotice;
use crate::raw::api_client;

/// How long machines may take to boot, and again to join. A load balancer takes minutes.
pub(super) const MACHINES_TIMEOUT: Duration = Duration::from_mins(15);
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Options of `machine wait`.
#[derive(Debug, clap::Args)]
pub(crate) struct WaitArgs {
    /// The number of masters that serve the API
    #[arg(long, value_name = "N", default_value_t = 1)]
    masters: usize,
    /// The number of nodes that are Ready
    #[arg(long, value_name = "N", default_value_t = 0)]
    nodes: usize,
    /// Then deletes the tokens that machine configs have for masters
    #[arg(long)]
    end_master_tokens: bool,
    #[command(flatten)]
    access: ClusterAccess,
}

pub(super) async fn run(args: &WaitArgs, out: &mut impl Write) -> Result<()> {
    let remote = args.access.connect()?;
    wait_for_machines(&remote, (args.masters, args.nodes), None, out).await?;
    if args.end_master_tokens {
        let deleted = token::delete_tokens_of_master_configs(&api_client(&remote)).await;
        deleted.context("the masters' token is still valid; see `kontiki token list`")?;
    }
    Ok(())
}

/// `wanted` are the numbers of masters and of Ready nodes. `master_token` admits that many masters,
/// and ends when they have joined.
pub(super) async fn wait_for_machines(
    remote: &RestClient,
    wanted: (usize, usize),
    master_token: Option<&BootstrapToken>,
    out: &mut impl Write,
) -> Result<()> {
    let client = api_client(remote);
    let mut limited = false;
    let deadline = Instant::now() + MACHINES_TIMEOUT;
    let mut notice = WaitNotice::new("the machines to join");
    let mut last = String::new();
    loop {
        let counted = async {
            let (masters, nodes) = count_machines(&client).await?;
            match master_token {
                Some(token) if masters >= wanted.0 => {
                    if_exists(token::delete_secret(&client, token.id()).await)?;
                }
                // A new cluster creates the token in its first seconds.
                Some(token) if !limited => {
                    let others = u8::try_from(wanted.0 - 1).unwrap_or(u8::MAX);
                    let set = token::set_limit(&client, token, TokenLimit::Masters(others));
                    limited = if_exists(set.await)?.is_some();
                }
                _ => {}
            }
            Ok::<_, CallError>((masters, nodes))
        };
        let state = match counted.await {
            Ok((masters, nodes)) => {
                let progress = format!(
                    "{masters} of {} masters and {nodes} of {} nodes are ready",
                    wanted.0, wanted.1
                );
                if progress != last {
                    writeln!(out, "{progress}")?;
                    last.clone_from(&progress);
                }
                if masters >= wanted.0 && nodes >= wanted.1 {
                    return Ok(());
                }
                progress
            }
            Err(e) => kontiki_base::error_chain(&e),
        };
        if Instant::now() > deadline {
            bail!(
                "not all machines have joined in time ({state}): `kontiki machine status` or their consoles say why. If their token has expired, run `kontiki machine renew` and replace them"
            );
        }
        notice.report(&state);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn count_machines(client: &Client) -> Result<(usize, usize), CallError> {
    let masters: EndpointSliceView = client
        .get(known::endpointslices(), "default", "kubernetes")
        .await?;
    let nodes: Vec<NodeView> = client.list(known::nodes(), ListParams::default()).await?;
    let ready = nodes.iter().filter(|node| node.is_ready());
    Ok((masters.endpoints.len(), ready.count()))
}
