//! `kontiki volume restore`: creates a VolumeRestore for a claim or for each lost one, and waits.

use std::collections::BTreeSet;

use anyhow::Result;
use kontiki_api::catalogue::known;
use kontiki_api::conditions;
use kontiki_api::local_volumes::DATA_LOST;
use kontiki_cluster::volume_copies::VolumeCopies;
use kontiki_cluster::volume_operations::RestoreSpec;
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::volumes::{PersistentVolume, PersistentVolumeClaim};
use kontiki_reconcile::{Client, ListParams};

use super::list::bound_local_volumes;
use super::operation::{self, OperationSpec};
use crate::cluster_access::ReportArgs;
use crate::output::{self, Confirmation};
use crate::raw;
use crate::report::printable;

/// Options of `volume restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// The name of the PersistentVolumeClaim that gets the data. It is created if it is missing
    #[arg(required_unless_present = "lost")]
    claim: Option<String>,
    /// Its namespace [default: that of the kubeconfig; with --lost, all]
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    /// The claim of the same namespace of which the backup was made [default: the same]
    #[arg(long, value_name = "CLAIM")]
    from_claim: Option<String>,
    /// The backup, as `kontiki volume backups` lists it [default: the newest]
    #[arg(long, value_name = "ID", value_parser = backup_id)]
    backup: Option<String>,
    /// Lets the standby take over, in place of a backup
    #[arg(long, conflicts_with_all = ["from_claim", "backup", "node"])]
    standby: bool,
    /// The node that gets the volume [default: its present one, if that is ready]
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Replaces the data that the claim has, and deletes its pods. The old data stays on its node
    /// for a day
    #[arg(long)]
    overwrite: bool,
    /// Restores each claim that has lost its data or whose node is not ready, from its standby or
    /// its last backup, whichever is newer
    #[arg(long, conflicts_with_all = ["claim", "from_claim", "backup", "standby", "node", "overwrite"])]
    lost: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    report: ReportArgs,
}

fn backup_id(text: &str) -> Result<String, &'static str> {
    let is_id = (8..=64).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_hexdigit());
    is_id
        .then(|| text.to_lowercase())
        .ok_or("an ID has 8 to 64 hexadecimal digits")
}

/// A claim that `--lost` restores.
#[derive(Debug)]
struct LostClaim {
    namespace: String,
    spec: RestoreSpec,
    /// What is wrong, and what it gets.
    description: String,
}

fn find_lost(
    volumes: &[PersistentVolume],
    claims: &[PersistentVolumeClaim],
    ready_nodes: &BTreeSet<&str>,
) -> Vec<LostClaim> {
    let plan = |(volume, claim): (&PersistentVolume, &PersistentVolumeClaim)| {
        let node = volume.provisioned_node()?;
        let problem = if volume.hold().is_some() {
            // Another operation is giving it a directory.
            return None;
        } else if conditions::is_true(&claim.status.conditions, DATA_LOST) {
            format!("lost on {node}")
        } else if ready_nodes.contains(node) {
            return None;
        } else {
            format!("{node} is not ready")
        };
        let copies = VolumeCopies::of(&volume.metadata);
        let backup_time = copies.backup.map(|backup| backup.time);
        let standby = copies.standby.filter(|s| ready_nodes.contains(&*s.node));
        let standby_time = standby
            .and_then(|s| s.time)
            .filter(|time| Some(*time) >= backup_time);
        let source = match (standby_time, backup_time) {
            (Some(time), _) => format!("its standby of {time:.0}"),
            (None, Some(time)) => format!("its backup of {time:.0}"),
            (None, None) => "its newest backup, if it has one".to_owned(),
        };
        let metadata = &claim.metadata;
        let description = format!(
            "{}/{} ({problem}) gets {source}",
            metadata.namespace, metadata.name
        );
        Some(LostClaim {
            namespace: metadata.namespace.clone(),
            spec: RestoreSpec {
                claim: metadata.name.clone(),
                from_standby: standby_time.is_some(),
                overwrite: Some(metadata.uid.clone()),
                ..RestoreSpec::default()
            },
            description: printable(&description),
        })
    };
    bound_local_volumes(volumes, claims)
        .filter_map(plan)
        .collect()
}

async fn lost_specs(client: &Client, args: &RestoreArgs) -> Result<Vec<(String, OperationSpec)>> {
    let params = ListParams {
        namespace: args.namespace.clone().unwrap_or_default(),
        ..ListParams::default()
    };
    let claims = client.list(known::persistentvolumeclaims(), params).await?;
    let volumes = client
        .list(known::persistentvolumes(), ListParams::default())
        .await?;
    let nodes: Vec<NodeView> = client.list(known::nodes(), ListParams::default()).await?;
    let ready_nodes = nodes
        .iter()
        .filter(|node| node.is_ready() && !node.is_out_of_service());
    let ready_nodes = ready_nodes.map(|node| &*node.metadata.name).collect();
    let lost = find_lost(&volumes, &claims, &ready_nodes);
    for claim in &lost {
        output::print_error(&claim.description);
    }
    if lost.is_empty() {
        output::print_error("no claim has lost its data, and the nodes of all are ready");
    } else {
        args.confirmation
            .ask("the pods of these claims are deleted, and start again without what they have written since")?;
    }
    let spec = |lost: LostClaim| (lost.namespace, OperationSpec::Restore(lost.spec));
    Ok(lost.into_iter().map(spec).collect())
}

async fn claim_spec(
    client: &Client,
    args: &RestoreArgs,
    name: &str,
) -> Result<(String, OperationSpec)> {
    let namespace = args
        .report
        .access
        .namespace_or_default(args.namespace.as_deref());
    let claims = known::persistentvolumeclaims();
    let claim: Option<PersistentVolumeClaim> = client.get_opt(claims, &namespace, name).await?;
    let overwrite = match claim {
        Some(claim) if args.overwrite => {
            let source = match (&args.backup, args.standby) {
                (_, true) => "its standby".to_owned(),
                (Some(id), _) => format!("the backup {id}"),
                (None, _) => format!(
                    "the newest backup of {}",
                    args.from_claim.as_deref().unwrap_or(name)
                ),
            };
            args.confirmation.ask(&format!(
                "the pods of {namespace}/{name} are deleted, and {source} replaces its data"
            ))?;
            Some(claim.metadata.uid)
        }
        _ => None,
    };
    let spec = RestoreSpec {
        claim: name.to_owned(),
        from_claim: args.from_claim.clone(),
        backup: args.backup.clone(),
        from_standby: args.standby,
        node: args.node.clone(),
        overwrite,
    };
    Ok((namespace, OperationSpec::Restore(spec)))
}

pub(super) async fn run(args: &RestoreArgs) -> Result<()> {
    let rest = args.report.access.connect()?;
    operation::ensure_supported(&rest).await?;
    let client = raw::api_client(&rest);
    let specs = match &args.claim {
        Some(claim) => vec![claim_spec(&client, args, claim).await?],
        None => lost_specs(&client, args).await?,
    };
    operation::run_all(&client, &specs, args.report.format).await
}

#[cfg(test)]
mod tests {
    use kontiki_api::local_volumes::HOLD_ANNOTATION;
    use kontiki_cluster::volume_copies::COPIES_ANNOTATION;
    use kontiki_json::json;

    use super::super::list::tests::bound_pair;
    use super::*;

    #[test]
    fn a_lost_claim_gets_the_newest_copy_that_can_be_reached() {
        let time = |hour: u8| format!("2027-01-01T0{hour}:00:00Z");
        // The claim, its node, the node and the hour of its standby. Its backup is of 5 o'clock.
        let cases = [
            ("intact", "up", "up", 6),
            ("wiped", "up", "up", 6),
            ("held", "down", "up", 6),
            ("fresh", "down", "up", 6),
            ("stale", "down", "up", 4),
            ("both-down", "down", "down", 6),
        ];
        let pair = |(name, node, standby, hour)| {
            let (mut volume, mut claim) = bound_pair(name, node);
            let copies = json!({
                "backup": {"id": "1", "time": time(5), "repository": "r"},
                "standby": {"node": standby, "time": time(hour)},
            });
            let annotations = &mut volume.metadata.annotations;
            annotations.insert(COPIES_ANNOTATION.to_owned(), copies.to_string());
            if name == "held" {
                annotations.insert(HOLD_ANNOTATION.to_owned(), "move".to_owned());
            }
            if name == "wiped" {
                claim.status.conditions = vec![json!({"type": DATA_LOST, "status": "True"})];
            }
            (volume, claim)
        };
        let (volumes, claims): (Vec<_>, Vec<_>) = cases.map(pair).into_iter().unzip();
        let lost = find_lost(&volumes, &claims, &["up"].into());
        let found = lost.iter().map(|l| (&*l.spec.claim, l.spec.from_standby));
        let want = [
            ("wiped", true),
            ("fresh", true),
            ("stale", false),
            ("both-down", false),
        ];
        assert_eq!(Vec::from_iter(found), want);
        assert_eq!(lost[0].spec.overwrite.as_deref(), Some("uid-wiped"));
    }
}
