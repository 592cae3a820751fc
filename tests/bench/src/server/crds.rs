//! Benchmark of an API server with 1,000 CustomResourceDefinitions: the time to install them, the
//! time of a restart, and their memory.

use std::time::Instant;

use anyhow::Result;
use futures::{StreamExt, TryStreamExt, stream};
use kontiki_json::{Map, Value, json};

use super::objects::{self, CRDS_PATH, encode};
use super::under_test::{self, ServerUnderTest, wait_until_served};
use super::{Print, Programs, format_comparison, median, runtime};
use kontiki_tests::host::TestHost;

const COUNT: usize = 1000;
const KINDS_PER_GROUP: usize = 20;
/// With this many fields a CRD has about 10 KB, like the CRDs of cloud providers' operators.
const FIELDS: usize = 60;
const READERS: usize = 16;
const RESTARTS: usize = 3;

/// Runs the measurements and prints them line by line.
///
/// # Errors
/// A server does not start, or refuses a request.
pub fn run(programs: Programs<'_>, print: Print<'_>) -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let runtime = runtime()?;
    let mut servers = under_test::start(programs, &runtime, print)?;
    let mut figures = Vec::new();
    for (i, server) in servers.iter_mut().enumerate() {
        // The first server is Kontiki. The others are restarted only once: upstream's takes long.
        let restarts = if i == 0 { RESTARTS } else { 1 };
        figures.push(runtime.block_on(measure(server, restarts))?);
    }
    let bytes = encode(&definition(0)).len();
    print(&format!(
        "1,000 definitions of {bytes} bytes with a CEL rule (goals: ready in 1,000 ms, 150 MB more memory):"
    ));
    let rows = [
        ("create, list each", "ms"),
        ("more memory", "MiB"),
        ("restart until ready", "ms"),
        ("more memory after it", "MiB"),
    ];
    for (i, (what, unit)) in rows.into_iter().enumerate() {
        print(&format_comparison(
            what,
            unit,
            &servers,
            &figures.iter().map(|f| f[i]).collect::<Vec<_>>(),
        ));
    }
    Ok(())
}

/// The figures in the order in which they are printed.
async fn measure(server: &mut ServerUnderTest, restarts: usize) -> Result<[f64; 4]> {
    let empty_mib = server.memory_mib()?;
    let started = Instant::now();
    objects::create_many(&server.admin, CRDS_PATH, COUNT, |n| encode(&definition(n))).await?;
    list_each(server).await?;
    let installed_ms = started.elapsed().as_secs_f64() * 1e3;
    let installed_mib = server.memory_mib()? - empty_mib;
    let mut times = Vec::new();
    for _ in 0..restarts {
        // The time until the restarted server is ready and serves the last kind.
        times.push(server.restart(&path(COUNT - 1)).await?);
    }
    list_each(server).await?;
    let ready_ms = median(times).as_secs_f64() * 1e3;
    Ok([
        installed_ms,
        installed_mib,
        ready_ms,
        server.memory_mib()? - empty_mib,
    ])
}

/// Lists each kind once, because a server may initialize a kind on its first request.
async fn list_each(server: &ServerUnderTest) -> Result<()> {
    let lists = stream::iter(0..COUNT)
        .map(|n| async move { wait_until_served(&server.admin, &path(n)).await });
    lists.buffer_unordered(READERS).try_collect().await
}

fn group(n: usize) -> String {
    format!("g{}.example.com", n / KINDS_PER_GROUP)
}

fn path(n: usize) -> String {
    format!("/apis/{}/v1/thing{n}s", group(n))
}

fn definition(n: usize) -> Value {
    let field = |i: usize| {
        let description = format!(
            "Field {i} of kind {n} says how the provider sets the resource up. It can be changed at any time, and is optional."
        );
        let schema = json!({"type": if i.is_multiple_of(2) { "string" } else { "integer" }, "description": description});
        (format!("field{i}"), schema)
    };
    let properties: Map = (0..FIELDS).map(field).collect();
    let rule =
        json!({"rule": "!has(self.field1) || !has(self.field3) || self.field1 <= self.field3"});
    let spec =
        json!({"type": "object", "properties": properties, "x-kubernetes-validations": [rule]});
    objects::custom_resource_definition(&group(n), &format!("Thing{n}"), &spec)
}
