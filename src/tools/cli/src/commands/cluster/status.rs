//! `kontiki status`: reads and prints the readiness of the API server, scheduler, controllers and
//! nodes.

mod watch;

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use jiff::{SignedDuration, Timestamp};
use kontiki_api::Reason;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::{ConditionStatus, NodeConditionType, PodPhase};
use kontiki_client::RestClient;
use kontiki_json::{Value, json};
use kontiki_model::coordination_v1::Lease;
use kontiki_reconcile::pod::Pod;
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::{COMPONENT_FAILED, CallError, Client, ListParams};

use crate::cluster_access::ClusterAccess;
use crate::program::{Command, Program, block_on};
use crate::report::{OutputFormat, ProblemFound, clean_text, printable};
use crate::{output, raw};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The components that only the leader runs, and their leader election Leases.
const LEADER_COMPONENTS: [(&str, &str); 2] = [
    ("scheduler", "kube-scheduler"),
    ("controllers", "kube-controller-manager"),
];

/// Prints the state of the cluster; fails if it is not ready
#[derive(Debug, clap::Parser)]
pub(crate) struct StatusCommand {
    #[command(flatten)]
    access: ClusterAccess,
    /// Checks API server, scheduler, controllers and masters, and no nodes
    #[arg(long)]
    server_only: bool,
    /// Succeeds even if another master is unhealthy, or the store is full
    #[arg(long)]
    ignore_other_masters: bool,
    /// Waits up to this many seconds until all are ready
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    wait: u64,
    /// Prints nothing; the exit code is 0 if all are ready
    #[arg(long)]
    quiet: bool,
    /// Shows the state, the masters and recent warnings, and keeps them current until Ctrl-C
    #[arg(long, conflicts_with_all = ["quiet", "wait", "output"])]
    watch: bool,
    #[command(flatten)]
    format: OutputFormat,
}

impl Command for StatusCommand {
    const EXAMPLES: &str = "
        kontiki status --wait 120  # Until a new cluster is ready
        kontiki status --watch  # The first page of the dashboard, in a terminal";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(&self))
    }
}

async fn run(args: &StatusCommand) -> Result<()> {
    let checks = StatusChecks {
        masters: !args.ignore_other_masters,
        nodes: !args.server_only,
    };
    if args.watch {
        return watch::watch(&args.access, checks).await;
    }
    let out: &mut dyn Write = if args.quiet {
        &mut std::io::sink()
    } else {
        &mut output::stdout()
    };
    wait_until_ready(
        || args.access.connect(),
        checks,
        Duration::from_secs(args.wait),
        (!args.quiet).then(|| output::WaitNotice::new("the cluster")),
        args.format,
        out,
    )
    .await
}

fn why_not_ready(node: &NodeView) -> Option<&str> {
    match node.condition(NodeConditionType::Ready) {
        Some(condition) if condition.status == ConditionStatus::True => None,
        Some(condition) => Some(&condition.message),
        None => Some("no status yet"),
    }
}

/// The components of a node that have failed, each with its reason.
fn failed_components(node: &NodeView) -> impl Iterator<Item = String> {
    let conditions = node.status.conditions.iter();
    let failed = conditions.filter(|c| c.reason == COMPONENT_FAILED);
    failed.map(|c| clean_text(&format!("{}: {}", c.kind, c.message)))
}

/// Why a node is not ready; `None` if it is.
///
/// # Errors
/// The Node cannot be read.
pub(crate) async fn why_node_is_not_ready(api: &Client, name: &str) -> Result<Option<String>> {
    let node: NodeView = api.get(known::nodes(), "", name).await?;
    Ok(why_not_ready(&node).map(clean_text))
}

/// A component of a node that has failed, or with `needs_ready` why the node is not ready.
///
/// # Errors
/// The Node cannot be read.
pub async fn node_problem(
    api: &Client,
    name: &str,
    needs_ready: bool,
) -> Result<Option<String>, CallError> {
    let Some(node) = api.get_opt::<NodeView>(known::nodes(), "", name).await? else {
        return Ok(Some("the Node is not registered".into()));
    };
    let not_ready = why_not_ready(&node).filter(|_| needs_ready);
    let failed = failed_components(&node).next();
    Ok(failed.or(not_ready.map(str::to_owned)))
}

/// What `kontiki status` checks in addition to API server, scheduler and controllers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StatusChecks {
    /// Whether all masters must be healthy, and the store must have room.
    pub(crate) masters: bool,
    /// Whether all nodes must be ready.
    pub(crate) nodes: bool,
}

/// The lines of `kontiki status`: each part of the cluster with its state.
type Lines = Vec<(&'static str, String)>;

/// Checks that the cluster is ready.
///
/// # Errors
/// A component, a master or a node is not; the message has its name and the reason.
pub(crate) async fn check(client: &RestClient, checks: StatusChecks) -> Result<()> {
    read(client, checks, &mut Lines::new()).await
}

async fn read(client: &RestClient, checks: StatusChecks, out: &mut Lines) -> Result<()> {
    let server = check_server(client).await;
    if checks.masters
        && server
            .as_ref()
            .is_err_and(anyhow::Error::is::<ProblemFound>)
        && let Ok(masters) = super::members::summarize(client).await
        && masters.has_lost_quorum
    {
        out.push(("API server", "no quorum".into()));
        out.push(("masters", masters.state));
        out.push(("nodes", "not known; `kontiki doctor` asks them".into()));
        ProblemFound::check(&masters.problems)?;
    }
    let now = server?;
    out.push(("API server", "ok".into()));
    let api = raw::api_client(client);
    for (component, lease) in LEADER_COMPONENTS {
        let lease = api.get(known::leases(), "kube-system", lease).await;
        let status = leader_component_status(lease, now).context(component)?;
        out.push((component, status));
    }
    let mut problems = Vec::new();
    if checks.masters {
        let masters = super::members::summarize(client).await?;
        problems = masters.problems;
        out.push(("masters", masters.state));
        let health = read_cluster_config(&api, out).await;
        problems.extend(health.filter(|_| checks.nodes));
    }
    if checks.nodes
        && let Err(e) = check_nodes(&api, out).await
    {
        // A list that was refused says nothing about the nodes.
        anyhow::ensure!(!e.is::<CallError>(), e);
        problems.push(format!("{e:#}"));
    }
    ProblemFound::check(&problems)
}

/// Adds what the ClusterConfig finds amiss beyond readiness. A cluster may have none. Returns why
/// the nodes cannot be said to work.
async fn read_cluster_config(api: &Client, out: &mut Lines) -> Option<String> {
    let resource = kontiki_cluster::cluster_configs();
    let config: Value = api.get(resource, "", "cluster").await.unwrap_or_default();
    let mut problem = None;
    for condition in kontiki_api::conditions::of(&config) {
        let field = |name| kontiki_api::object::text(condition, &[name]);
        let label = match (field("type"), field("reason")) {
            ("Healthy", "ChecksFailed" | "NotRefreshed") => {
                problem = Some(field("message").to_owned());
                "health"
            }
            ("Healthy", _) => "health",
            ("VolumesIntact", "DataLost") => {
                problem = Some(field("message").to_owned());
                "volumes"
            }
            ("UpToDate", _) => "rollout",
            ("OptionsAgree", _) => "options",
            ("AddonsApplied", _) => "addons",
            ("Restored", _) => "restore",
            ("BackedUp", "NoSnapshotYet" | "NoVolumeBackupYet" | "Disabled") => continue,
            ("BackedUp", _) => "backups",
            _ => continue,
        };
        if field("status") != "True" {
            out.push((label, format!("{}: {}", field("reason"), field("message"))));
        }
    }
    problem
}

/// Adds the nodes and the number of pods, and fails unless all nodes and their components are
/// ready.
async fn check_nodes(api: &Client, out: &mut Lines) -> Result<()> {
    let nodes: Vec<NodeView> = api.list(known::nodes(), ListParams::default()).await?;
    let mut not_ready = Vec::new();
    for node in &nodes {
        let is_ready = why_not_ready(node).is_none();
        let readiness = if is_ready { "Ready" } else { "NotReady" };
        let why = clean_text(why_not_ready(node).unwrap_or_default());
        let info = &node.status.node_info;
        let line = format!(
            "{} {readiness} {} {} {why}",
            node.metadata.name, info.kubelet_version, info.container_runtime_version
        );
        out.push(("node", clean_text(line.trim_end())));
        let mut conditions = node.status.conditions.iter();
        if let Some(c) =
            conditions.find(|c| c.kind == kontiki_reconcile::sites::UNENCRYPTED_CONDITION)
        {
            out.push((
                "unencrypted",
                clean_text(&format!("{}: {}", node.metadata.name, c.message)),
            ));
        }
        if !is_ready {
            not_ready.push(format!("{}: {why}", node.metadata.name));
        }
        not_ready.extend(failed_components(node).map(|c| format!("{}: {c}", node.metadata.name)));
    }
    let pods: Vec<Pod> = api.list(known::pods(), ListParams::default()).await?;
    out.push(("pods", count_pods(&pods)));
    if nodes.is_empty() {
        bail!("no node has registered yet");
    }
    if !not_ready.is_empty() {
        bail!("not ready: {}", not_ready.join("; "));
    }
    Ok(())
}

/// A pod whose container crashes has the phase `Running`, so readiness decides.
fn count_pods(pods: &[Pod]) -> String {
    let count = |phase| pods.iter().filter(|p| p.phase == phase).count();
    let (completed, failed) = (count(PodPhase::Succeeded), count(PodPhase::Failed));
    let active = pods.len() - completed - failed;
    let is_ready = |p: &&Pod| p.ready && p.phase == PodPhase::Running;
    let ready = pods.iter().filter(is_ready).count();
    let mut text = format!("{ready} ready of {active}");
    for (count, state) in [(completed, "completed"), (failed, "failed")] {
        if count > 0 {
            text = format!("{text}, {count} {state}");
        }
    }
    let troubled = pods
        .iter()
        .find(|p| !is_ready(p) && p.phase != PodPhase::Succeeded);
    match troubled.map(|p| &p.metadata) {
        Some(pod) => format!(
            "{text}; see `kontiki why pod/{} -n {}`",
            pod.name, pod.namespace
        ),
        None => text,
    }
}

/// Checks `/readyz`, and returns the time of the server.
async fn check_server(client: &RestClient) -> Result<Timestamp> {
    let refused = match raw::get(client, "/readyz").await {
        Ok(ready) => return Ok(ready.server_time.unwrap_or_else(Timestamp::now)),
        Err(CallError::Refused(e)) => e.to_string(),
        Err(e) => return Err(e).context("no master answers"),
    };
    let mut failed = Vec::new();
    for check in failed_checks(&refused) {
        // The combined `/readyz` response omits the reasons, so each failed check is requested
        // separately.
        failed.push(match raw::get(client, &format!("/readyz/{check}")).await {
            Err(CallError::Refused(e)) if e.code() == 500 => {
                let text = e.to_string();
                let why = text.rsplit_once("internal server error: ");
                format!("{check}: {}", why.map_or("it fails", |(_, why)| why.trim()))
            }
            _ => check.to_owned(),
        });
    }
    if failed.is_empty() {
        failed.push(refused.clone());
    }
    bail!(ProblemFound(format!(
        "the API server is not ready: {}",
        failed.join("; ")
    )))
}

/// The names of the failed checks in the response of a health endpoint.
fn failed_checks(text: &str) -> Vec<&str> {
    let failed = text.lines().filter_map(|l| l.split_once("[-]"));
    failed
        .filter_map(|(_, rest)| rest.split(' ').next())
        .collect()
}

/// The master that runs a component.
///
/// # Errors
/// The Lease has expired.
fn leader_component_status(lease: Result<Value, CallError>, now: Timestamp) -> Result<String> {
    let lease = match lease {
        Ok(lease) => lease,
        // Masters can run without scheduler and controllers.
        Err(e) if e.is_not_found() => return Ok("on no master yet".to_owned()),
        Err(CallError::Refused(e)) if e.reason() == Reason::Forbidden => {
            return Ok("not known: this user may not read Leases".to_owned());
        }
        Err(e) => return Err(e.into()),
    };
    let spec = Lease::of(&lease).spec();
    let holder = spec.holder_identity().get();
    let renewed = spec.renew_time().timestamp();
    let renewed = renewed.context("its Lease was never renewed")?;
    let duration = SignedDuration::from_secs(spec.lease_duration_seconds().get());
    if now.duration_since(renewed) > duration {
        bail!(ProblemFound(format!(
            "not running; last ran on {holder} until {renewed}"
        )));
    }
    Ok(format!("on {holder}"))
}

/// Reads the state of the cluster until it is ready, and prints that of the last attempt.
///
/// # Errors
/// The timeout has expired; the error is from the last attempt.
pub(crate) async fn wait_until_ready(
    connect: impl Fn() -> Result<RestClient>,
    checks: StatusChecks,
    timeout: Duration,
    mut notice: Option<output::WaitNotice>,
    format: OutputFormat,
    out: &mut dyn Write,
) -> Result<()> {
    let start = tokio::time::Instant::now();
    loop {
        let mut lines = Lines::new();
        let result = match connect() {
            Ok(client) => read(&client, checks, &mut lines).await,
            Err(e) => Err(e),
        };
        if result.is_ok() || start.elapsed() >= timeout {
            let parts = lines
                .iter()
                .map(|(name, state)| json!({"name": name, "state": state}));
            let parts = Vec::from_iter(parts);
            let problem = result.as_ref().err().map(|e| format!("{e:#}"));
            let data = json!({"ready": result.is_ok(), "problem": problem, "parts": parts});
            let line = |(name, state): &(&str, String)| {
                format!("{:<12} {}\n", console::style(name).bold(), printable(state))
            };
            format.print(&data, || lines.iter().map(line).collect(), out)?;
            return result;
        }
        if let (Err(e), Some(notice)) = (result, &mut notice) {
            notice.report(&format!("{e:#}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::ApiError;

    use super::*;

    #[test]
    fn a_crashing_pod_is_not_counted_as_ready() {
        let pod = |name: &str, phase: &str, ready: &str| -> Pod {
            let status =
                json!({"phase": phase, "conditions": [{"type": "Ready", "status": ready}]});
            let pod = json!({"metadata": {"name": name, "namespace": "shop"}, "spec": {}, "status": status});
            kontiki_json::from_value(pod).expect("a pod")
        };
        let pods = [
            pod("web", "Running", "True"),
            pod("job", "Succeeded", "False"),
            pod("db", "Running", "False"),
        ];
        assert_eq!(count_pods(&pods[..2]), "1 ready of 1, 1 completed");
        assert_eq!(
            count_pods(&pods),
            "1 ready of 2, 1 completed; see `kontiki why pod/db -n shop`"
        );
    }

    #[test]
    fn failed_checks_are_parsed() {
        let text = "the server answered 500: [+]ping ok\n[-]etcd-readiness failed: reason withheld\n[+]log ok\n\
                    [-]scheduler-and-controllers failed: reason withheld\nreadyz check failed\n";
        let want = ["etcd-readiness", "scheduler-and-controllers"];
        assert_eq!(failed_checks(text), want);
        assert!(failed_checks("Unauthorized").is_empty());
    }

    #[test]
    fn components_run_on_the_holder_of_a_valid_lease() {
        let lease = |renewed: &str| {
            let spec =
                json!({"holderIdentity": "m1_7", "leaseDurationSeconds": 60, "renewTime": renewed});
            Ok(json!({"spec": spec}))
        };
        let now = "2030-01-01T00:01:00Z".parse().expect("a time");
        let status = leader_component_status(lease("2030-01-01T00:00:01.000000Z"), now);
        assert_eq!(status.expect("it runs"), "on m1_7");
        let expired = lease("2029-12-31T23:59:59.000000Z");
        let e = leader_component_status(expired, now).expect_err("expired");
        assert!(e.to_string().contains("last ran on m1_7 until 2029"), "{e}");
        let refused = |reason| Err(CallError::Refused(ApiError::new(reason, "")));
        for (reason, want) in [
            (Reason::NotFound, "on no master yet"),
            (Reason::Forbidden, "not known"),
        ] {
            let status = leader_component_status(refused(reason), now).expect("no failure");
            assert!(status.starts_with(want), "{status}");
        }
    }
}
