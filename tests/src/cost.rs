//! Measures from outside what requests cost a master, so that nothing depends on its own
//! accounting.

use std::collections::BTreeMap;
use std::path::Path;
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http_body_util::Full;
use regex::Regex;
use tokio::time::timeout;

use crate::http::ApiClientConfig;
use crate::node::{Launch, Role, TestNode};
use crate::process;

/// A measurement ends here, before the machine runs out of memory.
const RSS_KIB_MAX: u64 = 3 << 20;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// Requests count as held back if no further response begins for this long.
const QUIET_TIME: Duration = Duration::from_secs(3);

/// What a process has used.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessCost {
    /// That of all threads.
    pub cpu_time: Duration,
    /// The peak of resident memory above its level before.
    pub memory_kib: u64,
}

/// Starts an API server that returns freed memory at once, so that no request reuses that of
/// another.
///
/// # Errors
/// It does not become ready.
pub fn start_measurable_server(program: &Path) -> Result<TestNode> {
    let launch = Launch {
        wrapper: vec!["env".into(), "MIMALLOC_PURGE_DELAY=0".into()],
        ..Launch::default()
    };
    TestNode::start_with(program, Role::Server, launch)
}

/// The cost of a process during `work`. The inner error says that it has hung, died or grown too
/// far.
///
/// # Errors
/// There is no such process at the start.
pub async fn measure<T>(
    pid: u32,
    deadline: Duration,
    work: impl Future<Output = T>,
) -> Result<(ProcessCost, Result<T>)> {
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5").context("cannot reset VmHWM")?;
    let (memory_before, cpu_before) = (process::rss_kib(pid)?, process::cpu_time(pid)?);
    let started = Instant::now();
    let mut work = pin!(work);
    let mut cost = ProcessCost::default();
    let outcome = loop {
        let output = timeout(SAMPLE_INTERVAL, work.as_mut()).await;
        let Ok(peak_kib) = process::peak_rss_kib(pid) else {
            break Err(anyhow!("the process has died"));
        };
        cost.memory_kib = peak_kib.saturating_sub(memory_before);
        cost.cpu_time = process::cpu_time(pid)?.saturating_sub(cpu_before);
        match output {
            _ if peak_kib > RSS_KIB_MAX => break Err(anyhow!("{peak_kib} KiB are resident")),
            Ok(output) => break Ok(output),
            _ if started.elapsed() > deadline => break Err(anyhow!("no answer in {deadline:?}")),
            _ => {}
        }
    };
    Ok((cost, outcome))
}

/// Sends a request on so many streams of each connection, and reads no body. Returns the statuses,
/// with 0 for each connection or stream that the server has ended.
pub async fn send_without_reading(
    client: &ApiClientConfig,
    request: &http::Request<Full<Bytes>>,
    [connections, streams]: [usize; 2],
) -> Vec<u16> {
    let open = futures::future::join_all((0..connections).map(|_| client.connect())).await;
    let mut statuses = vec![0; open.iter().filter(|c| c.is_err()).count()];
    let mut pending = FuturesUnordered::new();
    for connection in open.iter().flatten() {
        pending.extend((0..streams).map(|_| connection.send_concurrently(request.clone())));
    }
    let mut unread = Vec::from_iter(pending.next().await);
    while let Ok(Some(response)) = timeout(QUIET_TIME, pending.next()).await {
        unread.push(response);
    }
    statuses.extend(
        unread
            .iter()
            .map(|r| r.as_ref().map_or(0, |r| r.status().as_u16())),
    );
    statuses
}

/// The path of the largest script that the dashboard's page loads, directly or not.
///
/// # Errors
/// The dashboard is not served.
pub async fn largest_dashboard_script(client: &ApiClientConfig) -> Result<String> {
    let script = Regex::new(r#"["/]([A-Za-z0-9_.-]+-[A-Z0-9]{8}\.js)""#)?;
    let mut connection = client.connect().await?;
    let mut sizes = BTreeMap::new();
    let mut paths = vec!["/dashboard/".to_owned()];
    while let Some(path) = paths.pop() {
        let body = connection.call("GET", &path, Bytes::new()).await?;
        sizes.insert(path, body.len());
        let text = String::from_utf8_lossy(&body);
        paths.extend(
            script
                .captures_iter(&text)
                .map(|c| format!("/dashboard/{}", &c[1])),
        );
        paths.retain(|path| !sizes.contains_key(path));
    }
    sizes.remove("/dashboard/");
    let largest = sizes.into_iter().max_by_key(|(_, bytes)| *bytes);
    Ok(largest.context("the page has no script")?.0)
}
