//! Defaults, validation and warnings for the spec of pods and of pod templates.

pub(crate) mod affinity;
pub(crate) mod annotations;
mod containers;
pub(crate) mod defaults;
pub(crate) mod disabled_fields;
mod env;
mod mounts;
mod operating_system;
mod probes;
pub(crate) mod resource_claims;
pub(crate) mod resources;
mod restart_rules;
pub(crate) mod scheduling;
pub(crate) mod security;
pub(crate) mod spec;
#[cfg(test)]
mod tests;
pub(crate) mod volumes;
pub(crate) mod warnings;

use kontiki_model::core_v1::{Container, PodSpec};
use kontiki_model::{Field, FieldMut};

/// The init containers, the regular ones and the ephemeral ones.
pub(crate) fn all_containers(
    spec: Field<'_, PodSpec>,
) -> impl Iterator<Item = Field<'_, Container>> {
    let ephemeral = spec.ephemeral_containers().iter().map(|c| c.cast());
    lasting_containers(spec).chain(ephemeral)
}

/// The init containers and the regular ones.
pub(crate) fn lasting_containers(
    spec: Field<'_, PodSpec>,
) -> impl Iterator<Item = Field<'_, Container>> {
    spec.init_containers()
        .iter()
        .chain(spec.containers().iter())
}

/// Changes each of [`lasting_containers`].
pub(crate) fn change_lasting_containers(
    spec: &mut FieldMut<'_, PodSpec>,
    mut change: impl FnMut(FieldMut<'_, Container>),
) {
    spec.init_containers().items().for_each(&mut change);
    spec.containers().items().for_each(change);
}

/// Changes each of [`all_containers`].
pub(crate) fn change_all_containers(
    spec: &mut FieldMut<'_, PodSpec>,
    mut change: impl FnMut(FieldMut<'_, Container>),
) {
    change_lasting_containers(spec, &mut change);
    for mut container in spec.ephemeral_containers().items() {
        change(container.cast());
    }
}
