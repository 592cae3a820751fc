//! Validation of the volume sources that pods and PersistentVolumes have in common.

use kontiki_api::names::{dns1123_label_errors, dns1123_subdomain_errors};
use kontiki_model::core_v1::{
    AWSElasticBlockStoreVolumeSource, AzureDataDiskKind as DiskKind, AzureDiskVolumeSource,
    AzureFileVolumeSource, CephFSVolumeSource, CinderVolumeSource, FCVolumeSource,
    FlexVolumeSource, FlockerVolumeSource, GlusterfsVolumeSource, HostPathType,
    HostPathVolumeSource, ISCSIVolumeSource, NFSVolumeSource, QuobyteVolumeSource, RBDVolumeSource,
    ScaleIOVolumeSource, StorageOSVolumeSource, VolumeSource,
};
use kontiki_model::{Enum, Field, Report};

use crate::validation::Errors;
use crate::validation::checks::{Checks, OneOf};
use crate::validation::values::validate_path_no_backsteps;

const CSI_DRIVER_BYTES_MAX: usize = 63;
/// The limit for the name of an iSCSI interface, which is `VOLUME:PORTAL`.
const ISCSI_INTERFACE_BYTES_MAX: usize = 64;
const QUOBYTE_TENANT_BYTES_MAX: usize = 64;

pub(crate) fn validate_host_path(errors: &mut Errors, source: Field<'_, HostPathVolumeSource>) {
    if errors.check_not_empty(source.path()) {
        validate_path_no_backsteps(errors, source.path());
        if source.type_().variant().is_none() {
            let mut supported = Vec::from_iter(HostPathType::ALL.iter().map(|t| t.as_str()));
            supported.sort_unstable();
            errors.not_supported(source.type_(), &supported);
        }
    }
}

pub(crate) fn validate_nfs(errors: &mut Errors, source: Field<'_, NFSVolumeSource>) {
    errors.check_not_empty(source.server());
    errors.check_not_empty(source.path());
    if !source.path().get().starts_with('/') {
        errors.invalid(source.path(), "must be an absolute path");
    }
}

pub(crate) fn validate_csi_driver_name(errors: &mut Errors, name: Field<'_, str>) {
    errors.check_bytes(name, CSI_DRIVER_BYTES_MAX);
    errors.check_required_text(name, |name| dns1123_subdomain_errors(&name.to_lowercase()));
}

pub(crate) fn validate_iscsi(errors: &mut Errors, source: Field<'_, ISCSIVolumeSource>) {
    errors.check_not_empty(source.target_portal());
    errors.check_required_text(source.iqn(), iscsi_name_errors);
    errors.check_between(source.lun(), 0..=255);
    let uses_chap = source.chap_auth_discovery().get() || source.chap_auth_session().get();
    if uses_chap && !source.secret_ref().is_set() {
        errors.required(source.secret_ref(), "");
    }
    if let Some(name) = source.initiator_name().present() {
        let path = source.error_path().child("initiatorname");
        errors.check_text(name.reported_at(&path), iscsi_name_errors);
    }
}

/// An error has the path and the value of `reported`.
pub(crate) fn validate_iscsi_name_length(
    errors: &mut Errors,
    source: Field<'_, ISCSIVolumeSource>,
    volume_name: &str,
    reported: Field<'_, str>,
) {
    let bytes = volume_name.len() + 1 + source.target_portal().get().len();
    if source.initiator_name().is_set() && bytes > ISCSI_INTERFACE_BYTES_MAX {
        let why = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters \
                   if iscsi.initiatorName is specified.";
        errors.invalid(reported, why);
    }
}

fn iscsi_name_errors(name: &str) -> Vec<String> {
    // Upstream's patterns take any character in place of the dot.
    let is_identifier = |rest: &str, digits: usize| {
        rest.chars().count() == 1 + digits
            && rest.chars().skip(1).all(|c| c.is_ascii_alphanumeric())
    };
    let is_valid = match name.split_at_checked(3) {
        Some(("iqn", rest)) => is_iqn(rest) == Some(true),
        Some(("eui", rest)) => is_identifier(rest, 16),
        Some(("naa", rest)) => is_identifier(rest, 32),
        _ => return vec!["must be valid format starting with iqn, eui, or naa".into()],
    };
    Vec::from_iter((!is_valid).then(|| "must be valid format".into()))
}

/// Checks `.YYYY-MM.AUTHORITY:NAME`.
fn is_iqn(text: &str) -> Option<bool> {
    let (date, rest) = text.strip_prefix('.')?.split_once('.')?;
    let (year, month) = date.split_once('-')?;
    let (authority, name) = rest.split_once(':')?;
    let is_number = |text: &str, len| text.len() == len && text.bytes().all(|c| c.is_ascii_digit());
    let is_valid = is_number(year, 4)
        && is_number(month, 2)
        && !authority.is_empty()
        && authority
            .bytes()
            .all(|c| c.is_ascii_alphanumeric() || c == b'-' || c == b'.')
        && !name.is_empty()
        && !name.contains(|c: char| c.is_ascii_whitespace() || ",;*&$|".contains(c));
    Some(is_valid)
}

pub(crate) fn validate_fibre_channel(errors: &mut Errors, source: Field<'_, FCVolumeSource>) {
    let targets = source.target_wwns();
    match (targets.is_empty(), source.wwids().is_empty()) {
        (true, true) => errors.required(
            targets,
            "must specify either targetWWNs or wwids, but not both",
        ),
        (false, false) => errors.invalid(
            targets,
            "targetWWNs and wwids can not be specified simultaneously",
        ),
        _ => {}
    }
    if !targets.is_empty() {
        errors.check_set(source.lun(), "lun is required if targetWWNs is specified");
        errors.check_between(source.lun(), 0..=255);
    }
}

/// Takes the volume, because upstream reports the source under another name.
pub(crate) fn validate_gce_disk(errors: &mut Errors, volume: Field<'_, VolumeSource>) {
    let path = volume.error_path().child("persistentDisk");
    let source = volume.gce_persistent_disk().reported_at(&path);
    errors.check_not_empty(source.pd_name());
    validate_partition(errors, source.partition());
}

pub(crate) fn validate_aws_disk(
    errors: &mut Errors,
    source: Field<'_, AWSElasticBlockStoreVolumeSource>,
) {
    errors.check_not_empty(source.volume_id());
    validate_partition(errors, source.partition());
}

fn validate_partition(errors: &mut Errors, partition: Field<'_, i64>) {
    if partition.get() != 0 {
        errors.check_between(partition, 1..=255);
    }
}

pub(crate) fn validate_glusterfs(errors: &mut Errors, source: Field<'_, GlusterfsVolumeSource>) {
    errors.check_not_empty(source.endpoints());
    errors.check_not_empty(source.path());
}

pub(crate) fn validate_flocker(errors: &mut Errors, source: Field<'_, FlockerVolumeSource>) {
    match (
        source.dataset_name().is_empty(),
        source.dataset_uuid().is_empty(),
    ) {
        (true, true) => errors.required(source, "one of datasetName and datasetUUID is required"),
        (false, false) => {
            let why = "datasetName and datasetUUID can not be specified simultaneously";
            errors.invalid_showing(source, "resource", why);
        }
        _ => {}
    }
    if source.dataset_name().get().contains('/') {
        errors.invalid(source.dataset_name(), "must not contain '/'");
    }
}

pub(crate) fn validate_rbd(errors: &mut Errors, source: Field<'_, RBDVolumeSource>) {
    validate_cephfs(errors, source.cast());
    errors.check_not_empty(source.image());
}

pub(crate) fn validate_cephfs(errors: &mut Errors, source: Field<'_, CephFSVolumeSource>) {
    errors.check_has_items(source.monitors(), "");
}

pub(crate) fn validate_cinder(errors: &mut Errors, source: Field<'_, CinderVolumeSource>) {
    errors.check_not_empty(source.volume_id());
    if source.secret_ref().is_set() {
        errors.check_not_empty(source.secret_ref().name());
    }
}

pub(crate) fn validate_quobyte(errors: &mut Errors, source: Field<'_, QuobyteVolumeSource>) {
    const PAIRS: &str = "must be a host:port pair or multiple pairs separated by commas";
    let is_pair = |pair: &str| {
        pair.rsplit_once(':').is_some_and(|(host, port)| {
            let bracketed = host
                .strip_prefix('[')
                .and_then(|host| host.strip_suffix(']'));
            let is_plain = |text: &str| !text.contains(['[', ']']);
            is_plain(port) && bracketed.map_or(is_plain(host) && !host.contains(':'), is_plain)
        })
    };
    let registry = source.registry();
    if registry.is_empty() {
        errors.required(registry, PAIRS);
    } else if source.tenant().get().len() > QUOBYTE_TENANT_BYTES_MAX {
        let why = "must be a UUID and may not exceed a length of 64 characters";
        errors.required(source.tenant(), why);
    } else if !registry.get().split(',').all(is_pair) {
        errors.invalid(registry, PAIRS);
    }
    errors.check_not_empty(source.volume());
}

pub(crate) fn validate_flex_volume(errors: &mut Errors, source: Field<'_, FlexVolumeSource>) {
    errors.check_not_empty(source.driver());
    for (key, option) in source.options().iter() {
        let domain = format!(".{}", key.split('/').next().unwrap_or(key).to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            errors.invalid_showing(
                option,
                key,
                "kubernetes.io and k8s.io namespaces are reserved",
            );
        }
    }
}

pub(crate) fn validate_azure_file(errors: &mut Errors, source: Field<'_, AzureFileVolumeSource>) {
    errors.check_not_empty(source.secret_name());
    errors.check_not_empty(source.share_name());
}

/// Checks four sources that follow each other for both pods and PersistentVolumes.
pub(crate) fn check_cloud_disks(sources: &mut OneOf<'_>, volume: Field<'_, VolumeSource>) {
    sources.check(volume.vsphere_volume(), |errors, source| {
        errors.check_not_empty(source.volume_path());
    });
    sources.check(volume.photon_persistent_disk(), |errors, source| {
        errors.check_not_empty(source.pd_id());
    });
    sources.check(volume.portworx_volume(), |errors, source| {
        errors.check_not_empty(source.volume_id());
    });
    sources.check(volume.azure_disk(), validate_azure_disk);
}

fn validate_azure_disk(errors: &mut Errors, source: Field<'_, AzureDiskVolumeSource>) {
    errors.check_not_empty(source.disk_name());
    errors.check_not_empty(source.disk_uri());
    errors.check_known_if_set(source.caching_mode());
    errors.check_known_if_set(source.kind());
    let (prefix, rest) = match source.kind().is(DiskKind::Managed) {
        true => (
            "/subscriptions/",
            "{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}",
        ),
        false => (
            "https://",
            "{account-name}.blob.windows.net/{container-name}/{disk-name}.vhd",
        ),
    };
    if !source.disk_uri().get().starts_with(prefix) {
        errors.not_supported(source.disk_uri(), &[&format!("{prefix}{rest}")]);
    }
}

pub(crate) fn validate_scale_io(errors: &mut Errors, source: Field<'_, ScaleIOVolumeSource>) {
    for field in [source.gateway(), source.system(), source.volume_name()] {
        errors.check_not_empty(field);
    }
}

pub(crate) fn validate_storageos(errors: &mut Errors, source: Field<'_, StorageOSVolumeSource>) {
    errors.check_required_text(source.volume_name(), dns1123_label_errors);
    errors.check_text_unless_empty(source.volume_namespace(), dns1123_label_errors);
    if source.secret_ref().is_set() {
        errors.check_not_empty(source.secret_ref().name());
    }
}
