//! Benchmark of the API server, compared with upstream's if that is available: startup, CPU per
//! operation with each kind of credential, custom resources, admission, authorization, memory, and
//! 1,000 CRDs.

use std::time::Duration;

use anyhow::{Context, Result};

use super::Programs;
use super::rounds::{self, Estimate, ROUNDS};
use kontiki_tests::host::TestHost;
use kontiki_tests::http::ApiClientConfig;
use kontiki_tests::node::{Role, TestNode};
use objects::{CONFIG_MAPS, Collection, READ_OBJECT_COUNT, WIDGETS};
use requests::{CLIENTS, LoadClients, OperationStats};
use under_test::{BASELINE, ServerUnderTest};

mod admission;
mod crds;
pub mod history;
pub mod instructions;
mod objects;
mod requests;
mod under_test;
mod watchers;

// The benchmark with 1,000 CustomResourceDefinitions.
pub use crds::run as run_definitions;
pub(super) use under_test::wait_until_served;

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
    Writes { clients: usize },
}

/// Runs the measurements and prints them line by line.
///
/// # Errors
/// A server does not start, or refuses a request.
pub fn run(programs: Programs<'_>, print: Print<'_>) -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let starts =
        (0..STARTS).map(|_| Ok(TestNode::start(programs.kontiki, Role::Server)?.ready_after));
    let start = median(starts.collect::<Result<_>>()?);
    print(&format!(
        "start to /readyz, empty disk: {} ms (goal 300 ms)",
        start.as_millis()
    ));
    let runtime = runtime()?;
    let servers = under_test::start(programs, &runtime, print)?;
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
        tokens.push(objects::create_fixtures(&server.admin, READ_OBJECT_COUNT).await?);
    }
    let certificates: Vec<ApiClientConfig> = servers.iter().map(|s| s.admin.clone()).collect();
    let protobuf: Vec<ApiClientConfig> = tokens.iter().map(|t| t.with_accept(PROTOBUF)).collect();
    print(&format!(
        "Server CPU per operation, median of {ROUNDS} rounds with its 95 % interval; {CLIENTS} clients on {CLIENTS} connections, objects with 1 KB of data"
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
        .map(|((name, custom), (_, built_in))| format!("{name} {:.2}", custom / built_in));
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
    let memory = memory.collect::<Result<Vec<_>>>()?;
    print(&format_comparison(
        "memory after the run",
        "MiB",
        servers,
        &memory,
    ));
    Ok(())
}

/// Prints the lines of each operation, and returns Kontiki's CPU time for each.
async fn compare(
    servers: &[ServerUnderTest],
    clients: &[ApiClientConfig],
    collection: Collection,
    operations: Operations,
    print: Print<'_>,
) -> Result<Vec<(&'static str, f64)>> {
    let mut by_server: Vec<Vec<Round>> = vec![Vec::new(); servers.len()];
    for i in (0..ROUNDS).flat_map(|round| rounds::order(round, servers.len())) {
        let round = measure_round(&servers[i], &clients[i], collection, operations).await;
        by_server[i].push(round.with_context(|| format!("cannot measure {}", servers[i].name))?);
    }
    let mut medians = Vec::new();
    for (i, (name, _)) in by_server[0][0].iter().enumerate() {
        let figures = |rounds: &[Round], figure: fn(OperationStats) -> f64| {
            Vec::from_iter(rounds.iter().map(|round| figure(round[i].1)))
        };
        let cpu = Vec::from_iter(
            by_server
                .iter()
                .map(|rounds| figures(rounds, |f| microseconds(f.cpu))),
        );
        let lines = format_rounds(name, servers, &cpu);
        for (line, rounds) in lines.iter().zip(&by_server) {
            let rate = Estimate::new(figures(rounds, |f| f.rate)).median;
            let p99 = Estimate::new(figures(rounds, |f| f.p99.as_secs_f64() * 1e3)).median;
            let resumed = match rounds.iter().map(|r| r[i].1.resumed_watches).sum::<usize>() {
                0 => String::new(),
                count => format!("; {count} watches were ended and resumed"),
            };
            print(&format!("{line}; {rate:.0}/s, p99 {p99:.1} ms{resumed}"));
        }
        medians.push((*name, Estimate::new(cpu[0].clone()).median));
    }
    Ok(medians)
}

async fn measure_round(
    server: &ServerUnderTest,
    client: &ApiClientConfig,
    collection: Collection,
    operations: Operations,
) -> Result<Round> {
    let mut load = LoadClients::connect(server, client, collection).await?;
    if let Operations::Writes { clients } = operations {
        return Ok(load.create_update_delete(clients).await?.into());
    }
    let mut round = vec![("get", load.get().await?)];
    if operations == Operations::All {
        round.extend(load.create_update_delete(CLIENTS).await?);
    }
    if operations != Operations::Get {
        round.push(("list of 2,000", load.list().await?));
        round.push((
            "watch, one of 200",
            watchers::measure_deliveries(server, client, collection).await?,
        ));
        round.push((
            "watch, 1,000 writes/s",
            watchers::measure_deliveries_under_load(server, client, collection).await?,
        ));
    }
    Ok(round)
}

fn median(mut all: Vec<Duration>) -> Duration {
    all.sort();
    all[all.len() / 2]
}

fn microseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}

/// A line for each server, from its microseconds in each round.
fn format_rounds(what: &str, servers: &[ServerUnderTest], rounds: &[Vec<f64>]) -> Vec<String> {
    let kontiki = &rounds[0];
    let mut lines = vec![format!(
        "  {what:<22} {:.1} us",
        Estimate::new(kontiki.clone())
    )];
    for (server, other) in servers.iter().zip(rounds).skip(1) {
        let ratio = if server.name == BASELINE {
            let ratio = Estimate::ratio(kontiki, other);
            format!("this build costs {ratio} of it, {}", ratio.verdict())
        } else {
            format!("ratio {:.1}", Estimate::ratio(other, kontiki))
        };
        let median = Estimate::new(other.clone()).median;
        lines.push(format!("    {:<20} {median:.1} us, {ratio}", server.name));
    }
    lines
}

/// A single figure of each server.
fn format_comparison(
    what: &str,
    unit: &str,
    servers: &[ServerUnderTest],
    figures: &[f64],
) -> String {
    let mut line = format!("  {what:<22} {:>8.1} {unit}", figures[0]);
    for (server, figure) in servers.iter().zip(figures).skip(1) {
        line += &format!(
            ", {} {figure:>8.1} {unit}, ratio {:>5.1}",
            server.name,
            figure / figures[0]
        );
    }
    line
}
