//! `kontiki why`: follows the chain from an object to the first cause of its trouble, and names the
//! remedy.
//!
//! Entry point: [`answer`], which a master calls for `/kontiki/v1/why`. The command and the
//! dashboard print its [`Explanation`]. An inquiry has three phases: `dispatch` checks the objects,
//! `degradation` checks whether the pods that run are slow or stale, and `changes` finds the change
//! behind the finding.
//!
//! Invariants: it only reads, with the rights of its user. A cause is what a component has reported
//! about the present state, or what follows from objects that were read. Anything less is
//! [`Verdict::Unknown`]. A change is named only if it has touched a field that bears on the
//! finding. What could not be checked is in the notes.

mod autoscaler;
mod certificates;
mod changes;
mod commands;
mod configuration;
mod degradation;
mod dispatch;
mod gateway;
mod inquiry;
mod kinds;
mod limit_ranges;
mod namespace;
mod node;
mod objects;
mod owners;
mod pod;
mod proxy;
mod quantities;
mod route;
mod scheduling;
mod service;
mod stopped_volume;
mod storage;
mod suspects;
#[cfg(test)]
mod tests;
mod text;
mod volume_copies;
mod workload;

use std::sync::Arc;

use kontiki_api::{ApiError, catalogue};
use kontiki_json::Value;
use kontiki_networkpolicy::verdict::ConnectionSource;
use kontiki_reconcile::Api;

pub use commands::{object_arguments, time_before, undo_command};
use degradation::{schedules, shifts};
pub use inquiry::{ChainLink, Explanation, Finding, RunningImage, Verdict};
use inquiry::{Inquiry, Outcome};

/// The [`Explanation`] for a query with `object` (KIND/NAME), `namespace`, and optionally `from`: a
/// pod, as NAME or NAMESPACE/NAME, whose connections to a Service or pod are in question.
///
/// # Errors
/// The query is not valid, or its objects do not exist or may not be read.
pub async fn answer(api: Arc<dyn Api>, query: Vec<(String, String)>) -> Result<Value, ApiError> {
    let parameter = |name| {
        query
            .iter()
            .find(|(key, value)| key == name && !value.is_empty())
            .map(|(_, value)| value.as_str())
    };
    let namespace = parameter("namespace").unwrap_or("default");
    let mut inquiry = Inquiry::new(api);
    let (resource, name) =
        kinds::parse_object(&inquiry, parameter("object").unwrap_or_default()).await?;
    let object: Value = inquiry.require(resource, namespace, name).await?;
    let client: Option<Value> = match parameter("from") {
        Some(_) if !matches!((resource.group, resource.kind), ("", "Service" | "Pod")) => {
            return Err(ApiError::bad_request(
                "--from applies to a Service or a pod",
            ));
        }
        Some(from) => {
            let from = from.strip_prefix("pod/").unwrap_or(from);
            let (namespace, name) = from.split_once('/').unwrap_or((namespace, from));
            let pods = catalogue::known::pods();
            Some(inquiry.require(pods, namespace, name).await?)
        }
        None => None,
    };
    let outcome = match client {
        Some(client) => dispatch::explain_from(&mut inquiry, resource, &object, &client).await,
        None if resource == catalogue::known::namespaces() => {
            namespace::explain(&mut inquiry, &object).await
        }
        None => dispatch::explain(&mut inquiry, resource, &object, ConnectionSource::Any).await,
    };
    changes::read_recent(&mut inquiry).await;
    let outcome = Box::pin(confirm(&mut inquiry, outcome)).await;
    let outcome = Box::pin(judge_recent_changes(&mut inquiry, outcome)).await;
    let outcome = Box::pin(changes::attribute(&mut inquiry, outcome)).await;
    Ok(kontiki_json::json!(inquiry.conclude(outcome).await))
}

/// Finds the changes that are a finding by themselves.
async fn judge_recent_changes(inquiry: &mut Inquiry, outcome: Outcome) -> Outcome {
    inquiry.extend_deadline();
    let is_idle =
        |f: &Finding| f.verdict == Verdict::Waiting && inquiry.subject_kind() == "CronJob";
    if outcome.as_ref().err().is_none_or(is_idle) {
        schedules::explain(inquiry).await?;
    }
    shifts::explain(inquiry, outcome).await
}

/// Asks the nodes to confirm what the objects say, unless these already show a cause, and then
/// whether the pods are slow.
async fn confirm(inquiry: &mut Inquiry, outcome: Outcome) -> Outcome {
    let outcome = match outcome {
        Err(finding) if finding.is_cause() => Err(finding),
        outcome => {
            inquiry.confirm_ready_pods().await?;
            match outcome {
                Ok(()) => proxy::connect(inquiry).await,
                doubt => doubt,
            }
        }
    };
    degradation::explain(inquiry, outcome).await
}
