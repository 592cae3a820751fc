//! Counts the instructions of the API server's main paths with Valgrind's callgrind. The counts do
//! not depend on the machine's load, so they show a change of a few percent. They leave out the
//! kernel, and the time that memory takes.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use kontiki_json::{Value, json};

use super::objects::{self, CONFIG_MAPS, READ_NAMESPACE, WIDGETS, WRITE_NAMESPACE, encode};
use super::{PROTOBUF, Print, Programs, runtime};
use kontiki_tests::host::TestHost;
use kontiki_tests::http::{ApiClientConfig, Connection};
use kontiki_tests::node::{Launch, Role, TestNode};
use kontiki_tests::process;

/// The objects of each list.
const LISTED: usize = 50;
/// A figure is that of the cheapest batch: the first fills caches, and any may include periodic
/// work of the server. Three batches can all be affected.
const BATCHES: usize = 5;
const BATCH_REQUESTS: usize = LISTED / BATCHES;
/// The growth from which a path counts as dearer than in the baseline.
const GROWTH_MAX: f64 = 1.05;
const NODE: &str = "worker-1";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

/// Prints the instructions of each path, and writes its profile for `callgrind_annotate` to `dir`.
///
/// # Errors
/// A server does not start or refuses a request, or a path is 5 % dearer than in the baseline.
pub fn run(programs: Programs<'_>, dir: &Path, print: Print<'_>) -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let dir = dir.join("kontiki-profiles");
    let counts = count(programs.kontiki, &dir.join("build"))?;
    let baseline = programs.baseline.map(|b| count(b, &dir.join("baseline")));
    let baseline = baseline.transpose()?.unwrap_or_default();
    print(&format!(
        "Thousands of instructions per request; profiles in {}",
        dir.display()
    ));
    let mut dearer = Vec::new();
    for (i, (path, count)) in counts.iter().enumerate() {
        let mut line = format!("  {path:<32} {:>8.0}", count / 1e3);
        if let Some((_, before)) = baseline.get(i) {
            let ratio = count / before;
            line += &format!(", baseline {:>8.0}, ratio {ratio:.2}", before / 1e3);
            dearer.extend((ratio >= GROWTH_MAX).then_some(path));
        }
        print(&line);
    }
    ensure!(dearer.is_empty(), "dearer than the baseline: {dearer:?}");
    Ok(())
}

fn count(program: &Path, profiles: &Path) -> Result<Vec<(String, f64)>> {
    std::fs::create_dir_all(profiles)?;
    let output = format!("--callgrind-out-file={}/dump", profiles.display());
    let wrapper = [
        "valgrind",
        "--tool=callgrind",
        "--instr-atstart=no",
        &output,
    ];
    let launch = Launch {
        wrapper: wrapper.map(str::to_owned).into(),
        ..Launch::default()
    };
    let server = TestNode::start_with(program, Role::Server, launch)?;
    let mut counter = Counter {
        pid: server.pid(),
        profiles: profiles.to_owned(),
        dumps: 0,
        counts: Vec::new(),
    };
    let admin = ApiClientConfig::from_kubeconfig(&server.kubeconfig())?;
    let counted = runtime()?.block_on(async {
        let account = objects::create_fixtures(&admin, LISTED).await?;
        create_node(&admin).await?;
        counter.command("instrumentation on")?;
        count_objects(&mut counter, &account).await?;
        count_pods(&mut counter, &admin).await
    });
    counted.with_context(|| server.log_tail())?;
    Ok(counter.counts)
}

/// The method, the path and the body.
type Request = (&'static str, String, Bytes);

/// Controls callgrind in the server.
struct Counter {
    pid: u32,
    profiles: PathBuf,
    dumps: usize,
    /// The instructions per request, by path.
    counts: Vec<(String, f64)>,
}

impl Counter {
    fn command(&self, command: &str) -> Result<String> {
        process::run("vgdb", &[&format!("--pid={}", self.pid), command])
    }

    /// Sends requests numbered from 0, counts their instructions, and returns the answers.
    async fn count(
        &mut self,
        path: &str,
        client: &mut Connection,
        request: impl Fn(usize) -> Request,
    ) -> Result<Vec<Value>> {
        let profile = self.profiles.join(path.replace([' ', ','], "-"));
        let (mut answers, mut least) = (Vec::new(), f64::MAX);
        for _ in 0..BATCHES {
            self.command("zero")?;
            for _ in 0..BATCH_REQUESTS {
                let (method, path, body) = request(answers.len());
                let answer = client.call(method, &path, body).await?;
                answers.push(serde_json::from_slice(&answer).unwrap_or_default());
            }
            self.command("dump")?;
            self.dumps += 1;
            let dump = self.profiles.join(format!("dump.{}", self.dumps));
            let text = std::fs::read_to_string(&dump)?;
            let total = text.lines().find_map(|line| line.strip_prefix("totals: "));
            let total: f64 = total.context("a profile has no total")?.parse()?;
            if total < least {
                least = total;
                std::fs::rename(&dump, &profile)?;
            } else {
                std::fs::remove_file(&dump)?;
            }
        }
        self.counts
            .push((path.to_owned(), least / BATCH_REQUESTS as f64));
        Ok(answers)
    }
}

fn without_body(method: &'static str, path: String) -> Request {
    (method, path, Bytes::new())
}

async fn count_objects(counter: &mut Counter, account: &ApiClientConfig) -> Result<()> {
    let client = &mut account.connect().await?;
    for (kind, all) in [("ConfigMap", CONFIG_MAPS), ("custom resource", WIDGETS)] {
        let name = |verb: &str| format!("{verb} a {kind}");
        let get = |n| without_body("GET", all.object_path(READ_NAMESPACE, n));
        counter.count(&name("get"), client, get).await?;
        let create = |n| ("POST", all.path(WRITE_NAMESPACE), all.object(n, ""));
        let created = counter.count(&name("create"), client, create).await?;
        let path = |n| all.object_path(WRITE_NAMESPACE, n);
        let revision =
            |n: usize| kontiki_api::object::text(&created[n], &["metadata", "resourceVersion"]);
        let update = |n| ("PUT", path(n), all.object(n, revision(n)));
        counter.count(&name("update"), client, update).await?;
        let delete = |n| without_body("DELETE", path(n));
        counter.count(&name("delete"), client, delete).await?;
    }
    Ok(())
}

async fn create_node(admin: &ApiClientConfig) -> Result<()> {
    let image = |n| json!({"names": [format!("example.com/image-{n}:1")], "sizeBytes": 1 << 26});
    let condition = |name| json!({"type": name, "status": "False", "reason": "Fine"});
    let conditions = ["MemoryPressure", "DiskPressure", "PIDPressure"].map(condition);
    let node = json!({
        "metadata": {"name": NODE, "labels": {"topology.kubernetes.io/zone": "a"}},
        "spec": {"podCIDRs": ["10.42.1.0/24"]},
        "status": {
            "addresses": [{"type": "InternalIP", "address": "192.0.2.21"}],
            "capacity": {"cpu": "8", "memory": "32Gi", "pods": "110"},
            "conditions": conditions, "images": Vec::from_iter((0..20).map(image)),
        },
    });
    let client = &mut admin.connect().await?;
    client.call("POST", "/api/v1/nodes", encode(&node)).await?;
    client.call("POST", LEASES, lease(0)).await.map(drop)
}

fn lease(second: usize) -> Bytes {
    let renewed = format!("2026-01-01T00:00:{second:02}.000000Z");
    let spec = json!({"holderIdentity": NODE, "leaseDurationSeconds": 40, "renewTime": renewed});
    encode(&json!({"metadata": {"name": NODE}, "spec": spec}))
}

/// The requests of a pod's life, in their order.
async fn count_pods(counter: &mut Counter, admin: &ApiClientConfig) -> Result<()> {
    let controller = &mut admin.connect().await?;
    let node = admin.impersonating(&format!("system:node:{NODE}"), "system:nodes")?;
    let patcher = &mut node.with_merge_patches().connect().await?;
    let node = &mut node.connect().await?;
    let namespace = format!("/api/v1/namespaces/{WRITE_NAMESPACE}");
    let path = |n: usize, subresource: &str| format!("{namespace}/pods/web-{n}{subresource}");

    let create = |n| ("POST", format!("{namespace}/pods"), encode(&pod(n)));
    let pods = counter.count("create a pod", controller, create).await?;
    let reference = |n: usize| {
        let (name, uid) = (&pods[n]["metadata"]["name"], &pods[n]["metadata"]["uid"]);
        json!({"apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid})
    };
    let bind = |n| {
        let binding = json!({"metadata": {"name": format!("web-{n}")}, "target": {"name": NODE}});
        ("POST", path(n, "/binding"), encode(&binding))
    };
    counter.count("bind it", controller, bind).await?;
    let token = |n| {
        let request = json!({"spec": {"boundObjectRef": reference(n)}});
        let path = format!("{namespace}/serviceaccounts/default/token");
        ("POST", path, encode(&request))
    };
    counter.count("issue its token", node, token).await?;
    for (name, is_running) in [("patch its first status", false), ("patch its next", true)] {
        let patch = |n| ("PATCH", path(n, "/status"), encode(&status(n, is_running)));
        counter.count(name, patcher, patch).await?;
    }
    let event = |n| {
        let mut about = reference(n);
        about["namespace"] = WRITE_NAMESPACE.into();
        let event = json!({
            "metadata": {"name": format!("web-{n}.1")}, "involvedObject": about, "type": "Normal",
            "reason": "Started", "message": "Started container web", "count": 1,
            "source": {"component": "kubelet", "host": NODE}, "firstTimestamp": TIME, "lastTimestamp": TIME,
        });
        ("POST", format!("{namespace}/events"), encode(&event))
    };
    counter.count("create an Event", node, event).await?;
    let list = |_| without_body("GET", format!("{namespace}/pods"));
    counter.count("list the pods", controller, list).await?;
    let protobuf = &mut admin.with_accept(PROTOBUF).connect().await?;
    counter
        .count("list them as protobuf", protobuf, list)
        .await?;
    let delete = |n| without_body("DELETE", path(n, "?gracePeriodSeconds=0"));
    counter.count("delete a pod", node, delete).await?;
    let renew = |n| ("PATCH", format!("{LEASES}/{NODE}"), lease(n + 1));
    counter
        .count("renew a Lease", patcher, renew)
        .await
        .map(drop)
}

const TIME: &str = "2026-01-01T00:00:00Z";

/// A pod as a ReplicaSet creates it.
fn pod(n: usize) -> Value {
    let owner = json!({
        "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "controller": true,
        "uid": "00000000-0000-0000-0000-000000000001",
    });
    let container = json!({
        "name": "web", "image": "example.com/web:1", "ports": [{"containerPort": 8080}],
        "env": [{"name": "MODE", "value": "production"}],
        "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}},
        "readinessProbe": {"httpGet": {"path": "/ready", "port": 8080}},
    });
    json!({
        "metadata": {"name": format!("web-{n}"), "labels": {"app": "web"}, "ownerReferences": [owner]},
        "spec": {"containers": [container]},
    })
}

/// The patch of a kubelet.
fn status(n: usize, is_running: bool) -> Value {
    let holds = if is_running { "True" } else { "False" };
    let condition =
        |(name, status)| json!({"type": name, "status": status, "lastTransitionTime": TIME});
    let conditions = [
        ("PodReadyToStartContainers", holds),
        ("Initialized", "True"),
        ("Ready", holds),
        ("ContainersReady", holds),
        ("PodScheduled", "True"),
    ];
    let mut status = json!({
        "phase": "Pending", "conditions": conditions.map(condition), "startTime": TIME,
        "hostIP": "192.0.2.21", "hostIPs": [{"ip": "192.0.2.21"}],
        "containerStatuses": [{
            "name": "web", "image": "example.com/web:1", "ready": is_running, "started": is_running,
            "restartCount": 0, "state": {"waiting": {"reason": "ContainerCreating"}},
        }],
    });
    if is_running {
        let address = format!("10.42.1.{}", n + 2);
        status["phase"] = "Running".into();
        status["podIPs"] = json!([{"ip": address}]);
        status["podIP"] = address.into();
        status["containerStatuses"][0]["state"] = json!({"running": {"startedAt": TIME}});
    }
    json!({"status": status})
}
