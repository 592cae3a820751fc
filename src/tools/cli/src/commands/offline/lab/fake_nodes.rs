//! `kontiki lab fake-nodes`: the process with the fake nodes of a lab (a local test cluster).

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::Result;
use kontiki_base::logging;
use kontiki_lab::FakeNodesConfig;

/// The options of `lab fake-nodes`.
#[derive(Debug, clap::Args)]
pub(crate) struct FakeNodesArgs {
    /// The number of nodes
    count: u32,
    /// A master, as https://192.0.2.11:6443
    #[arg(long = "master", required = true)]
    masters: Vec<String>,
    /// A local address that nodes connect from
    #[arg(long = "address", required = true)]
    addresses: Vec<IpAddr>,
    /// The certificate and the key of the cluster's CA
    #[arg(long = "ca")]
    ca_file: PathBuf,
    /// Sends only the requests of a kubelet, as upstream's control plane requires
    #[arg(long)]
    kubelet_only: bool,
}

/// Runs the nodes until the process is killed.
///
/// # Errors
/// The CA or an address is not usable.
pub(crate) async fn run(args: FakeNodesArgs) -> Result<()> {
    logging::init("warn", logging::LogFormat::Text)?;
    kontiki_installation::file_limit::raise_file_limit();
    let config = FakeNodesConfig {
        count: args.count,
        masters: args.masters,
        ca_file: args.ca_file,
        addresses: args.addresses,
        is_kubelet_only: args.kubelet_only,
    };
    Ok(tokio::task::spawn_blocking(move || kontiki_lab::run_fake_nodes(&config)).await??)
}
