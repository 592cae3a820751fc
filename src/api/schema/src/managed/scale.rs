//! Translates field ownership between a workload and its `Scale`, so that writes to the subresource
//! `scale` conflict with the other managers of the replicas (upstream's `ScaleHandler`). No I/O.

use kontiki_api::object::get;
use kontiki_json::Value;

use super::MANAGED_FIELDS;
use super::fields::FieldSet;
use super::managers::{self, Manager, ManagerOperation};

const SCALE_API_VERSION: &str = "autoscaling/v1";

/// Returns the path of the replicas, as in `.spec.replicas`, in an API version of the workload.
pub type ReplicasPath<'a> = &'a dyn Fn(&str) -> Option<&'a str>;

/// Gives a `Scale` the managers of its workload's replicas.
pub fn copy_managers_to_scale(workload: &Value, scale: &mut Value, path: ReplicasPath<'_>) {
    let mut owners = managers_of(workload);
    owners.retain(|owner| !owned_replicas(owner, path).is_empty());
    for owner in &mut owners {
        owner.api_version = SCALE_API_VERSION.to_owned();
        owner.fields = field_set(".spec.replicas");
    }
    managers::encode(scale, owners);
}

/// Takes the replicas of a workload from the managers that its written `Scale` no longer has, and
/// gives them to those that it has gained. `api_version` is that of the request's workload.
pub fn copy_managers_from_scale(
    scale: &Value,
    workload: &mut Value,
    api_version: &str,
    path: ReplicasPath<'_>,
) {
    let mut in_scale = managers_of(scale);
    let has_replicas = |owner: &Manager| field_set(".spec.replicas").is_subset(&owner.fields);
    // As in upstream, an applier keeps the replicas while it applies anything to the scale.
    in_scale.retain(|owner| has_replicas(owner) || owner.operation == ManagerOperation::Apply);
    let mut owners = managers_of(workload);
    for owner in &mut owners {
        let replicas = owned_replicas(owner, path);
        if !replicas.is_empty() && !in_scale.iter().any(|o| is_same_writer(o, owner)) {
            owner.fields.subtract(&replicas);
        }
    }
    for gained in in_scale.into_iter().filter(has_replicas) {
        let has_replicas = |o: &Manager| !owned_replicas(o, path).is_empty();
        if !owners
            .iter()
            .any(|o| is_same_writer(o, &gained) && has_replicas(o))
        {
            let gained = Manager {
                api_version: api_version.to_owned(),
                fields: path(api_version).map_or_default(field_set),
                // Upstream records no time.
                time: String::new(),
                ..gained
            };
            managers::add_or_merge(&mut owners, gained);
        }
    }
    managers::encode(workload, owners);
}

fn managers_of(object: &Value) -> Vec<Manager> {
    managers::decode(get(object, &MANAGED_FIELDS).cloned()).unwrap_or_default()
}

/// The replicas, if this manager of a workload owns them.
fn owned_replicas(owner: &Manager, path: ReplicasPath<'_>) -> FieldSet {
    let replicas = path(&owner.api_version).map_or_default(field_set);
    owner.fields.intersection(&replicas)
}

/// Whether two entries differ at most in their API version, fields and time.
fn is_same_writer(a: &Manager, b: &Manager) -> bool {
    (a.operation, &a.name, &a.subresource) == (b.operation, &b.name, &b.subresource)
}

fn field_set(path: &str) -> FieldSet {
    let names: Vec<&str> = path.trim_start_matches('.').split('.').collect();
    FieldSet::from_paths(&[&names])
}
