//! The claims whose data is on one machine only, and what that means for its removal.

use std::collections::BTreeSet;
use std::fmt;

use kontiki_api::ObjectMeta;
use kontiki_reconcile::volumes::{PersistentVolume, PersistentVolumeClaim};

/// The annotation of a Machine that allows its removal although it has the only copy of volumes.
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

/// Why a machine is not removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldVolumes {
    machine: String,
    claims: BTreeSet<String>,
}

impl HeldVolumes {
    /// `None` if the annotation of the Machine names all `claims`.
    pub fn of(machine: &ObjectMeta, claims: BTreeSet<String>) -> Option<HeldVolumes> {
        let named = machine.annotations.get(ABANDON_ANNOTATION).into_iter();
        let named = BTreeSet::from_iter(named.flat_map(|list| list.split(',')).map(str::trim));
        let is_held = claims.iter().any(|claim| !named.contains(&**claim));
        let machine = machine.name.clone();
        is_held.then_some(HeldVolumes { machine, claims })
    }
}

impl fmt::Display for HeldVolumes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, claims) = (&self.machine, Vec::from_iter(self.claims.iter().cloned()));
        write!(
            f,
            "{name} has the only copy of the volumes of {}. Move the data and delete these claims first. To do without the data, run `kubectl annotate --overwrite machine.kontiki.dev {name} {ABANDON_ANNOTATION}={}`",
            crate::some_of(&claims, ", "),
            claims.join(",")
        )
    }
}
