//! The subcommands and options of the `kontiki` program, as clap types. The doc comments are the
//! `--help` texts.

pub(crate) mod help;

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use kontiki_cli::report::OutputFormat;
use kontiki_machine::Options;

use crate::commands::bundle::BundleCommand;
use crate::commands::certs::CertsCommand;
use crate::commands::cluster_access::{ClusterAccess, ReportArgs};
use crate::commands::dashboard::DashboardArgs;

use crate::commands::kubeconfig::KubeconfigCommand;
use crate::commands::lab::LabCommand;
use crate::commands::machine::MachineCommand;
use crate::commands::output::Confirmation;

use crate::commands::upgrade::UpgradeCommand;
use crate::commands::why::WhyArgs;
use crate::version::VERSION;

/// Kubernetes on a raft: a whole cluster in one program.
#[derive(Debug, Parser)]
#[command(name = "kontiki", bin_name = "kontiki", version = *VERSION, disable_help_subcommand = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: KontikiCommand,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum KontikiCommand {
    /// Starts master and worker in one process: a whole cluster on one node
    Up(StartArgs),
    /// Starts a master: store, API server, scheduler, controllers
    Server(StartArgs),
    /// Joins a cluster as a worker, or with --server as a master, and starts it
    Join(JoinArgs),
    /// Lists the masters of the cluster, or removes one
    Members(MembersArgs),
    /// Upgrades the cluster, or rolls it back
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Lists and revokes certificates, and replaces the cluster's CAs
    #[command(subcommand)]
    Certs(CertsCommand),
    /// Gives a user a kubeconfig, or renews one
    #[command(subcommand)]
    Kubeconfig(KubeconfigCommand),
    /// Manages the bootstrap tokens that machines join with
    #[command(subcommand)]
    Token(TokenCommand),
    /// Manages snapshots of the cluster's state
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Manages the encryption of Secrets in the store
    #[command(subcommand)]
    Secrets(SecretsCommand),
    /// Manages the keys that sign the tokens of service accounts
    #[command(subcommand)]
    ServiceAccounts(ServiceAccountsCommand),
    /// Makes a single-master cluster from this master's disk, when the other masters are lost for
    /// good
    Recover(RecoverArgs),
    /// Starts the worker that this machine has joined as: kubelet, service proxy, cluster DNS
    Agent(StartArgs),
    /// Removes this worker from its cluster: drains and deletes its node, then resets the machine
    Leave(LeaveArgs),
    /// Stops the node on this machine and its containers, and removes its service, links, rules,
    /// mounts and cgroups
    Down(NodeArgs),
    /// Does what `down` does, and also removes state, keys and logs, except for snapshots and
    /// their key
    Reset(ResetArgs),
    /// Prints the state of the cluster; fails if it is not ready
    Status(StatusArgs),
    /// Opens the dashboard in a browser, logged in with the rights of the kubeconfig
    Dashboard(DashboardArgs),
    /// Finds the first cause why an object does not work, and names the remedy
    Why(WhyArgs),
    /// Checks all machines of a cluster, or this host before the installation
    Doctor(DoctorArgs),
    /// Collects logs, metrics, settings and state in one file without secrets, for a bug report
    SupportBundle(SupportBundleArgs),
    /// Prints the answer to a GET of the API
    Get {
        #[command(flatten)]
        access: ClusterAccess,
        /// The path, as in /api/v1/nodes
        #[arg(long, value_name = "PATH")]
        raw: String,
    },
    /// Applies manifests (server-side)
    Apply {
        #[command(flatten)]
        access: ClusterAccess,
        /// Manifests to apply; `-` for standard input
        #[arg(short, long, value_name = "FILE", required = true)]
        filename: Vec<PathBuf>,
    },
    /// Pushes container images to the cluster, and manages those of this node
    #[command(subcommand)]
    Image(ImageCommand),
    /// Packs a release and images into one file, for a site without a network
    #[command(subcommand)]
    Bundle(BundleCommand),
    /// Creates, validates and compares machine configs, and manages machines of the node image
    #[command(subcommand)]
    Machine(MachineCommand),
    /// Runs as process 1 of the node image
    Init {
        /// Runs as the child of process 1; the child does the actual work and is restarted if
        /// it exits
        #[arg(long, hide = true)]
        worker: bool,
    },
    /// Runs the proxy of the gateway; the node starts it
    #[command(hide = true)]
    GatewayProxy(GatewayProxyArgs),
    /// Runs a test cluster of several nodes on this machine, and injects faults
    #[command(subcommand)]
    Lab(LabCommand),
    /// Prints a completion script for a shell
    Completion {
        /// The shell, as in `source <(kontiki completion bash)`
        #[arg(value_name = "SHELL", value_enum)]
        shell: clap_complete::Shell,
    },
    /// Prints the version
    Version(OutputFormat),
}

impl KontikiCommand {
    /// The name of the command, if it changes containers and network of the machine. Without root
    /// it would fail late and leave a partial state.
    pub(crate) fn name_if_root_is_required(&self) -> Option<&'static str> {
        match self {
            KontikiCommand::Up(_) => Some("up"),
            KontikiCommand::Join(j) if !j.server || j.worker => Some("join"),
            KontikiCommand::Agent(_) => Some("agent"),
            KontikiCommand::Leave(_) => Some("leave"),
            KontikiCommand::Down(_) => Some("down"),
            KontikiCommand::Reset(_) => Some("reset"),
            KontikiCommand::Image(
                ImageCommand::Import { .. } | ImageCommand::List(_) | ImageCommand::Remove { .. },
            ) => Some("image"),
            _ => None,
        }
    }
}

/// Options of the commands that run a node.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct NodeArgs {
    /// Configuration file; the options below, in camelCase [default: config.yaml in the
    /// configuration directory]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) options: Options,
}

/// Options of the commands that report on a node.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeReportArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) format: OutputFormat,
}

/// Options of the commands that start a node.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct StartArgs {
    /// Runs the node in this process, as on a machine without systemd, and installs no service
    #[arg(long)]
    pub(crate) foreground: bool,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

/// Options of `join`.
#[derive(Debug, clap::Args)]
pub(crate) struct JoinArgs {
    /// Masters of the cluster; the first that answers is used
    #[arg(value_name = "HOST:PORT", required_unless_present = "discovery_file")]
    pub(crate) masters: Vec<String>,
    /// Joins as a master
    #[arg(long)]
    pub(crate) server: bool,
    /// With --server: runs pods too, as `kontiki up` does
    #[arg(long, requires = "server")]
    pub(crate) worker: bool,
    /// With --server: waits until one of these masters answers, for machines that boot before the
    /// cluster exists
    #[arg(long, requires = "server")]
    pub(crate) wait: bool,
    /// The bootstrap token, from `kontiki token create` on a master (with `--role server` for
    /// masters)
    #[arg(
        long,
        value_name = "TOKEN",
        env = "KONTIKI_TOKEN",
        hide_env_values = true
    )]
    pub(crate) token: Option<String>,
    /// A kubeconfig with address and CA of the cluster, instead of HOST:PORT and pin; it may hold
    /// the token
    #[arg(long, value_name = "FILE", conflicts_with_all = ["discovery_token_ca_cert_hash", "discovery_token_unsafe_skip_ca_verification"])]
    pub(crate) discovery_file: Option<PathBuf>,
    /// The cluster's CA must have this pin, as sha256:HEX; several may be given
    #[arg(long, value_name = "PIN")]
    pub(crate) discovery_token_ca_cert_hash: Vec<String>,
    /// Trusts the CA of every server that knows the token, without a pin
    #[arg(long, conflicts_with = "discovery_token_ca_cert_hash")]
    pub(crate) discovery_token_unsafe_skip_ca_verification: bool,
    #[command(flatten)]
    pub(crate) start: StartArgs,
}

/// Options of `members`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct MembersArgs {
    #[command(flatten)]
    pub(crate) access: ClusterAccess,
    #[command(flatten)]
    pub(crate) format: OutputFormat,
    #[command(subcommand)]
    pub(crate) change: Option<MembersCommand>,
}

/// The subcommands of `members`.
#[derive(Debug, Subcommand)]
pub(crate) enum MembersCommand {
    /// Removes a master from the cluster
    Remove(MembersRemoveArgs),
}

/// Options of `members remove`.
#[derive(Debug, clap::Args)]
pub(crate) struct MembersRemoveArgs {
    #[command(flatten)]
    pub(crate) confirmation: Confirmation,

    #[command(flatten)]
    pub(crate) access: ClusterAccess,
    /// The name or id of the master
    #[arg(value_name = "NAME|ID")]
    pub(crate) member: String,
}

/// The subcommands of `token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Creates a token and prints it
    Create(TokenCreateArgs),
    /// Lists the tokens
    List(ReportArgs),
    /// Deletes tokens; machines that have joined with them stay in the cluster
    Delete {
        #[command(flatten)]
        access: ClusterAccess,
        /// The tokens, or their ids
        #[arg(value_name = "TOKEN|ID", required = true)]
        tokens: Vec<String>,
    },
}

/// Options of `token create`.
#[derive(Debug, clap::Args)]
pub(crate) struct TokenCreateArgs {
    #[command(flatten)]
    pub(crate) access: ClusterAccess,
    /// The role that machines join with when they use the token; `server,worker` prints the
    /// command for a master that also runs pods
    #[arg(long, value_parser = ["server", "worker", "server,worker"], default_value = "worker")]
    pub(crate) role: String,
    /// How long the token is valid, such as 24h or 90m; 0 for no expiry
    #[arg(long, value_name = "DURATION", default_value = "24h")]
    pub(crate) ttl: String,
    /// A description for `kontiki token list`
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub(crate) description: String,
    /// Prints the whole `kontiki join` command
    #[arg(long)]
    pub(crate) print_join_command: bool,
}

/// The subcommands of `snapshot`.
#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Takes a snapshot, and verifies it
    Save(SnapshotSaveArgs),
    /// Lists the snapshots in the destination
    List(NodeReportArgs),
    /// Reads a snapshot, and verifies with its key that it is whole and unchanged
    Verify {
        #[command(flatten)]
        source: SnapshotReadArgs,
        #[command(flatten)]
        format: OutputFormat,
    },
    /// Creates the first master of a new cluster from a snapshot
    Restore(SnapshotRestoreArgs),
    /// Prints objects of a snapshot as YAML, for `kubectl apply`
    Export(SnapshotExportArgs),
    /// Prints the recovery file of the running cluster, without which no snapshot can be read
    RecoveryFile(RecoveryFileArgs),
}

/// Options of `snapshot save`.
#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotSaveArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// Writes the snapshot to this file [default: a new name in the snapshot destination]
    #[arg(long, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
    /// Kubeconfig to use [default: that of the environment variable KUBECONFIG, or admin.kubeconfig
    /// in the configuration directory]
    #[arg(long, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Takes the snapshot from the disk of this master, which must be stopped
    #[arg(long, conflicts_with = "kubeconfig")]
    pub(crate) offline: bool,
}

/// The snapshot that a command reads.
#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotReadArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// A file, a name in the snapshot destination, or s3://BUCKET/PREFIX/NAME. A directory or
    /// s3://BUCKET/PREFIX stands for its newest whole snapshot
    #[arg(value_name = "SNAPSHOT")]
    pub(crate) snapshot: String,
    /// The cluster's recovery file [default: pki/recovery.key in the configuration directory]
    #[arg(long, value_name = "FILE", alias = "encryption-key")]
    pub(crate) recovery_file: Option<PathBuf>,
}

impl SnapshotReadArgs {
    /// The options of the node. A URL is their destination, to which those of a bucket apply.
    pub(crate) fn take_node(&mut self) -> NodeArgs {
        let mut node = std::mem::take(&mut self.node);
        if self.snapshot.contains("://") {
            node.options.snapshot_destination = Some(self.snapshot.clone());
        }
        node
    }
}

/// Options of `snapshot restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotRestoreArgs {
    #[command(flatten)]
    pub(crate) source: SnapshotReadArgs,
    /// Moves this master's store aside, after the snapshot was verified
    #[arg(long)]
    pub(crate) replace_store: bool,
}

/// Options of `snapshot export`.
#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotExportArgs {
    #[command(flatten)]
    pub(crate) source: SnapshotReadArgs,
    /// The objects, as in secrets, deployments.apps or configmaps/prices [default: all]
    #[arg(value_name = "RESOURCE[/NAME]", value_delimiter = ',')]
    pub(crate) selectors: Vec<String>,
    /// Only the objects in this namespace, and the Namespace itself
    #[arg(long, short, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// Prints the objects as they are stored, also those that controllers create
    #[arg(long)]
    pub(crate) raw: bool,
}

/// Options of `snapshot recovery-file`.
#[derive(Debug, clap::Args)]
pub(crate) struct RecoveryFileArgs {
    #[command(flatten)]
    pub(crate) confirmation: Confirmation,

    #[command(flatten)]
    pub(crate) access: ClusterAccess,
    /// Gives later snapshots a new key, which no existing copy of the file has
    #[arg(long)]
    pub(crate) replace: bool,
}

/// The subcommands of `secrets`.
#[derive(Debug, Subcommand)]
pub(crate) enum SecretsCommand {
    /// Prints the encryption keys, how many Secrets use them, and which masters have them
    Status(ReportArgs),
    /// Replaces the encryption key, and encrypts all Secrets with the new one
    RotateKey(ClusterAccess),
    /// Deletes a Secret that cannot be decrypted
    Discard(SecretsDiscardArgs),
}

/// Options of `secrets discard`.
#[derive(Debug, clap::Args)]
pub(crate) struct SecretsDiscardArgs {
    #[command(flatten)]
    pub(crate) confirmation: Confirmation,

    #[command(flatten)]
    pub(crate) access: ClusterAccess,
    /// The Secret
    #[arg(value_name = "NAMESPACE/NAME")]
    pub(crate) secret: String,
}

/// The subcommands of `service-accounts`.
#[derive(Debug, Subcommand)]
pub(crate) enum ServiceAccountsCommand {
    /// Prints the keys, which of them signs, and until when their tokens are valid
    Status(ReportArgs),
    /// Replaces the key that signs; earlier tokens stay valid until they expire
    RotateKey {
        #[command(flatten)]
        access: ClusterAccess,
        /// Private key in PEM (PKCS #8): RSA for RS256, or ECDSA P-256 for ES256 [default: a
        /// generated ECDSA key]
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
    },
    /// Makes the tokens of all keys but the newest invalid at once, after a key has leaked
    RetireKeys {
        #[command(flatten)]
        access: ClusterAccess,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

/// Options of `recover`.
#[derive(Debug, clap::Args)]
pub(crate) struct RecoverArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// Confirms that too many masters are permanently lost to restore a quorum
    #[arg(long)]
    pub(crate) others_are_lost: bool,
    /// Goes on with what remains of a database that has lost acknowledged writes
    #[arg(long)]
    pub(crate) accept_data_loss: bool,
}

/// Options of `reset`.
#[derive(Debug, clap::Args)]
pub(crate) struct ResetArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) confirmation: Confirmation,

    /// Also deletes the snapshots in the data directory, and the key that reads all snapshots
    #[arg(long)]
    pub(crate) delete_snapshots: bool,
}

/// Options of `leave`.
#[derive(Debug, clap::Args)]
pub(crate) struct LeaveArgs {
    #[command(flatten)]
    pub(crate) confirmation: Confirmation,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// How long draining the node may take, as in 2m
    #[arg(long, value_name = "DURATION", default_value = "2m")]
    pub(crate) timeout: String,
    /// Leaves even if pods take longer, or are lost because no controller replaces them
    #[arg(long)]
    pub(crate) force: bool,
}

/// Options of `status`.
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) access: ClusterAccess,
    /// Checks API server, scheduler, controllers and masters, and no nodes
    #[arg(long)]
    pub(crate) server_only: bool,
    /// Succeeds even if another master is unhealthy, or the store is full
    #[arg(long)]
    pub(crate) ignore_other_masters: bool,
    /// Waits up to this many seconds until all are ready
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    pub(crate) wait: u64,
    /// Prints nothing; the exit code is 0 if all are ready
    #[arg(long)]
    pub(crate) quiet: bool,
    /// Shows the state, the masters and recent warnings, and keeps them current until Ctrl-C
    #[arg(long, conflicts_with_all = ["quiet", "wait", "output"])]
    pub(crate) watch: bool,
    #[command(flatten)]
    pub(crate) format: OutputFormat,
}

/// Options of `doctor`.
#[derive(Debug, clap::Args)]
pub(crate) struct DoctorArgs {
    /// Checks this host for a role, and no cluster [default without a kubeconfig: server,worker]
    #[arg(long, value_name = "ROLE", value_parser = ["server", "worker", "server,worker"], num_args = 0..=1, default_missing_value = "server,worker")]
    pub(crate) host: Option<String>,
    /// Kubeconfig to use [default: that of the environment variable KUBECONFIG, or admin.kubeconfig
    /// in the configuration directory]
    #[arg(long, value_name = "FILE", conflicts_with = "host")]
    pub(crate) kubeconfig: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) format: OutputFormat,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

/// Options of `support-bundle`.
#[derive(Debug, clap::Args)]
pub(crate) struct SupportBundleArgs {
    #[command(flatten)]
    pub(crate) access: ClusterAccess,
    /// The archive [default: kontiki-support-TIME.tar.gz]
    #[arg(value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}

/// The subcommands of `image`.
#[derive(Debug, Subcommand)]
pub(crate) enum ImageCommand {
    /// Gives the images of an archive to the whole cluster: nodes pull them from the masters
    Push(crate::commands::pushed_images::PushArgs),
    /// Lists the pushed images, and the masters that have them
    ListPushed(ReportArgs),
    /// Removes a pushed image from the masters
    RemovePushed {
        #[command(flatten)]
        access: ClusterAccess,
        /// The image, as in nginx:1.29
        name: String,
    },
    /// Loads archives into this node (docker save or OCI layout; .tar, .tar.gz or .tar.zst)
    Import {
        #[command(flatten)]
        node: NodeArgs,
        /// The archives
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
    },
    /// Lists the images of this node
    List(NodeReportArgs),
    /// Removes an image of this node with all its names. Nothing else removes imported images
    Remove {
        #[command(flatten)]
        node: NodeArgs,
        /// The image, as in nginx:1.29
        name: String,
    },
}

/// Options of `gateway-proxy`.
#[derive(Debug, clap::Args)]
pub(crate) struct GatewayProxyArgs {
    /// An empty directory, which becomes the root directory of the process
    #[arg(long, value_name = "DIR")]
    pub(crate) root: PathBuf,
    /// Writes a line of JSON for each request to the standard output
    #[arg(long)]
    pub(crate) access_log: bool,
    /// An address range of load balancers that may report the addresses of their clients
    #[arg(long = "trusted-proxy", value_name = "CIDR")]
    pub(crate) trusted_proxies: Vec<ipnet::IpNet>,
    /// Expects the PROXY protocol from the trusted proxies
    #[arg(long)]
    pub(crate) proxy_protocol: bool,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn commands_that_change_the_machine_require_root() {
        let requires_root = |line: &str| {
            Args::parse_from(line.split(' '))
                .command
                .name_if_root_is_required()
        };
        for (line, want) in [
            ("kontiki down", Some("down")),
            ("kontiki image import x.tar", Some("image")),
            ("kontiki join 192.0.2.1:6443", Some("join")),
            (
                "kontiki join 192.0.2.1:6443 --server --worker",
                Some("join"),
            ),
            ("kontiki join 192.0.2.1:6443 --server", None),
            ("kontiki server", None),
            ("kontiki status", None),
        ] {
            assert_eq!(requires_root(line), want, "{line}");
        }
    }

    #[test]
    fn an_empty_list_disables_all_controllers() {
        let args = Args::parse_from(["kontiki", "server", "--controllers="]);
        let KontikiCommand::Server(run) = args.command else {
            panic!("not a server command")
        };
        assert_eq!(run.node.options.controllers, Some(vec![String::new()]));
    }

    /// The Markdown files in `directory` and below it.
    fn markdown_files(directory: &std::path::Path) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for entry in std::fs::read_dir(directory).expect("a directory") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                files.extend(markdown_files(&path));
            } else if path.extension().is_some_and(|e| e == "md") {
                files.push(path);
            }
        }
        files
    }

    /// The subcommands after `kontiki` in the documentation, as in
    /// `kontiki machine init\|validate`.
    #[test]
    fn documented_subcommands_exist() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut pages = markdown_files(&root.join("docs"));
        pages.push(root.join("README.md"));
        let commands = regex::Regex::new(
            r"(?m)(?:`|^|\$ )kontiki ([a-z][a-z-]*)(?: ([a-z][a-z-]*(?:\\\|[a-z][a-z-]*)*)\b)?",
        )
        .expect("a regular expression");
        let mut found = 0;
        for page in pages {
            let text = std::fs::read_to_string(&page).expect("a page");
            for line in commands.captures_iter(&text) {
                let program = Args::command();
                let command = program.find_subcommand(&line[1]);
                let command = command.unwrap_or_else(|| panic!("{}: {}", page.display(), &line[0]));
                found += 1;
                let names = line.get(2).map_or("", |m| m.as_str());
                for name in names.split("\\|").filter(|n| !n.is_empty()) {
                    let is_known = command.get_subcommands().next().is_none()
                        || command.find_subcommand(name).is_some();
                    assert!(is_known, "{}: {}", page.display(), &line[0]);
                }
            }
        }
        assert!(found > 50, "{found} commands found");
    }
}
