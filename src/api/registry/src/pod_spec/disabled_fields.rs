//! Drops the fields of pod specs whose feature gates are off: `ContainerStopSignals`,
//! `ClusterTrustBundleProjection`, `PodCertificateRequest` and `GenericWorkload`.

use kontiki_model::core_v1::PodSpec;
use kontiki_model::{Field, FieldMut};

/// An object that already has such a field keeps it, because most specs are immutable. `old` is not
/// set for a new object.
pub(crate) fn drop_disabled_fields(mut spec: FieldMut<'_, PodSpec>, old: Field<'_, PodSpec>) {
    if !old.scheduling_group().is_set() {
        spec.scheduling_group().remove();
    }
    if !old
        .all_containers()
        .any(|c| c.lifecycle().stop_signal().is_set())
    {
        spec.change_all_containers(|mut container| {
            let had_signal = container.lifecycle().stop_signal().remove().is_some();
            if had_signal && container.read().lifecycle().equals(Field::unset()) {
                container.lifecycle().remove();
            }
        });
    }
    let old_sources = || {
        old.volumes()
            .iter()
            .flat_map(|v| v.projected().sources().iter())
    };
    let has_bundles = old_sources().any(|source| source.cluster_trust_bundle().is_set());
    let has_certificates = old_sources().any(|source| source.pod_certificate().is_set());
    for mut volume in spec.volumes().items() {
        for mut source in volume.projected().sources().items() {
            if !has_bundles {
                source.cluster_trust_bundle().remove();
            }
            if !has_certificates {
                source.pod_certificate().remove();
            }
        }
    }
}
