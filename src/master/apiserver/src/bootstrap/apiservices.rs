//! Builds the APIServices of the built-in groups, which the server creates at startup. No I/O.

use kontiki_api::catalogue;
use kontiki_json::json;
use kontiki_model::apiregistration_v1::APIServiceSpec;

use super::BootstrapObject;
use crate::kinds::api_services::{APIREGISTRATION_GROUP, default_priority};
use crate::server::discovery::Discovery;

/// The label of APIServices that the server creates at its start.
const AUTOMANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";

/// One APIService for each built-in group version except `apiregistration.k8s.io`. There is none
/// for `metrics.k8s.io`, so that the manifest of an external metrics server can create it.
pub(super) fn objects(discovery: &Discovery) -> Vec<BootstrapObject> {
    let is_built_in = |(group, version): &(&str, &str)| {
        let mut resources = catalogue::all().iter();
        *group != APIREGISTRATION_GROUP
            && resources.any(|r| (r.group, r.version) == (*group, *version))
    };
    let served = discovery.group_versions().filter(is_built_in);
    served
        .map(|(group, version)| {
            let mut spec = json!({
                "version": version,
                "groupPriorityMinimum": default_priority(group),
                "versionPriority": version_priority(group, version),
            });
            if !group.is_empty() {
                APIServiceSpec::of_mut(&mut spec).group().set(group);
            }
            BootstrapObject {
                group: APIREGISTRATION_GROUP,
                plural: "apiservices",
                namespace: "",
                object: json!({
                    "metadata": {"name": format!("{version}.{group}"), "labels": {AUTOMANAGED: "onstart"}},
                    "spec": spec,
                }),
            }
        })
        .collect()
}

/// The `versionPriority` of an APIService. Within a group, discovery lists the version with the
/// highest number first.
fn version_priority(group: &str, version: &str) -> i64 {
    match (group, version) {
        ("", _) => 1,
        ("autoscaling", "v2") => 30,
        ("flowcontrol.apiserver.k8s.io" | "resource.k8s.io", "v1") => 21,
        _ => 15,
    }
}
