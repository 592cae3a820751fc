//! `kontiki takeover convert`: takes the steps that the journal of this machine lacks.
//!
//! The first master serves the API before its pods stop. So the API is away only for the import,
//! and a failure until then is undone without a pod noticing.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kontiki_client::{Kubeconfig, RestClient};
use kontiki_installation::certificates::ADMIN_KUBECONFIG;
use kontiki_installation::{KontikiConfig, own_files, service};
use kontiki_membership::server_token::TokenLimit;
use kontiki_takeover::{Entry, Journal, Step, finish, host, turn};
use kontiki_updater::UpdaterDirs;
use tokio::time::Instant;

use super::plan::{MachinePlan, PlanArgs, is_listening};
use super::{connect_to_kontiki, ensure_is_unused, lock, revert, run_own};
use crate::commands::cluster::token::{JoinRole, TokenSpec, create_token};
use crate::output::{self, Confirmation, WaitNotice};
use crate::{cluster_access, raw};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time for other machines, and for the pods of this one.
const TURN_TIMEOUT: Duration = Duration::from_hours(2);
const READY_TIMEOUT: Duration = Duration::from_mins(10);
const HOW_TO_GO_ON: &str = "the conversion is not complete. `kontiki takeover convert` goes on with it, and `kontiki takeover revert` undoes it";

struct Conversion<'a> {
    args: &'a PlanArgs,
    journal: Journal,
    dirs: UpdaterDirs,
    config_file: PathBuf,
}

/// Repeats an attempt until it has no reason to wait.
async fn wait_for(
    subject: &str,
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> Result<Option<String>>,
) -> Result<()> {
    let deadline = Instant::now() + timeout;
    let mut notice = WaitNotice::new(subject);
    loop {
        let why = match attempt().await {
            Ok(None) => return Ok(()),
            Ok(Some(why)) => why,
            Err(error) => format!("{error:#}"),
        };
        ensure!(
            Instant::now() < deadline,
            "gave up waiting for {subject}: {why}"
        );
        notice.report(&why);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn run(args: &PlanArgs, joins: bool, confirmation: Confirmation) -> Result<()> {
    let (_, dirs) = args.node.begin()?;
    ensure!(
        service::is_available(&dirs.run),
        "a conversion needs systemd, and the default --run-dir"
    );
    let _only_one = lock(&dirs.run)?;
    let journal = match Journal::read(&dirs.data)? {
        Some(journal) => journal,
        None => begin(args, &dirs, joins, confirmation).await?,
    };
    ensure!(
        !journal.has(Step::BeginRevert),
        "this machine is being put back; complete that with `kontiki takeover revert`"
    );
    let mut conversion = Conversion {
        args,
        journal,
        dirs,
        config_file: args.config_file(),
    };
    if conversion.journal.entry == Entry::FirstMaster
        && let Err(error) = Box::pin(conversion.replace_control_plane()).await
    {
        let old = conversion.journal.old.distribution;
        let undone = revert::put_back(conversion.journal, &args.node).await;
        undone.with_context(|| format!("{error:#}. {old} cannot be started again"))?;
        bail!("{error:#}\n{old} runs again, with its store and its pods as they were");
    }
    Box::pin(conversion.convert_node())
        .await
        .context(HOW_TO_GO_ON)
}

/// Checks all that can be known beforehand, asks, and creates the journal.
async fn begin(
    args: &PlanArgs,
    dirs: &UpdaterDirs,
    joins: bool,
    confirmation: Confirmation,
) -> Result<Journal> {
    ensure_is_unused(&dirs.data)?;
    own_files::check_first_start(dirs)?;
    let planned = MachinePlan::of_this_machine(args).await?;
    writeln!(output::stdout(), "{}", planned.text())?;
    planned.check()?;
    let machine = &planned.plan.machine;
    let others = planned
        .cluster
        .iter()
        .flat_map(|cluster| &cluster.other_masters);
    let masters = Vec::from_iter(others.map(|(_, address)| format!("https://{address}")));
    let (entry, warning) = match (&machine.control_plane, joins) {
        (None, _) => {
            let connected = connect_to_kontiki(machine.node_access()?).await;
            connected.context("convert the control plane first")?;
            (Entry::Worker, "the pods of this machine restart")
        }
        (Some(_), true) => {
            ensure!(
                !masters.is_empty(),
                "the control plane has no other machine; leave out --join"
            );
            (
                Entry::Master,
                "this API server stops, and the pods of this machine restart",
            )
        }
        (Some(plane), false) => {
            planned.check_other_masters_are_stopped().await?;
            let own = SocketAddr::from((Ipv4Addr::LOCALHOST, plane.port));
            ensure!(
                args.store.is_none() || is_listening(own).await != Some(true),
                "the old API server still runs, so --store lacks its latest changes; leave the option out"
            );
            (
                Entry::FirstMaster,
                "the API is away for some seconds, and the pods of this machine restart",
            )
        }
    };
    confirmation.ask(warning)?;
    dirs.begin_membership()?;
    let mut journal = Journal::begin(&dirs.data, entry, machine.clone(), masters)?;
    host::configure(&mut journal, &planned.plan, &args.config_file())?;
    Ok(journal)
}

impl Conversion<'_> {
    fn lacks(&self, step: Step) -> bool {
        !self.journal.has(step)
    }

    async fn config(&self) -> Result<KontikiConfig> {
        self.args.node.config().await
    }

    async fn configure(&mut self) -> Result<()> {
        if self.lacks(Step::Configure) {
            let planned = MachinePlan::of_this_machine(self.args).await?;
            planned.plan.findings.check()?;
            host::configure(&mut self.journal, &planned.plan, &self.config_file)?;
        }
        Ok(())
    }

    /// Ends with a master that serves the old cluster's objects. All pods still run.
    async fn replace_control_plane(&mut self) -> Result<()> {
        if !self.lacks(Step::StartMaster) {
            return Ok(());
        }
        self.configure().await?;
        let started = Instant::now();
        if !self.config().await?.dirs().store().exists() {
            output::print(&format!(
                "Stopping the control plane of {}.",
                self.journal.old.distribution
            ))?;
            host::stop_control_plane(&self.journal).await?;
            host::stop_etcd(&self.journal).await?;
            // The objects may have changed since the plan.
            let planned = MachinePlan::of_this_machine(self.args).await?;
            planned.plan.findings.check()?;
            planned.check_other_masters_are_stopped().await?;
            output::print(&format!("Imported {} objects.", planned.import()?))?;
        }
        run_own(&[&"server"], &self.config_file, None).await?;
        output::print(&format!(
            "Kontiki serves the API, after {:.1?}.",
            started.elapsed()
        ))?;
        self.journal.complete(Step::StartMaster)
    }

    /// The administrator's credentials for a master, or the old kubelet's for a worker.
    fn access(&self) -> Result<Kubeconfig> {
        let file = match (self.journal.entry, &self.journal.old.control_plane) {
            (Entry::FirstMaster, _) => self.dirs.config.join(ADMIN_KUBECONFIG),
            (_, Some(plane)) => plane.admin_kubeconfig.clone(),
            (_, None) => self.config_file.with_file_name(host::NODE_KUBECONFIG),
        };
        Ok(Kubeconfig::read(&file)?)
    }

    /// Waits until Kontiki answers on another machine of the old control plane.
    async fn find_master(&self) -> Result<Kubeconfig> {
        let access = self.access()?;
        if self.journal.entry != Entry::Master {
            return Ok(access);
        }
        let mut found = access.clone();
        let attempt = async || {
            for server in &self.journal.masters {
                found.server.clone_from(server);
                if connect_to_kontiki(found.clone()).await.is_ok() {
                    return Ok(None);
                }
            }
            Ok(Some(
                "run `kontiki takeover convert` on the one without --join".to_owned(),
            ))
        };
        wait_for("the first master", TURN_TIMEOUT, attempt).await?;
        Ok(found)
    }

    async fn convert_node(&mut self) -> Result<()> {
        self.configure().await?;
        let is_joining_master = self.journal.entry == Entry::Master;
        if is_joining_master && self.lacks(Step::StopControlPlane) {
            host::stop_control_plane(&self.journal).await?;
            self.journal.complete(Step::StopControlPlane)?;
            output::print("Stopped the control plane of this machine.")?;
        }
        let access = self.find_master().await?;
        let client = RestClient::new(&access.clone().into())?;
        let api = raw::api_client(&client);
        let (accepted, runs_pods) = (&self.args.accept, self.journal.old.node_name.is_some());
        if runs_pods && self.lacks(Step::TakeTurn) {
            let attempt = async || turn::try_take(&api, &mut self.journal, accepted).await;
            wait_for("the other nodes", TURN_TIMEOUT, attempt).await?;
        }
        if runs_pods && self.lacks(Step::StopPods) {
            output::print("Stopping the pods of this machine.")?;
            host::stop_pods(&mut self.journal).await?;
        }
        if runs_pods && self.lacks(Step::AdoptFiles) {
            host::adopt_files(&mut self.journal, &self.dirs.data).await?;
        }
        if self.lacks(Step::StartNode) {
            self.start_node(&client, &access, runs_pods).await?;
            self.journal.complete(Step::StartNode)?;
        }
        if runs_pods && self.lacks(Step::Verify) {
            output::print("Kontiki runs the node; waiting for its pods.")?;
            let attempt = async || turn::try_end(&api, &mut self.journal, accepted).await;
            let ready = wait_for("the node and its pods", READY_TIMEOUT, attempt).await;
            ready.context("`kontiki why` finds the cause; to go on without a pod: --accept pod/NAMESPACE/NAME")?;
        }
        output::print(&format!("{} is converted.", self.config().await?.node.name))?;
        self.print_next_steps(&api).await
    }

    async fn start_node(
        &self,
        client: &RestClient,
        access: &Kubeconfig,
        runs_pods: bool,
    ) -> Result<()> {
        let file = &self.config_file;
        match self.journal.entry {
            Entry::FirstMaster if runs_pods => {
                service::remove(&self.config().await?).await?;
                run_own(&[&"up"], file, None).await?;
            }
            Entry::FirstMaster => {}
            Entry::Master => {
                let spec = TokenSpec {
                    limit: TokenLimit::Masters(1),
                    ..TokenSpec::for_machine_configs(JoinRole::Server, "of a takeover")
                };
                let token = create_token(client, &spec).await?.text();
                let pin = kontiki_pki::ca::public_key_pin(&access.ca_pem)?;
                let pin = format!("--discovery-token-ca-cert-hash={pin}");
                let arguments: [&dyn AsRef<_>; 5] =
                    [&"join", &access.server, &pin, &"--server", &"--worker"];
                run_own(&arguments[..4 + usize::from(runs_pods)], file, Some(&token)).await?;
            }
            Entry::Worker => {
                let credentials = file.with_file_name(host::NODE_KUBECONFIG);
                run_own(&[&"join", &"--discovery-file", &credentials], file, None).await?;
            }
        }
        Ok(())
    }

    async fn print_next_steps(&self, api: &kontiki_reconcile::Client) -> Result<()> {
        let waiting = finish::waiting_nodes(api).await?;
        match (&waiting[..], self.journal.entry) {
            ([], Entry::Worker) => {
                output::print("It was the last one. On a master, run `kontiki takeover finish`.")?;
            }
            ([], _) => {
                super::finish(&cluster_access::client(
                    &self.dirs.config.join(ADMIN_KUBECONFIG),
                )?)
                .await?;
            }
            ([next, ..], _) => output::print(&format!(
                "Nodes to go: {}. Next, run `kontiki takeover convert` on {next}.",
                waiting.len()
            ))?,
        }
        if self.journal.entry == Entry::FirstMaster {
            output::print(
                "Keep the output of `kontiki snapshot recovery-file` elsewhere: no snapshot can be restored without it.",
            )?;
        }
        Ok(())
    }
}
