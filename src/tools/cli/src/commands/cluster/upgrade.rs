//! `kontiki upgrade`: conveniences around `spec.version` of the ClusterConfig. The leader does the
//! work, so a command can be interrupted at any time.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kontiki_api::{KubernetesVersion, conditions};
use kontiki_client::percent_encode;
use kontiki_cluster::{
    CLUSTER_NAME, ClusterConfig, Machine, RETRY_ANNOTATION, UP_TO_DATE, UpgradePlan,
    cluster_configs, is_older, machines, reason,
};
use kontiki_json::{Value, json};
use kontiki_pushedimages::ImageClient;
use kontiki_pushedimages::release::ReleaseFiles;
use kontiki_reconcile::{CallError, Client, ListParams, PatchKind};
use serde::Deserialize;
use tokio::time::Instant;

use crate::cluster_access::ClusterAccess;
use crate::output;
use crate::program::{Command, Program, block_on};
use crate::raw::{self, api_client};
use crate::report::{GOES_ON, OutputFormat, ProblemFound};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A master of the node image may take this long to reboot, and to return to its earlier release.
const SILENCE_MAX: Duration = Duration::from_mins(20);

const NO_ANSWER: &str = "waiting for an answer";

/// Upgrades the cluster, or rolls it back
#[derive(Debug, clap::Parser)]
pub(crate) enum UpgradeCommand {
    /// Gives a release to the masters, and changes nothing else
    Push {
        #[command(flatten)]
        access: ClusterAccess,
        /// The directory of the release, or its subdirectory for one architecture
        dir: PathBuf,
    },
    /// Runs the checks of an upgrade, and lists its steps
    Plan {
        #[command(flatten)]
        release: ReleaseArgs,
        #[command(flatten)]
        format: OutputFormat,
    },
    /// Sets spec.version if the checks pass, and waits until the cluster has that release
    Apply(ReleaseArgs),
    /// Prints how far the last change of the ClusterConfig is; fails if it is blocked or was undone
    Status {
        #[command(flatten)]
        access: ClusterAccess,
        /// Waits until it has ended
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        format: OutputFormat,
    },
    /// Lets no further machine change
    Pause(ClusterAccess),
    /// Ends a pause, and tries a change again that was undone
    Resume(ClusterAccess),
    /// Returns to the release before the last upgrade; no write is lost
    Rollback(ClusterAccess),
    /// Lets the release serve its version of Kubernetes, and use its new formats; there is no
    /// rollback afterwards
    Finalize {
        #[command(flatten)]
        access: ClusterAccess,
        #[command(flatten)]
        confirmation: output::Confirmation,
    },
}

impl Command for UpgradeCommand {
    const EXAMPLES: &str = "
        kontiki upgrade push ./kontiki-0.3.0  # For a cluster that reaches no server with releases
        kontiki upgrade plan 0.3.0  # What would block it
        kontiki upgrade apply 0.3.0  # Upgrades, and follows each step
        kontiki upgrade status --wait  # Follows a change that GitOps has begun
        kontiki upgrade pause  # Stops after the machines that are changing
        kontiki upgrade resume  # Goes on
        kontiki upgrade rollback  # Back to the release before
        kontiki upgrade finalize --yes  # In a script";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(&self))
    }
}

/// The release of an upgrade.
#[derive(Debug, clap::Args)]
pub(crate) struct ReleaseArgs {
    #[command(flatten)]
    access: ClusterAccess,
    /// The version, as in 0.3.0, or the directory of a release, which is pushed first
    #[arg(value_name = "VERSION|DIR")]
    release: String,
}

async fn run(command: &UpgradeCommand) -> Result<()> {
    let out = &mut output::stdout();
    match command {
        UpgradeCommand::Push { access, dir } => push(access, dir, out).await.map(drop),
        UpgradeCommand::Plan { release, format } => plan(release, *format, out).await.map(drop),
        UpgradeCommand::Apply(args) => {
            let before = config(&args.access).await?;
            let version = plan(args, OutputFormat::default(), out).await?;
            let other = before
                .status
                .target_version
                .as_ref()
                .filter(|target| **target != version);
            if let Some(other) = other {
                bail!(
                    "the change to {other} is under way; wait for it, or undo it with `kontiki upgrade rollback`"
                );
            }
            let is_same = config(&args.access).await?.spec.version == before.spec.version;
            ensure!(
                is_same,
                "spec.version was changed meanwhile; `kontiki upgrade status` shows to what"
            );
            change_and_follow(&args.access, json!({"version": version}), out).await
        }
        UpgradeCommand::Status {
            access,
            wait,
            format,
        } => {
            let config = if *wait {
                follow(access, 0, &mut steps(*format)).await?
            } else {
                config(access).await?
            };
            print_status(access, &config, *format, out).await
        }
        UpgradeCommand::Pause(access) => {
            patch(access, &json!({"spec": {"rollout": {"paused": true}}})).await?;
            Ok(writeln!(
                out,
                "no further machine changes until `kontiki upgrade resume`"
            )?)
        }
        UpgradeCommand::Resume(access) => change_and_follow(access, json!({}), out).await,
        UpgradeCommand::Rollback(access) => {
            let ClusterConfig { spec, status, .. } = config(access).await?;
            let is_asked = spec
                .version
                .is_some_and(|version| is_older(&status.version, &version));
            let version = if is_asked {
                &status.version
            } else {
                &status.finalized_version
            };
            ensure!(
                is_asked || *version != status.version,
                "the cluster is finalized at {version}, so there is no release to return to; to take back a setting, edit the ClusterConfig"
            );
            change_and_follow(access, json!({"version": version}), out).await
        }
        UpgradeCommand::Finalize {
            access,
            confirmation,
        } => {
            let version = config(access).await?.status.version;
            confirmation.ask(&format!(
                "there will be no rollback to a release before {version}"
            ))?;
            patch(access, &json!({"spec": {"finalizedVersion": version}})).await?;
            let is_blocked = |config: &ClusterConfig| {
                !matches!(
                    state(config).0,
                    reason::UP_TO_DATE | reason::MACHINES_BEHIND | reason::PROGRESSING
                )
            };
            let config = watch(
                access,
                |c| c.status.finalized_version == version || is_blocked(c),
                out,
            )
            .await?;
            ensure!(
                config.status.finalized_version == version,
                "{version} is finalized when this is resolved: {}",
                state(&config).1
            );
            let served = kubernetes_minor(&version)
                .map(|minor| format!("; the cluster serves Kubernetes 1.{minor}"));
            Ok(writeln!(
                out,
                "{version} is finalized{}",
                served.unwrap_or_default()
            )?)
        }
    }
}

/// The minor version of Kubernetes of a release, unless that is later than this binary knows.
fn kubernetes_minor(release: &str) -> Option<u32> {
    let own = kontiki_machine::release::program_version();
    let known = release.parse().ok().filter(|_| !is_older(own, release))?;
    Some(KubernetesVersion::of_release(&known).minor())
}

/// Where the steps go that precede a result.
fn steps(format: OutputFormat) -> Box<dyn Write> {
    if format.is_text() {
        Box::new(output::stdout())
    } else {
        Box::new(std::io::stderr())
    }
}

/// A client for the API.
pub(crate) fn client(access: &ClusterAccess) -> Result<Client> {
    Ok(api_client(&access.connect()?))
}

/// The ClusterConfig.
pub(crate) async fn config(access: &ClusterAccess) -> Result<ClusterConfig> {
    let client = client(access)?;
    let found = client.get_opt(cluster_configs(), "", CLUSTER_NAME).await;
    found
        .context("cannot read the ClusterConfig")?
        .context("the cluster has no ClusterConfig: its leader does not run all controllers")
}

async fn patch(access: &ClusterAccess, patch: &Value) -> Result<ClusterConfig> {
    let client = client(access)?;
    let patched = client
        .patch(
            cluster_configs(),
            ("", CLUSTER_NAME),
            "",
            PatchKind::Merge,
            patch,
        )
        .await?;
    Ok(ClusterConfig::deserialize(&patched)?)
}

/// Pushes the release for each architecture that it has. Returns the version.
async fn push(access: &ClusterAccess, dir: &Path, out: &mut dyn Write) -> Result<String> {
    let (version, releases) = read_releases(dir)?;
    for release in releases {
        let architecture = release.manifest.architecture.clone();
        let progress = output::progress("sending the release");
        ImageClient(access.connect()?)
            .push_release(release)
            .await
            .context("cannot push the release")?;
        drop(progress);
        writeln!(out, "pushed {version} for {architecture}")?;
    }
    Ok(version)
}

fn read_releases(dir: &Path) -> Result<(String, Vec<ReleaseFiles>)> {
    let mut releases: Vec<ReleaseFiles> = Vec::new();
    for part in kontiki_machine::release::directories(dir) {
        let release = ReleaseFiles::read(&part)
            .with_context(|| format!("{} is not a whole release", part.display()))?;
        releases.push(release);
    }
    let version = releases[0].manifest.version.clone();
    ensure!(
        releases.iter().all(|r| r.manifest.version == version),
        "the architectures in {} have different versions; name the subdirectory of one",
        dir.display()
    );
    Ok((version.to_string(), releases))
}

/// Returns the version.
async fn plan(args: &ReleaseArgs, format: OutputFormat, out: &mut dyn Write) -> Result<String> {
    let version = match Path::new(&args.release) {
        dir if dir.is_dir() || args.release.contains('/') => {
            push(&args.access, dir, &mut steps(format)).await?
        }
        _ => args.release.trim_start_matches('v').to_owned(),
    };
    ensure!(
        version == "0.0.0" || is_older("0.0.0", &version),
        "{:?} is neither a version such as 0.2.0 nor a directory",
        args.release
    );
    let path = format!("/kontiki/v1/upgrade-plan/{}", percent_encode(&version));
    let client = args.access.connect()?;
    let answer = raw::get(&client, &path).await;
    let plan: UpgradePlan =
        serde_json::from_slice(&answer.context("cannot check the upgrade")?.body)?;
    let rows = plan.checks.iter().map(|check| match check.result.clone() {
        Ok(found) => [check.name.clone(), "ok".to_owned(), found],
        Err(why) => [check.name.clone(), "BLOCKS".to_owned(), why.0],
    });
    let steps = (1..)
        .zip(&plan.steps)
        .filter(|_| plan.obstacles().is_none());
    let steps: String = steps
        .map(|(number, step)| format!("{number}. {step}\n"))
        .collect();
    format.print(
        &plan,
        || crate::report::render_table(["CHECK", "RESULT", "DETAILS"], rows) + &steps,
        out,
    )?;
    if let Some(obstacles) = plan.obstacles() {
        bail!(ProblemFound(format!("nothing was changed: {obstacles}")));
    }
    Ok(version)
}

/// The reason and the message of the condition `UpToDate`.
fn state(config: &ClusterConfig) -> (&str, &str) {
    let condition = conditions::find(&config.status.conditions, UP_TO_DATE);
    let current =
        condition.filter(|_| config.status.observed_generation >= config.metadata.generation);
    current.map_or((reason::PROGRESSING, "waiting for the leader"), |c| {
        (&c.reason, &c.message)
    })
}

async fn change_and_follow(
    access: &ClusterAccess,
    mut spec: Value,
    out: &mut dyn Write,
) -> Result<()> {
    spec["rollout"]["paused"] = Value::Null;
    let before = config(access).await?;
    let metadata = json!({"annotations": {RETRY_ANNOTATION: jiff::Timestamp::now()}});
    let asked = patch(access, &json!({"metadata": metadata, "spec": spec})).await?;
    // An annotation leaves the generation as it is, so the status may still be that of the last
    // try.
    if asked.metadata.generation == before.metadata.generation
        && matches!(state(&before).0, reason::ROLLED_BACK | reason::BLOCKED)
    {
        let is_answered = |c: &ClusterConfig| {
            c.status.observed_retry.as_ref() == c.metadata.annotations.get(RETRY_ANNOTATION)
        };
        watch(access, is_answered, &mut std::io::sink()).await?;
    }
    let config = follow(access, asked.metadata.generation, out).await?;
    print_status(access, &config, OutputFormat::default(), out).await?;
    ensure!(
        config.spec.version == asked.spec.version,
        "spec.version was changed meanwhile"
    );
    Ok(())
}

async fn follow(
    access: &ClusterAccess,
    generation: i64,
    out: &mut dyn Write,
) -> Result<ClusterConfig> {
    let has_ended = |c: &ClusterConfig| {
        c.metadata.generation >= generation
            && !matches!(state(c).0, reason::PROGRESSING | reason::ROLLING_BACK)
    };
    watch(access, has_ended, out).await
}

/// Prints each step of the leader until a condition holds. Masters restart meanwhile.
pub(crate) async fn watch(
    access: &ClusterAccess,
    mut is_over: impl FnMut(&ClusterConfig) -> bool,
    out: &mut dyn Write,
) -> Result<ClusterConfig> {
    let (mut last_answer, mut last_line, mut api) =
        (Instant::now(), String::new(), client(access)?);
    let progress = output::progress("the cluster is changing");
    loop {
        let line = match api
            .get::<ClusterConfig>(cluster_configs(), "", CLUSTER_NAME)
            .await
        {
            Ok(config) if is_over(&config) => return Ok(config),
            Ok(config) => {
                last_answer = Instant::now();
                Some(state(&config))
                    .filter(|(reason, _)| *reason != reason::UP_TO_DATE)
                    .map(|(_, step)| step.to_owned())
            }
            Err(CallError::Refused(e))
                if matches!(e.code(), 401 | 403 | 404)
                    && last_answer.elapsed() > Duration::from_secs(10) =>
            {
                return Err(e).context(GOES_ON);
            }
            Err(e) if last_answer.elapsed() > SILENCE_MAX => {
                return Err(e).context(GOES_ON);
            }
            Err(e) => {
                // A master may have written a new kubeconfig.
                api = client(access).context(GOES_ON)?;
                (last_answer.elapsed() > Duration::from_secs(10)
                    && !last_line.starts_with(NO_ANSWER))
                .then(|| format!("{NO_ANSWER}: {e}"))
            }
        };
        if let Some(line) = line.filter(|line| *line != last_line) {
            progress.suspend(|| writeln!(out, "{line}"))?;
            last_line = line;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn print_status(
    access: &ClusterAccess,
    config: &ClusterConfig,
    format: OutputFormat,
    out: &mut dyn Write,
) -> Result<()> {
    let all: Vec<Machine> = client(access)?
        .list(machines(), ListParams::default())
        .await
        .with_context(|| {
            format!(
                "the change is {}, but the machines cannot be listed",
                state(config).0
            )
        })?;
    let rows: Vec<_> = all
        .into_iter()
        .map(|machine| {
            let condition = conditions::find(&machine.status.conditions, UP_TO_DATE)
                .cloned()
                .unwrap_or_default();
            [
                machine.metadata.name,
                machine.status.observed.unwrap_or_default().version,
                condition.reason,
                condition.message,
            ]
        })
        .collect();
    let (status, (state, message)) = (&config.status, state(config));
    let has_failed = matches!(state, reason::BLOCKED | reason::ROLLED_BACK);
    let machine = |[name, version, state, message]: &[String; 4]| json!({"name": name, "version": version, "state": state, "message": message});
    let data = json!({
        "state": state, "message": message, "version": status.version, "targetVersion": status.target_version,
        "finalizedVersion": status.finalized_version, "machines": Vec::from_iter(rows.iter().map(machine)),
    });
    let mut text = crate::report::render_table(["MACHINE", "VERSION", "STATE", "DETAILS"], rows);
    if status.finalized_version != status.version {
        let earlier = &status.finalized_version;
        text += &format!(
            "`kontiki upgrade rollback` returns to {earlier}, until `kontiki upgrade finalize` or the next upgrade\n"
        );
        if let (Some(now), Some(next)) =
            (kubernetes_minor(earlier), kubernetes_minor(&status.version))
            && now < next
        {
            text += &format!(
                "until then the cluster serves Kubernetes 1.{now}, and afterwards 1.{next}\n"
            );
        }
    }
    if !has_failed {
        text += &format!("{state}: {message}\n");
    }
    format.print(&data, || text, out)?;
    let outlook = match state {
        reason::BLOCKED => ". The change stays requested, and goes on when that is resolved",
        _ => "",
    };
    ensure!(
        !has_failed,
        ProblemFound(format!("{state}: {message}{outlook}"))
    );
    Ok(())
}
