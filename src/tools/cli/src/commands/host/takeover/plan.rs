//! `kontiki takeover plan`: makes the plan of this machine, and prints it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kontiki_api::catalogue::known;
use kontiki_client::RestClient;
use kontiki_config::{Layers, Origin};
use kontiki_installation::{KontikiConfig, config, host_check, host_facts};
use kontiki_reconcile::views::NodeView;
use kontiki_takeover::{ClusterPlan, OldInstallation, Outcome, Plan, Root, turn};
use tokio::net::TcpStream;

use crate::node::NodeArgs;
use crate::report::{OutputFormat, ProblemFound, printable};
use crate::{output, raw};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const HEADINGS: [(Outcome, &str); 5] = [
    (Outcome::CarriedOver, "Carried over"),
    (Outcome::Replaced, "Replaced"),
    (Outcome::KeepsRunning, "Keeps running"),
    (Outcome::Changes, "Changes"),
    (Outcome::Blocks, "Blocks the takeover"),
];

/// The options that a plan depends on. The flags of settings override the old installation's.
#[derive(Debug, clap::Args)]
pub(crate) struct PlanArgs {
    /// Goes on in spite of a blocker that the plan names; can be repeated
    #[arg(long, value_name = "SUBJECT")]
    pub(super) accept: Vec<String>,
    /// A snapshot or a data directory of etcd, or a SQLite file of k3s [default: the store of the
    /// old API server]
    #[arg(long, value_name = "PATH")]
    pub(super) store: Option<PathBuf>,
    #[command(flatten)]
    pub(super) node: NodeArgs,
}

impl PlanArgs {
    pub(super) fn config_file(&self) -> PathBuf {
        config::config_file_path(&self.node.settings, self.node.config.as_deref())
    }
}

/// A plan, with the settings that follow from it.
pub(super) struct MachinePlan {
    pub(super) plan: Plan,
    /// `None` on a worker.
    pub(super) cluster: Option<ClusterPlan>,
    pub(super) config: KontikiConfig,
    accepted: Vec<String>,
}

/// Whether a connection to an address succeeds; `None` if the machine does not answer.
pub(super) async fn is_listening(address: SocketAddr) -> Option<bool> {
    match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Some(true),
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => Some(false),
        _ => None,
    }
}

impl MachinePlan {
    pub(super) async fn of_this_machine(args: &PlanArgs) -> Result<MachinePlan> {
        let local = config::local_layers(&args.node.settings, args.node.config.as_deref())?;
        let old = OldInstallation::read(&Root("/".into()), &config::updater_dirs(&local).config)?;
        MachinePlan::of(old, args).await
    }

    pub(super) async fn of(old: OldInstallation, args: &PlanArgs) -> Result<MachinePlan> {
        let local = config::local_layers(&args.node.settings, args.node.config.as_deref())?;
        let dirs = config::updater_dirs(&local);
        let mut plan = Plan::new(old, &dirs.config);
        plan.override_with(&local.merged());
        plan.check_node(&dirs.data)?;
        let read = || ClusterPlan::read(&mut plan, args.store.as_deref(), &dirs.data);
        let cluster = tokio::task::block_in_place(read)?;
        let host = host_facts::read_for(&local).await;
        if let Some(name) = plan.machine.node_name.clone() {
            let node = match &cluster {
                Some(cluster) => cluster
                    .nodes
                    .iter()
                    .find(|n| n.metadata.name == name)
                    .cloned(),
                None => {
                    let client = RestClient::new(&plan.machine.node_access()?.into())?;
                    let api = raw::api_client(&client);
                    let node = api.get_opt::<NodeView>(known::nodes(), "", &name).await;
                    let node = node.context("cannot read this machine's Node")?;
                    if let Some(node) = &node {
                        turn::add_effects(&api, node, &mut plan.findings).await?;
                    }
                    node
                }
            };
            let node = node.with_context(|| format!("the cluster has no Node {name}"))?;
            plan.keep_addresses(&node, &host);
        }
        let config =
            KontikiConfig::resolve(&Layers::of(Origin::Flag, plan.settings.clone()), &host);
        let config = config.context(
            "Kontiki does not take the old installation's settings; override them with flags",
        )?;
        if plan.machine.node_name.is_some() {
            let mode = config.network.built_in_mode().filter(|_| cluster.is_some());
            let checked = host_check::check_programs(&config).await;
            if let Err(error) = checked.and_then(|()| host_check::check_kernel(mode)) {
                plan.findings
                    .add(Outcome::Blocks, "this host", format!("{error:#}"));
            }
        }
        plan.findings.accept(&args.accept);
        Ok(MachinePlan {
            plan,
            cluster,
            config,
            accepted: args.accept.clone(),
        })
    }

    pub(super) fn text(&self) -> String {
        let machine = &self.plan.machine;
        let role = match (&self.cluster, &machine.node_name) {
            (Some(_), Some(_)) => "a master that runs pods",
            (Some(_), None) => "a master",
            (None, _) => "a worker",
        };
        let name = &self.config.node.name;
        let mut text = format!(
            "{name} becomes {role}, in place of {}.\n",
            machine.distribution
        );
        for (outcome, heading) in HEADINGS {
            let lines = self.plan.findings.with(outcome);
            let lines = lines.map(|line| format!("  {}: {}", line.subject, line.details()));
            let lines = Vec::from_iter(lines.map(|line| printable(&line)));
            if !lines.is_empty() {
                text += &format!(
                    "\n{}\n{}\n",
                    console::style(heading).bold(),
                    lines.join("\n")
                );
            }
        }
        let shown = self.plan.settings.iter().map(|(setting, value)| {
            let value = setting.shown(value);
            printable(&format!(
                "  {setting}: {}",
                value.as_str().map_or(value.to_string(), Into::into)
            ))
        });
        let settings = Vec::from_iter(shown).join("\n");
        text + &format!("\n{}\n{settings}\n", console::style("Settings").bold())
    }

    /// Fails if something blocks. The text has the reasons.
    pub(super) fn check(&self) -> Result<()> {
        let count = self.plan.findings.with(Outcome::Blocks).count();
        let problem = format!("the takeover is blocked ({count}); nothing was changed");
        ensure!(count == 0, ProblemFound(problem));
        Ok(())
    }

    /// Another old API server would go on with a cluster of its own.
    pub(super) async fn check_other_masters_are_stopped(&self) -> Result<()> {
        let others = self
            .cluster
            .iter()
            .flat_map(|cluster| &cluster.other_masters);
        for (name, address) in others {
            match is_listening(*address).await {
                Some(true) => bail!(
                    "the API server of {name} still runs at {address}; run `kontiki takeover convert --join` there first"
                ),
                None if !self.accepted.contains(&format!("node/{name}")) => bail!(
                    "{name} does not answer at {address}, and its API server could return. If it stays off: --accept node/{name}"
                ),
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the number of objects.
    pub(super) fn import(&self) -> Result<u64> {
        let cluster = self
            .cluster
            .as_ref()
            .context("these are the files of a worker")?;
        Ok(tokio::task::block_in_place(|| cluster.import(&self.config))?.objects)
    }
}

pub(super) async fn run(args: &PlanArgs, format: OutputFormat) -> Result<()> {
    let (_, dirs) = args.node.begin()?;
    super::ensure_is_unused(&dirs.data)?;
    let planned = MachinePlan::of_this_machine(args).await?;
    format.print(
        &planned.plan.findings,
        || planned.text(),
        &mut output::stdout(),
    )?;
    planned.check()
}
