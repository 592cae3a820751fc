//! `kontiki gateway-proxy`: the process that serves the traffic of Ingresses and Gateways.

use std::path::PathBuf;

use anyhow::Result;
use kontiki_config::Layers;
use kontiki_gateway::proxy::TrustedProxies;
use kontiki_gateway::proxy::process::{self, ProcessOptions};
use kontiki_installation::config;

use crate::program::{Command, Program};

/// Runs the proxy of the gateway; the node starts it
#[derive(Debug, clap::Parser)]
#[command(hide = true)]
pub(crate) struct GatewayProxyCommand {
    /// An empty directory, which becomes the root directory of the process
    #[arg(long, value_name = "DIR")]
    root: PathBuf,
    /// Writes a line of JSON for each request to the standard output
    #[arg(long)]
    access_log: bool,
    /// An address range of load balancers that may report the addresses of their clients
    #[arg(long = "trusted-proxy", value_name = "CIDR")]
    trusted_proxies: Vec<ipnet::IpNet>,
    /// Expects the PROXY protocol from the trusted proxies
    #[arg(long)]
    proxy_protocol: bool,
}

impl Command for GatewayProxyCommand {
    const EXAMPLES: &str = "";

    fn run(self, _: &Program) -> Result<()> {
        config::start_logging(&Layers::default())?;
        // It drops its privileges while it has one thread, so it starts the async runtime itself.
        Ok(process::run(&ProcessOptions {
            chroot_dir: self.root,
            access_log: self.access_log,
            trusted_proxies: TrustedProxies {
                ranges: self.trusted_proxies,
                use_proxy_protocol: self.proxy_protocol,
            },
        })?)
    }
}
