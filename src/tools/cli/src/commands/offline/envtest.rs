//! `kontiki envtest`: Kontiki as the control plane of controller-runtime's envtest.

use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use anyhow::{Context, Result};
use kontiki_base::Tasks;
use kontiki_config::Layers;
use kontiki_envtest::{ApiServerFlags, EtcdFlags, Extras};
use kontiki_installation::{config, file_limit, version};
use tokio::signal::unix::{SignalKind, signal};

use crate::output;
use crate::program::{self, Command, Program};

/// Runs the tests of an operator against Kontiki, in place of kube-apiserver and etcd
#[derive(Debug, clap::Parser)]
pub(crate) struct EnvtestCommand {
    #[command(subcommand)]
    action: EnvtestAction,
}

#[derive(Debug, clap::Subcommand)]
enum EnvtestAction {
    /// Writes the directory for KUBEBUILDER_ASSETS, and prints its path
    Assets(AssetsArgs),
    /// What the script `kube-apiserver` runs
    #[command(hide = true)]
    KubeApiserver(UpstreamArgs),
    /// What the script `etcd` runs
    #[command(hide = true)]
    Etcd(UpstreamArgs),
}

#[derive(Debug, clap::Args)]
struct AssetsArgs {
    /// The directory
    dir: PathBuf,
    /// Controllers to run: `*` for all, NAME for one, -NAME for all but one [default: none]
    #[arg(
        long,
        value_name = "LIST",
        value_delimiter = ',',
        allow_hyphen_values = true
    )]
    controllers: Vec<String>,
    /// Runs the scheduler, for nodes that the tests create
    #[arg(long)]
    scheduler: bool,
    /// Runs the scheduler, and so many nodes whose pods become ready without running
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    fake_nodes: u8,
    /// Only warns about flags of the suite that Kontiki cannot honour
    #[arg(long)]
    ignore_unsupported: bool,
}

#[derive(Debug, clap::Args)]
struct UpstreamArgs {
    /// The flags of upstream's program
    #[arg(last = true)]
    words: Vec<String>,
}

impl Command for EnvtestCommand {
    const EXAMPLES: &str = "
        kontiki envtest assets bin/envtest  # Only the API server, as envtest has it
        kontiki envtest assets bin/envtest --controllers garbage-collector-controller,namespace-controller  # Deletions complete
        kontiki envtest assets bin/envtest --controllers '*' --fake-nodes 3  # Deployments become available";

    fn run(self, _: &Program) -> Result<()> {
        match self.action {
            EnvtestAction::Assets(args) => write_assets(args),
            EnvtestAction::KubeApiserver(args) => {
                args.run("kube-apiserver", ApiServerFlags::HELP, |words| {
                    let flags = ApiServerFlags::parse(words)?;
                    report("kube-apiserver", &flags.warnings);
                    let threads = std::thread::available_parallelism().map_or(2, usize::from);
                    run_until_signal(threads.clamp(2, THREADS_MAX), async |tasks| {
                        Box::pin(kontiki_envtest::run_apiserver(
                            flags,
                            version::build(),
                            tasks,
                        ))
                        .await
                    })
                })
            }
            EnvtestAction::Etcd(args) => args.run("etcd", EtcdFlags::HELP, |words| {
                let flags = EtcdFlags::parse(words)?;
                report("etcd", &flags.warnings);
                run_until_signal(1, async |tasks| {
                    kontiki_envtest::run_etcd(flags, tasks).await
                })
            }),
        }
    }
}

/// `go test` runs as many suites at once as there are cores.
const THREADS_MAX: usize = 4;

fn write_assets(args: AssetsArgs) -> Result<()> {
    let program = std::env::current_exe().context("cannot find the path of this program")?;
    let extras = Extras {
        controllers: args.controllers,
        scheduler: args.scheduler,
        fake_nodes: args.fake_nodes,
    };
    let dir = kontiki_envtest::write_assets(&args.dir, &program, &extras, args.ignore_unsupported)?;
    Ok(writeln!(output::stdout(), "{}", dir.display())?)
}

impl UpstreamArgs {
    fn run(&self, name: &str, help: &str, run: impl FnOnce(&[String]) -> Result<()>) -> Result<()> {
        let has = |flag| self.words.iter().any(|word| word == flag);
        if has("--help") || has("-h") {
            return Ok(output::stdout().write_all(help.as_bytes())?);
        }
        if has("--version") {
            return Ok(writeln!(
                output::stdout(),
                "Kubernetes {}",
                *version::VERSION
            )?);
        }
        config::start_logging(&Layers::default())?;
        run(&self.words).inspect_err(|e| {
            if is_stderr_discarded() {
                report(name, &[format!("{e:#}")]);
            }
        })
    }
}

fn is_stderr_discarded() -> bool {
    let device = |path| Some(std::fs::metadata(path).ok()?.rdev());
    device("/proc/self/fd/2") == device("/dev/null")
}

/// Prints lines for the user. By default envtest discards the output of its programs, and calls
/// every failure a timeout, so they go to the standard error of the suite then.
fn report(name: &str, lines: &[String]) {
    for line in lines {
        let line = format!("kontiki: {name}: {line}");
        if !is_stderr_discarded() {
            output::print_error(&line);
            continue;
        }
        let path = format!("/proc/{}/fd/2", std::os::unix::process::parent_id());
        // There is no further place to report a failure.
        if let Ok(mut file) = std::fs::File::options().append(true).open(path) {
            file.write_all(format!("{line}\n").as_bytes()).ok();
        }
    }
}

/// Runs a program whose tasks SIGTERM and SIGINT cancel.
fn run_until_signal(
    threads: usize,
    run: impl AsyncFnOnce(&Tasks) -> Result<(), kontiki_envtest::Error>,
) -> Result<()> {
    file_limit::raise_file_limit();
    program::runtime(threads)?.block_on(async {
        let mut term = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let tasks = Tasks::default();
        let token = tasks.token().clone();
        tasks.spawn_transient_until_cancelled("signals", async move {
            tokio::select! {
                _ = term.recv() => {}
                _ = interrupt.recv() => {}
            }
            token.cancel();
        });
        Ok(run(&tasks).await?)
    })
}
