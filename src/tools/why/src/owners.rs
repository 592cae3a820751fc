//! Finds the workload whose template a pod has.

use kontiki_api::ObjectMeta;
use kontiki_api::catalogue::known;

use crate::inquiry::{self, Inquiry};
use crate::objects::Object;

#[derive(Clone, Debug)]
pub(crate) struct Workload {
    pub(crate) kind: &'static str,
    pub(crate) object: Object,
}

async fn controller(inquiry: &Inquiry, owned: &ObjectMeta) -> Option<Workload> {
    let owner = owned.controller()?;
    let resource = match (&*owner.api_version, &*owner.kind) {
        ("apps/v1", "ReplicaSet") => known::replicasets(),
        ("apps/v1", "Deployment") => inquiry::resource("apps", "deployments"),
        ("apps/v1", "StatefulSet") => inquiry::resource("apps", "statefulsets"),
        ("apps/v1", "DaemonSet") => inquiry::resource("apps", "daemonsets"),
        ("batch/v1", "Job") => known::jobs(),
        ("batch/v1", "CronJob") => known::cronjobs(),
        _ => return None,
    };
    let object = inquiry.get(resource, &owned.namespace, &owner.name).await;
    Some(Workload {
        kind: resource.kind,
        object: object.ok()??,
    })
}

/// The topmost built-in owner that the user may read.
pub(crate) async fn of_pod(inquiry: &Inquiry, pod: &ObjectMeta) -> Option<Workload> {
    let direct = controller(inquiry, pod).await?;
    let above = controller(inquiry, &direct.object.metadata).await;
    above.or(Some(direct))
}
