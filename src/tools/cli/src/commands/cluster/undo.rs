//! `kontiki undo`: returns objects to an earlier state, from the history and through the API.
//!
//! It selects changes ([`select`]), takes them back from the present objects ([`plan`]), and writes
//! the difference ([`apply`]). It keeps no state: a second run finds what the first has left.

mod apply;
mod plan;
mod select;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::{StreamExt, TryStreamExt};
use jiff::Timestamp;
use kontiki_api::{Reason, object};
use kontiki_client::RestClient;
use kontiki_json::Value;
use kontiki_model::{core_v1, metadata};
use kontiki_reconcile::history::{ChangeVerb, HistoryQuery, UNDO_CLIENT};
use kontiki_reconcile::{CallError, Client, ListParams};
use kontiki_why::{object_arguments, undo_command};
use tokio::time::Instant;

use super::claims::{self, ClaimPlan, DataSource, NoData, Observed};
use super::history::{self, parse_object, parse_time, text};
use crate::cluster_access::ClusterAccess;
use crate::output::{self, Confirmation, print};
use crate::program::{Command, Program, block_on};
use plan::{Action, Step};
use select::{Request, Selection};

/// How long a deletion that is under way may take to end.
const DELETION_TIME_MAX: Duration = Duration::from_mins(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CONCURRENT_READS: usize = 16;

/// Takes back the last change or the deletion of an object, a namespace or a Helm release
#[derive(Debug, clap::Parser)]
pub(crate) struct UndoCommand {
    /// An object, as in deploy/web or namespace/shop, or helm/RELEASE
    #[arg(value_name = "KIND/NAME", num_args = 1..=2, required = true)]
    object: Vec<String>,
    /// Its namespace [default: that of the kubeconfig, else default]
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    /// Takes back all changes since a time such as 2027-01-10T15:00:00Z, or an age such as 2h. For
    /// a namespace, also those of its objects
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    to: Option<Timestamp>,
    /// Claims that may start with an empty volume if their data is found nowhere
    #[arg(long, value_name = "CLAIM", value_delimiter = ',')]
    allow_empty: Vec<String>,
    /// Prints the plan, and changes nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    access: ClusterAccess,
}

impl Command for UndoCommand {
    const EXAMPLES: &str = "
        kontiki undo configmap/settings -n shop  # Takes back its last change
        kontiki undo namespace/shop  # Brings a deleted namespace back, with its volumes
        kontiki undo namespace/shop --to 2h --dry-run  # What a return to two hours ago would change
        kontiki undo helm/shop -n shop  # Takes back the last upgrade or uninstallation";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(&self))
    }
}

/// What an undo will do.
struct Plan {
    selection: Selection,
    /// In the order of their writes.
    steps: Vec<Step>,
    /// By namespace.
    claims: BTreeMap<String, Vec<ClaimPlan>>,
}

impl Plan {
    fn claim_of(&self, step: &Step) -> Option<&ClaimPlan> {
        let claims = self.claims.get(&step.change.namespace)?;
        claims.iter().find(|plan| plan.claim == step.change.name)
    }

    /// The step's line in the plan, and whether it writes.
    fn describe(&self, step: &Step) -> Option<(String, bool)> {
        let object = object_arguments(&step.change);
        Some(match &step.action {
            Action::Nothing if step.is_unfinished => (format!("finish  {object}"), true),
            Action::Nothing => return None,
            Action::Create(_) => (format!("create  {object}"), true),
            Action::Update { .. } => (format!("change  {object}"), true),
            Action::Delete { .. } => (format!("delete  {object}"), true),
            Action::Keep(why) => (format!("skip    {object}: {why}"), false),
            Action::RestoreClaim => {
                let claim = self.claim_of(step)?;
                let writes = claim.new_claim.is_some() || claim.source != DataSource::Nothing;
                let verb = match (writes, step.is_unfinished) {
                    (true, _) => "create",
                    (false, true) => "finish",
                    (false, false) => "skip",
                };
                let line = format!("{verb:8}{object}: {}", claim.description);
                (line, writes || step.is_unfinished)
            }
        })
    }

    /// Returns whether there is anything to write.
    fn print(&self) -> Result<bool> {
        print(&self.selection.title)?;
        let mut has_writes = false;
        for step in &self.steps {
            if let Some((line, writes)) = self.describe(step) {
                print(&format!("  {line}"))?;
                has_writes |= writes;
            }
            if let Action::Update { fields, .. } = &step.action {
                let lines = text::fields(fields, &step.change.kind);
                write!(output::stdout(), "{lines}")?;
            }
        }
        let notes = self.steps.iter().flat_map(|step| &step.notes);
        for note in BTreeSet::from_iter(notes.chain(&self.selection.warning)) {
            print(&format!("Note: {note}."))?;
        }
        Ok(has_writes)
    }
}

/// Why there is no plan yet.
struct StillDeleting(String);

/// The deleted PersistentVolume of a claim, if the history has it.
async fn former_volume(rest: &RestClient, claim: &Value) -> Result<Option<Value>> {
    let name = core_v1::PersistentVolumeClaim::of(claim)
        .spec()
        .volume_name();
    if name.get().is_empty() {
        return Ok(None);
    }
    let query = HistoryQuery {
        kind: "persistentvolumes".into(),
        name: name.get().into(),
        has_objects: true,
        ..HistoryQuery::default()
    };
    let mut changes = history::read(rest, &query).await?.changes.into_iter();
    Ok(changes
        .find(|c| c.verb == ChangeVerb::Delete)
        .and_then(|c| c.before))
}

fn is_forbidden(error: &anyhow::Error) -> bool {
    let refusal = error.downcast_ref().and_then(CallError::api_error);
    refusal.is_some_and(|refusal| refusal.reason() == Reason::Forbidden)
}

/// An address cannot be changed, so a Service gets its former one back by a replacement.
async fn plan_former_address(client: &Client, step: &mut Step) {
    let (Some(address), Some(present), Some(wanted)) =
        (step.lost_address(), &step.present, &step.wanted)
    else {
        return;
    };
    let holders = ListParams {
        field_selector: format!("spec.clusterIP={address}"),
        ..ListParams::default()
    };
    let holders = client.list::<Value>(step.resource, holders).await;
    let object = object_arguments(&step.change);
    if holders.is_ok_and(|all| all.is_empty()) && metadata(present).finalizers().is_empty() {
        step.action = plan::creation(wanted);
        step.notes.push(format!(
            "{object} is deleted first, to get its address {address} back"
        ));
    } else {
        step.notes.push(format!(
            "{object} does not get its former address {address}"
        ));
    }
}

async fn make_plan(
    args: &UndoCommand,
    request: &Request,
    (rest, client): (&RestClient, &Client),
) -> Result<Result<Plan, StillDeleting>> {
    let selection = select::select(rest, request).await?;
    let reads = futures::stream::iter(&selection.objects).map(async |changed| {
        let (resource, newest) = (changed.resource(), &changed.changes[0]);
        let present = client.get_opt::<Value>(resource, &newest.namespace, &newest.name);
        let present = present.await;
        present.with_context(|| format!("cannot read {}", object_arguments(newest)))
    });
    let present: Vec<Option<Value>> = reads.buffered(CONCURRENT_READS).try_collect().await?;
    let mut steps = plan::plan(&selection, &present);
    for step in &mut steps {
        plan_former_address(client, step).await;
    }
    let is_deleting = |step: &&Step| {
        let is_deleting = step
            .present
            .as_ref()
            .is_some_and(|p| metadata(p).is_deleting());
        is_deleting && step.wanted.is_some() && !matches!(step.action, Action::Keep(_))
    };
    if let Some(step) = steps.iter().find(is_deleting) {
        return Ok(Err(StillDeleting(object_arguments(&step.change))));
    }
    let (mut observed, mut missing) = (BTreeMap::new(), String::new());
    let mut plans: BTreeMap<String, Vec<ClaimPlan>> = BTreeMap::new();
    for step in steps.iter().filter(|s| s.action == Action::RestoreClaim) {
        let (namespace, object) = (&step.change.namespace, object_arguments(&step.change));
        let claim = step.wanted.as_ref().expect("a restored claim is wanted");
        let may_be_empty = args.allow_empty.iter().any(|c| c == object::name(claim));
        if !observed.contains_key(namespace) {
            observed.insert(namespace, claims::observe(rest, client, namespace).await);
        }
        let nothing = Observed::default();
        let (observed, volume) = match &observed[namespace] {
            Ok(observed) => (observed, former_volume(rest, claim).await?),
            Err(e) if is_forbidden(e) && may_be_empty => (&nothing, None),
            Err(e) if is_forbidden(e) => {
                bail!("bringing back the data of {object} needs an administrator: {e:#}")
            }
            Err(e) => bail!("cannot look for the data of {object}: {e:#}"),
        };
        match claims::plan(claim, volume.as_slice(), observed, may_be_empty) {
            Ok(plan) => plans.entry(namespace.clone()).or_default().push(plan),
            Err(NoData::Deleting) => return Ok(Err(StillDeleting(object))),
            Err(e) => missing += &format!("\n  {object}: {e}"),
        }
    }
    ensure!(
        missing.is_empty(),
        "nothing was changed, because claims would lack their data:{missing}\nTo start them empty, name them with --allow-empty"
    );
    Ok(Ok(Plan {
        selection,
        steps,
        claims: plans,
    }))
}

/// The plan once all deletions have ended, which may add to the history.
async fn settled_plan(
    args: &UndoCommand,
    request: &Request,
    clients: (&RestClient, &Client),
) -> Result<Plan> {
    let deadline = Instant::now() + DELETION_TIME_MAX;
    let mut notice = output::WaitNotice::new("the end of a deletion");
    let _progress = output::progress("planning");
    loop {
        match make_plan(args, request, clients).await? {
            // Objects may have gone between the reads of the history and of the cluster.
            Ok(plan) => {
                if Instant::now() >= deadline || !plan.selection.lacks_deletions(clients.0).await? {
                    return Ok(plan);
                }
            }
            Err(StillDeleting(object)) if Instant::now() >= deadline => {
                bail!(
                    "{object} is still being deleted, which has to end first; see `kontiki why {object}`"
                )
            }
            Err(StillDeleting(object)) => {
                notice.report(&object);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}

async fn run(args: &UndoCommand) -> Result<()> {
    let (kind, name) = parse_object(&args.object)?;
    ensure!(
        !name.is_empty(),
        "{kind:?} is not KIND/NAME, as in deployment/web"
    );
    let request = Request {
        kind,
        name,
        namespace: args.access.namespace_or_default(args.namespace.as_deref()),
        to: args.to,
    };
    let rest = args.access.connect()?;
    let client = Client::new(Arc::new(rest.clone()), UNDO_CLIENT);
    let plan = settled_plan(args, &request, (&rest, &client)).await?;
    if !plan.print()? {
        return print("There is nothing to do. To go back further, name a time with --to.");
    }
    if args.dry_run {
        return Ok(());
    }
    let is_risky = plan
        .claims
        .values()
        .flatten()
        .any(|c| c.may_miss_newer_data);
    args.confirmation.ask(match is_risky {
        true => "a node that does not answer may have newer data than these claims get",
        false => "this changes the objects above",
    })?;
    let result = tokio::select! {
        biased;
        result = apply::apply(&rest, &client, &plan) => result,
        _ = tokio::signal::ctrl_c() => Err(anyhow!("interrupted")),
    };
    // An age would mean a later time in a second run.
    let object = &plan.selection.arguments;
    result.with_context(|| {
        let command = undo_command(object, args.to);
        format!("the undo is incomplete; once the cause is removed, run `{command}`")
    })?;
    match plan.selection.time_before_undo(&rest).await {
        Ok(time @ Some(_)) => print(&format!(
            "Done. To take this back: {}",
            undo_command(object, time)
        )),
        _ => print("Done."),
    }
}
