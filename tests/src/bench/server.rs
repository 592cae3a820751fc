//! Benchmark of the API server, compared with upstream's if that is available: startup, CPU per
//! operation with each kind of credential, custom resources, admission, authorization, memory, and
//! 1,000 CRDs.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::http::ApiClientConfig;
use crate::host::TestHost;
use crate::node::{Role, TestNode};
use objects::{CONFIG_MAPS, Collection, WIDGETS};
use requests::{CLIENTS, LoadClients, OperationStats};
use under_test::ServerUnderTest;

mod admission;
mod crds;
mod objects;
mod requests;
mod under_test;
mod watchers;

// The benchmark with 1,000 CustomResourceDefinitions.
pub use crds::run as run_definitions;

/// Each figure is the median of this many rounds. The servers alternate, so that changes in machine
/// speed affect both.
const ROUNDS: usize = 3;
const STARTS: usize = 5;
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

type Print<'a> = &'a mut dyn FnMut(&str);

/// The figures of a round, by operation.
type Round = Vec<(&'static str, OperationStats)>;

/// The set of operations in a round.
#[derive(Clone, Copy, PartialEq)]
enum Operations {
    All,
    Reads,
    Get,
}

/// Runs the measurements and prints them line by line. `reference` is upstream's `kube-apiserver`.
///
/// # Errors
/// A server does not start, or refuses a request.
pub fn run(kontiki: &Path, reference: Option<&Path>, print: Print<'_>) -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let starts = (0..STARTS).map(|_| Ok(TestNode::start(kontiki, Role::Server)?.ready_after));
    let start = median(starts.collect::<Result<_>>()?);
    print(&format!(
        "start to /readyz, empty disk: {} ms (goal 300 ms)",
        start.as_millis()
    ));
    let runtime = runtime()?;
    let servers = under_test::start(kontiki, reference, &runtime, print)?;
    runtime.block_on(measure(&servers, print))
}

/// A current-thread runtime, because only the calling thread is in the network namespace.
fn runtime() -> Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?)
}

async fn measure(servers: &[ServerUnderTest], print: Print<'_>) -> Result<()> {
    // For each server, a client configuration with the token of a service account.
    let mut tokens = Vec::new();
    for server in servers {
        tokens.push(objects::create_fixtures(&server.admin).await?);
    }
    let certificates: Vec<ApiClientConfig> = servers.iter().map(|s| s.admin.clone()).collect();
    let protobuf: Vec<ApiClientConfig> = tokens.iter().map(|t| t.with_accept(PROTOBUF)).collect();
    print(&format!(
        "Server CPU per operation, median of {ROUNDS} rounds; {CLIENTS} clients on {CLIENTS} connections, objects with 1 KB of data"
    ));

    print("ConfigMaps, client certificate:");
    compare(servers, &certificates, CONFIG_MAPS, Operations::All, print).await?;
    print("ConfigMaps, service-account token:");
    let built_in = compare(servers, &tokens, CONFIG_MAPS, Operations::All, print).await?;
    print("custom resources, service-account token:");
    let custom = compare(servers, &tokens, WIDGETS, Operations::All, print).await?;
    let ratios = custom
        .iter()
        .zip(&built_in)
        .map(|((name, custom), (_, built_in))| {
            format!("{name} {:.2}", custom.cpu.div_duration_f64(built_in.cpu))
        });
    print(&format!(
        "  times a ConfigMap: {} (goal 1.3)",
        ratios.collect::<Vec<_>>().join(", ")
    ));
    print("ConfigMaps as protobuf, service-account token:");
    compare(servers, &protobuf, CONFIG_MAPS, Operations::Reads, print).await?;

    admission::compare(servers, print).await?;
    for server in servers {
        objects::create_roles(&server.admin).await?;
    }
    print("with 1,000 roles and 2,000 bindings, service-account token:");
    compare(servers, &tokens, CONFIG_MAPS, Operations::Get, print).await?;
    let memory = servers.iter().map(ServerUnderTest::memory_mib);
    print(&format_comparison(
        "memory after the run",
        "MiB",
        &memory.collect::<Result<Vec<_>>>()?,
    ));
    Ok(())
}

/// Prints a line for each operation, and returns the figures of the first server, which is
/// Kontiki's.
async fn compare(
    servers: &[ServerUnderTest],
    clients: &[ApiClientConfig],
    collection: Collection,
    operations: Operations,
    print: Print<'_>,
) -> Result<Round> {
    let mut rounds: Vec<Vec<Round>> = vec![Vec::new(); servers.len()];
    for _ in 0..ROUNDS {
        for ((server, client), rounds) in servers.iter().zip(clients).zip(&mut rounds) {
            rounds.push(measure_round(server, client, collection, operations).await?);
        }
    }
    let mut medians: Vec<Round> = rounds.iter().map(|r| median_round(r)).collect();
    for (i, (name, _)) in medians[0].iter().enumerate() {
        let figures = || medians.iter().map(|round| round[i].1);
        let cpu: Vec<f64> = figures().map(|f| microseconds(f.cpu)).collect();
        let details =
            figures().map(|f| format!("{:.0}/s, p99 {:.1} ms", f.rate, f.p99.as_secs_f64() * 1e3));
        print(&format!(
            "{}   ({})",
            format_comparison(name, "us", &cpu),
            details.collect::<Vec<_>>().join("; upstream ")
        ));
    }
    Ok(medians.swap_remove(0))
}

async fn measure_round(
    server: &ServerUnderTest,
    client: &ApiClientConfig,
    collection: Collection,
    operations: Operations,
) -> Result<Round> {
    let mut load = LoadClients::connect(server, client, collection).await?;
    let mut round = vec![("get", load.get().await?)];
    if operations == Operations::All {
        round.extend(load.create_update_delete().await?);
    }
    if operations != Operations::Get {
        round.push(("list of 2,000", load.list().await?));
        round.push((
            "watch, one of 200",
            watchers::measure_deliveries(server, client, collection).await?,
        ));
    }
    Ok(round)
}

/// For each operation, the figures of the round with the median CPU time.
fn median_round(rounds: &[Round]) -> Round {
    let of_operation = |i: usize| {
        let mut all: Round = rounds.iter().map(|round| round[i]).collect();
        all.sort_by_key(|(_, figures)| figures.cpu);
        all[all.len() / 2]
    };
    (0..rounds[0].len()).map(of_operation).collect()
}

fn median(mut all: Vec<Duration>) -> Duration {
    all.sort();
    all[all.len() / 2]
}

fn microseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}

/// Kontiki's figure and, if there is a second one, upstream's with the ratio.
fn format_comparison(what: &str, unit: &str, figures: &[f64]) -> String {
    let kontiki = format!("  {what:<22} {:>8.1} {unit}", figures[0]);
    match figures.get(1) {
        Some(upstream) => format!(
            "{kontiki}, upstream {upstream:>8.1} {unit}, ratio {:>5.1}",
            upstream / figures[0]
        ),
        None => kontiki,
    }
}
