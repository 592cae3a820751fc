//! `kontiki namespace restore`: creates what a snapshot has of a namespace and the cluster lacks.
//! Claims get their data before any other object exists, so that no pod starts on an empty volume.

mod source;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, ensure};
use kontiki_api::catalogue::{self, known};
use kontiki_api::object;
use kontiki_client::RestClient;
use kontiki_config::flags::show;
use kontiki_json::Value;
use kontiki_model::metadata;
use kontiki_reconcile::{Client, PatchKind};

use super::claims::{self, Observed, create_if_missing};
use super::volume::operation;
use crate::cluster_access::KubeconfigArgs;
use crate::commands::host::snapshot::locates_snapshots;
use crate::node::NodeArgs;
use crate::output::{self, Confirmation, print};
use crate::program::{Command, Program, block_on};
use crate::raw;
use source::SavedNamespace;

/// Brings a namespace back
#[derive(Debug, clap::Parser)]
pub(crate) enum NamespaceCommand {
    /// Creates the missing objects of a namespace from a snapshot, with the data of its claims
    #[command(mut_args = show(locates_snapshots))]
    Restore(RestoreArgs),
}

/// Options of `namespace restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// The name of the namespace. Objects and data that exist stay as they are
    namespace: String,
    /// A file, a name in the snapshot destination, or s3://BUCKET/PREFIX/NAME. A directory or
    /// s3://BUCKET/PREFIX stands for its newest snapshot with the namespace [default: the snapshot
    /// destination of this master]
    #[arg(long, value_name = "SNAPSHOT")]
    snapshot: Option<String>,
    /// The cluster's recovery file [default: pki/recovery.key in the configuration directory]
    #[arg(long, value_name = "FILE")]
    recovery_file: Option<PathBuf>,
    /// Claims that may start with an empty volume if their data is found nowhere
    #[arg(long, value_name = "CLAIM", value_delimiter = ',')]
    allow_empty: Vec<String>,
    /// Prints where each claim would get its data, and changes nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
}

impl Command for NamespaceCommand {
    const EXAMPLES: &str = "
        kontiki namespace restore shop  # On a master, from the newest snapshot that has it
        kontiki namespace restore shop --dry-run  # Where the data would come from
        kontiki namespace restore shop --snapshot s3://backups/cluster --recovery-file recovery.key  # On any machine";

    fn run(self, _: &Program) -> Result<()> {
        let NamespaceCommand::Restore(args) = self;
        block_on(restore(&args))
    }
}

async fn restore(args: &RestoreArgs) -> Result<()> {
    let name = &*args.namespace;
    let saved = source::read(args).await?;
    let rest = args.kubeconfig.for_node(&args.node).connect()?;
    let client = raw::api_client(&rest);
    let present: Option<Value> = client.get_opt(known::namespaces(), "", name).await?;
    ensure!(
        present.is_none_or(|present| !metadata(&present).is_deleting()),
        "the namespace {name} is still being deleted; try again once it is gone"
    );
    for claim in &args.allow_empty {
        let is_known = saved.claims.iter().any(|c| object::name(c) == claim);
        ensure!(is_known, "{} has no claim {name}/{claim}", saved.location);
    }
    print(&format!(
        "the namespace {name} as of {}, from {}",
        saved.time, saved.location
    ))?;
    let observed = match saved.claims.is_empty() {
        true => Observed::default(),
        false => claims::observe(&rest, &client, name).await?,
    };
    let (mut plans, mut missing) = (Vec::new(), Vec::new());
    for claim in &saved.claims {
        let claim_name = object::name(claim);
        let may_be_empty = args.allow_empty.iter().any(|c| c == claim_name);
        match claims::plan(claim, &saved.volumes, &observed, may_be_empty) {
            Ok(plan) => {
                print(&format!("claim {claim_name}: {}", plan.description))?;
                plans.push(plan);
            }
            Err(e) => missing.push(format!("\n  claim {claim_name}: {e}")),
        }
    }
    ensure!(
        missing.is_empty(),
        "nothing was changed, because claims would lack their data:{}\nTo start them empty, name them with --allow-empty",
        missing.concat()
    );
    if args.dry_run {
        let count = saved.others.len();
        return print(&format!(
            "{count} further objects would be created, unless they exist"
        ));
    }
    if plans.iter().any(|plan| plan.may_miss_newer_data) {
        args.confirmation
            .ask("a node that does not answer may have newer data than these claims get")?;
    }
    let create = async {
        create_if_missing(&client, known::namespaces(), &saved.namespace).await?;
        let restored = claims::restore(&client, name, &plans).await;
        restored.context("only claims were created, so that no pod starts without its data")?;
        create_others(&rest, &client, &saved).await
    };
    let result = tokio::select! {
        biased;
        result = create => result,
        _ = tokio::signal::ctrl_c() => Err(anyhow!("interrupted")),
    };
    // A later snapshot has only the part of the namespace that exists now.
    result.with_context(|| {
        let location = &saved.location;
        format!("the restore is incomplete; to go on, repeat it with --snapshot {location}")
    })
}

async fn create_others(rest: &RestClient, client: &Client, saved: &SavedNamespace) -> Result<()> {
    let mut resources = BTreeMap::new();
    let (mut created, mut kept, mut problems) = (0, 0, Vec::new());
    let progress = output::progress("creating the objects");
    for object in &saved.others {
        let (api_version, kind) = (
            object::text(object, &["apiVersion"]),
            object::text(object, &["kind"]),
        );
        let key = (object::namespace(object), object::name(object));
        let create = async {
            if let Entry::Vacant(entry) = resources.entry((api_version, kind)) {
                let resource = match catalogue::by_api_version(api_version, kind) {
                    Some(resource) => Some(resource),
                    None => operation::discover(rest, api_version, kind).await?,
                };
                entry.insert(resource);
            }
            let resource = resources[&(api_version, kind)].with_context(|| {
                format!("cannot create the {kind} {}: the cluster does not serve this kind in {api_version}", key.1)
            })?;
            let is_created = create_if_missing(client, resource, object).await?;
            if !is_created && (kind, key.1) == ("ServiceAccount", "default") {
                return fill_default_account(client, object).await;
            }
            Ok(is_created)
        };
        match create.await {
            Ok(true) => created += 1,
            Ok(false) => kept += 1,
            Err(e) => problems.push(format!("\n  {e:#}")),
        }
    }
    drop(progress);
    print(&format!(
        "created {created} further objects, and kept {kept} that exist"
    ))?;
    problems.extend(
        saved
            .unreadable
            .iter()
            .map(|name| format!("\n  {name} cannot be read")),
    );
    ensure!(
        problems.is_empty(),
        "objects are missing:{}",
        problems.concat()
    );
    Ok(())
}

/// A controller creates the ServiceAccount `default` with the namespace, without the pull secrets
/// and annotations that it had. Returns whether it was still blank.
async fn fill_default_account(client: &Client, saved: &Value) -> Result<bool> {
    let (accounts, key) = (
        known::serviceaccounts(),
        (object::namespace(saved), "default"),
    );
    let present: Value = client.get(accounts, key.0, key.1).await?;
    let is_blank = |account: &Value| {
        let fields = kontiki_model::core_v1::ServiceAccount::of(account);
        !fields.image_pull_secrets().is_set()
            && !fields.automount_service_account_token().is_set()
            && !metadata(account).annotations().is_set()
            && !metadata(account).labels().is_set()
    };
    if !is_blank(&present) || is_blank(saved) {
        return Ok(false);
    }
    client
        .patch(accounts, key, "", PatchKind::Merge, saved)
        .await?;
    Ok(true)
}
