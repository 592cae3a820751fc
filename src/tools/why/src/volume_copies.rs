//! The backups, the standby and the moves of a claim's local volume.

use kontiki_api::catalogue::known;
use kontiki_api::conditions;
use kontiki_api::local_volumes::confirm_loss_command;
use kontiki_api::object::time_text;
use kontiki_cluster::volume_copies::{BACKED_UP, STANDBY_READY, VolumeCopies};
use kontiki_cluster::volume_operations::{
    RUNNING, VolumeMove, VolumeRestore, volume_moves, volume_restores,
};
use kontiki_cluster::volumes::storing_node;
use kontiki_reconcile::volumes::{PersistentVolume, PersistentVolumeClaim};

use crate::inquiry::{Finding, Inquiry, Outcome};

/// `None` also if the request lacks the permission to read volumes.
async fn volume_of(inquiry: &Inquiry, claim: &PersistentVolumeClaim) -> Option<PersistentVolume> {
    let volume = inquiry.get(known::persistentvolumes(), "", claim.bound_volume()?);
    volume.await.ok()?
}

/// The message of a claim's condition, and whether it is true.
fn reported<'a>(claim: &'a PersistentVolumeClaim, kind: &str) -> Option<(&'a str, bool)> {
    let all = &claim.status.conditions;
    let message = conditions::find(all, kind)?["message"].as_str()?;
    Some((message, conditions::is_true(all, kind)))
}

/// What the running moves and restores of a claim do.
async fn operations(inquiry: &Inquiry, claim: &PersistentVolumeClaim) -> Vec<String> {
    let namespace = &claim.metadata.namespace;
    let moves = inquiry
        .list::<VolumeMove>(volume_moves(), namespace, "")
        .await;
    let restores = inquiry
        .list::<VolumeRestore>(volume_restores(), namespace, "")
        .await;
    let moves = moves.into_iter().flatten();
    let restores = restores.into_iter().flatten();
    moves
        .map(|m| ("VolumeMove", m.metadata.name, m.spec.claim, m.status))
        .chain(restores.map(|r| ("VolumeRestore", r.metadata.name, r.spec.claim, r.status)))
        .filter(|(_, _, name, status)| *name == claim.metadata.name && status.phase == RUNNING)
        .map(|(kind, name, _, status)| format!("the {kind} {name} is running: {}", status.message))
        .collect()
}

/// Ends the inquiry if no pod can mount the volume while it gets another directory.
pub(crate) async fn check_hold(inquiry: &mut Inquiry, claim: &PersistentVolumeClaim) -> Outcome {
    let Some(volume) = volume_of(inquiry, claim).await else {
        let running = operations(inquiry, claim).await;
        inquiry.notes.extend(running);
        return Ok(());
    };
    let (name, namespace) = (&claim.metadata.name, &claim.metadata.namespace);
    let message = match (volume.hold(), volume.provisioned_node()) {
        (Some(_), _) => format!(
            "the volume of the claim {name} is held for a move or a restore, and its pods start after that"
        ),
        (None, Some(node)) if VolumeCopies::of(&volume.metadata).arrival.is_some() => format!(
            "the volume of the claim {name} has a new copy on {node}, which that node has yet to put in place"
        ),
        _ => return Ok(()),
    };
    let running = operations(inquiry, claim).await;
    inquiry.notes.extend(running);
    Err(Finding::waiting(message).with_remedy(format!(
        "`kubectl get volumemoves,volumerestores -n {namespace} -o wide` shows the progress."
    )))
}

/// Finds a failing backup or standby. Neither keeps a pod from running.
pub(crate) async fn check(inquiry: &mut Inquiry, claim: &PersistentVolumeClaim) -> Outcome {
    let (name, namespace) = (&claim.metadata.name, &claim.metadata.namespace);
    let Some(volume) = volume_of(inquiry, claim).await else {
        let unmet = [BACKED_UP, STANDBY_READY].into_iter().filter_map(|kind| {
            let (message, is_true) = reported(claim, kind)?;
            (!is_true).then(|| format!("the claim {name} is not {kind}: {message}"))
        });
        inquiry.notes.extend(unmet);
        return Ok(());
    };
    let copies = VolumeCopies::of(&volume.metadata);
    let backup = copies.backup_problem.map(|problem| {
        let last = match &copies.backup {
            Some(backup) => format!("the last good one is from {}", time_text(backup.time)),
            None => "it has no good one".to_owned(),
        };
        Finding::cause(
            format!("the backup of the claim {name} fails, and {last}: {}", problem.message),
            format!(
                "Correct what the message names. It is retried, at once with `kontiki volume backup {name} -n {namespace}`."
            ),
        )
    });
    let standby = copies.standby_problem.map(|problem| {
        let last = match copies.standby.and_then(|s| Some((s.node, s.time?))) {
            Some((node, time)) => format!("the copy on {node} is from {}", time_text(time)),
            None => "there is no complete one".to_owned(),
        };
        Finding::cause(
            format!(
                "the standby of the claim {name} fails, and {last}: {}",
                problem.message
            ),
            "Correct what the message names; it is retried by itself.",
        )
    });
    let mut findings = backup.into_iter().chain(standby);
    let first = findings.next();
    inquiry
        .notes
        .extend(findings.map(|finding| finding.message));
    first.map_or(Ok(()), Err)
}

/// The ways to go on for a claim with the condition `DataLost`, the one that loses least first.
pub(crate) async fn loss_remedy(inquiry: &mut Inquiry, claim: &PersistentVolumeClaim) -> String {
    let (name, namespace) = (&claim.metadata.name, &claim.metadata.namespace);
    let restore = format!("kontiki volume restore {name} -n {namespace}");
    let mut ways = vec!["Bring the data back, and the pod starts.".to_owned()];
    if let Some(volume) = volume_of(inquiry, claim).await {
        let copies = VolumeCopies::of(&volume.metadata);
        let standby = copies.standby.and_then(|s| Some((s.node, s.time?)));
        let standby = standby.map(|(node, time)| {
            let shown = time_text(time);
            (
                time,
                format!("Its standby on {node} is from {shown}: `{restore} --standby` uses it."),
            )
        });
        let backup = copies.backup.map(|backup| {
            let place = storing_node(&backup).map_or_default(|node| format!(", on {node}"));
            let (id, shown) = (&backup.id, time_text(backup.time));
            let way = format!(
                "Its last good backup is {id} from {shown}{place}: `{restore}` restores it."
            );
            (backup.time, way)
        });
        let mut found = Vec::from_iter(standby.into_iter().chain(backup));
        found.sort_by_key(|(time, _)| std::cmp::Reverse(*time));
        ways.extend(found.into_iter().map(|(_, way)| way));
    } else if let Some((message, _)) = reported(claim, BACKED_UP) {
        ways.push(format!(
            "`{restore}` restores its newest backup ({message})."
        ));
    }
    let running = operations(inquiry, claim).await;
    inquiry.notes.extend(running);
    let confirm = confirm_loss_command(namespace, name);
    format!(
        "{} Otherwise `{confirm}` starts it without.",
        ways.join(" ")
    )
}

#[cfg(test)]
mod tests {
    use kontiki_api::local_volumes::{DATA_LOST, HOLD_ANNOTATION};
    use kontiki_cluster::volume_copies::COPIES_ANNOTATION;
    use kontiki_json::{Value, json};
    use kontiki_reconcile::fake::FakeApi;
    use kontiki_reconcile::volumes::BIND_COMPLETED;

    use super::*;

    /// The message and the remedy for an object beside a claim with such a volume.
    async fn why(object: &str, annotations: Value, conditions: Value) -> String {
        let api = FakeApi::default();
        let volume = json!({"metadata": {"name": "v", "annotations": annotations}});
        api.put(known::persistentvolumes(), volume);
        let claim = json!({
            "metadata": {"name": "db", "namespace": "default", "annotations": {BIND_COMPLETED: "yes"}},
            "spec": {"volumeName": "v"}, "status": {"phase": "Bound", "conditions": conditions},
        });
        api.put(known::persistentvolumeclaims(), claim);
        let unscheduled = json!({"type": "PodScheduled", "status": "False", "message": "a volume"});
        let pod = json!({
            "metadata": {"name": "p", "namespace": "default"},
            "spec": {"volumes": [{"name": "d", "persistentVolumeClaim": {"claimName": "db"}}]},
            "status": {"phase": "Pending", "conditions": [unscheduled]},
        });
        api.put(known::pods(), pod);
        let answer = crate::answer(api.api(), vec![("object".into(), object.into())]).await;
        let answer = answer.expect("the object exists");
        format!("{} {}", answer["message"], answer["remedy"])
    }

    #[tokio::test]
    async fn a_failing_backup_explains_a_claim_and_a_hold_also_its_pod() {
        let time = "2027-01-09T12:00:00Z";
        let copies = json!({
            "backup": {"id": "ab12", "time": time, "repository": "w2:/b"},
            "backupProblem": {"time": time, "message": "the disk is full", "attempts": 1},
        });
        let failing = json!({COPIES_ANNOTATION: copies.to_string()});
        let held = json!({HOLD_ANNOTATION: "move"});
        let lost = json!([{"type": DATA_LOST, "status": "True"}]);
        let restore =
            "ab12 from 2027-01-09T12:00:00Z, on w2: `kontiki volume restore db -n default`";
        for (object, annotations, conditions, want) in [
            ("pvc/db", &failing, json!([]), "12:00:00Z: the disk is full"),
            ("pod/p", &failing, json!([]), "no node fits"),
            ("pvc/db", &held, json!([]), "is held"),
            ("pod/p", &held, json!([]), "is held"),
            ("pod/p", &failing, lost, restore),
        ] {
            let found = why(object, annotations.clone(), conditions).await;
            assert!(found.contains(want), "{object}: {found}");
        }
    }
}
