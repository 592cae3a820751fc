//! Derives the runtime's optional CRI features from its status, for the handler that a pod's
//! RuntimeClass names. Runtimes ignore unknown fields, so a pod that relies on such a feature is
//! not started unless the runtime reports it. No I/O.

use kontiki_api::core_v1::RecursiveReadOnlyMode;
use kontiki_api::model;
use kontiki_json::Value;

use crate::pod::view::Pod;
use crate::pod::view::volume::VolumeMount;
use crate::runtime::cri::v1 as cri;

/// The features of the runtime for one pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodRuntimeFeatures {
    /// Whether the pod's handler supports user namespaces.
    pub user_namespaces: bool,
    /// Whether the pod's handler supports recursive read-only mounts.
    pub recursive_read_only: bool,
    /// Whether the runtime can omit the supplemental groups that an image defines for its user.
    pub supplemental_groups_policy: bool,
}

impl PodRuntimeFeatures {
    /// Whether the features matter for a pod.
    pub(crate) fn are_needed_by(pod: &Pod) -> bool {
        let containers = pod.containers_with_ephemeral();
        let mut mounts = containers.flat_map(|c| &c.volume_mounts);
        pod.has_user_namespace()
            || pod.has_strict_supplemental_groups()
            || mounts.any(VolumeMount::requests_recursive_read_only)
    }

    /// Returns the features of a handler. An empty name is the default handler, and `None` means
    /// that the RuntimeClass is missing.
    pub(crate) fn for_handler(
        status: &cri::StatusResponse,
        handler: Option<&str>,
    ) -> PodRuntimeFeatures {
        let mut handlers = status.runtime_handlers.iter();
        let supported = handlers.find(|h| Some(h.name.as_str()) == handler);
        let supported = supported.and_then(|h| h.features).unwrap_or_default();
        PodRuntimeFeatures {
            user_namespaces: supported.user_namespaces,
            recursive_read_only: supported.recursive_read_only_mounts,
            supplemental_groups_policy: status
                .features
                .is_some_and(|f| f.supplemental_groups_policy),
        }
    }

    /// Whether a mount is recursively read-only.
    ///
    /// # Errors
    /// The mount requires it, and the runtime does not support it.
    pub(crate) fn is_recursive_read_only(&self, mount: &VolumeMount) -> Result<bool, String> {
        if mount.recursive_read_only == RecursiveReadOnlyMode::Enabled && !self.recursive_read_only
        {
            return Err(format!(
                "failed to resolve recursive read-only mode: volume {:?} requested recursive read-only mode, but it is not supported by the runtime",
                mount.name
            ));
        }
        Ok(self.recursive_read_only && mount.requests_recursive_read_only())
    }
}

/// Returns the error message for a pod with `hostUsers: false` whose handler does not support user
/// namespaces.
pub(crate) fn user_namespaces_unsupported_message(handler: &str) -> String {
    let subject = match handler {
        "" => "runtime".to_owned(),
        name => format!("RuntimeClass handler {name:?}"),
    };
    format!("can't set `spec.hostUsers: false`, {subject} does not support user namespaces")
}

/// `runtimeHandlers` and `features` of the Node's status. They are null, which a merge patch
/// removes, if the runtime reports none.
pub(crate) fn node_status_fields(status: &cri::StatusResponse) -> (Value, Value) {
    let mut handlers: Vec<&cri::RuntimeHandler> = status.runtime_handlers.iter().collect();
    // The handlers are sorted because containerd reports them in varying order.
    handlers.sort_by_key(|h| &h.name);
    let handler = |h: &&cri::RuntimeHandler| {
        let f = h.features.unwrap_or_default();
        model!(core_v1::NodeRuntimeHandler, {"name": h.name, "features": {
            "recursiveReadOnlyMounts": f.recursive_read_only_mounts,
            "userNamespaces": f.user_namespaces,
        }})
    };
    let handlers: Vec<Value> = handlers.iter().map(handler).collect();
    let policy = status.features.map(|f| f.supplemental_groups_policy);
    let features = policy.map(|p| model!(core_v1::NodeFeatures, {"supplementalGroupsPolicy": p}));
    (
        Some(handlers).filter(|h| !h.is_empty()).into(),
        features.into(),
    )
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn features_are_those_of_the_pods_handler() {
        let handler = |name: &str, has_all| cri::RuntimeHandler {
            name: name.into(),
            features: Some(cri::RuntimeHandlerFeatures {
                recursive_read_only_mounts: has_all,
                user_namespaces: has_all,
            }),
        };
        let status = cri::StatusResponse {
            runtime_handlers: vec![handler("vm", false), handler("", true)],
            ..cri::StatusResponse::default()
        };
        let has = |name| PodRuntimeFeatures::for_handler(&status, name).user_namespaces;
        assert_eq!(
            [Some(""), Some("vm"), Some("other"), None].map(has),
            [true, false, false, false]
        );
        let (handlers, features) = node_status_fields(&status);
        let first = json!({"name": "", "features": {"recursiveReadOnlyMounts": true, "userNamespaces": true}});
        assert_eq!((&handlers[0], features), (&first, Value::Null));
        assert_eq!(
            node_status_fields(&cri::StatusResponse::default()).0,
            Value::Null
        );
    }
}
