//! The ServiceCIDR controller: writes the `Ready` condition of ServiceCIDRs, and keeps a deleted
//! ServiceCIDR by a finalizer while a Service has an address that no other range contains.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ipnet::IpNet;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::conditions;
use kontiki_api::core_v1::ConditionStatus;
use kontiki_api::{ObjectMeta, model, view};
use kontiki_base::Clock;
use kontiki_reconcile::{Action, CallError, Informer, InformerEvent, Reconciler, WorkQueue};

use crate::cached_client::CachedClient;
use crate::context::ControllerContext;
use crate::monitored_resources::builtin_resource;
use crate::views::{Condition, Service};
use crate::writes::{add_finalizer_patch, remove_finalizers_patch};

const WORKERS: usize = 1;
const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// How long a range stays after its deletion, so that all masters have stopped allocating from it.
const DELETION_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// A ServiceCIDR.
#[view(of = networking_v1::ServiceCIDR)]
pub struct ServiceCidr {
    pub metadata: ObjectMeta,
    pub spec: ServiceCidrSpec,
    pub status: ServiceCidrStatus,
}

/// The spec of a ServiceCIDR.
#[view(of = networking_v1::ServiceCIDRSpec)]
pub struct ServiceCidrSpec {
    pub cidrs: Vec<IpNet>,
}

/// The status of a ServiceCIDR.
#[view(of = networking_v1::ServiceCIDRStatus)]
pub struct ServiceCidrStatus {
    pub conditions: Vec<Condition>,
}

kontiki_reconcile::impl_view!(ServiceCidr);

impl ServiceCidr {
    fn contains(&self, ip: IpAddr) -> bool {
        self.spec.cidrs.iter().any(|cidr| cidr.contains(&ip))
    }
}

struct ServiceCidrController {
    cidrs: CachedClient<ServiceCidr>,
    services: Informer<Service>,
    clock: Arc<dyn Clock>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let resource = builtin_resource("networking.k8s.io", "v1", "servicecidrs");
    let cidrs = context.cached_client::<ServiceCidr>(resource, "service-cidr-controller");
    let services = context.informer::<Service>(known::services());
    let queue: WorkQueue<String> = WorkQueue::default();
    // A deleted range may become removable when a new range covers it, or when its last Service is
    // deleted.
    let add_deleted = {
        let (q, cidrs) = (queue.clone(), cidrs.informer.clone());
        move || {
            let deleted = cidrs.list().into_iter();
            let deleted = deleted.filter(|c| c.metadata.is_deleting());
            deleted.for_each(|c| q.add(c.metadata.name.clone()));
        }
    };
    let (q, enqueue_deleted) = (queue.clone(), add_deleted.clone());
    cidrs.add_event_handler(move |e| {
        q.add(e.object().metadata.name.clone());
        if matches!(e, InformerEvent::Added(_)) {
            enqueue_deleted();
        }
    });
    services.add_event_handler(move |e| {
        if !matches!(e, InformerEvent::Added(_)) {
            add_deleted();
        }
    });
    let controller = ServiceCidrController {
        cidrs,
        services,
        clock: context.clock.clone(),
    };
    context.run(&queue, WORKERS, controller);
}

/// The next step for a ServiceCIDR.
#[derive(Debug, PartialEq)]
pub enum ServiceCidrCommand {
    /// Add the finalizer.
    AddFinalizer,
    /// Remove the finalizer.
    RemoveFinalizer,
    /// Report this condition.
    SetCondition(Condition),
    /// Check again after this time.
    RecheckAfter(Duration),
}

/// Plans the next step for a ServiceCIDR. `addresses` are the cluster IPs of all Services.
pub fn plan(
    cidr: &ServiceCidr,
    all: &[Arc<ServiceCidr>],
    addresses: impl Iterator<Item = IpAddr>,
    now: Timestamp,
) -> Option<ServiceCidrCommand> {
    let m = &cidr.metadata;
    let is_protected = m.finalizers.iter().any(|f| f == FINALIZER);
    let report = |status: ConditionStatus, reason: &str, message: &str| {
        let is_same =
            |c: &Condition| c.status == status && c.reason == reason && c.message == message;
        let current = conditions::find(&cidr.status.conditions, "Ready");
        let condition = Condition::new("Ready", status, reason, message, now);
        (!current.is_some_and(is_same)).then_some(ServiceCidrCommand::SetCondition(condition))
    };
    let Some(deleted_at) = m.deletion_timestamp.as_ref() else {
        if !is_protected {
            return Some(ServiceCidrCommand::AddFinalizer);
        }
        return report(
            ConditionStatus::True,
            "",
            "Kubernetes Service CIDR is ready",
        );
    };
    if !is_protected {
        return None;
    }
    let others = || all.iter().filter(|other| other.metadata.name != m.name);
    let is_needed = |ip: IpAddr| cidr.contains(ip) && !others().any(|other| other.contains(ip));
    if addresses.into_iter().any(is_needed) {
        return report(
            ConditionStatus::False,
            "Terminating",
            "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR",
        );
    }
    let deleted_at: Timestamp = deleted_at.parse().unwrap_or(now);
    let age = Duration::try_from(now.duration_since(deleted_at)).unwrap_or_default();
    Some(match DELETION_GRACE_PERIOD.checked_sub(age) {
        Some(remaining) if !remaining.is_zero() => ServiceCidrCommand::RecheckAfter(remaining),
        _ => ServiceCidrCommand::RemoveFinalizer,
    })
}

#[async_trait]
impl Reconciler<String> for ServiceCidrController {
    fn name(&self) -> &'static str {
        "service-cidr"
    }

    async fn reconcile(&self, name: &String) -> Result<Action, CallError> {
        tokio::join!(self.cidrs.wait_for_sync(), self.services.wait_for_sync());
        let Some(cidr) = self.cidrs.get("", name) else {
            return Ok(Action::AwaitChange);
        };
        let services = self.services.list();
        let addresses = services.iter().flat_map(|s| s.cluster_ips());
        let command = plan(&cidr, &self.cidrs.list(), addresses, self.clock.now());
        match command {
            None => {}
            Some(ServiceCidrCommand::RecheckAfter(delay)) => {
                return Ok(Action::RequeueAfter(delay));
            }
            Some(ServiceCidrCommand::AddFinalizer) => {
                let patch = add_finalizer_patch(&cidr.metadata, FINALIZER);
                self.cidrs.patch(&cidr, patch).await?;
            }
            Some(ServiceCidrCommand::RemoveFinalizer) => {
                let patch = remove_finalizers_patch(&cidr.metadata, &[FINALIZER]);
                self.cidrs.patch(&cidr, patch).await?;
            }
            Some(ServiceCidrCommand::SetCondition(condition)) => {
                let mut all = cidr.status.conditions.clone();
                all.retain(|c| c.kind != condition.kind);
                all.push(condition);
                let status = model!(networking_v1::ServiceCIDRStatus, {"conditions": all});
                self.cidrs.patch_status(&cidr, &status).await?;
            }
        }
        Ok(Action::AwaitChange)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn cidr(name: &str, range: &str, deleted: Option<&str>) -> Arc<ServiceCidr> {
        let mut object = json!({"metadata": {"name": name, "finalizers": [FINALIZER]}, "spec": {"cidrs": [range]}});
        if let Some(time) = deleted {
            object["metadata"]["deletionTimestamp"] = time.into();
        }
        Arc::new(kontiki_json::from_value(object).expect("a ServiceCIDR"))
    }

    #[test]
    fn a_deleted_range_stays_while_services_need_it() {
        let now: Timestamp = "2030-01-01T00:00:30Z".parse().expect("a time");
        let small = cidr("small", "10.1.0.0/24", Some("2030-01-01T00:00:00Z"));
        let large = cidr("large", "10.1.0.0/16", None);
        let plan = |all: &[Arc<ServiceCidr>], ip: &str| {
            let ip: IpAddr = ip.parse().expect("an address");
            plan(&small, all, [ip].into_iter(), now)
        };
        let alone = [small.clone()];
        let Some(ServiceCidrCommand::SetCondition(condition)) = plan(&alone, "10.1.0.7") else {
            panic!("it is in use");
        };
        assert_eq!(
            (condition.status.as_str(), &*condition.reason),
            ("False", "Terminating")
        );
        assert_eq!(
            plan(&alone, "10.2.0.7"),
            Some(ServiceCidrCommand::RemoveFinalizer)
        );
        let both = [small.clone(), large];
        assert_eq!(
            plan(&both, "10.1.0.7"),
            Some(ServiceCidrCommand::RemoveFinalizer)
        );
    }

    #[test]
    fn a_deleted_range_is_released_after_the_grace_period() {
        let now: Timestamp = "2030-01-01T00:00:04Z".parse().expect("a time");
        let range = cidr("a", "10.1.0.0/24", Some("2030-01-01T00:00:00Z"));
        let next = plan(
            &range,
            std::slice::from_ref(&range),
            std::iter::empty(),
            now,
        );
        assert_eq!(
            next,
            Some(ServiceCidrCommand::RecheckAfter(Duration::from_secs(6)))
        );
    }
}
