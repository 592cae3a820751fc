//! Writes the steps of an undo.
//!
//! Objects come back without owners first, as those get new UIDs. So an operator also finds the
//! passwords and claims that it had generated before it sees its own object.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_api::{Reason, catalogue, object};
use kontiki_client::RestClient;
use kontiki_json::{Value, json};
use kontiki_model::meta_v1::OwnerReference;
use kontiki_model::{core_v1, metadata};
use kontiki_reconcile::history::UNDO_CLIENT;
use kontiki_reconcile::{CallError, Client, DeleteOptions, PatchKind, Request, Verb, if_exists};
use kontiki_why::object_arguments;
use tokio::time::Instant;

use super::Plan;
use super::plan::{self, Action, Step};
use crate::commands::cluster::claims;
use crate::commands::cluster::volume::operation::discover;
use crate::output::{self, print};

/// How long a new definition may take to be served.
const ESTABLISH_TIME_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

async fn patch(client: &Client, step: &Step, patch: &Value) -> Result<Value, CallError> {
    let key = (&*step.change.namespace, &*step.change.name);
    (client.patch(step.resource, key, "", PatchKind::Merge, patch)).await
}

async fn get(client: &Client, step: &Step) -> Result<Value, CallError> {
    (client.get(step.resource, &step.change.namespace, &step.change.name)).await
}

async fn delete(client: &Client, step: &Step, uid: &str) -> Result<()> {
    let options = DeleteOptions {
        propagation_policy: Some("Background"),
        ..DeleteOptions::for_uid(uid)
    };
    let request = Request {
        verb: Verb::Delete,
        resource: step.resource,
        namespace: step.change.namespace.clone(),
        name: step.change.name.clone(),
        subresource: "",
        // The history tells the writes of an undo by it.
        query: vec![("fieldManager", UNDO_CLIENT.to_owned())],
        body: serde_json::to_vec(&options)?.into(),
    };
    Ok(if_exists(client.api().call(request).await).map(drop)?)
}

/// A Service or its patch with the former address and node ports, and then with fewer of them, each
/// with what it lacks. `service` has no address.
fn service_variants(service: &Value, former: &Value) -> Vec<(Value, Option<&'static str>)> {
    let with_address = |mut service: Value| {
        let (former, mut new) = (
            core_v1::Service::of(former).spec(),
            core_v1::Service::of_mut(&mut service),
        );
        new.spec().cluster_ip().copy_from(former.cluster_ip());
        new.spec().cluster_ips().copy_from(former.cluster_ips());
        service
    };
    let mut without_ports = service.clone();
    let mut fields = core_v1::Service::of_mut(&mut without_ports);
    fields.spec().health_check_node_port().remove();
    for mut port in fields.spec().ports().items() {
        port.node_port().remove();
    }
    vec![
        (with_address(service.clone()), None),
        (service.clone(), Some("address")),
        (with_address(without_ports.clone()), Some("node port")),
        (without_ports, Some("address and node port")),
    ]
}

async fn create(
    client: &Client,
    step: &Step,
    new: &Value,
    deadline: Instant,
) -> Result<(), CallError> {
    loop {
        match client
            .create(step.resource, &step.change.namespace, new)
            .await
        {
            Err(e) if e.is_not_found() && Instant::now() < deadline => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            // A controller was faster, as with the ServiceAccount `default`.
            Err(e) if e.is_already_exists() => {
                let wanted = step.wanted.as_ref().expect("a new object is wanted");
                return match plan::update(step.resource, &get(client, step).await?, wanted) {
                    Action::Update { patch: body, .. } => {
                        patch(client, step, &body).await.map(drop)
                    }
                    _ => Ok(()),
                };
            }
            result => return result.map(drop),
        }
    }
}

/// Sends a new object or a patch. That of a Service is repeated without what another has taken.
async fn write(
    step: &Step,
    body: &Value,
    send: impl AsyncFn(&Value) -> Result<(), CallError>,
) -> Result<()> {
    let has_address = |service: &Value| core_v1::Service::of(service).spec().cluster_ip().is_set();
    let is_new = matches!(step.action, Action::Create(_));
    let former = (step.wanted.as_ref())
        .filter(|_| is_new || !step.present.as_ref().is_some_and(has_address));
    let variants = match (step.resource.group, step.resource.kind) {
        ("", "Service") => service_variants(body, former.unwrap_or(&Value::Null)),
        _ => vec![(body.clone(), None)],
    };
    let mut refusal = None;
    for (body, lost) in variants {
        match (send(&body).await, lost) {
            (Ok(()), None) => return Ok(()),
            (Ok(()), Some(lost)) => {
                let object = object_arguments(&step.change);
                return print(&format!(
                    "{object} has a new {lost}, as the former is in use."
                ));
            }
            (Err(e), _) if e.api_error().is_some_and(|e| e.reason() == Reason::Invalid) => {
                refusal = Some(e);
            }
            (Err(e), _) => return Err(e.into()),
        }
    }
    Err(refusal.expect("there is a variant").into())
}

/// The former references to the owners that exist now.
async fn present_owners(
    rest: &RestClient,
    client: &Client,
    step: &Step,
    wanted: &Value,
) -> Result<Vec<Value>> {
    let mut owners = Vec::new();
    for former in metadata(wanted).owner_references().iter() {
        let (version, kind) = (former.api_version().get(), former.kind().get());
        let name = former.name().get();
        // A StatefulSet gives a claim to its pod only to delete it.
        if (step.resource.kind, kind) == ("PersistentVolumeClaim", "Pod") {
            continue;
        }
        let resource = match catalogue::by_api_version(version, kind) {
            Some(resource) => Some(resource),
            None => discover(rest, version, kind).await?,
        };
        let owner: Option<Value> = match resource {
            Some(resource) => {
                let namespace = if resource.namespaced {
                    &*step.change.namespace
                } else {
                    ""
                };
                client.get_opt(resource, namespace, name).await?
            }
            None => None,
        };
        match owner.filter(|owner| !metadata(owner).is_deleting()) {
            Some(owner) => {
                let mut reference = former.to_json();
                OwnerReference::of_mut(&mut reference)
                    .uid()
                    .set(object::uid(&owner));
                owners.push(reference);
            }
            None => {
                let object = object_arguments(&step.change);
                print(&format!(
                    "{object} has lost its owner, as there is no {kind} {name}."
                ))?;
            }
        }
    }
    Ok(owners)
}

/// Restores the owners and then the field managers, without which the next server-side apply would
/// have conflicts. Until then the object has this command as a manager, which a second run sees.
async fn finish(rest: &RestClient, client: &Client, step: &Step, wanted: &Value) -> Result<()> {
    let owners = present_owners(rest, client, step, wanted).await?;
    let mut present = get(client, step).await?;
    let uid = object::uid(&present).to_owned();
    if metadata(&present).owner_references().items() != owners {
        let body = json!({"metadata": {"uid": uid, "ownerReferences": owners}});
        present = patch(client, step, &body).await?;
    }
    let entries = |object: &Value, are_of_status: bool| {
        let all = metadata(object).managed_fields().iter();
        let others = all.filter(|entry| entry.manager().get() != UNDO_CLIENT);
        let wanted = others.filter(|e| (e.subresource().get() == "status") == are_of_status);
        Vec::from_iter(wanted.map(|entry| entry.to_json()))
    };
    let mut managers = [entries(wanted, false), entries(&present, true)].concat();
    // An empty list would leave them as they are.
    if managers.is_empty() {
        managers.push(json!({}));
    }
    let body = json!({"metadata": {"uid": uid, "managedFields": managers}});
    patch(client, step, &body).await?;
    Ok(())
}

/// Takes the objects that stay from their owners that are deleted, before the garbage collector
/// would delete them too.
async fn release_dependents(client: &Client, steps: &[Step]) -> Result<()> {
    let ending = BTreeSet::from_iter(steps.iter().filter_map(|step| match &step.action {
        Action::Delete { uid } => Some(&**uid),
        _ => None,
    }));
    for step in steps.iter().filter(|step| step.wanted.is_some()) {
        let Some(present) = &step.present else {
            continue;
        };
        let all = metadata(present).owner_references();
        let kept = all.iter().filter(|o| !ending.contains(o.uid().get()));
        let kept = Vec::from_iter(kept.map(|owner| owner.to_json()));
        if kept.len() < all.len() {
            let body = json!({"metadata": {"uid": object::uid(present), "ownerReferences": kept}});
            let released = patch(client, step, &body).await;
            released
                .with_context(|| format!("cannot change {}", object_arguments(&step.change)))?;
        }
    }
    Ok(())
}

pub(super) async fn apply(rest: &RestClient, client: &Client, plan: &Plan) -> Result<()> {
    release_dependents(client, &plan.steps).await?;
    let (mut problems, mut written) = (String::new(), Vec::new());
    let mut report = |step: &Step, result: Result<()>| {
        let object = object_arguments(&step.change);
        let failed = result.inspect_err(|e| problems += &format!("\n  {object}: {e:#}"));
        failed.is_ok()
    };
    let (mut deadline, mut has_claims) = (Instant::now(), false);
    for step in &plan.steps {
        let result = match &step.action {
            Action::Keep(_) => continue,
            Action::Nothing if !step.is_unfinished => continue,
            Action::Nothing => Ok(()),
            Action::Create(new) => {
                if let Some(replaced) = &step.present {
                    delete(client, step, object::uid(replaced)).await?;
                }
                write(step, new, async |new| {
                    create(client, step, new, deadline).await
                })
                .await
            }
            Action::Update { patch: body, .. } => {
                write(step, body, async |body| {
                    patch(client, step, body).await.map(drop)
                })
                .await
            }
            Action::Delete { uid } => delete(client, step, uid).await,
            Action::RestoreClaim => {
                if !std::mem::replace(&mut has_claims, true) {
                    for (namespace, plans) in &plan.claims {
                        let restored = claims::restore(client, namespace, plans).await;
                        restored.context(
                            "no workload was created, so that none starts without its data",
                        )?;
                    }
                }
                // A claim that another client has created again is not the former one.
                if step.present.is_some() && !step.is_unfinished {
                    continue;
                }
                Ok(())
            }
        };
        match (&step.action, step.resource.kind) {
            (Action::Create(_), "CustomResourceDefinition") => {
                deadline = Instant::now() + ESTABLISH_TIME_MAX;
            }
            (Action::Create(_), "Namespace") if result.is_err() => {
                return result.context("cannot create the namespace");
            }
            _ => {}
        }
        if report(step, result) {
            written.extend(step.wanted.as_ref().map(|wanted| (step, wanted)));
        }
    }
    let progress = output::progress("restoring the owners");
    for (step, wanted) in written {
        report(step, finish(rest, client, step, wanted).await);
    }
    drop(progress);
    ensure!(problems.is_empty(), "not all objects went back:{problems}");
    Ok(())
}
