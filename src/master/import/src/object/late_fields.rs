//! Adds the fields that objects lack which were last written before Kubernetes had them, as
//! upstream's `defaultOnRead` does.

use kontiki_api::Resource;
use kontiki_json::Value;
use kontiki_model::core_v1::{IPFamilyPolicy, PersistentVolumeClaim, Service, ServiceType};

const IPV4: &str = "IPv4";
const IPV6: &str = "IPv6";

pub(crate) fn ip_family(address: &str) -> &'static str {
    if address.contains(':') { IPV6 } else { IPV4 }
}

pub(super) fn add(object: &mut Value, resource: &Resource, primary_family: &str) {
    match (resource.group, resource.plural) {
        ("", "services") => add_ip_families(object, primary_family),
        ("", "persistentvolumeclaims") => {
            let mut claim = PersistentVolumeClaim::of_mut(object);
            if let Some(source) = claim.read().spec().data_source().json().cloned() {
                claim.spec().data_source_ref().default_to_json(source);
            }
        }
        _ => {}
    }
}

fn add_ip_families(object: &mut Value, primary_family: &str) {
    let spec = Service::of(object).spec();
    if spec.type_().is(ServiceType::ExternalName) {
        let mut service = Service::of_mut(object);
        service.spec().internal_traffic_policy().remove();
        return;
    }
    if !spec.ip_families().is_empty() || spec.cluster_ip().is_empty() {
        return;
    }
    let address = spec.cluster_ip().get().to_owned();
    let (policy, families) = match address.as_str() {
        "None" if spec.selector().is_empty() => {
            let other = if primary_family == IPV4 { IPV6 } else { IPV4 };
            (
                IPFamilyPolicy::RequireDualStack,
                vec![primary_family, other],
            )
        }
        "None" => (IPFamilyPolicy::SingleStack, vec![primary_family]),
        address => (IPFamilyPolicy::SingleStack, vec![ip_family(address)]),
    };
    let mut service = Service::of_mut(object);
    let mut spec = service.spec();
    spec.ip_family_policy().set(policy);
    spec.ip_families().set_json(Value::from_iter(families));
    spec.cluster_ips()
        .default_to_json(Value::from_iter([address]));
}
