//! Benchmark of a control plane that has 1 GiB of memory, and default settings: once with 3 GiB of
//! Secrets like those of Helm, and once with as many small objects as it accepts.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::BodyExt;
use kontiki_json::{Value, json};
use kontiki_schema::protobuf;

use super::cluster::{Candidate, ControlPlane, FakeNodeCluster};
use super::{Print, Programs, candidates};
use kontiki_tests::host::TestHost;
use kontiki_tests::http::ApiClientConfig;
use kontiki_tests::process::{self, MemoryLimit};
use kontiki_tests::wait;

const LIMIT_MIB: u64 = 1024;
const SECRET_BYTES: usize = 500_000;
const SECRETS: usize = (3 << 30) / SECRET_BYTES + 1;
/// More than a gigabyte can hold.
const PODS_MAX: usize = 500_000;
/// The objects between two samples of the memory.
const BATCH_SECRETS: usize = 8;
const BATCH_PODS: usize = 1000;
const NAMESPACE: &str = "/api/v1/namespaces/apps";
const DELETION_DEADLINE: Duration = Duration::from_mins(20);

/// A step, which returns what it has seen.
type Step = fn(&mut FakeNodeCluster) -> Result<String>;

/// Runs the steps for each control plane until one fails, and prints them line by line.
///
/// # Errors
/// A control plane does not start, or a step fails with this build.
pub fn run(programs: Programs<'_>, print: Print<'_>) -> Result<()> {
    let large: &[(&str, Step)] = &[
        ("store Secrets of 500 kB", store_secrets),
        ("list as JSON", |c| list_secrets(c, "application/json")),
        ("list as protobuf", |c| {
            list_secrets(c, protobuf::MEDIA_TYPE)
        }),
        ("restart", restart),
        ("take a snapshot", take_snapshot),
        ("delete the namespace", delete_namespace),
    ];
    let small: &[(&str, Step)] = &[
        ("store pods until they are refused", store_pods),
        ("restart", restart),
        ("delete the namespace", delete_namespace),
    ];
    for (i, (name, candidate)) in candidates(programs, print).into_iter().enumerate() {
        for steps in [large, small] {
            print(&format!("{name} with {LIMIT_MIB} MiB:"));
            match run_steps(candidate, steps, print) {
                Err(error) if i > 0 => print(&format!("  FAILED: {error:#}")),
                result => result?,
            }
        }
    }
    Ok(())
}

fn run_steps(candidate: Candidate<'_>, steps: &[(&str, Step)], print: Print<'_>) -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let limit = MemoryLimit::new(LIMIT_MIB)?;
    let mut cluster = match candidate {
        Candidate::Kontiki(program) => {
            FakeNodeCluster::start_without_nodes(Candidate::Kontiki(&limit.wrap(program)?))?
        }
        Candidate::Upstream(program) => {
            for name in ["kube-controller-manager", "kube-scheduler"] {
                limit.wrap(&program.with_file_name(name))?;
            }
            FakeNodeCluster::start_without_nodes(Candidate::Upstream(&limit.wrap(program)?))?
        }
    };
    // For etcd.
    (cluster.master_pids.iter()).try_for_each(|pid| limit.add(*pid))?;
    cluster.create("/api/v1/namespaces", &json!({"metadata": {"name": "apps"}}))?;
    cluster.get(&format!("{NAMESPACE}/serviceaccounts/default"))?;
    for (what, step) in steps {
        let started = Instant::now();
        let seen = step(&mut cluster).with_context(|| (*what).to_owned())?;
        let (seconds, peak) = (started.elapsed().as_secs_f64(), peak_mib(&cluster)?);
        print(&format!(
            "  {what}: {seconds:.1} s, at most {peak} MiB; {seen}"
        ));
    }
    Ok(())
}

/// The most resident memory of its processes since the last call.
fn peak_mib(cluster: &FakeNodeCluster) -> Result<u64> {
    let peak = |pid: &u32| {
        let kib = process::peak_rss_kib(*pid).context("a process was killed")?;
        std::fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
        anyhow::Ok(kib / 1024)
    };
    cluster.master_pids.iter().map(peak).sum()
}

/// Creates objects in batches. Returns their number, and the error that has ended it.
fn store(
    cluster: &FakeNodeCluster,
    resource: &str,
    (count, batch): (usize, usize),
    object: impl Fn(usize) -> Value,
) -> Result<(usize, Option<anyhow::Error>)> {
    let (path, mut megabytes) = (format!("{NAMESPACE}/{resource}"), 0);
    for first in (0..count).step_by(batch) {
        let created = cluster.create_all(&path, (first..count.min(first + batch)).map(&object));
        let killed = || format!("a process was killed after {first} objects, at {megabytes} MB");
        megabytes = cluster.memory_mb().with_context(killed)?.0;
        if let Err(error) = created {
            let error = error.context(format!("after {first} objects, at {megabytes} MB"));
            return Ok((first, Some(error)));
        }
    }
    Ok((count, None))
}

fn store_secrets(cluster: &mut FakeNodeCluster) -> Result<String> {
    let mut release = vec![0; SECRET_BYTES / 4 * 3];
    std::io::Read::read_exact(&mut std::fs::File::open("/dev/urandom")?, &mut release)?;
    let release = STANDARD.encode(release);
    let secret = |n: usize| {
        let name = format!("sh.helm.release.v1.app{}.v{}", n / 10, n % 10 + 1);
        json!({
            "metadata": {"name": name, "labels": {"owner": "helm"}},
            "type": "helm.sh/release.v1",
            "data": {"release": release.as_str()},
        })
    };
    match store(cluster, "secrets", (SECRETS, BATCH_SECRETS), secret)? {
        (count, None) => Ok(format!("{count} of them")),
        (_, Some(error)) => Err(error),
    }
}

fn store_pods(cluster: &mut FakeNodeCluster) -> Result<String> {
    let pod = |n: usize| {
        let containers = json!([{"name": "web", "image": "example.com/web"}]);
        json!({"metadata": {"name": format!("p{n}")}, "spec": {"containers": containers}})
    };
    let (_, refusal) = store(cluster, "pods", (PODS_MAX, BATCH_PODS), pod)?;
    let refusal = refusal.context("nothing is refused")?;
    match refusal.downcast_ref::<kontiki_reconcile::CallError>() {
        Some(kontiki_reconcile::CallError::Refused(_)) => Ok(format!("{refusal:#}")),
        _ => Err(refusal),
    }
}

fn list_secrets(cluster: &mut FakeNodeCluster, media_type: &'static str) -> Result<String> {
    let client = ApiClientConfig::from_kubeconfig(&cluster.control_plane.kubeconfig())?;
    cluster.runtime.block_on(async {
        let mut connection = client.with_accept(media_type).connect().await?;
        let list = connection.send_streaming("GET", "/api/v1/secrets", Bytes::new());
        let (mut body, mut bytes) = (list.await?.into_body(), 0);
        while let Some(frame) = body.frame().await {
            bytes += frame?.data_ref().map_or(0, Bytes::len);
        }
        ensure!(bytes > SECRETS * SECRET_BYTES / 4 * 3, "only {bytes} bytes");
        Ok(format!("{} MiB", bytes >> 20))
    })
}

fn restart(cluster: &mut FakeNodeCluster) -> Result<String> {
    let ControlPlane::Master(master) = &mut cluster.control_plane else {
        bail!("it is measured only for Kontiki");
    };
    master.kill()?;
    master.spawn(&super::cluster::SERVER_COMMAND)?;
    cluster.master_pids = vec![master.pid()?];
    let client = ApiClientConfig::from_kubeconfig(&cluster.control_plane.kubeconfig())?;
    let ready = crate::server::wait_until_served(&client, "/readyz");
    cluster.runtime.block_on(ready)?;
    Ok("after SIGKILL".to_owned())
}

fn take_snapshot(cluster: &mut FakeNodeCluster) -> Result<String> {
    let ControlPlane::Master(master) = &cluster.control_plane else {
        bail!("it is measured only for Kontiki");
    };
    let file = master.path("snapshot");
    master.run_kontiki(&["snapshot", "save", &file.to_string_lossy()])?;
    let mib = std::fs::metadata(&file)?.len() >> 20;
    std::fs::remove_file(file)?;
    Ok(format!("{mib} MiB"))
}

fn delete_namespace(cluster: &mut FakeNodeCluster) -> Result<String> {
    cluster.delete(NAMESPACE)?;
    wait::until("the namespace is gone", DELETION_DEADLINE, || {
        let found = cluster.get("/api/v1/namespaces?fieldSelector=metadata.name%3Dapps")?;
        ensure!(found["items"].as_array().is_some_and(Vec::is_empty));
        Ok(())
    })?;
    cluster.create("/api/v1/namespaces", &json!({"metadata": {"name": "more"}}))?;
    Ok("new objects are accepted".to_owned())
}
