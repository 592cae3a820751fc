//! Validation of the volumes in a pod spec.

pub(crate) mod files;
pub(crate) mod storage;

use std::collections::HashSet;

use kontiki_api::field::abbreviate;
use kontiki_api::names::{DNS_SUBDOMAIN_BYTES_MAX, dns1123_label_errors, dns1123_subdomain_errors};
use kontiki_model::core_v1::{CSIVolumeSource, PersistentVolumeClaimTemplate, Volume};
use kontiki_model::meta_v1::ObjectMeta;
use kontiki_model::{Field, List, Report};

use crate::validation::Errors;
use crate::validation::checks::{Checks, OneOf};
use crate::validation::labels::validate_claim_metadata;
use crate::validation::pvc_spec::validate_claim_spec;
use crate::validation::seen::Seen;
use crate::validation::values::validate_local_descending_path;

/// The names of the volumes that containers can refer to.
pub(super) struct VolumeNames<'a> {
    pub(super) valid: Seen<&'a str>,
    /// The valid volumes that can be block devices.
    pub(super) claims: Seen<&'a str>,
}

/// `pod` is the metadata of a pod, and `None` for a template.
pub(super) fn validate_volumes<'a>(
    errors: &mut Errors,
    volumes: Field<'a, List<Volume>>,
    pod: Option<Field<'_, ObjectMeta>>,
) -> VolumeNames<'a> {
    let mut names = VolumeNames {
        valid: Seen::new(),
        claims: Seen::new(),
    };
    let pod_name = pod.map_or("", |pod| pod.name().get());
    // A longer name is invalid, and so are the claims with what is left of it.
    let pod_name = abbreviate(pod_name, DNS_SUBDOMAIN_BYTES_MAX);
    let mut created_claims = HashSet::new();
    for volume in volumes.iter() {
        let earlier_errors = errors.len();
        validate_source(errors, volume);
        let name = volume.name();
        if volume.ephemeral().is_set() && !pod_name.is_empty() && !name.is_empty() {
            let claim = format!("{pod_name}-{}", name.get());
            for why in dns1123_subdomain_errors(&claim) {
                errors.invalid(name, format!("PVC name {claim:?}: {why}"));
            }
            created_claims.insert(claim);
        }
        errors.check_required_text(name, dns1123_label_errors);
        if names.valid.contains(name.get()) {
            errors.duplicate(name);
        }
        if errors.len() == earlier_errors {
            names.valid.insert(name.get());
            if volume.persistent_volume_claim().is_set() || volume.ephemeral().is_set() {
                names.claims.insert(name.get());
            }
        }
    }
    for claim in volumes
        .iter()
        .map(|v| v.persistent_volume_claim().claim_name())
    {
        if created_claims.contains(claim.get()) {
            let why = "must not reference a PVC that gets created for an ephemeral volume";
            errors.invalid(claim, why);
        }
    }
    names
}

/// Checks the sources in upstream's order, which decides the one that is refused.
fn validate_source(errors: &mut Errors, volume: Field<'_, Volume>) {
    let mut sources = OneOf::new(errors, "volume");
    sources.check(volume.empty_dir(), |errors, source| {
        if source.size_limit().get().is_negative() {
            let why = "SizeLimit field must be a valid resource quantity";
            errors.forbidden(source.size_limit(), why);
        }
    });
    sources.check(volume.host_path(), storage::validate_host_path);
    sources.check(volume.git_repo(), |errors, source| {
        errors.check_not_empty(source.repository());
        validate_local_descending_path(errors, source.directory());
    });
    sources.check(volume.gce_persistent_disk(), |errors, _| {
        storage::validate_gce_disk(errors, volume.cast());
    });
    sources.check(volume.aws_elastic_block_store(), storage::validate_aws_disk);
    sources.check(volume.secret(), |errors, source| {
        errors.check_not_empty(source.secret_name());
        files::validate_keys(errors, source.default_mode(), source.items());
    });
    sources.check(volume.nfs(), storage::validate_nfs);
    sources.check(volume.iscsi(), storage::validate_iscsi);
    sources.check(volume.glusterfs(), storage::validate_glusterfs);
    sources.check(volume.flocker(), storage::validate_flocker);
    sources.check(volume.persistent_volume_claim(), |errors, source| {
        errors.check_not_empty(source.claim_name());
    });
    sources.check(volume.rbd(), storage::validate_rbd);
    sources.check(volume.cinder(), storage::validate_cinder);
    sources.check_misnamed(
        volume.cephfs(),
        (volume, "cephFS"),
        storage::validate_cephfs,
    );
    sources.check(volume.quobyte(), storage::validate_quobyte);
    sources.check_misnamed(
        volume.downward_api(),
        (volume, "downwarAPI"),
        files::validate_downward_api,
    );
    sources.check(volume.fc(), storage::validate_fibre_channel);
    sources.check(volume.flex_volume(), storage::validate_flex_volume);
    sources.check(volume.config_map(), |errors, source| {
        errors.check_not_empty(source.name());
        files::validate_keys(errors, source.default_mode(), source.items());
    });
    sources.check(volume.azure_file(), storage::validate_azure_file);
    storage::check_cloud_disks(&mut sources, volume.volume_source());
    sources.check(volume.storageos(), storage::validate_storageos);
    sources.check(volume.projected(), files::validate_projected);
    sources.check(volume.scale_io(), storage::validate_scale_io);
    sources.check(volume.csi(), validate_csi);
    sources.check(volume.ephemeral(), |errors, source| {
        validate_claim_template(errors, source.volume_claim_template());
    });
    sources.check(volume.image(), |errors, source| {
        errors.check_not_empty(source.reference());
        errors.check_required_known(source.pull_policy());
    });
    sources.finish(volume);
    storage::validate_iscsi_name_length(errors, volume.iscsi(), volume.name().get(), volume.name());
}

fn validate_csi(errors: &mut Errors, source: Field<'_, CSIVolumeSource>) {
    storage::validate_csi_driver_name(errors, source.driver());
    let secret = source.node_publish_secret_ref();
    if secret.is_set() && errors.check_not_empty(secret.name()) {
        errors.check_text(secret.reported_as(source).name(), dns1123_subdomain_errors);
    }
}

/// Validates the claim of an ephemeral volume, whose metadata can have only labels and annotations.
fn validate_claim_template(
    errors: &mut Errors,
    template: Field<'_, PersistentVolumeClaimTemplate>,
) {
    if !template.is_set() {
        return errors.required(template, "");
    }
    validate_claim_metadata(errors, template.metadata());
    validate_claim_spec(errors, template.spec());
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::errors_at;
    use crate::testing::error_paths;
    use kontiki_json::Value;

    fn error_fields(volumes: Value) -> Vec<String> {
        error_paths(&errors_at("v", &volumes, |e, v| {
            validate_volumes(e, v, None);
        }))
    }

    #[test]
    fn invalid_volumes_cannot_be_mounted() {
        let volumes = json!([{"name": "a", "emptyDir": {}}, {"name": "b", "emptyDir": {}, "hostPath": {"path": "/"}}]);
        let e = errors_at("v", &volumes, |e, volumes| {
            let names = validate_volumes(e, volumes, None);
            assert!(names.valid.contains("a") && !names.valid.contains("b"));
        });
        assert_eq!(error_paths(&e), ["v[1].hostPath"]);
    }

    #[test]
    fn volume_sources_are_validated() {
        assert_eq!(
            error_fields(
                json!([{"name": "a", "hostPath": {"path": "../x"}}, {"name": "b", "secret": {}},
                {"name": "c", "configMap": {"name": "c", "defaultMode": 512, "items": [{"key": "k", "path": "/p"}]}},
                {"name": "d", "projected": {"sources": [{"serviceAccountToken": {"path": "t", "expirationSeconds": 1}}]}}])
            ),
            [
                "v[0].hostPath.path",
                "v[1].secret.secretName",
                "v[2].configMap.defaultMode",
                "v[2].configMap.items[0].path",
                "v[3].projected.sources[0].serviceAccountToken.expirationSeconds"
            ]
        );
        assert_eq!(
            error_fields(json!([{"name": "a", "emptyDir": {}}, {"name": "a", "emptyDir": {}}])),
            ["v[1].name"]
        );
    }
}
