//! `kontiki volume move`: creates a VolumeMove for a claim or for each one of a node, and waits.

use anyhow::{Result, ensure};
use kontiki_api::catalogue::known;
use kontiki_cluster::some_of;
use kontiki_cluster::volume_operations::MoveSpec;
use kontiki_json::Value;
use kontiki_reconcile::ListParams;
use kontiki_reconcile::volumes::{PersistentVolume, PersistentVolumeClaim};

use super::list::bound_local_volumes;
use super::operation::{self, OperationSpec};
use crate::cluster_access::ReportArgs;
use crate::output::{self, Confirmation};
use crate::raw;

/// Options of `volume move`.
#[derive(Debug, clap::Args)]
pub(crate) struct MoveArgs {
    /// The name of the PersistentVolumeClaim. The other local volumes of its pods move with it
    #[arg(required_unless_present = "from", conflicts_with = "from")]
    claim: Option<String>,
    /// Its namespace [default: that of the kubeconfig; with --from, all]
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    /// Moves all local volumes of this node
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// The node that gets the volume [default: its standby, else the one with most room]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Deletes pods although a PodDisruptionBudget forbids that, or no controller replaces them
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    report: ReportArgs,
}

/// The namespaces and names of the claims whose lasting data is on a node.
fn claims_on(
    node: &str,
    volumes: &[PersistentVolume],
    claims: &[PersistentVolumeClaim],
) -> Vec<(String, String)> {
    let on_node = bound_local_volumes(volumes, claims)
        .filter(|(volume, _)| volume.provisioned_node() == Some(node));
    let key = |claim: &PersistentVolumeClaim| {
        (
            claim.metadata.namespace.clone(),
            claim.metadata.name.clone(),
        )
    };
    on_node.map(|(_, claim)| key(claim)).collect()
}

pub(super) async fn run(args: &MoveArgs) -> Result<()> {
    let ReportArgs { access, format } = &args.report;
    let rest = access.connect()?;
    operation::ensure_supported(&rest).await?;
    let client = raw::api_client(&rest);
    for node in args.from.iter().chain(&args.to) {
        // A tenant may move its volumes without the permission to read Nodes.
        let read = client.get_opt::<Value>(known::nodes(), "", node).await;
        ensure!(!matches!(read, Ok(None)), "there is no node {node}");
    }
    let claims = if let Some(node) = &args.from {
        ensure!(args.to != args.from, "--from and --to name the same node");
        let volumes = client.list(known::persistentvolumes(), ListParams::default());
        let params = ListParams {
            namespace: args.namespace.clone().unwrap_or_default(),
            ..ListParams::default()
        };
        let claims = client.list(known::persistentvolumeclaims(), params);
        let claims = claims_on(node, &volumes.await?, &claims.await?);
        if claims.is_empty() {
            output::print_error(&format!("{node} has no local volumes to move"));
        }
        claims
    } else {
        let namespace = access.namespace_or_default(args.namespace.as_deref());
        Vec::from_iter(args.claim.clone().map(|claim| (namespace, claim)))
    };
    if args.force && !claims.is_empty() {
        let names = claims
            .iter()
            .map(|(namespace, name)| format!("{namespace}/{name}"));
        args.confirmation.ask(&format!(
            "the pods of {} are deleted, also against their PodDisruptionBudgets, and those without a controller do not come back",
            some_of(names, ", ")
        ))?;
    }
    let specs = claims.into_iter().map(|(namespace, claim)| {
        let spec = MoveSpec {
            claim,
            node: args.to.clone(),
            from_node: args.from.clone(),
            force: args.force,
        };
        (namespace, OperationSpec::Move(spec))
    });
    operation::run_all(&client, &Vec::from_iter(specs), *format).await
}

#[cfg(test)]
mod tests {
    use kontiki_api::local_volumes::FINALIZER;

    use super::super::list::tests::bound_pair;
    use super::*;

    #[test]
    fn only_the_bound_local_volumes_of_the_node_move() {
        let pairs = [
            ("a", "n1"),
            ("b", "n2"),
            ("released", "n1"),
            ("foreign", "n1"),
        ];
        let (mut volumes, mut claims): (Vec<_>, Vec<_>) = pairs
            .map(|(name, node)| bound_pair(name, node))
            .into_iter()
            .unzip();
        claims[2].metadata.uid = "another".to_owned();
        volumes[3].metadata.finalizers.retain(|f| f != FINALIZER);
        assert_eq!(
            claims_on("n1", &volumes, &claims),
            [("shop".to_owned(), "a".to_owned())]
        );
    }
}
