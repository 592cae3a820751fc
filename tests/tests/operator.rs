//! Cluster test: an operator written with `kube`'s runtime reconciles each change exactly once, on
//! three masters whose leader is killed meanwhile.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::StreamExt;
use kontiki_api::object::micro_time_text;
use kontiki_base::testing::Wait;
use kontiki_base::{Clock, SystemClock};
use kontiki_json::{Value, json};
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::process;
use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch,
    PatchParams, PostParams,
};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::{finalizer, watcher};

const OBJECTS: usize = 20;
const DEADLINE: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long an instance may work after renewing its Lease, and the time after which the other
/// instance takes over.
const RENEW_DEADLINE: Duration = Duration::from_secs(3);
const LEASE_DURATION: Duration = Duration::from_secs(5);
const FINALIZER: &str = "example.com/cleanup";

fn resource(group: &str, version: &str, kind: &str) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind))
}

fn api(client: &kube::Client, group: &str, version: &str, kind: &str) -> Api<DynamicObject> {
    Api::default_namespaced_with(client.clone(), &resource(group, version, kind))
}

fn greetings(client: &kube::Client) -> Api<DynamicObject> {
    api(client, "example.com", "v1", "Greeting")
}

async fn client(master: &TestMaster) -> Result<kube::Client> {
    let config = Kubeconfig::read_from(master.path("config/admin.kubeconfig"))?;
    let options = KubeConfigOptions::default();
    let mut config = kube::Config::from_custom_kubeconfig(config, &options).await?;
    // Short timeouts, so that requests to a killed master fail quickly.
    config.connect_timeout = Some(Duration::from_secs(1));
    Ok(kube::Client::try_from(config)?)
}

/// Repeats an action until it succeeds.
async fn retry<T>(what: &str, action: impl AsyncFn() -> Result<T>) -> Result<T> {
    Ok(Wait::at_most(DEADLINE)
        .every(POLL_INTERVAL)
        .try_until(what, action)
        .await?)
}

/// One operator instance's view of the leader election Lease.
struct Election {
    leases: Api<DynamicObject>,
    name: &'static str,
    /// The last version of the Lease that another instance has written, and when it was first seen.
    observed: Option<(String, Instant)>,
}

impl Election {
    /// Acquires or renews the Lease. Returns false while another instance holds it.
    async fn try_acquire_or_renew(&mut self) -> Result<bool> {
        let now = micro_time_text(SystemClock.now());
        let spec = json!({"holderIdentity": self.name, "leaseDurationSeconds": LEASE_DURATION.as_secs(), "renewTime": now});
        let lease_with = |metadata: Value| -> Result<DynamicObject> {
            Ok(kontiki_json::from_value(json!({
                "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata, "spec": spec,
            }))?)
        };
        let post = PostParams::default();
        let Some(lease) = self.leases.get_opt("operator").await? else {
            let lease = lease_with(json!({"name": "operator"}))?;
            return Ok(self.leases.create(&post, &lease).await.is_ok());
        };
        let version = lease.metadata.resource_version.context("a version")?;
        if lease.data["spec"]["holderIdentity"] != self.name {
            let observed = self
                .observed
                .take()
                .filter(|(observed, _)| *observed == version);
            let observed = observed.unwrap_or_else(|| (version.clone(), Instant::now()));
            let is_held = observed.1.elapsed() < LEASE_DURATION;
            self.observed = Some(observed);
            if is_held {
                return Ok(false);
            }
        }
        let lease = lease_with(json!({"name": "operator", "resourceVersion": version}))?;
        self.leases.replace("operator", &post, &lease).await?;
        Ok(true)
    }
}

/// Runs one instance of the operator. It reconciles only while it holds the Lease.
async fn run_operator(client: kube::Client, name: &'static str) {
    let mut election = Election {
        leases: api(&client, "coordination.k8s.io", "v1", "Lease"),
        name,
        observed: None,
    };
    loop {
        if !matches!(election.try_acquire_or_renew().await, Ok(true)) {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        let config = watcher::Config::default();
        let controller = Controller::new_with(
            greetings(&client),
            config,
            resource("example.com", "v1", "Greeting"),
        );
        let error_policy = |_: Arc<DynamicObject>, _: &ReconcileError, _: Arc<kube::Client>| {
            Action::requeue(POLL_INTERVAL)
        };
        let work = controller.run(reconcile, error_policy, Arc::new(client.clone()));
        let renewing = async {
            let mut lease_renew_time = Instant::now();
            while lease_renew_time.elapsed() < RENEW_DEADLINE {
                let begun = Instant::now();
                match tokio::time::timeout(RENEW_DEADLINE, election.try_acquire_or_renew()).await {
                    Ok(Ok(true)) => lease_renew_time = begun,
                    Ok(Ok(false)) => return,
                    _ => {}
                }
                tokio::time::sleep(POLL_INTERVAL * 4).await;
            }
        };
        tokio::select! {
            () = work.for_each(|_| std::future::ready(())) => {}
            () = renewing => {}
        }
    }
}

type ReconcileError = finalizer::Error<kube::Error>;

async fn reconcile(
    object: Arc<DynamicObject>,
    client: Arc<kube::Client>,
) -> Result<Action, ReconcileError> {
    let api = greetings(&client);
    let handle = |event: finalizer::Event<DynamicObject>| async move {
        match event {
            finalizer::Event::Apply(object) => {
                count_change_in_status(&greetings(&client), &object).await
            }
            finalizer::Event::Cleanup(object) => clean_up(&client, &object).await,
        }
    };
    finalizer(&api, FINALIZER, object, handle).await
}

/// Counts each change of the object in its status. The resourceVersion is a precondition, so
/// neither a retry nor the other instance counts it twice.
async fn count_change_in_status(
    api: &Api<DynamicObject>,
    object: &DynamicObject,
) -> Result<Action, kube::Error> {
    let (metadata, status) = (&object.metadata, &object.data["status"]);
    if status["observedGeneration"].as_i64() != metadata.generation {
        let counted = status["reconciled"].as_i64().unwrap_or(0) + 1;
        let patch = json!({
            "metadata": {"resourceVersion": metadata.resource_version},
            "status": {"observedGeneration": metadata.generation, "reconciled": counted},
        });
        let name = metadata.name.as_deref().unwrap_or_default();
        let (params, patch) = (PatchParams::default(), Patch::Merge(patch));
        api.patch_status(name, &params, &patch).await?;
    }
    Ok(Action::await_change())
}

/// The finalizer's cleanup: creates a ConfigMap that records the deleted object.
async fn clean_up(client: &kube::Client, object: &DynamicObject) -> Result<Action, kube::Error> {
    let name = object.metadata.name.as_deref().unwrap_or_default();
    let record = DynamicObject::new(name, &resource("", "v1", "ConfigMap"));
    let maps = api(client, "", "v1", "ConfigMap");
    match maps.create(&PostParams::default(), &record).await {
        Err(kube::Error::Api(e)) if e.code == 409 => {}
        other => drop(other?),
    }
    Ok(Action::await_change())
}

fn definition() -> Value {
    let spec = json!({"type": "object", "properties": {"text": {"type": "string"}}});
    let status = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let schema = json!({"type": "object", "properties": {"spec": spec, "status": status}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "greetings.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "greetings", "singular": "greeting", "kind": "Greeting"},
            "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}}, "schema": {"openAPIV3Schema": schema}}],
        },
    })
}

/// Sets the text of an object, and creates it if it is missing.
async fn set_text(api: &Api<DynamicObject>, n: usize, text: &str) -> Result<()> {
    let name = format!("g{n}");
    let object = json!({"apiVersion": "example.com/v1", "kind": "Greeting", "metadata": {"name": name}, "spec": {"text": text}});
    let params = PatchParams::apply("test");
    retry("a write", async || {
        api.patch(&name, &params, &Patch::Apply(&object)).await?;
        Ok(())
    })
    .await
}

/// Waits until each object has been reconciled once for each of its changes.
async fn wait_reconciled(api: &Api<DynamicObject>, changes: i64) -> Result<()> {
    retry("the reconciliation", async || {
        let all = api.list(&ListParams::default()).await?.items;
        ensure!(all.len() == OBJECTS, "there are {} objects", all.len());
        for object in &all {
            let status = &object.data["status"];
            let observed = (object.metadata.generation, status["reconciled"].as_i64());
            ensure!(
                observed == (Some(changes), Some(changes)),
                "{observed:?} of {changes}"
            );
        }
        Ok(())
    })
    .await
}

fn start_masters() -> Result<Vec<TestMaster>> {
    let program = process::kontiki_path()?;
    // The number determines the master's name (`m1`) and its address.
    let mut first = TestMaster::new(&program, 1)?;
    first.start(&["server"])?;
    let line = [
        "token",
        "create",
        "--role",
        "server",
        "--masters=2",
        "--print-join-command",
    ];
    let line = first.run_kontiki(&line)?;
    let line: Vec<&str> = line.split_whitespace().skip(1).collect();
    let mut all = vec![first];
    for n in [2, 3] {
        let mut master = TestMaster::new(&program, n)?;
        master.start(&line)?;
        all.push(master);
    }
    all[0].wait_members(&["m1 voter", "m2 voter", "m3 voter"])?;
    // The leader comes first.
    let members = all[0].members()?;
    let leader = members.iter().position(|m| m["leader"] == true);
    all.swap(0, leader.context("there is no leader")?);
    Ok(all)
}

#[test]
fn an_operator_reconciles_each_change_once_while_the_leader_is_lost() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let mut masters = start_masters()?;
    // A current-thread runtime, because only the calling thread is in the network namespace.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let (leader_client, follower_client) =
            (client(&masters[0]).await?, client(&masters[1]).await?);
        let definitions = resource("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
        let definitions: Api<DynamicObject> = Api::all_with(follower_client.clone(), &definitions);
        let definition = kontiki_json::from_value(definition())?;
        definitions
            .create(&PostParams::default(), &definition)
            .await?;
        let api = greetings(&follower_client);
        let work = async {
            for n in 0..OBJECTS {
                set_text(&api, n, "one").await?;
            }
            wait_reconciled(&api, 1).await?;
            for n in 0..OBJECTS {
                if n == OBJECTS / 2 {
                    masters[0].kill()?;
                }
                set_text(&api, n, "two").await?;
            }
            wait_reconciled(&api, 2).await?;
            let (delete, all) = (DeleteParams::default(), ListParams::default());
            api.delete_collection(&delete, &all).await?;
            retry("the deletion", async || {
                let left = api.list(&all).await?.items.len();
                ensure!(left == 0, "{left} objects are left");
                Ok(())
            })
            .await?;
            let maps = self::api(&follower_client, "", "v1", "ConfigMap")
                .list(&all)
                .await?;
            let cleaned = maps.items.iter().filter_map(|m| m.metadata.name.as_deref());
            let cleaned = cleaned.filter(|name| name.starts_with('g')).count();
            ensure!(cleaned == OBJECTS, "{cleaned} objects were cleaned up");
            Ok(())
        };
        // The instance connected to the leader acquires the Lease first.
        let instances = async {
            tokio::join!(run_operator(leader_client, "a"), async {
                let leases = self::api(&follower_client, "coordination.k8s.io", "v1", "Lease");
                let held = retry("the first holder", async || {
                    leases.get("operator").await?;
                    Ok(())
                });
                drop(held.await);
                run_operator(follower_client.clone(), "b").await;
            })
        };
        tokio::select! {
            done = work => done,
            _ = instances => bail!("the operator has ended"),
        }
    })
}
