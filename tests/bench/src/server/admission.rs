//! Benchmark of admission without webhooks: creates objects, and reads the admission time from the
//! API servers' metrics.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use kontiki_json::json;

use super::objects::{CONFIG_MAPS, WRITE_NAMESPACE, encode};
use super::under_test::ServerUnderTest;
use super::{Print, format_rounds, microseconds};
use crate::rounds::{self, ROUNDS};
use kontiki_tests::http::Connection;

const WRITES: usize = 20;
const METRIC: &str = "apiserver_admission_step_admission_duration_seconds_sum{";

/// Prints the time of mutating plus validating admission for creating a ConfigMap, and a pod (which
/// most plugins handle).
pub(super) async fn compare(servers: &[ServerUnderTest], print: Print<'_>) -> Result<()> {
    print("admission without webhooks, one client (goal 20 us):");
    // The bodies of the creations. The empty string is the resourceVersion.
    let [config_map, pod]: [fn(usize) -> Bytes; 2] = [|n| CONFIG_MAPS.object(n, ""), pod];
    for (name, plural, object) in [
        ("create a ConfigMap", "configmaps", config_map),
        ("create a pod", "pods", pod),
    ] {
        let path = format!("/api/v1/namespaces/{WRITE_NAMESPACE}/{plural}");
        let mut figures = vec![Vec::new(); servers.len()];
        for round in 0..ROUNDS {
            for i in rounds::order(round, servers.len()) {
                let mut connection = servers[i].admin.connect().await?;
                let before = create_admission_time(&mut connection).await?;
                for n in round * WRITES..(round + 1) * WRITES {
                    connection.call("POST", &path, object(n)).await?;
                }
                let time = create_admission_time(&mut connection)
                    .await?
                    .saturating_sub(before);
                figures[i].push(microseconds(time) / WRITES as f64);
            }
        }
        print(&format_rounds(name, servers, &figures).join("\n"));
    }
    Ok(())
}

fn pod(n: usize) -> Bytes {
    let resources = json!({"requests": {"cpu": "100m", "memory": "64Mi"}});
    let container = json!({"name": "web", "image": "example.com/web:1", "resources": resources});
    encode(
        &json!({"metadata": {"name": format!("bench-{n}")}, "spec": {"containers": [container]}}),
    )
}

/// The time that the admission of all creations has taken so far.
async fn create_admission_time(connection: &mut Connection) -> Result<Duration> {
    let metrics = connection.call("GET", "/metrics", Bytes::new()).await?;
    let mut seconds = 0.0;
    for sample in std::str::from_utf8(&metrics)?.lines() {
        if let Some((labels, value)) = sample.strip_prefix(METRIC).and_then(|s| s.split_once("} "))
            && labels.contains(r#"operation="CREATE""#)
        {
            seconds += value.parse::<f64>()?;
        }
    }
    ensure!(seconds > 0.0, "the server has no metric {METRIC}}}");
    Ok(Duration::from_secs_f64(seconds))
}
