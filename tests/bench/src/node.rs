//! Benchmark of a single-node cluster (`kontiki up`): the time from start to Ready, the time from
//! applying a sample to its first response through a Service, and idle memory and CPU.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;

use kontiki_tests::host::TestHost;
use kontiki_tests::node::{Role, TestNode};
use kontiki_tests::process;
use kontiki_tests::sample::{deploy_sample, import_image};

/// The wait between starting the sample and the idle measurement, so that startup work has
/// finished.
const DELAY_BEFORE_IDLE: Duration = Duration::from_secs(20);
/// How long the CPU time of the idle node is counted.
const IDLE_SPAN: Duration = Duration::from_secs(30);

/// Runs the measurements and prints them line by line.
///
/// # Errors
/// The node does not start, or the sample does not answer.
pub fn run(kontiki: &Path, print: &mut dyn FnMut(&str)) -> Result<()> {
    let image = xtask::artefacts::web_image()?;
    let host = TestHost::enter_new_network_namespace()?;
    let node = TestNode::start(kontiki, Role::SingleNode)?;
    print(&format!(
        "start to node Ready, containerd included: {} ms (goal 3,000 ms)",
        node.ready_after.as_millis()
    ));
    import_image(&node, &image)?;
    let took = deploy_sample(&node)?;
    print(&format!(
        "kubectl apply to the first answer through the Service: {} ms (goal 2,000 ms)",
        took.as_millis()
    ));
    std::thread::park_timeout(DELAY_BEFORE_IDLE);
    let (cpu, start) = (process::cpu_time(node.pid())?, Instant::now());
    while let Some(left) = IDLE_SPAN.checked_sub(start.elapsed()) {
        std::thread::park_timeout(left);
    }
    let used = process::cpu_time(node.pid())?.saturating_sub(cpu);
    print(&format!(
        "idle with one node and one pod: RSS {:.0} MiB (goal 70), {:.2} % of a core (goal 1)",
        f64::from(u32::try_from(process::rss_kib(node.pid())?)?) / 1024.0,
        used.as_secs_f64() / start.elapsed().as_secs_f64() * 100.0
    ));
    drop(node);
    drop(host);
    Ok(())
}
