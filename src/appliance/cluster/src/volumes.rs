//! The claims whose data is on one machine only, and what that means for its removal.

use std::collections::BTreeSet;
use std::fmt;

use kontiki_api::ObjectMeta;
use kontiki_reconcile::volumes::{PersistentVolume, PersistentVolumeClaim};

use crate::volume_copies::LastBackup;

/// The annotation of a Machine with the volumes that its removal neither moves nor waits for.
/// It lists their claims as `NAMESPACE/NAME`, with commas between them.
pub const ABANDON_ANNOTATION: &str = "kontiki.dev/abandon-volumes";

/// The node that has the only copy of a claim's lasting data, if the claim is bound to this volume.
pub fn only_node<'a>(
    claim: &PersistentVolumeClaim,
    volume: &'a PersistentVolume,
    is_node: impl Fn(&str) -> bool,
) -> Option<&'a str> {
    let is_bound = claim.spec.volume_name == volume.metadata.name && volume.is_reserved_for(claim);
    volume
        .only_node(is_node)
        .filter(|_| is_bound && claim.is_lasting())
}

/// The node that stores a backup; `None` for a bucket or a network file system.
pub fn storing_node(backup: &LastBackup) -> Option<&str> {
    let (node, path) = backup.repository.split_once(':')?;
    (!node.contains('/') && path.starts_with('/') && !path.starts_with("//")).then_some(node)
}

/// The claims that [`ABANDON_ANNOTATION`] names on a Machine.
pub fn abandoned_claims(machine: &ObjectMeta) -> BTreeSet<&str> {
    let list = machine.annotations.get(ABANDON_ANNOTATION).into_iter();
    let names = list.flat_map(|list| list.split(',')).map(str::trim);
    names.filter(|name| name.contains('/')).collect()
}

/// The command that adds claims to the [`ABANDON_ANNOTATION`] of a Machine.
pub fn abandon_command<'a>(
    machine: &'a ObjectMeta,
    claims: impl IntoIterator<Item = &'a String>,
) -> String {
    let mut all = abandoned_claims(machine);
    all.extend(claims.into_iter().map(String::as_str));
    format!(
        "kubectl annotate --overwrite machine.kontiki.dev {} {ABANDON_ANNOTATION}={}",
        machine.name,
        Vec::from_iter(all).join(",")
    )
}

/// Volumes that keep a machine from being removed until an administrator acts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldVolumes {
    machine: String,
    claims: BTreeSet<String>,
    cause: HoldCause,
    abandon_command: String,
}

/// Why the removal of a machine cannot move a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldCause {
    /// An administrator or another provisioner has created it.
    NotProvisioned,
    /// Its node is not ready, or is gone.
    NodeNotReady,
}

impl HeldVolumes {
    /// `None` if the annotation of the Machine names all `claims`.
    pub fn of(
        machine: &ObjectMeta,
        mut claims: BTreeSet<String>,
        cause: HoldCause,
    ) -> Option<HeldVolumes> {
        let abandoned = abandoned_claims(machine);
        claims.retain(|claim| !abandoned.contains(&**claim));
        (!claims.is_empty()).then(|| HeldVolumes {
            machine: machine.name.clone(),
            abandon_command: abandon_command(machine, &claims),
            claims,
            cause,
        })
    }
}

impl fmt::Display for HeldVolumes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, claims) = (&self.machine, crate::some_of(&self.claims, ", "));
        match self.cause {
            HoldCause::NotProvisioned => write!(
                f,
                "{name} has the only copy of the volumes of {claims}, which Kontiki has not provisioned and cannot move. Move the data and delete these claims first"
            ),
            HoldCause::NodeNotReady => write!(
                f,
                "{name} is not ready, so the volumes of {claims} cannot be moved. Bring it back, or put each on another node with `kontiki volume restore`"
            ),
        }?;
        write!(
            f,
            ". To do without the data, run `{}`",
            self.abandon_command
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repository_on_a_node_has_a_storing_node() {
        for (repository, want) in [
            ("w1:/var/lib/kontiki/backups", Some("w1")),
            ("s3://bucket/volumes", None),
            ("s3:https://s3.example.com:9000/bucket", None),
            ("/mnt/a:/b", None),
        ] {
            let backup = LastBackup {
                id: String::new(),
                time: jiff::Timestamp::UNIX_EPOCH,
                repository: repository.into(),
            };
            assert_eq!(storing_node(&backup), want, "{repository}");
        }
    }

    #[test]
    fn the_command_keeps_the_claims_that_are_abandoned_already() {
        let machine = ObjectMeta {
            annotations: [(ABANDON_ANNOTATION.into(), "a/old, true".into())].into(),
            ..ObjectMeta::default()
        };
        let held = |claim: &str| {
            HeldVolumes::of(&machine, [claim.into()].into(), HoldCause::NotProvisioned)
        };
        assert_eq!(held("a/old"), None);
        let message = held("a/new").expect("it holds").to_string();
        assert!(message.ends_with("volumes=a/new,a/old`"), "{message}");
    }
}
