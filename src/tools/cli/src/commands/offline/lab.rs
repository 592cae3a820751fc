//! The `kontiki lab` subcommands, which run a test cluster on this machine and inject faults into
//! it.

mod demo;
mod fake_nodes;

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_base::{DualStack, IpFamily, logging};
use kontiki_client::{Kubeconfig, RestClient};
use kontiki_cluster::{CLUSTER_NAME, ClusterConfig, cluster_configs};
use kontiki_json::json;
use kontiki_lab::{DiskDamage, Lab, LabNodeStatus, LabStatus, TrafficDirection};
use kontiki_reconcile::PatchKind;
use tokio::time::{Instant, sleep};

use crate::output;
use crate::program::{Command, Program, block_on};
use crate::report::OutputFormat;
use fake_nodes::FakeNodesArgs;

/// How long `start` and `heal` wait for nodes to be ready.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A lab is for trying changes, so its rollouts are quick.
const SOAK_SECONDS: u32 = 2;

/// Runs a test cluster of several nodes on this machine, and injects faults
#[derive(Debug, clap::Parser)]
pub(crate) enum LabCommand {
    /// Starts a lab, or restarts one that was not removed, and prints how to use it
    Up(UpArgs),
    /// Starts three masters, two workers and a web server, and kills the leader under steady
    /// requests; the lab stays
    Demo(DirArgs),
    /// Prints the nodes, their readiness and their faults
    Status {
        #[command(flatten)]
        dir: DirArgs,
        #[command(flatten)]
        format: OutputFormat,
    },
    /// Simulates a simultaneous power failure of nodes; writes that were not synced to disk are
    /// lost
    Kill {
        #[command(flatten)]
        dir: DirArgs,
        /// The nodes, as master-1
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<String>,
    },
    /// Starts a killed node; after a wipe it joins the cluster again
    Start(NodeArgs),
    /// Restarts a node's process with SIGTERM
    Restart(NodeArgs),
    /// Kills a node, and removes its disk
    Wipe(NodeArgs),
    /// Stops a node's processes with SIGSTOP, as on a machine that hangs
    Pause(NodeArgs),
    /// Continues a paused node
    Resume(NodeArgs),
    /// Drops the packets between a node and the others; clients outside of the lab still reach it
    Cut(CutArgs),
    /// Delays writes to a node's disk
    SlowDisk {
        #[command(flatten)]
        node: NodeArgs,
        /// The longest delay of a write, as 200ms or 2s
        #[arg(long, value_name = "TIME", default_value = "200ms", value_parser = latency)]
        latency: Duration,
    },
    /// Fills a node's disk
    FillDisk(NodeArgs),
    /// Copies a node's disk, for `damage-disk --kind rollback`
    CopyDisk(NodeArgs),
    /// Kills a master, and damages its disk; `start` or `heal` starts it again
    DamageDisk {
        #[command(flatten)]
        node: NodeArgs,
        /// Halves the write-ahead log, overwrites bytes of the table files or of their manifest,
        /// halves the key files, or puts the last copy of the disk back
        #[arg(long, value_name = "wal|table|manifest|keys|rollback", value_parser = damage)]
        kind: DiskDamage,
    },
    /// Sets the clock of a node's process ahead or back; the first use restarts the process
    SetClock {
        #[command(flatten)]
        node: NodeArgs,
        /// The difference to the real time, as 400d or -2h
        #[arg(long, value_name = "DURATION", allow_hyphen_values = true, value_parser = offset_seconds)]
        offset: i64,
    },
    /// Removes all faults of a node, or of all nodes, and starts killed nodes
    Heal {
        #[command(flatten)]
        dir: DirArgs,
        /// The node [default: all]
        #[arg(value_name = "NODE")]
        node: Option<String>,
    },
    /// Runs a command in a node
    Exec {
        #[command(flatten)]
        node: NodeArgs,
        /// The command and its arguments [default: a shell]
        #[arg(value_name = "COMMAND", last = true)]
        command: Vec<String>,
    },
    /// Stops the lab, and removes its files
    Down(DirArgs),
    /// Runs the supervisor of a lab
    #[command(hide = true)]
    Supervise(DirArgs),
    /// Runs the init process of a node
    #[command(hide = true)]
    Node,
    /// Runs the fake nodes of a lab
    #[command(hide = true)]
    FakeNodes(FakeNodesArgs),
}

impl Command for LabCommand {
    const EXAMPLES: &str = "
        kontiki lab up --masters 3 --workers 2  # Ready in seconds
        kontiki lab demo  # A first look
        kontiki lab status  # Which master leads
        kontiki lab kill master-1 worker-1  # Both at the same moment
        kontiki lab start master-1  # After `kill`
        kontiki lab restart worker-1  # Its pods go on
        kontiki lab wipe master-2  # A machine whose disk is lost
        kontiki lab pause master-1  # Until `resume`
        kontiki lab resume master-1  # After `pause`
        kontiki lab cut master-1 --from master-2  # A partial partition
        kontiki lab slow-disk master-1 --latency 2s  # Until `heal`
        kontiki lab fill-disk master-1  # Until `heal`
        kontiki lab copy-disk master-1  # Before `damage-disk --kind rollback`
        kontiki lab damage-disk master-1 --kind table  # The master repairs itself at its next start
        kontiki lab set-clock worker-1 --offset 400d  # Its certificates have expired
        kontiki lab heal  # All nodes
        kontiki lab exec worker-1 -- ip route  # In its namespaces
        kontiki lab down  # Leaves nothing behind";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(self))
    }
}

/// Options of all subcommands.
#[derive(Debug, clap::Args)]
pub(crate) struct DirArgs {
    /// The directory of the lab
    #[arg(long, value_name = "DIR", default_value = kontiki_lab::DEFAULT_DIR, env = "KONTIKI_LAB_DIR", hide_env_values = true)]
    dir: PathBuf,
}

/// Options of `lab up`.
#[derive(Debug, clap::Args)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    dir: DirArgs,
    /// The number of masters, which must be odd
    #[arg(long, value_name = "N", default_value_t = 3)]
    masters: u32,
    /// The number of workers
    #[arg(long, value_name = "N", default_value_t = 0)]
    workers: u32,
    /// The number of additional nodes that report their pods as running but run nothing, to test
    /// the masters at scale
    #[arg(long, value_name = "N", default_value_t = 0)]
    fake_nodes: u32,
    /// The size of each node's disk, which is a sparse file
    #[arg(long, value_name = "MIB", default_value_t = 4096)]
    disk_size: u64,
    /// The log level of the nodes: error, warn, info, debug, trace, or per target
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// A virtual IP for the API server, such as 192.0.2.100, which the leader holds
    #[arg(long, value_name = "IP")]
    api_virtual_ip: Option<std::net::IpAddr>,
    /// Addresses for LoadBalancer Services, such as 192.0.2.224/28 [default: those of the nodes]
    #[arg(long, value_name = "CIDR")]
    network_load_balancer_pool: Option<ipnet::IpNet>,
    /// The address families of the network and the cluster: IPv4, IPv6, or both, with the primary
    /// one first
    #[arg(long, value_name = "FAMILY[,FAMILY]", default_value = "IPv4")]
    ip_families: DualStack<IpFamily>,
}

/// Options with one node.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    dir: DirArgs,
    /// The node, as master-1
    #[arg(value_name = "NODE")]
    node: String,
}

/// Options of `lab cut`.
#[derive(Debug, clap::Args)]
pub(crate) struct CutArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The nodes to disconnect the node from [default: all others]
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    from: Vec<String>,
    /// The packets to drop: to the node, from the node, or both
    #[arg(long, value_name = "in|out|both", default_value = "both", value_parser = direction)]
    direction: TrafficDirection,
}

fn direction(text: &str) -> Result<TrafficDirection, String> {
    match text {
        "in" => Ok(TrafficDirection::In),
        "out" => Ok(TrafficDirection::Out),
        "both" => Ok(TrafficDirection::Both),
        _ => Err("use in, out or both".to_owned()),
    }
}

fn damage(text: &str) -> Result<DiskDamage, String> {
    kontiki_json::from_value(text.into())
        .map_err(|_| "use wal, table, manifest, keys or rollback".to_owned())
}

fn offset_seconds(text: &str) -> Result<i64, String> {
    let (sign, length) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let seconds =
        kontiki_config::parse_duration(length).and_then(|d| i64::try_from(d.as_secs()).ok());
    Ok(sign * seconds.ok_or("write it as 400d or -2h")?)
}

fn latency(text: &str) -> Result<Duration, String> {
    let invalid = || "write it as 200ms or 2s".to_owned();
    let (number, unit_ms) = match (text.strip_suffix("ms"), text.strip_suffix('s')) {
        (Some(n), _) => (n, 1),
        (None, Some(n)) => (n, 1000),
        (None, None) => return Err(invalid()),
    };
    let number: u64 = number.parse().map_err(|_| invalid())?;
    match number.checked_mul(unit_ms) {
        Some(ms) if (1..=60_000).contains(&ms) => Ok(Duration::from_millis(ms)),
        _ => Err("it is between 1ms and 60s".to_owned()),
    }
}

/// Runs a subcommand.
///
/// # Errors
/// The lab refuses the request, or the request fails.
async fn run(command: LabCommand) -> Result<()> {
    match command {
        LabCommand::Up(u) => up(&u).await,
        LabCommand::Demo(d) => demo::run(&d.dir).await,
        LabCommand::Status { dir, format } => {
            let status = Lab::open(&dir.dir)?.status()?;
            format.print(&status, || node_table(&status), &mut output::stdout())
        }
        LabCommand::Kill { dir, nodes } => Ok(Lab::open(&dir.dir)?.kill(&nodes)?),
        LabCommand::Start(n) => {
            let lab = open_lab(&n)?;
            lab.start(&n.node)?;
            Ok(lab.wait_ready(Some(&n.node), READY_TIMEOUT)?)
        }
        LabCommand::Restart(n) => Ok(open_lab(&n)?.restart(&n.node)?),
        LabCommand::Wipe(n) => Ok(open_lab(&n)?.wipe(&n.node)?),
        LabCommand::Pause(n) => Ok(open_lab(&n)?.pause(&n.node)?),
        LabCommand::Resume(n) => Ok(open_lab(&n)?.resume(&n.node)?),
        LabCommand::Cut(c) => {
            Ok(open_lab(&c.node)?.partition(&c.node.node, &c.from, c.direction)?)
        }
        LabCommand::SlowDisk { node, latency } => {
            Ok(open_lab(&node)?.slow_disk(&node.node, latency)?)
        }
        LabCommand::FillDisk(n) => Ok(open_lab(&n)?.fill_disk(&n.node)?),
        LabCommand::CopyDisk(n) => Ok(open_lab(&n)?.copy_disk(&n.node)?),
        LabCommand::DamageDisk { node, kind } => {
            Ok(open_lab(&node)?.damage_disk(&node.node, kind)?)
        }
        LabCommand::SetClock { node, offset } => {
            Ok(open_lab(&node)?.set_clock(&node.node, offset)?)
        }
        LabCommand::Heal { dir, node } => {
            let lab = Lab::open(&dir.dir)?;
            lab.heal(node.as_deref())?;
            Ok(lab.wait_ready(node.as_deref(), READY_TIMEOUT)?)
        }
        LabCommand::Exec { node, command } => exec(&node, &command),
        LabCommand::Down(d) => Ok(kontiki_lab::down(&d.dir)?),
        LabCommand::Supervise(d) => {
            logging::init("info", logging::LogFormat::Text)?;
            Ok(kontiki_lab::supervise(&d.dir).await?)
        }
        LabCommand::Node => Ok(kontiki_lab::run_node()?),
        LabCommand::FakeNodes(f) => fake_nodes::run(f).await,
    }
}

fn open_lab(args: &NodeArgs) -> Result<Lab> {
    Ok(Lab::open(&args.dir.dir)?)
}

async fn up(args: &UpArgs) -> Result<()> {
    let options = kontiki_lab::LabOptions {
        dir: args.dir.dir.clone(),
        masters: args.masters,
        workers: args.workers,
        fake_nodes: args.fake_nodes,
        disk_mib: args.disk_size,
        log_level: args.log_level.clone(),
        api_virtual_ip: args.api_virtual_ip,
        load_balancer_pool: args.network_load_balancer_pool,
        ip_families: args.ip_families,
    };
    let status = kontiki_lab::up(&options, &mut |line| {
        // The lab is started even if the output is closed.
        let _closed = writeln!(output::stdout(), "{line}");
    })?;
    chown_to_sudo_user(&status.kubeconfig);
    shorten_soak(&status.kubeconfig).await?;
    let mut out = output::stdout();
    write!(out, "{}", node_table(&status))?;
    let dir = match args.dir.dir.to_str() {
        Some(kontiki_lab::DEFAULT_DIR) | None => String::new(),
        Some(dir) => format!(" --dir {dir}"),
    };
    writeln!(
        out,
        "\nThe lab is ready. Use it:\n\
         \n  export KUBECONFIG={}\n  kubectl get namespaces\n  kubectl --context master-1 get --raw /readyz\n\
         \nBreak it:\n\
         \n  kontiki lab kill{dir} master-1\n  kontiki lab status{dir}\n  kontiki lab heal{dir}\n\
         \nRemove it:\n\
         \n  kontiki lab down{dir}",
        status.kubeconfig
    )?;
    Ok(())
}

/// Sets `rollout.soakSeconds`, unless the ClusterConfig has been edited.
async fn shorten_soak(kubeconfig: &str) -> Result<()> {
    let kubeconfig = Kubeconfig::read(kubeconfig.as_ref())?;
    let client = crate::raw::api_client(&RestClient::new(&kubeconfig.into())?);
    let patch = json!({"spec": {"rollout": {"soakSeconds": SOAK_SECONDS}}});
    let resource = cluster_configs();
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        // The leader creates the object a moment after the API is ready.
        let result = match client
            .get::<ClusterConfig>(resource, "", CLUSTER_NAME)
            .await
        {
            Ok(config) if config.metadata.generation == 1 => {
                let key = ("", CLUSTER_NAME);
                let patched = client.patch(resource, key, "", PatchKind::Merge, &patch);
                patched.await.map(drop)
            }
            other => other.map(drop),
        };
        if result.is_ok() || Instant::now() >= deadline {
            return result.context("the lab runs, but its rollout.soakSeconds cannot be set");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Under sudo, gives the kubeconfig to the calling user.
fn chown_to_sudo_user(kubeconfig: &str) {
    let id = |name: &str| std::env::var(name).ok().and_then(|v| v.parse().ok());
    if let (Some(uid), Some(gid)) = (id("SUDO_UID"), id("SUDO_GID")) {
        // If it fails, only root can use the kubeconfig.
        let _result = std::os::unix::fs::chown(kubeconfig, Some(uid), Some(gid));
    }
}

fn node_table(status: &LabStatus) -> String {
    let or_dash = |text: &str| if text.is_empty() { "-" } else { text }.to_owned();
    let rows = status.nodes.iter().map(|node| {
        let ready = if node.ready { "yes" } else { "no" }.to_owned();
        [
            node.name.clone(),
            role(node),
            node.power.to_string(),
            ready,
            node.address.clone(),
            or_dash(&node.server),
            or_dash(&node.faults.join(", ")),
        ]
    });
    crate::report::render_table(
        ["NODE", "ROLE", "STATE", "READY", "ADDRESS", "API", "FAULTS"],
        rows,
    )
}

/// The Raft role of a master if it is known, else the role of the node.
fn role(node: &LabNodeStatus) -> String {
    // `vote` is the Raft role, such as `voter`; it is empty if the role is not known.
    match (node.leader, node.vote.as_str()) {
        (true, _) => "leader".to_owned(),
        (false, "") => node.role.to_string(),
        (false, vote) => vote.to_owned(),
    }
}

fn exec(node: &NodeArgs, command: &[String]) -> Result<()> {
    let pid = open_lab(node)?.init_pid_on_host(&node.node)?.to_string();
    let shell = ["/bin/sh".to_owned()];
    let command = if command.is_empty() {
        &shell[..]
    } else {
        command
    };
    let mut nsenter = std::process::Command::new("nsenter");
    nsenter.args(["-t", &pid, "-m", "-u", "-i", "-n", "-p", "--"]);
    // KUBECONFIG of the caller is not valid in the node.
    nsenter.env_remove("KUBECONFIG");
    // kubectl's cache is keyed by the server's address, which all labs have in common.
    nsenter.env("KUBECACHEDIR", "/run/kubectl");
    match command {
        // The `kontiki` binary may not be in the node's PATH.
        [first, rest @ ..] if first == "kontiki" => nsenter.arg("/proc/1/exe").args(rest),
        all => nsenter.args(all),
    };
    // `exec` returns only on failure.
    let failed = nsenter.exec();
    if failed.kind() == std::io::ErrorKind::NotFound {
        bail!("nsenter is not installed; on Debian: apt-get install util-linux");
    }
    Err(failed).context("cannot run nsenter")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_are_milliseconds_or_seconds() {
        assert_eq!(latency("200ms"), Ok(Duration::from_millis(200)));
        assert_eq!(latency("2s"), Ok(Duration::from_secs(2)));
        for bad in ["", "200", "0ms", "61s", "-1s", "fast"] {
            assert!(latency(bad).is_err(), "{bad}");
        }
    }
}
