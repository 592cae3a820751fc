//! What the history costs a write and a master, beside a master without it, and how fast
//! `kontiki history` answers.

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use kontiki_tests::host::TestHost;
use kontiki_tests::process;

use super::objects::{self, CONFIG_MAPS, WIDGETS, WRITE_NAMESPACE};
use super::requests::CLIENTS;
use super::under_test::{BASELINE, ServerUnderTest};
use super::{Operations, Print, compare, median, runtime};

const ENTRIES: usize = 100_000;

/// Creates and deletes objects, which leaves two entries for each.
async fn fill(server: &ServerUnderTest) -> Result<()> {
    let writers = (0..CLIENTS).map(async |first| {
        let mut connection = server.admin.connect().await?;
        for n in (first..ENTRIES / 2).step_by(CLIENTS) {
            let (all, one) = (
                CONFIG_MAPS.path(WRITE_NAMESPACE),
                CONFIG_MAPS.object_path(WRITE_NAMESPACE, n),
            );
            connection
                .call("POST", &all, CONFIG_MAPS.object(n, ""))
                .await?;
            connection.call("DELETE", &one, Bytes::new()).await?;
        }
        anyhow::Ok(())
    });
    try_join_all(writers).await.map(drop)
}

fn start_both(program: &Path) -> Result<[ServerUnderTest; 2]> {
    let off = ["--store-history-retention=0s"];
    Ok([
        ServerUnderTest::kontiki("Kontiki", program, 6443, &[])?,
        ServerUnderTest::kontiki(BASELINE, program, 6444, &off)?,
    ])
}

async fn measure_writes(servers: &[ServerUnderTest], print: Print<'_>) -> Result<()> {
    let mut clients = Vec::new();
    for server in servers {
        clients.push(objects::create_fixtures(&server.admin, 1).await?);
    }
    for (name, collection) in [("ConfigMaps", CONFIG_MAPS), ("custom resources", WIDGETS)] {
        // Concurrent writes share a Raft entry and a sync, which makes the rest cheaper.
        for count in [1, CLIENTS] {
            print(&format!(
                "Server CPU for {name} of 1 KB, {count} at a time; the baseline has no history:"
            ));
            let operations = Operations::Writes { clients: count };
            compare(servers, &clients, collection, operations, print).await?;
        }
    }
    Ok(())
}

async fn measure_full(
    program: &Path,
    servers: &mut [ServerUnderTest],
    print: Print<'_>,
) -> Result<()> {
    print(&format!("With {ENTRIES} entries, after a restart:"));
    for server in &mut *servers {
        objects::create_fixtures(&server.admin, 1).await?;
        fill(server).await?;
        let ready = server.restart("/kontiki/v1/history").await?;
        let (name, mib) = (server.name, server.memory_mib()?);
        print(&format!(
            "  {name}: answers after {ready:.2?}, and has {mib:.1} MiB"
        ));
    }
    let oldest = CONFIG_MAPS.object_path(WRITE_NAMESPACE, 0);
    let oldest = format!(
        "configmap/{}",
        oldest.rsplit('/').next().unwrap_or_default()
    );
    let (program, kubeconfig) = (program.to_string_lossy(), servers[0].kubeconfig_option());
    for (selection, lines_min) in [
        (&[][..], 50),
        (&[&*oldest], 2),
        (&["--user=nobody"], 1),
        (&["--limit=5000"], 5000),
    ] {
        let time = |_| {
            let started = Instant::now();
            let printed = process::run(&program, &[&["history", &kubeconfig], selection].concat())?;
            ensure!(printed.lines().count() >= lines_min, "{printed}");
            Ok(started.elapsed())
        };
        let time = median((0..5).map(time).collect::<Result<_>>()?);
        print(&format!(
            "  kontiki history {:<28} {time:.0?}",
            selection.concat()
        ));
    }
    Ok(())
}

/// Runs the measurements and prints them line by line.
///
/// # Errors
/// A server does not start, or refuses a request.
pub fn run(program: &Path, print: Print<'_>) -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let runtime = runtime()?;
    runtime.block_on(measure_writes(&start_both(program)?, print))?;
    runtime.block_on(measure_full(program, &mut start_both(program)?, print))
}
