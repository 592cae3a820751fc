//! Tests of a real API server process with its store, most without controllers, through the `kube`
//! client, in a network namespace.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kontiki_json::json;
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::node::{Role, TestNode};
use kontiki_tests::process;
use kontiki_tests::wait::Observer;
use kube::api::{
    Api, DeleteParams, ListParams, Patch, PatchParams, PostParams, WatchEvent, WatchParams,
};
use kube::config::{KubeConfigOptions, Kubeconfig};

const WATCH_DEADLINE: Duration = Duration::from_secs(10);

fn start_server() -> Result<(TestHost, TestNode)> {
    let host = TestHost::enter_new_network_namespace()?;
    let node = TestNode::start(&process::kontiki_path()?, Role::Server)?;
    Ok((host, node))
}

fn runtime() -> Result<tokio::runtime::Runtime> {
    // A current-thread runtime, because only the calling thread is in the network namespace.
    Ok(tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?)
}

async fn client(node: &TestNode) -> Result<kube::Client> {
    let config = Kubeconfig::read_from(node.kubeconfig())?;
    let config =
        kube::Config::from_custom_kubeconfig(config, &KubeConfigOptions::default()).await?;
    Ok(kube::Client::try_from(config)?)
}

fn config_map(name: &str, value: &str) -> ConfigMap {
    let data = BTreeMap::from([("key".to_owned(), value.to_owned())]);
    ConfigMap {
        metadata: kube::api::ObjectMeta {
            name: Some(name.into()),
            ..Default::default()
        },
        data: Some(data),
        ..Default::default()
    }
}

#[test]
fn objects_are_created_updated_watched_and_deleted() -> Result<()> {
    let (_host, node) = start_server()?;
    runtime()?.block_on(async {
        let maps: Api<ConfigMap> = Api::namespaced(client(&node).await?, "default");
        let version = maps.list(&ListParams::default()).await?.metadata.resource_version.context("the list has no resourceVersion")?;
        let mut events = maps.watch(&WatchParams::default(), &version).await?.boxed();

        let created = maps.create(&PostParams::default(), &config_map("a", "1")).await?;
        ensure!(created.metadata.uid.is_some() && created.metadata.creation_timestamp.is_some());
        let twice = maps.create(&PostParams::default(), &config_map("a", "1")).await;
        ensure!(matches!(&twice, Err(kube::Error::Api(e)) if e.code == 409 && e.reason == "AlreadyExists"), "{twice:?}");

        let mut stale = created.clone();
        let mut changed = created;
        changed.data = config_map("a", "2").data;
        maps.replace("a", &PostParams::default(), &changed).await?;
        stale.data = config_map("a", "3").data;
        let conflict = maps.replace("a", &PostParams::default(), &stale).await;
        ensure!(matches!(&conflict, Err(kube::Error::Api(e)) if e.code == 409 && e.reason == "Conflict"), "{conflict:?}");

        let patch = Patch::Merge(json!({"metadata": {"labels": {"a": "b"}}}));
        maps.patch("a", &PatchParams::default(), &patch).await?;
        let apply = Patch::Apply(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"more": "x"}}));
        let applied = maps.patch("a", &PatchParams::apply("test"), &apply).await?;
        ensure!(applied.data.context("data")?.len() == 2, "apply merges");
        ensure!(maps.list(&ListParams::default().labels("a=b")).await?.items.len() == 1);
        ensure!(maps.list(&ListParams::default().labels("a!=b")).await?.items.is_empty());
        maps.delete("a", &DeleteParams::default()).await?;
        ensure!(maps.get_opt("a").await?.is_none());

        let mut kinds = Vec::new();
        while kinds.len() < 5 {
            let event = tokio::time::timeout(WATCH_DEADLINE, events.next()).await?.context("the watch ended")??;
            kinds.push(match event {
                WatchEvent::Added(_) => "ADDED",
                WatchEvent::Modified(_) => "MODIFIED",
                WatchEvent::Deleted(_) => "DELETED",
                WatchEvent::Bookmark(_) => continue,
                WatchEvent::Error(e) => anyhow::bail!("{e:?}"),
            });
        }
        ensure!(kinds == ["ADDED", "MODIFIED", "MODIFIED", "MODIFIED", "DELETED"], "{kinds:?}");
        Ok(())
    })
}

#[test]
fn all_pages_of_a_list_have_the_same_revision() -> Result<()> {
    let (_host, node) = start_server()?;
    runtime()?.block_on(async {
        let maps: Api<ConfigMap> = Api::namespaced(client(&node).await?, "default");
        for i in 0..25 {
            maps.create(
                &PostParams::default(),
                &config_map(&format!("m-{i:02}"), "x"),
            )
            .await?;
        }
        let mut names = Vec::new();
        let mut params = ListParams::default().limit(10);
        loop {
            let page = maps.list(&params).await?;
            names.extend(page.items.into_iter().filter_map(|m| m.metadata.name));
            let Some(token) = page.metadata.continue_.filter(|t| !t.is_empty()) else {
                break;
            };
            // An object that is deleted between two pages is still in the list.
            maps.delete("m-24", &DeleteParams::default()).await.ok();
            params = ListParams::default().limit(10).continue_token(&token);
        }
        let want: Vec<String> = (0..25).map(|i| format!("m-{i:02}")).collect();
        ensure!(names == want, "{names:?}");
        Ok(())
    })
}

#[test]
fn acknowledged_writes_survive_sigkill() -> Result<()> {
    let (_host, mut node) = start_server()?;
    let runtime = runtime()?;
    let mut acknowledged = Vec::new();
    for round in 0..3 {
        let pid = node.pid();
        runtime.block_on(async {
            let maps: Api<ConfigMap> = Api::namespaced(client(&node).await?, "default");
            for i in 0..200 {
                let name = format!("r{round}-{i}");
                if i == 150 {
                    process::signal(pid, rustix::process::Signal::KILL)?;
                }
                match maps
                    .create(&PostParams::default(), &config_map(&name, &name))
                    .await
                {
                    Ok(_) => acknowledged.push(name),
                    Err(_) if i >= 150 => break,
                    Err(e) => return Err(e.into()),
                }
            }
            anyhow::Ok(())
        })?;
        node.kill()?;
        node.restart()?;
        runtime.block_on(async {
            let maps: Api<ConfigMap> = Api::namespaced(client(&node).await?, "default");
            for name in &acknowledged {
                let map = maps
                    .get(name)
                    .await
                    .with_context(|| format!("{name} was acknowledged"))?;
                ensure!(
                    map.data.as_ref().and_then(|d| d.get("key")) == Some(name),
                    "{name} has lost its data"
                );
            }
            Ok(())
        })?;
    }
    ensure!(acknowledged.len() >= 450, "{} writes", acknowledged.len());
    Ok(())
}

#[test]
fn pods_are_checked_and_defaulted() -> Result<()> {
    let (_host, node) = start_server()?;
    runtime()?.block_on(async {
        let pods: Api<Pod> = Api::namespaced(client(&node).await?, "default");
        let pod = |name: &str, image: &str| -> Result<Pod> {
            Ok(kontiki_json::from_value(json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": image}],
                "automountServiceAccountToken": false}}))?)
        };
        let service_account = json!({"metadata": {"name": "default"}});
        let accounts: Api<k8s_openapi::api::core::v1::ServiceAccount> = Api::namespaced(client(&node).await?, "default");
        accounts.create(&PostParams::default(), &kontiki_json::from_value(service_account)?).await?;
        let created = pods.create(&PostParams::default(), &pod("good", "nginx")?).await?;
        let spec = created.spec.context("a spec")?;
        ensure!(spec.dns_policy.as_deref() == Some("ClusterFirst") && spec.restart_policy.as_deref() == Some("Always"));
        ensure!(spec.containers[0].image_pull_policy.as_deref() == Some("Always"), "no tag means latest");
        ensure!(created.status.and_then(|s| s.phase).as_deref() == Some("Pending"));
        let bad = pods.create(&PostParams::default(), &pod("Bad_Name", "nginx")?).await;
        ensure!(matches!(&bad, Err(kube::Error::Api(e)) if e.code == 422 && e.reason == "Invalid"), "{bad:?}");
        let bad = pods.create(&PostParams::default(), &pod("empty", "")?).await;
        ensure!(
            matches!(&bad, Err(kube::Error::Api(e)) if e.message.contains("spec.containers[0].image: Required value")),
            "{bad:?}"
        );
        Ok(())
    })
}

#[test]
fn the_observer_reads_what_kubectl_prints_and_outlasts_a_restart() -> Result<()> {
    let (_host, mut node) = start_server()?;
    let api = Observer::new(node.kubeconfig(), |_| anyhow::bail!("kubectl is run"));
    node.kubectl(&["create", "configmap", "a", "--from-literal=key=1"])?;
    node.kubectl(&["create", "deployment", "web", "--image=web"])?;
    for line in [
        "get cm/a -o jsonpath={.data},{.data.key}/{.data.absent}{.absent[0].name}",
        "get deployments.apps -l app=web -o=jsonpath={.items[*].spec.replicas}",
        "get deploy web --output=jsonpath={.spec.template.spec.containers[?(@.name=='web')].image}",
        "get namespaces -o jsonpath={.items[*].metadata.name}",
        "get configmaps,deployments -o name",
        "-n kube-public get pods -o name",
        "get pods -o jsonpath={.items[0].metadata.name}",
        "get configmap absent -o name",
        "get configmap absent --ignore-not-found -o jsonpath={.data}.",
    ] {
        let printed = node.kubectl(&Vec::from_iter(line.split(' '))).ok();
        let read = api.read_line(line);
        ensure!(
            read.as_ref().ok() == printed.as_ref(),
            "{line}: {read:?}, not {printed:?}"
        );
    }

    let mut checks = 0;
    let never = api.until("the change", Duration::from_secs(1), |api| -> Result<()> {
        checks += 1;
        anyhow::bail!(
            "it is {}",
            api.read_line("get cm a -o jsonpath={.data.key}")?
        )
    });
    let message = format!("{never:?}");
    ensure!(
        message.contains("it is 1") && checks <= 3,
        "{checks} checks: {message}"
    );

    let mut has_restarted = false;
    api.until("the new object", 6 * WATCH_DEADLINE, |api| {
        let found = api.read_line("get configmap b -o name");
        if !std::mem::replace(&mut has_restarted, true) {
            node.kill()?;
            node.restart()?;
            node.kubectl(&["create", "configmap", "b"])?;
        }
        found.map(drop)
    })
}

#[test]
fn the_revision_of_a_deployment_does_not_raise_its_generation() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let mut master = TestMaster::new(&process::kontiki_path()?, 1)?;
    master.start(&["server", "--controllers", "deployment-controller"])?;
    let fields = "-o=jsonpath={.metadata.annotations} {.status.observedGeneration} \
                  {.metadata.generation}";
    for (n, change) in [
        (1, "create deployment web --image=web"),
        (2, "set env deployment/web A=b"),
    ] {
        master.kubectl(&Vec::from_iter(change.split(' ')))?;
        let expected = format!(r#"{{"deployment.kubernetes.io/revision":"{n}"}} {n} {n}"#);
        let get = ["get", "deployment", "web", fields];
        (master.observer()).wait_for(&get, 3 * WATCH_DEADLINE, |found| found == expected)?;
    }
    Ok(())
}

/// The controller patches single addresses of a Service with 32 pods or more.
#[test]
fn large_endpoints_lose_what_a_removed_policy_has_written() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let mut master = TestMaster::new(&process::kontiki_path()?, 1)?;
    let controllers = "endpoints-controller,serviceaccount-controller";
    master.start(&["server", "--controllers", controllers])?;
    let (observer, file) = (master.observer(), master.path("objects.json"));
    let send = |command: &str, items: Vec<kontiki_json::Value>| {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
        std::fs::write(&file, list.to_string())?;
        let command = format!("{command} -f {}", file.display());
        master.kubectl(&Vec::from_iter(command.split(' ')))
    };
    let group = "admissionregistration.k8s.io/v1";
    let change =
        r#"[JSONPatch{op: "add", path: "/subsets/0/addresses/0/hostname", value: "marked"}]"#;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"],
        "resources": ["endpoints"], "resourceNames": ["web"]});
    let policy = json!({"apiVersion": group, "kind": "MutatingAdmissionPolicy", "metadata": {"name": "p"},
        "spec": {"matchConstraints": {"resourceRules": [rule]}, "reinvocationPolicy": "Never",
            "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": change}}]}});
    let binding = json!({"apiVersion": group, "kind": "MutatingAdmissionPolicyBinding",
        "metadata": {"name": "b"}, "spec": {"policyName": "p"}});
    let pods = Vec::from_iter((10..50).map(|n| {
        json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": format!("web-{n}"), "labels": {"app": "web"}},
            "spec": {"containers": [{"name": "web", "image": "web"}]},
            "status": {"podIP": format!("10.244.0.{n}"), "conditions": [{"type": "Ready", "status": "True"}]}})
    }));
    observer.wait_for(
        &["get", "serviceaccount", "default", "-o=name"],
        WATCH_DEADLINE,
        |_| true,
    )?;
    send("create", [vec![policy, binding], pods.clone()].concat())?;
    send("apply --server-side --subresource=status", pods)?;
    master.kubectl(&["create", "service", "clusterip", "web", "--tcp=80"])?;
    let is_marked = |pods: usize| {
        let found = observer.until("the addresses are listed", WATCH_DEADLINE, |observer| {
            let found = observer.object("endpoints", "web")?["subsets"][0]["addresses"].to_string();
            ensure!(found.matches("10.244.0.").count() == pods, "{found}");
            Ok(found)
        });
        found.map(|found| found.contains("marked"))
    };
    ensure!(is_marked(40)?);
    master.kubectl(&["delete", "mutatingadmissionpolicybinding", "b"])?;
    master.kubectl(&["delete", "pod", "web-49"])?;
    ensure!(!is_marked(39)?);
    Ok(())
}
