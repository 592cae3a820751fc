//! Plans the steps of a local VolumeSnapshotContent: copying the volume to a snapshot directory on
//! the node, and removing that directory when the object is deleted. No I/O.

use jiff::Timestamp;
use kontiki_api::local_volumes::{CopyResult, SNAPSHOT_DIRECTORY_PREFIX, VOLUME_NAME_PREFIX};
use kontiki_api::model;
use kontiki_api::object::time_text;
use kontiki_json::Value;

use super::{FINALIZER, has_finalizer};
use crate::storage::local_volume_requests::DirectoryResults;
use crate::views::{VolumeSnapshotContent, node_and_directory_of_local_handle};
use crate::writes::{add_finalizer_patch, remove_finalizers_patch};

/// The finalizer that upstream's snapshot controller adds, and that the driver has to remove.
const UPSTREAM_FINALIZER: &str =
    "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";

/// A step for a VolumeSnapshotContent. A plan has at most one write.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ContentStep {
    Patch(Value),
    SetStatus(Value),
    /// Request the node to copy the volume into a directory.
    Copy {
        source: String,
        target: String,
    },
    /// Request the removal of a directory.
    RemoveDirectory(String),
}

/// The node and directory with the data of a VolumeSnapshotContent.
struct SnapshotLocation<'a> {
    node: &'a str,
    directory: String,
    /// The source volume, unless the content was created for an existing directory.
    source: Option<&'a str>,
}

fn location(content: &VolumeSnapshotContent) -> Option<SnapshotLocation<'_>> {
    let handles = &content.spec.source;
    if let Some(handle) = &handles.snapshot_handle {
        let (node, directory) = node_and_directory_of_local_handle(handle)
            .filter(|(_, d)| d.starts_with(SNAPSHOT_DIRECTORY_PREFIX))?;
        let (directory, source) = (directory.to_owned(), None);
        return Some(SnapshotLocation {
            node,
            directory,
            source,
        });
    }
    let handle = handles.volume_handle.as_ref()?;
    let (node, volume) = node_and_directory_of_local_handle(handle)
        .filter(|(_, d)| d.starts_with(VOLUME_NAME_PREFIX))?;
    Some(SnapshotLocation {
        node,
        directory: format!("{SNAPSHOT_DIRECTORY_PREFIX}{}", content.metadata.uid),
        source: Some(volume),
    })
}

/// The node of a VolumeSnapshotContent, from its volume or snapshot handle (`NODE/DIRECTORY`);
/// empty if the handle is not valid.
pub(super) fn node_of(content: &VolumeSnapshotContent) -> &str {
    location(content).map_or("", |l| l.node)
}

/// Plans the next steps. `is_used` is true if the content's snapshot exists and is not being
/// deleted. `results` are the copies and removals that the kubelet has reported, or `None` if the
/// node has left the cluster. `size_bytes` returns the capacity of a volume.
pub(super) fn plan(
    content: &VolumeSnapshotContent,
    is_used: bool,
    results: Option<&DirectoryResults>,
    size_bytes: impl Fn(&str) -> Option<i64>,
    now: Timestamp,
) -> Vec<ContentStep> {
    let (m, location) = (&content.metadata, location(content));
    if m.is_deleting() && !is_used {
        let directory_to_remove = location.zip(results).filter(|(l, reported)| {
            content.spec.deletion_policy == "Delete"
                && !reported.removed_directories.contains(&l.directory)
        });
        return vec![match directory_to_remove {
            Some((l, _)) => ContentStep::RemoveDirectory(l.directory),
            None => {
                ContentStep::Patch(remove_finalizers_patch(m, &[FINALIZER, UPSTREAM_FINALIZER]))
            }
        }];
    }
    if !m.is_deleting() && !has_finalizer(m) {
        return vec![ContentStep::Patch(add_finalizer_patch(m, FINALIZER))];
    }
    if content.status.ready_to_use == Some(true) {
        return Vec::new();
    }
    let failure = |message: &str| {
        let is_new = content
            .status
            .error
            .as_ref()
            .is_none_or(|e| e.message != message);
        let status = model!("VolumeSnapshotContent.status", {
            "readyToUse": false,
            "error": {"message": message, "time": time_text(now)},
        });
        Vec::from_iter(is_new.then_some(ContentStep::SetStatus(status)))
    };
    let Some(SnapshotLocation {
        node,
        directory,
        source,
    }) = location
    else {
        return failure(
            "the handle must have the form NODE/DIRECTORY and name a local volume or snapshot",
        );
    };
    let Some(results) = results else {
        return failure(&format!("the node {node} does not exist"));
    };
    let (source, mut steps) = match (source, results.copy_results.get(&directory)) {
        (Some(source), None) => (source, Vec::new()),
        (Some(source), Some(CopyResult::Failed(why))) => (source, failure(why)),
        (None, _) | (_, Some(CopyResult::Done)) => {
            return vec![ContentStep::SetStatus(
                model!("VolumeSnapshotContent.status", {
                    "readyToUse": true, "error": null,
                    "snapshotHandle": format!("{node}/{directory}"),
                    "creationTime": i64::try_from(now.as_nanosecond()).ok(),
                    "restoreSize": source.and_then(size_bytes),
                }),
            )];
        }
    };
    steps.push(ContentStep::Copy {
        source: source.to_owned(),
        target: directory,
    });
    steps
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn steps(
        content: &Value,
        is_used: bool,
        results: Option<&DirectoryResults>,
    ) -> Vec<ContentStep> {
        let content = kontiki_json::from_value(content.clone()).expect("a content");
        plan(&content, is_used, results, |_| None, Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn a_directory_is_removed_only_with_the_policy_delete_and_after_its_snapshot() {
        let mut content = json!({
            "metadata": {"deletionTimestamp": "now", "finalizers": [FINALIZER, UPSTREAM_FINALIZER, "backup"]},
            "spec": {"deletionPolicy": "Delete", "source": {"snapshotHandle": "n1/snapshot-1"}},
            "status": {"readyToUse": true},
        });
        let results = DirectoryResults::default();
        let released = [ContentStep::Patch(
            json!({"metadata": {"finalizers": ["backup"]}}),
        )];
        assert_eq!(steps(&content, true, Some(&results)), []);
        assert_eq!(
            steps(&content, false, Some(&results)),
            [ContentStep::RemoveDirectory("snapshot-1".into())]
        );
        assert_eq!(steps(&content, false, None), released);
        content["spec"]["deletionPolicy"] = "Retain".into();
        assert_eq!(steps(&content, false, Some(&results)), released);
    }

    #[test]
    fn the_handle_of_a_snapshot_cannot_name_another_directory() {
        for handle in [
            "n1/pvc-1",
            "n1/snapshot-1/../pvc-1",
            "snapshot-1",
            "/snapshot-1",
        ] {
            let content = json!({"metadata": {"finalizers": [FINALIZER]}, "spec": {"source": {"snapshotHandle": handle}}});
            let steps = steps(&content, true, Some(&DirectoryResults::default()));
            assert!(
                matches!(&steps[..], [ContentStep::SetStatus(s)] if s["readyToUse"] == false),
                "{handle}"
            );
        }
    }
}
