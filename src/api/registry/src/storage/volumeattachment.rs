//! The API server's strategy for VolumeAttachments: validation and table cells.

use jiff::Timestamp;
use kontiki_api::names;
use kontiki_json::{Value, json};
use kontiki_model::{Report, storage_v1};

use crate::pod_spec::volumes::storage::validate_csi_driver_name;
use crate::strategy::{Context, KindOptions, Strategy, WritableMetadata};
use crate::validation::Errors;
use crate::validation::checks::Checks;

pub(crate) struct VolumeAttachment;

const METADATA_BYTES_MAX: usize = 256 * 1024;

const MESSAGE_BYTES_MAX: usize = 1024;

impl Strategy for VolumeAttachment {
    fn options(&self) -> KindOptions {
        KindOptions {
            allow_unconditional_update: false,
            returns_deleted_object: true,
            status_metadata: WritableMetadata::UNRESET,
            ..KindOptions::default()
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        storage_v1::VolumeAttachment::of_mut(object)
            .status()
            .set_json(json!({"attached": false}));
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = storage_v1::VolumeAttachment::of(object).spec();
        validate_csi_driver_name(&mut errors, spec.attacher());
        let volume = spec.source().persistent_volume_name();
        let inline = spec.source().inline_volume_spec();
        let why = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
        match (volume.opt(), inline.is_set()) {
            (None, false) => errors.required(spec.source(), why),
            (Some(_), true) => errors.forbidden(spec.source(), why),
            (Some(""), false) => {
                errors.required(volume, "must specify non empty persistentVolumeName");
            }
            (Some(_), false) => {}
            (None, true) => {
                crate::core::persistentvolume::spec::validate_inline_spec(&mut errors, inline);
            }
        }
        errors.check_text_if_set(volume, names::dns1123_subdomain_errors);
        errors.check_text(spec.node_name(), names::dns1123_subdomain_errors);
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [new, old] = [new, old].map(storage_v1::VolumeAttachment::of);
        errors.check_immutable(new.spec(), old.spec());
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        let mut errors = Errors::new();
        let status = storage_v1::VolumeAttachment::of(new).status();
        errors.check_total_bytes(status.attachment_metadata(), METADATA_BYTES_MAX);
        for error in [status.attach_error(), status.detach_error()] {
            errors.check_bytes(error.message(), MESSAGE_BYTES_MAX);
            let why = "must be between 0 and 2147483647, inclusive";
            errors.check_minimum(error.error_code(), 0, why);
        }
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let attachment = storage_v1::VolumeAttachment::of(object);
        let spec = attachment.spec();
        vec![
            spec.attacher().get().into(),
            spec.source().persistent_volume_name().get().into(),
            spec.node_name().get().into(),
            attachment.status().attached().get().into(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::{assert_create_errors, assert_status_errors};
    use crate::testing::defaulted;
    use crate::testing::{empty_cluster_context, error_paths};

    #[test]
    fn attachments_need_one_source_and_a_node() {
        let o = json!({"spec": {"attacher": "a", "source": {}, "nodeName": ""}});
        assert_eq!(
            error_paths(&VolumeAttachment.validate(&empty_cluster_context(), &o)),
            ["spec.source", "spec.nodeName"]
        );
        let o = json!({"spec": {"attacher": "a", "source": {"persistentVolumeName": "v"}, "nodeName": "n"}});
        assert!(
            VolumeAttachment
                .validate(&empty_cluster_context(), &o)
                .is_empty()
        );
        assert_eq!(
            error_paths(&VolumeAttachment.validate_update(
                &empty_cluster_context(),
                &o,
                &json!({})
            )),
            ["spec"]
        );
    }

    #[test]
    fn rules_follow_upstream() {
        let kind = &VolumeAttachment;
        let base = defaulted(
            kind,
            json!({"status": {}, "spec": {"attacher": "a", "nodeName": "n",
            "source": {"persistentVolumeName": "v"}}}),
        );
        let cases = r#"
            {"attacher": "a b"} => ~.attacher Invalid;
            {"source": {"persistentVolumeName": "V"}} => ~.source.persistentVolumeName Invalid;
            {"source": {"inlineVolumeSpec": {}}} => ~.source Forbidden;
        "#;
        assert_create_errors(kind, &base, "/spec", cases);
        let cases = r#"
            {"attachError": {"message": "LONG", "errorCode": -1}} =>
                ~.attachError.message TooLong, ~.attachError.errorCode Invalid;
            {"attachmentMetadata": {"a": "LONG"}} => ~.attachmentMetadata TooLong;
        "#
        .replace("LONG", &"a".repeat(256 << 10));
        assert_status_errors(kind, &base, &cases);
    }
}
