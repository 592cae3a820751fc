//! [`Claims`]: finds the load balancers that compete with a Service for an address of the pool or,
//! without a pool, for a port of the nodes.

use std::sync::Arc;

use kontiki_reconcile::{Informer, InformerEvent};

use super::plan::{ingress_addresses, is_managed_load_balancer, is_pending, protocols_and_ports};
use crate::views::Service;

const BY_CLAIM: &str = "load-balancer-claim";
/// The index of the load balancers without an address. Its only value is the empty string.
const PENDING: &str = "pending-load-balancer";

/// Indexes of the Services.
#[derive(Clone)]
pub(super) struct Claims {
    services: Informer<Service>,
    has_pool: bool,
}

fn claims(service: &Service, has_pool: bool) -> Vec<String> {
    if !is_managed_load_balancer(service) {
        Vec::new()
    } else if has_pool {
        Vec::from_iter(ingress_addresses(service).iter().map(ToString::to_string))
    } else {
        let ports = protocols_and_ports(service);
        Vec::from_iter(ports.map(|(protocol, port)| format!("{port}/{protocol}")))
    }
}

impl Claims {
    /// Adds the indexes to an informer.
    pub(super) fn index(services: &Informer<Service>, has_pool: bool) -> Claims {
        services.add_indexer(BY_CLAIM, move |s| claims(s, has_pool));
        services.add_indexer(PENDING, |s| {
            Vec::from_iter((is_managed_load_balancer(s) && is_pending(s)).then(String::new))
        });
        let services = services.clone();
        Claims { services, has_pool }
    }

    /// The Services that claim something that this one claims, itself included.
    pub(super) fn competitors(&self, service: &Service) -> Vec<Arc<Service>> {
        let claims = claims(service, self.has_pool).into_iter();
        Vec::from_iter(claims.flat_map(|claim| self.services.by_index(BY_CLAIM, &claim)))
    }

    /// The Services that may gain or lose their addresses by an event.
    pub(super) fn affected_by(&self, event: &InformerEvent<Service>) -> Vec<Arc<Service>> {
        let (old, new) = match event {
            InformerEvent::Added(_) => return Vec::new(),
            InformerEvent::Updated { old, new } => (old, Some(new)),
            InformerEvent::Deleted(old) => (old, None),
        };
        let states = [old].into_iter().chain(new);
        let mut affected = Vec::from_iter(states.flat_map(|s| self.competitors(s)));
        let kept = new.map_or_default(|s| claims(s, self.has_pool));
        if self.has_pool && claims(old, true).iter().any(|ip| !kept.contains(ip)) {
            affected.extend(self.services.by_index(PENDING, ""));
        }
        affected
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kontiki_json::json;

    use super::*;

    fn service(name: &str, kind: &str, port: u16, ip: Option<&str>) -> Service {
        let ingress = Vec::from_iter(ip.map(|ip| json!({"ip": ip})));
        let service = json!({
            "metadata": {"name": name}, "spec": {"type": kind, "ports": [{"port": port}]},
            "status": {"loadBalancer": {"ingress": ingress}},
        });
        kontiki_json::from_value(service).expect("a Service")
    }

    #[test]
    fn a_change_affects_only_those_that_want_what_it_releases() {
        for (has_pool, kind, want) in [
            (true, "LoadBalancer", ""),
            (true, "ClusterIP", "other-port same-port"),
            (false, "ClusterIP", "same-port"),
        ] {
            let services = Informer::default();
            let claims = Claims::index(&services, has_pool);
            services.insert(service("served", "LoadBalancer", 82, Some("192.0.2.2")));
            services.insert(service("same-port", "LoadBalancer", 80, None));
            services.insert(service("other-port", "LoadBalancer", 81, None));
            let [old, new] =
                ["LoadBalancer", kind].map(|k| Arc::new(service("a", k, 80, Some("192.0.2.1"))));
            let affected = claims.affected_by(&InformerEvent::Updated { old, new });
            let names = BTreeSet::from_iter(affected.iter().map(|s| &*s.metadata.name));
            assert_eq!(Vec::from_iter(names).join(" "), want, "{has_pool} {kind}");
        }
    }
}
