//! [`DirectoryRequests`]: requests that a kubelet copy or remove directories of local volumes, and
//! [`DirectoryResults`]: the results that it reports. Both are annotations of the Node
//! ([`kontiki_api::local_volumes`]); this module patches the requests. A *discard* is the removal
//! of a directory.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_api::local_volumes::{
    self, COPY_REQUESTS, COPY_RESULTS, CopyRequest, CopyResult, DISCARD_REQUESTS, DISCARD_RESULTS,
    parse_by_directory_name, parse_directory_names,
};
use kontiki_api::model;
use kontiki_reconcile::{CallError, Informer};

use crate::cached_client::CachedClient;
use crate::views::{NodeView, PersistentVolume};

/// The maximum number of pending copies, and of pending removals, per controller and node. Further
/// requests wait, because annotations are limited in size.
const REQUESTS_MAX: usize = 64;

/// The requests of one controller, by directory name.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DirectoryRequests {
    pub(crate) copies: BTreeMap<String, CopyRequest>,
    pub(crate) directories_to_discard: BTreeSet<String>,
}

impl DirectoryRequests {
    /// Replaces the node's requests for directories whose names have this prefix.
    pub(crate) async fn replace_on_node_for_prefix(
        self,
        nodes: &CachedClient<NodeView>,
        node: &NodeView,
        prefix: &str,
    ) -> Result<(), CallError> {
        let annotations = &node.metadata.annotations;
        let mut copies: BTreeMap<String, CopyRequest> =
            parse_by_directory_name(annotations.get(COPY_REQUESTS));
        copies.retain(|name, _| !name.starts_with(prefix));
        copies.extend(self.copies.into_iter().take(REQUESTS_MAX));
        let others = parse_directory_names(annotations.get(DISCARD_REQUESTS))
            .filter(|name| !name.starts_with(prefix));
        let requested = self
            .directories_to_discard
            .iter()
            .map(String::as_str)
            .take(REQUESTS_MAX);
        let discards =
            Vec::from_iter(others.chain(requested).collect::<BTreeSet<&str>>()).join(",");
        let desired = BTreeMap::from([
            (
                COPY_REQUESTS,
                local_volumes::encode_by_directory_name(&copies),
            ),
            (
                DISCARD_REQUESTS,
                Some(discards).filter(|list| !list.is_empty()),
            ),
        ]);
        if desired
            .iter()
            .any(|(key, value)| annotations.get(*key) != value.as_ref())
        {
            let patch = model!(core_v1::Node, {"metadata": {"annotations": desired}});
            nodes.patch(node, patch).await?;
        }
        Ok(())
    }
}

/// The results that a kubelet has reported for the requests.
#[derive(Debug, Default)]
pub(crate) struct DirectoryResults {
    pub(crate) copy_results: BTreeMap<String, CopyResult>,
    pub(crate) removed_directories: BTreeSet<String>,
}

impl DirectoryResults {
    pub(crate) fn from_node(node: &NodeView) -> DirectoryResults {
        let annotations = &node.metadata.annotations;
        DirectoryResults {
            copy_results: parse_by_directory_name(annotations.get(COPY_RESULTS)),
            removed_directories: parse_directory_names(annotations.get(DISCARD_RESULTS))
                .map(str::to_owned)
                .collect(),
        }
    }
}

/// The request to copy the directory of a volume or snapshot.
pub(crate) fn directory_copy_request(
    source: &str,
    volumes: &Informer<PersistentVolume>,
) -> CopyRequest {
    let claim = volumes
        .get("", source)
        .and_then(|v| v.spec.claim_ref.clone());
    CopyRequest {
        source: source.to_owned(),
        claim: claim.map(|c| (c.namespace, c.name)),
    }
}
