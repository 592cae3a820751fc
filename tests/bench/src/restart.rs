//! Benchmark of a restart: fills a master process with 1 GB of objects, kills it with SIGKILL, and
//! measures the time until it serves again.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use base64::Engine;
use bytes::Bytes;
use kontiki_json::json;

use super::load;
use super::masters::Masters;
use kontiki_tests::host::TestHost;
use kontiki_tests::http::ApiClientConfig;
use kontiki_tests::process;

const VALUE_BYTES: usize = 4096;
/// The size before base64, which adds a third.
const PAYLOAD_BYTES: usize = VALUE_BYTES / 4 * 3;
const CONNECTIONS: usize = 64;
const ROUNDS: usize = 3;
/// Time for compactions and snapshots to finish after the writes.
const MAINTENANCE_TIME: Duration = Duration::from_secs(5);
const COLLECTION: &str = "/api/v1/namespaces/default/configmaps";

/// Runs the measurement and prints it line by line.
///
/// # Errors
/// The master does not start, or refuses a request.
pub fn run(
    kontiki: &Path,
    parent_dir: &Path,
    megabytes: u64,
    print: &mut dyn FnMut(&str),
) -> Result<()> {
    let objects = usize::try_from(megabytes)? * 1_000_000 / VALUE_BYTES;
    let host = TestHost::enter_new_network_namespace()?;
    // Starts a single master, which has the index 0.
    let mut masters = Masters::start(kontiki, parent_dir)?;
    let access = masters.client_config(0)?;
    let begun = Instant::now();
    masters.runtime().block_on(fill(&access, objects))?;
    print(&format!(
        "`kontiki server` with {megabytes} MB of state ({objects} ConfigMaps of 4 KiB that do not compress; created at {:.0}/s):",
        objects as f64 / begun.elapsed().as_secs_f64()
    ));
    load::sleep(MAINTENANCE_TIME);
    let mut took = Vec::new();
    for _ in 0..ROUNDS {
        masters.signal(0, rustix::process::Signal::KILL)?;
        while !masters.has_exited(0)? {
            std::thread::park_timeout(Duration::from_millis(1));
        }
        let begun = Instant::now();
        masters.restart(0)?;
        masters.wait_ready(0)?;
        masters.runtime().block_on(async {
            let mut connection = access.connect().await?;
            let path = format!("{COLLECTION}/{}", name(objects - 1));
            connection.call("GET", &path, Bytes::new()).await
        })?;
        took.push(begun.elapsed());
    }
    took.sort();
    print(&format!(
        "  start of the process after SIGKILL to /readyz and an object: {:.2} s median of {ROUNDS}, {:.2} s worst (goal 3 s); resident {} MiB",
        took[ROUNDS / 2].as_secs_f64(),
        took[ROUNDS - 1].as_secs_f64(),
        process::rss_kib(masters.pid(0))? / 1024
    ));
    drop(masters);
    drop(host);
    Ok(())
}

fn name(n: usize) -> String {
    format!("fill-{n:06}")
}

async fn fill(access: &ApiClientConfig, objects: usize) -> Result<()> {
    let clients = (0..CONNECTIONS).map(|c| async move {
        let mut connection = access.connect().await?;
        for n in (c..objects).step_by(CONNECTIONS) {
            let payload = base64::engine::general_purpose::STANDARD
                .encode(load::incompressible_value(n as u64, PAYLOAD_BYTES));
            let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name(n)}, "data": {"payload": payload}});
            connection
                .call("POST", COLLECTION, Bytes::from(object.to_string()))
                .await?;
        }
        anyhow::Ok(())
    });
    futures::future::try_join_all(clients).await.map(drop)
}
