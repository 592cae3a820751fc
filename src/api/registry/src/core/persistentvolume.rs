//! The strategy for PersistentVolumes: defaults, validation, warnings and table cells.

pub(crate) mod spec;
mod update;

use jiff::Timestamp;
use kontiki_json::Value;
use kontiki_model::Report;
use kontiki_model::core_v1::{
    self, PersistentVolumeMode, PersistentVolumePhase as Phase,
    PersistentVolumeReclaimPolicy as Reclaim,
};

use super::persistentvolumeclaim::{class_annotation_warning, phase_cell, short_access_modes};
use crate::pod_spec::defaults::default_volume_source;
use crate::pod_spec::resources::round_to_millis;
use crate::pod_spec::warnings::add_removed_source_warnings;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::unsupported::{Unsupported, VOLUME_NOT_MOUNTED_WARNING};
use crate::validation::Errors;
use crate::validation::labels::annotation;
use crate::validation::node_labels::add_node_selector_warnings;
use crate::validation::pvc_spec::storage;
use crate::validation::warnings::Warn;

pub(crate) struct PersistentVolume;

const MOUNT_OPTIONS_ANNOTATION: &str = "volume.beta.kubernetes.io/mount-options";

impl Strategy for PersistentVolume {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["pv"],
            returns_deleted_object: true,
            unsupported: &[Unsupported {
                path: &["spec", "fc"],
                warning: VOLUME_NOT_MOUNTED_WARNING,
            }],
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        let mut volume = core_v1::PersistentVolume::of_mut(object);
        volume
            .spec()
            .persistent_volume_reclaim_policy()
            .default_zero_to(Reclaim::Retain);
        volume
            .spec()
            .volume_mode()
            .default_to(PersistentVolumeMode::Filesystem);
        round_to_millis(volume.spec().capacity());
        default_volume_source(volume.spec().cast());
        volume.status().phase().default_zero_to(Phase::Pending);
    }

    fn prepare_for_create(&self, cx: &Context<'_>, object: &mut Value) {
        let mut volume = core_v1::PersistentVolume::of_mut(object);
        volume.status().remove();
        volume.status().phase().set(Phase::Pending);
        volume.status().last_phase_transition_time().set(cx.now);
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let volume = core_v1::PersistentVolume::of(object);
        spec::validate(&mut errors, volume.spec(), volume.metadata().name().get());
        let annotations = volume.metadata().annotations();
        if annotations.entry(MOUNT_OPTIONS_ANNOTATION).is_set()
            && !spec::takes_mount_annotation(volume.spec())
        {
            let path = annotations.error_path().child(MOUNT_OPTIONS_ANNOTATION);
            let why = "may not specify mount options for this volume type";
            errors.forbidden(annotations.reported_at(&path), why);
        }
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [to, from] = [new, old].map(|volume| {
            let annotations = kontiki_model::metadata(volume).annotations();
            annotations
                .entry(kontiki_api::local_volumes::NODE_ANNOTATION)
                .opt()
        });
        let [new, old] = [new, old].map(|volume| core_v1::PersistentVolume::of(volume).spec());
        let change = update::NodeChange {
            is_moving: to.is_some() && to != from,
            is_adopted: to.is_some() && from.is_none(),
        };
        update::validate(&mut errors, new, old, change);
        errors
    }

    fn prepare_for_status_update(&self, cx: &Context<'_>, new: &mut Value, old: &Value) {
        let mut volume = core_v1::PersistentVolume::of_mut(new);
        let old = core_v1::PersistentVolume::of(old).status();
        let is_same_phase = volume.read().status().phase().equals(old.phase());
        let mut status = volume.status();
        let mut time = status.last_phase_transition_time();
        // A time that the client has changed is kept.
        if time.read().is_set() && !time.read().equals(old.last_phase_transition_time()) {
            return;
        }
        match is_same_phase {
            true => time.copy_from(old.last_phase_transition_time()),
            false => time.set(cx.now),
        }
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let metadata = core_v1::PersistentVolume::of(new).metadata();
        let spec = core_v1::PersistentVolume::of(new).spec();
        let mut out = Vec::from_iter(class_annotation_warning(metadata));
        if let Some(options) = annotation(metadata, MOUNT_OPTIONS_ANNOTATION).present() {
            out.warn(
                options,
                "deprecated since v1.31; use \"mountOptions\" attribute instead",
            );
        }
        if spec.persistent_volume_reclaim_policy().is(Reclaim::Recycle) {
            let why = "The Recycle reclaim policy is deprecated. Instead, the recommended approach \
                       is to use dynamic provisioning.";
            out.warn(spec.persistent_volume_reclaim_policy(), why);
        }
        add_node_selector_warnings(&mut out, spec.node_affinity().required());
        add_removed_source_warnings(&mut out, spec.cast());
        out
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let volume = core_v1::PersistentVolume::of(object);
        let spec = volume.spec();
        let claim = spec
            .claim_ref()
            .present()
            .map(|c| format!("{}/{}", c.namespace().get(), c.name().get()));
        vec![
            storage(spec.capacity()).cast::<str>().get().into(),
            short_access_modes(spec.access_modes()).into(),
            spec.persistent_volume_reclaim_policy().get().into(),
            phase_cell(volume.metadata(), volume.status().phase().get()),
            claim.unwrap_or_default().into(),
            volume.class().into(),
            spec.volume_attributes_class_name()
                .opt()
                .unwrap_or("<unset>")
                .into(),
            volume.status().reason().get().into(),
            spec.volume_mode().opt().unwrap_or("<unset>").into(),
        ]
    }
}

#[cfg(test)]
mod tests;
