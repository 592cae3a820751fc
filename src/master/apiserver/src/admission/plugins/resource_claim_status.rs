//! The `ResourceClaimStatus` admission plugin: authorizes the parts of a ResourceClaim's status
//! separately. Allocating and reserving requires a permission on `resourceclaims/binding`;
//! reporting a driver's devices requires one on `resourceclaims/driver` with the driver's name.
//! Upstream checks this in the strategy of the kind
//! (`DRAResourceClaimGranularStatusAuthorization`).

use std::collections::BTreeSet;

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_api::field::{Error, Path};
use kontiki_api::well_known::NODE_NAME_USER_EXTRA;
use kontiki_auth::authorizer::Attributes;
use kontiki_model::Field;
use kontiki_model::core_v1::NodeSelectorOperator;
use kontiki_model::resource_v1::{self, AllocationResult};

use crate::admission::{AdmissionContext, AdmissionPlugin, AdmissionRequest};

const GROUP: &str = "resource.k8s.io";
const CLAIMS: &str = "resourceclaims";

pub(in crate::admission) struct ResourceClaimStatus;

#[async_trait]
impl AdmissionPlugin for ResourceClaimStatus {
    fn name(&self) -> &'static str {
        "ResourceClaimStatus"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.is_for(GROUP, CLAIMS) && request.subresource == "status"
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let (new, old) = request.objects::<resource_v1::ResourceClaim>();
        let (new, old) = (new.status(), old.status());
        // `update` and `patch` can make the same changes, so a permission for either is enough.
        // `prefix` precedes the verb, as in `associated-node:update`.
        let may = |prefix: &str, subresource: &str, namespace: &str, name: &str| {
            ["update", "patch"].iter().any(|verb| {
                (cx.is_authorized)(&Attributes {
                    verb: &format!("{prefix}{verb}"),
                    group: GROUP,
                    resource: CLAIMS,
                    subresource,
                    namespace,
                    name,
                    ..Attributes::default()
                })
            })
        };
        // Upstream's errors are those of a validation, which quote the refusal of the authorizer.
        let refuse = |field: &str, changed: &str, subresource: &str, verb: &str, name: &str| {
            let user = &request.user.name;
            let why = format!(
                "changing {changed} requires resource=\"{CLAIMS}/{subresource}\", verb=\"{verb}\" permission: {CLAIMS}.{GROUP}{name} is \
                 forbidden: User {user:?} cannot {verb} resource \"{CLAIMS}/{subresource}\" in API group \"{GROUP}\""
            );
            let error = Error::forbidden(&Path::new("status").child(field), why);
            ApiError::invalid(GROUP, "ResourceClaim", request.name, &[error])
        };
        let is_rebound = new.allocation().json() != old.allocation().json()
            || !new.reserved_for().equals(old.reserved_for());
        if is_rebound && !may("", "binding", "", "") {
            let changed = "status.allocation or status.reservedFor";
            return Err(refuse("allocation", changed, "binding", "update", ""));
        }
        let is_on_node = allocated_node(new.allocation()).is_some_and(|node| {
            let mut extra = request.user.extra.iter();
            request.user.name.starts_with("system:serviceaccount:")
                && extra.any(|(key, values)| key == NODE_NAME_USER_EXTRA && values[..] == [node])
        });
        for driver in changed_drivers(new, old) {
            let may = |prefix| may(prefix, "driver", request.namespace, driver);
            if !(may("arbitrary-node:") || is_on_node && may("associated-node:")) {
                let verb = if is_on_node {
                    "associated-node:update"
                } else {
                    "arbitrary-node:update"
                };
                let name = format!(" {driver:?}");
                return Err(refuse("devices", "status.devices", "driver", verb, &name));
            }
        }
        Ok(())
    }
}

/// The drivers whose entries in `status.devices` differ, apart from those of devices that are no
/// longer allocated.
fn changed_drivers<'a>(
    new: Field<'a, resource_v1::ResourceClaimStatus>,
    old: Field<'a, resource_v1::ResourceClaimStatus>,
) -> BTreeSet<&'a str> {
    let added = new
        .devices()
        .iter()
        .filter(|d| !old.devices().iter().any(|o| o.json() == d.json()));
    let removed = old.devices().iter().filter(|d| {
        new.allocation().is_set() && !new.devices().iter().any(|n| n.json() == d.json())
    });
    added.chain(removed).map(|d| d.driver().get()).collect()
}

/// Returns the node of an allocation that is restricted to a single node.
fn allocated_node(allocation: Field<'_, AllocationResult>) -> Option<&str> {
    let term = allocation.node_selector().node_selector_terms().single()?;
    let field = term.match_fields().single()?;
    let is_by_name = field.key().get() == "metadata.name"
        && field.operator().is(NodeSelectorOperator::In)
        && term.match_expressions().is_empty();
    field.values().single()?.opt().filter(|_| is_by_name)
}

#[cfg(test)]
mod tests {
    use kontiki_api::UserInfo;
    use kontiki_api::catalogue::known;
    use kontiki_json::json;

    use super::*;
    use crate::admission::{AdmissionOperation, testing};
    use crate::engine::options::WriteOptions;
    use kontiki_json::Value;

    /// Whether a pod on `node` may change the status with only the permission `permission` (verb,
    /// subresource and name).
    fn is_admitted(new: &Value, old: &Value, node: &str, permission: (&str, &str, &str)) -> bool {
        let user = UserInfo {
            name: "system:serviceaccount:ns:driver".into(),
            extra: vec![(NODE_NAME_USER_EXTRA.into(), vec![node.into()])],
            ..UserInfo::default()
        };
        let (options, old) = (WriteOptions::default(), json!({"status": old}));
        let request = AdmissionRequest {
            operation: AdmissionOperation::Update,
            subresource: "status",
            old_object: Some(&old),
            ..testing::create_request(
                known::resourceclaims(),
                json!({"status": new}),
                &options,
                &user,
            )
        };
        let is_authorized = |a: &Attributes<'_>| (a.verb, a.subresource, a.name) == permission;
        let objects = testing::fake_reader(Vec::new());
        let mut cx = AdmissionContext {
            is_authorized: &is_authorized,
            ..testing::context(&objects)
        };
        testing::validate(&ResourceClaimStatus, &request, &mut cx).is_ok()
    }

    #[test]
    fn a_driver_reports_on_its_own_devices_and_does_not_allocate() {
        let field = json!({"key": "metadata.name", "operator": "In", "values": ["n1"]});
        let allocated = json!({"allocation": {"nodeSelector": {"nodeSelectorTerms": [{"matchFields": [field]}]}}});
        let mut reported = allocated.clone();
        reported["devices"] = json!([{"driver": "gpu.io"}]);
        let (binding, local) = (
            ("update", "binding", ""),
            ("associated-node:patch", "driver", "gpu.io"),
        );
        assert!(is_admitted(&allocated, &json!({}), "n1", binding));
        assert!(is_admitted(&json!({}), &reported, "n1", binding));
        assert!(!is_admitted(&allocated, &json!({}), "n1", local));
        assert!(is_admitted(&reported, &allocated, "n1", local));
        assert!(!is_admitted(&reported, &allocated, "n2", local));
        assert!(!is_admitted(&allocated, &reported, "n1", binding));
        for (driver, is_own) in [("gpu.io", true), ("nic.io", false)] {
            let permission = ("arbitrary-node:update", "driver", driver);
            assert_eq!(is_admitted(&reported, &allocated, "n2", permission), is_own);
        }
    }
}
