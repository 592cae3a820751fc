//! Dispatches the subcommands: sets up logging and the async runtime, resolves the configuration,
//! and calls the implementation.

pub(crate) mod bundle;
pub(crate) mod certs;
pub(crate) mod cluster_access;
pub(crate) mod dashboard;
pub(crate) mod doctor;
pub(crate) mod down;
pub(crate) mod fake_nodes;
pub(crate) mod join;
pub(crate) mod kubeconfig;
pub(crate) mod lab;
pub(crate) mod leave;
pub(crate) mod machine;
pub(crate) mod output;
pub(crate) mod pushed_images;
pub(crate) mod recover;
pub(crate) mod snapshot;
mod start;
mod status;
pub(crate) mod support_bundle;
pub(crate) mod upgrade;
pub(crate) mod why;

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use kontiki_base::logging;
use kontiki_client::Kubeconfig;
use kontiki_gateway::proxy::TrustedProxies;
use kontiki_gateway::proxy::process::ProcessOptions;
use kontiki_machine::MachineRole;
use kontiki_membership::MembershipRecord;
use kontiki_updater::{Applied, launcher};

use crate::args::{self, Args, KontikiCommand};
use crate::config::host_facts::HostFacts;
use crate::config::{self, KontikiConfig, Options};
use crate::run_dir_lock::RunDirLock;
use crate::version::{BUILD, VERSION};
use crate::{declared_node, lifecycle, worker};
use cluster_access::ClusterAccess;
use down::KeptFiles;

/// Every thread of the async runtime holds memory, and most masters have two cores.
const WORKER_THREADS_MAX: usize = 8;

/// Runs a subcommand.
///
/// # Errors
/// The error of the subcommand, with its causes.
pub(crate) fn run(args: Args) -> Result<()> {
    if let KontikiCommand::Init { worker } = args.command {
        // Process 1 must not fail, so it runs without an async runtime.
        return crate::init::run(worker);
    }
    if let KontikiCommand::GatewayProxy(proxy) = &args.command {
        // The proxy drops its privileges while it has one thread, so it starts the async runtime
        // itself.
        logging::init(config::LOG_LEVEL_DEFAULT, logging::LogFormat::Text)?;
        let options = ProcessOptions {
            chroot_dir: proxy.root.clone(),
            access_log: proxy.access_log,
            trusted_proxies: TrustedProxies {
                ranges: proxy.trusted_proxies.clone(),
                use_proxy_protocol: proxy.proxy_protocol,
            },
        };
        return Ok(kontiki_gateway::proxy::process::run(&options)?);
    }
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    let is_daemon = matches!(
        args.command,
        KontikiCommand::Up(_)
            | KontikiCommand::Server(_)
            | KontikiCommand::Join(_)
            | KontikiCommand::Agent(_)
    );
    if is_daemon {
        // As upstream's kubelet does: with a stricter umask, containers of other users could not
        // enter the directories of their volumes.
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    }
    let threads = if is_daemon {
        cores.clamp(2, WORKER_THREADS_MAX)
    } else {
        1
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build()?;
    runtime
        .block_on(dispatch(args.command))
        .inspect_err(lifecycle::restart_if_it_helps)
}

async fn dispatch(command: KontikiCommand) -> Result<()> {
    if let Some(name) = command.name_if_root_is_required()
        && !rustix::process::geteuid().is_root()
    {
        bail!(
            "`kontiki {name}` requires root to manage the containers and the network of this machine; use sudo"
        );
    }
    match command {
        KontikiCommand::Up(start) => start_node(MachineRole::MasterWorker, start, None).await,
        KontikiCommand::Server(start) => start_node(MachineRole::Master, start, None).await,
        KontikiCommand::Agent(start) => start_node(MachineRole::Worker, start, None).await,
        KontikiCommand::Join(mut join) => {
            let role = match (join.server, join.worker) {
                (true, true) => MachineRole::MasterWorker,
                (true, false) => MachineRole::Master,
                (false, _) => MachineRole::Worker,
            };
            start_node(role, std::mem::take(&mut join.start), Some(join)).await
        }
        KontikiCommand::Members(m) => members(&m).await,
        KontikiCommand::Upgrade(u) => upgrade::run(&u).await,
        KontikiCommand::Certs(c) => certs::run(&c).await,
        KontikiCommand::Kubeconfig(k) => kubeconfig::run(&k).await,
        KontikiCommand::Snapshot(s) => Box::pin(snapshots(s)).await,
        KontikiCommand::Secrets(s) => secrets(&s).await,
        KontikiCommand::ServiceAccounts(s) => service_accounts(&s).await,
        KontikiCommand::Recover(mut r) => {
            let (_, config) = config_with_cluster_defaults(std::mem::take(&mut r.node)).await?;
            let _lock = RunDirLock::acquire(&config.run_dir)?;
            recover::recover(&r, &config).await
        }
        KontikiCommand::Token(t) => token(&t).await,
        KontikiCommand::Leave(mut l) => {
            let (_, config) = config_with_cluster_defaults(std::mem::take(&mut l.node)).await?;
            leave::leave(&l, &config).await
        }
        KontikiCommand::Down(node) => {
            let config = teardown_config(node).await?;
            down::down(&config, KeptFiles::StateKeysImagesAndLogs).await
        }
        KontikiCommand::Reset(mut r) => {
            let config = teardown_config(std::mem::take(&mut r.node)).await?;
            down::reset(&r, &config).await
        }
        KontikiCommand::Status(s) => status::run(&s).await,
        KontikiCommand::Dashboard(d) => dashboard::run(&d).await,
        KontikiCommand::Why(w) => why::run(&w).await,
        KontikiCommand::Doctor(d) => Box::pin(doctor::run(d)).await,
        KontikiCommand::SupportBundle(s) => support_bundle::run(&s).await,
        KontikiCommand::Get { access, raw } => {
            kontiki_cli::raw::run(&access.connect()?, &raw, &mut output::stdout()).await
        }
        KontikiCommand::Apply { access, filename } => apply(&access, &filename).await,
        KontikiCommand::Image(i) => images(i).await,
        KontikiCommand::Bundle(b) => bundle::run(&b),
        KontikiCommand::Machine(m) => machine::run(&m).await,
        KontikiCommand::Init { .. } | KontikiCommand::GatewayProxy(_) => {
            unreachable!("they start their async runtime themselves")
        }
        KontikiCommand::Lab(l) => lab::run(l).await,
        KontikiCommand::Completion { shell } => {
            let (mut command, mut script) = (args::help::command(), Vec::new());
            clap_complete::generate(shell, &mut command, "kontiki", &mut script);
            Ok(output::stdout().write_all(&script)?)
        }
        KontikiCommand::Version(format) => version(format),
    }
}

async fn start_node(
    role: MachineRole,
    start: args::StartArgs,
    join: Option<args::JoinArgs>,
) -> Result<()> {
    let flags = start.node.options.clone();
    let config_file = start.node.config.clone();
    let options = config::merge_config_file(start.node.options, config_file.as_deref())?;
    let dirs = config::updater_dirs(&options);
    let assigned = Applied::read(&dirs)
        .and_then(|a| declared_node::assigned_options(&options, &a, &dirs).ok());
    // The launcher has to run even if the assignment has an invalid level.
    if assigned.is_none_or(|assigned| start_logging(&assigned).is_err()) {
        start_logging(&options)?;
    }
    let start = start::NodeStart {
        role,
        join,
        is_foreground: start.foreground,
        flags,
        config_file,
        options,
    };
    Box::pin(start.run()).await
}

/// Starts logging, and resolves the configuration. `HostFacts` takes the name of the pod bridge to
/// ignore the addresses on it.
async fn node_config(node: args::NodeArgs) -> Result<KontikiConfig> {
    let options = read_options(node)?;
    let host = HostFacts::read(options.pod_bridge.as_deref()).await;
    KontikiConfig::resolve(options, &host)
}

/// Like [`node_config`], with the address ranges of the node's cluster, which identify the routes
/// to remove. The ranges come from the membership record (`cluster.json`), which is ignored if it
/// is unusable.
async fn teardown_config(node: args::NodeArgs) -> Result<KontikiConfig> {
    let options = read_options(node)?;
    let host = HostFacts::read(options.pod_bridge.as_deref()).await;
    let record = MembershipRecord::read(&config::data_dir(&options))
        .ok()
        .flatten();
    let cluster_config = record.and_then(|r| {
        KontikiConfig::resolve(r.settings.apply_as_defaults(options.clone()), &host).ok()
    });
    cluster_config.map_or_else(|| KontikiConfig::resolve(options, &host), Ok)
}

/// Like [`node_config`], with the settings of this node's cluster as defaults. Also returns the
/// explicit options.
async fn config_with_cluster_defaults(node: args::NodeArgs) -> Result<(Options, KontikiConfig)> {
    let options = read_options(node)?;
    let host = HostFacts::read(options.pod_bridge.as_deref()).await;
    let config = declared_node::resolve(&options, None, &host)?;
    Ok((options, config))
}

/// The options of a command for a node: its flags, else what the cluster has assigned to the node,
/// else the configuration file. It starts logging, and goes on in the program that the node runs.
fn read_options(node: args::NodeArgs) -> Result<Options> {
    let mut options = config::merge_config_file(node.options.clone(), node.config.as_deref())?;
    start_logging(&options)?;
    let dirs = config::updater_dirs(&options);
    launcher::run_active_program(&dirs);
    if let Some(applied) = Applied::read(&dirs) {
        let mut assigned = declared_node::assigned_options(&options, &applied, &dirs)?;
        // The service of the cluster's bucket does not go with a directory.
        let destination = node.options.snapshot_destination.as_ref();
        if destination.is_some_and(|d| !d.starts_with("s3://")) {
            assigned.snapshot_s3_endpoint = None;
        }
        options = node.options.with_fallback(assigned);
    }
    Ok(options)
}

fn start_logging(options: &Options) -> Result<()> {
    let (level, format) = config::log_options(options)?;
    Ok(logging::init(level, format)?)
}

fn absolute(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).with_context(|| format!("{} is not a path", path.display()))
}

async fn members(args: &args::MembersArgs) -> Result<()> {
    let out = &mut output::stdout();
    match &args.change {
        None => kontiki_cli::members::list(&args.access.connect()?, args.format, out).await,
        Some(args::MembersCommand::Remove(r)) => {
            r.confirmation.ask(&format!(
                "{} leaves the cluster, and can only join again with an empty disk",
                r.member
            ))?;
            kontiki_cli::members::remove(&r.access.connect()?, &r.member, out).await
        }
    }
}

async fn snapshots(command: args::SnapshotCommand) -> Result<()> {
    match command {
        args::SnapshotCommand::Save(mut save) => {
            let config_dir = save.node.options.config_dir.clone();
            let kubeconfig =
                cluster_access::kubeconfig(save.kubeconfig.as_deref(), config_dir.as_deref());
            let config = node_config(std::mem::take(&mut save.node)).await?;
            snapshot::save(&save, &kubeconfig, &config).await
        }
        args::SnapshotCommand::List(list) => {
            snapshot::list(&node_config(list.node).await?, list.format).await
        }
        args::SnapshotCommand::Verify { mut source, format } => {
            let config = node_config(source.take_node()).await?;
            snapshot::verify(&source, &config, format).await
        }
        args::SnapshotCommand::Export(mut export) => {
            let config = node_config(export.source.take_node()).await?;
            snapshot::export(export, &config).await
        }
        args::SnapshotCommand::RecoveryFile(r) => {
            let client = r.access.connect()?;
            if r.replace {
                r.confirmation
                    .ask("existing copies of the recovery file cannot read later snapshots")?;
            }
            output::make_private()?;
            kontiki_cli::secrets::print_recovery_file(&client, r.replace, &mut output::stdout())
                .await
        }
        args::SnapshotCommand::Restore(mut restore) => {
            let (options, config) =
                config_with_cluster_defaults(restore.source.take_node()).await?;
            let _lock = RunDirLock::acquire(&config.run_dir)?;
            snapshot::restore::restore(&restore, &options, &config).await
        }
    }
}

async fn secrets(s: &args::SecretsCommand) -> Result<()> {
    let out = &mut output::stdout();
    match s {
        args::SecretsCommand::Status(s) => {
            kontiki_cli::secrets::status(&s.access.connect()?, s.format, out).await
        }
        args::SecretsCommand::RotateKey(r) => {
            kontiki_cli::secrets::rotate_key(&r.connect()?, out).await
        }
        args::SecretsCommand::Discard(d) => {
            d.confirmation
                .ask(&format!("the Secret {} is deleted for good", d.secret))?;
            kontiki_cli::secrets::discard_undecryptable(&d.access.connect()?, &d.secret, out).await
        }
    }
}

async fn service_accounts(s: &args::ServiceAccountsCommand) -> Result<()> {
    use kontiki_cli::service_accounts;
    let out = &mut output::stdout();
    match s {
        args::ServiceAccountsCommand::Status(s) => {
            service_accounts::status(&s.access.connect()?, s.format, out).await
        }
        args::ServiceAccountsCommand::RetireKeys {
            access,
            confirmation,
        } => {
            confirmation
                .ask("the tokens of all earlier keys become invalid, also those of running pods")?;

            service_accounts::retire_keys(&access.connect()?, out).await
        }
        args::ServiceAccountsCommand::RotateKey { access, key } => {
            service_accounts::rotate_key(&access.connect()?, key.as_deref(), out).await
        }
    }
}

async fn token(command: &args::TokenCommand) -> Result<()> {
    use kontiki_cli::token::{self, JoinRole, TokenSpec};
    let out = &mut output::stdout();
    match command {
        args::TokenCommand::Create(create) => {
            let spec = TokenSpec {
                role: if create.role.starts_with("server") {
                    JoinRole::Server
                } else {
                    JoinRole::Worker
                },
                ttl: token::parse_ttl(&create.ttl).map_err(|e| anyhow::anyhow!("--ttl {e}"))?,
                description: create.description.clone(),
            };
            let client = create.access.connect()?;
            if !create.print_join_command {
                return token::create_and_print(&client, &spec, out).await;
            }
            let kubeconfig = Kubeconfig::read(&create.access.kubeconfig_path())?;
            let is_also_worker = create.role == "server,worker";
            let ca = &kubeconfig.ca_pem;
            token::create_and_print_join_command(&client, ca, &spec, is_also_worker, out).await
        }
        args::TokenCommand::List(l) => token::list(&l.access.connect()?, l.format, out).await,
        args::TokenCommand::Delete { access, tokens } => {
            token::delete(&access.connect()?, tokens, out).await
        }
    }
}

async fn images(i: args::ImageCommand) -> Result<()> {
    match i {
        args::ImageCommand::Push(push) => pushed_images::push(push).await?,
        args::ImageCommand::ListPushed(list) => pushed_images::list(&list).await?,
        args::ImageCommand::RemovePushed { access, name } => {
            pushed_images::remove(&access, &name).await?;
        }
        args::ImageCommand::Import { node, files } => {
            let runtime = worker::containerd_config(&node_config(node).await?);
            for file in &files {
                kontiki_containerd::images::import_file(&runtime, &absolute(file)?).await?;
            }
        }
        args::ImageCommand::Remove { node, name } => {
            use kontiki_kubelet::runtime::cri::{Runtime, v1};
            let containerd = worker::containerd_config(&node_config(node).await?);
            let runtime = Runtime::new(&containerd.socket);
            let found = runtime.image(&name).await?;
            let found = found.with_context(|| {
                format!("there is no image {name}: `kontiki image list` shows all")
            })?;
            anyhow::ensure!(
                !found
                    .repo_tags
                    .iter()
                    .any(|tag| tag == kontiki_containerd::pause::IMAGE),
                "every pod needs {name}"
            );
            let containers = runtime
                .list_containers(v1::ListContainersRequest::default())
                .await?
                .containers;
            if let Some(user) = containers.iter().find(|c| c.image_ref == found.id) {
                let pod = user
                    .labels
                    .get(kontiki_kubelet::runtime::labels::POD_NAME_LABEL);
                anyhow::bail!(
                    "the pod {} could not restart without {name}: delete it first",
                    pod.unwrap_or(&user.id)
                );
            }
            let image = Some(v1::ImageSpec {
                image: found.id,
                ..v1::ImageSpec::default()
            });
            runtime
                .remove_image(v1::RemoveImageRequest { image })
                .await?;
            kontiki_containerd::images::forget_removed(&containerd).await?;
        }
        args::ImageCommand::List(list) => {
            let runtime = worker::containerd_config(&node_config(list.node).await?);
            let all = kontiki_containerd::images::list(&runtime).await?;
            let data = Vec::from_iter(
                all.iter()
                    .map(|i| kontiki_json::json!({"name": i.name, "size": i.size})),
            );
            let table = || {
                kontiki_cli::render_table(
                    ["IMAGE", "SIZE"],
                    all.into_iter().map(|i| [i.name, i.size]),
                )
            };
            list.format.print(&data, table, &mut output::stdout())?;
        }
    }
    Ok(())
}

async fn apply(access: &ClusterAccess, files: &[PathBuf]) -> Result<()> {
    let client = access.connect()?;
    for file in files {
        let text = if file.as_os_str() == "-" {
            std::io::read_to_string(std::io::stdin())
        } else {
            std::fs::read_to_string(file)
        };
        let text = text.with_context(|| format!("cannot read {}", file.display()))?;
        kontiki_cli::apply::run(&client, &text, &mut output::stdout())
            .await
            .with_context(|| file.display().to_string())?;
    }
    Ok(())
}

fn version(format: kontiki_cli::report::OutputFormat) -> Result<()> {
    let (commit, state, date) = (BUILD.commit, BUILD.tree_state, BUILD.date);
    let data = kontiki_json::json!({
        "version": *VERSION, "platform": format!("linux/{}", std::env::consts::ARCH),
        "gitCommit": commit, "gitTreeState": state, "buildDate": date,
    });
    let text = || {
        format!(
            "kontiki {}\ncommit {commit} ({state}) of {date}\n",
            *VERSION
        )
    };
    format.print(&data, text, &mut output::stdout())
}
