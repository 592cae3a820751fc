//! `kontiki doctor --acceptance`: uses the cluster as a first application would, and reports each
//! step.

use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_client::RestClient;
use kontiki_installation::checks::{Check, Found, Severity, failure, warning};
use serde::Serialize;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

use super::backup::{self, Destination};
use super::environment::Environment;
use super::sandbox::Sandbox;
use super::{Checks, requests, volume};
use crate::output;
use crate::report::render_table;

/// The options of the acceptance test.
#[derive(Debug, clap::Args)]
pub(super) struct AcceptanceArgs {
    /// Also tests pods, a Service, DNS, an Ingress, a volume and a snapshot, and removes them again
    #[arg(long = "acceptance", id = "acceptance", conflicts_with = "host")]
    pub(super) is_enabled: bool,
    /// The image of the test's pods; it needs busybox with httpd
    #[arg(long, requires = "acceptance", default_value = "busybox:1.37")]
    image: String,
    /// How long each step of the test may take
    #[arg(long, requires = "acceptance", value_name = "DURATION", default_value = "2m", value_parser = parse_timeout)]
    timeout: Duration,
}

fn parse_timeout(text: &str) -> Result<Duration> {
    let range = Duration::from_secs(1)..=Duration::from_hours(1);
    let timeout = kontiki_config::parse_duration(text).filter(|t| range.contains(t));
    timeout.context("write a duration from 1s to 1h, as in 90s")
}

/// A step of the test.
#[derive(Debug, Serialize)]
struct Step {
    #[serde(flatten)]
    check: Check,
    /// `None` if it has not run.
    seconds: Option<f64>,
}

#[derive(Debug, Default, Serialize)]
struct Steps(Vec<Step>);

impl Steps {
    /// Runs a step. Returns whether it has passed.
    async fn run(&mut self, name: &str, step: impl Future<Output = Result<Found>>) -> bool {
        let _progress = output::progress(&format!("acceptance test: {name}"));
        let start = Instant::now();
        let found = Box::pin(step).await;
        let found = found.unwrap_or_else(|e| failure(format!("{e:#}")));
        let has_passed = found.is_ok();
        self.0.push(Step {
            check: Check::new(name, found),
            seconds: Some(start.elapsed().as_millis() as f64 / 1000.0),
        });
        has_passed
    }

    fn note(&mut self, name: &str, found: Found) {
        let check = Check::new(name, found);
        self.0.push(Step {
            check,
            seconds: None,
        });
    }

    fn skip(&mut self, names: &[&str], needed: &str) {
        for name in names {
            let reason = format!("not run: it needs the step \"{needed}\"");
            self.note(name, warning(reason));
        }
    }
}

/// All that the command prints.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    environment: Environment,
    checks: Checks,
    acceptance: Steps,
}

impl Report {
    pub(super) fn checks(&self) -> impl Iterator<Item = &Check> {
        let steps = self.acceptance.0.iter().map(|step| &step.check);
        self.checks.values().flatten().chain(steps)
    }

    pub(super) fn text(&self) -> String {
        let rows = self.acceptance.0.iter().map(|Step { check, seconds }| {
            [
                format!("{:?}", check.result).to_lowercase(),
                check.name.clone(),
                seconds.map_or("-".into(), |seconds| format!("{seconds:.1} s")),
                check.details.clone(),
            ]
        });
        let count = |severity| self.checks().filter(|c| c.result == severity).count();
        format!(
            "{}\n{}\n{}\npassed: {}, warnings: {}, failed: {}\n",
            self.environment.text(),
            super::table(&self.checks),
            render_table(["RESULT", "STEP", "TIME", "DETAILS"], rows),
            count(Severity::Ok),
            count(Severity::Warning),
            count(Severity::Failed),
        )
    }
}

/// The signals that would end the process before its cleanup.
struct Interruptions([Signal; 3]);

impl Interruptions {
    fn catch() -> Result<Interruptions> {
        Ok(Interruptions([
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        ]))
    }

    async fn next(&mut self) {
        futures::future::select_all(self.0.iter_mut().map(|s| Box::pin(s.recv()))).await;
    }
}

/// Runs the usual checks and the test. `destination` is that of snapshots, on a master.
///
/// # Errors
/// The machines or nodes cannot be listed. Nothing was created then.
pub(super) async fn run(
    client: &RestClient,
    args: &AcceptanceArgs,
    destination: Option<Destination>,
) -> Result<Report> {
    let environment = Environment::read(client).await?;
    let checks = Box::pin(super::check_cluster(client)).await?;
    let mut interruptions = Interruptions::catch()?;
    let mut steps = Steps::default();
    match Sandbox::create(client, &args.image, args.timeout).await {
        Err(e) => {
            steps.note("namespace", failure(format!("{e:#}")));
            steps.skip(&["pods"], "namespace");
            steps.skip(&NEED_PODS, "namespace");
            steps.skip(&["backup"], "namespace");
        }
        Ok(sandbox) => {
            let destination = destination.as_ref();
            let test = Box::pin(test(&sandbox, &environment, destination, &mut steps));
            let is_interrupted = tokio::select! {
                () = test => false,
                () = sandbox.renew() => false,
                () = interruptions.next() => true,
            };
            if is_interrupted {
                output::print_error("cleaning up; interrupt again to leave that to the next run");
                steps.note("interrupted", failure("the other steps have not run"));
            }
            let clean_up = async {
                tokio::select! {
                    found = clean_up(&sandbox, destination) => found,
                    () = interruptions.next() => Ok(failure(format!(
                        "interrupted; the next run removes the namespace {}", sandbox.namespace
                    ))),
                }
            };
            steps.run("cleanup", clean_up).await;
        }
    }
    Ok(Report {
        environment,
        checks,
        acceptance: steps,
    })
}

const NEED_PODS: [&str; 5] = ["pod network", "Service", "DNS", "Ingress", "volume"];

async fn test(
    sandbox: &Sandbox,
    environment: &Environment,
    destination: Option<&Destination>,
    steps: &mut Steps,
) {
    let mut servers = Vec::new();
    let start = requests::start_servers(sandbox, environment, &mut servers);
    steps.run("pods", start).await;
    // The nodes whose pods have started go on without the others.
    if servers.is_empty() {
        steps.skip(&NEED_PODS, "pods");
    } else {
        let between_nodes = requests::between_nodes(sandbox, &servers);
        steps.run("pod network", between_nodes).await;
        let by_address = requests::to_service(sandbox, &servers);
        if steps.run("Service", by_address).await {
            let by_name = requests::to_service_name(sandbox, &servers, environment);
            steps.run("DNS", by_name).await;
            let ingress = requests::through_ingress(sandbox, &servers[0], environment);
            steps.run("Ingress", ingress).await;
        } else {
            steps.skip(&["DNS", "Ingress"], "Service");
        }
        steps.run("volume", volume::test(sandbox, &servers)).await;
    }
    let backup = backup::test(sandbox, destination);
    steps.run("backup", backup).await;
}

async fn clean_up(sandbox: &Sandbox, destination: Option<&Destination>) -> Result<Found> {
    let snapshots = async {
        match destination {
            Some(destination) => destination.clean_up().await,
            None => Ok(()),
        }
    };
    let (namespaces, snapshots) = tokio::join!(sandbox.remove(), snapshots);
    let namespaces = namespaces?;
    snapshots?;
    Ok(Ok(format!("removed {}", namespaces.join(", "))))
}
