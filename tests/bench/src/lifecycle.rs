//! Benchmark of upgrades, a rollback and a CA rotation in a lab with three masters and two workers:
//! how long each takes, and what clients of the API and pods notice.

use std::path::Path;
use std::time::Instant;

use anyhow::Result;

use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::{Administrator, LATER_VERSION, Step, Traffic};
use kontiki_tests::workload::Workload;

/// Runs the measurements and prints them line by line.
///
/// # Errors
/// The lab does not start, or a step fails.
pub fn run(kontiki: &Path, print: &mut dyn FnMut(&str)) -> Result<()> {
    let lab = TestLab::start_with_program(kontiki, 3, &["--workers", "2"])?;
    let admin = Administrator::new(&lab)?;
    admin.push_release(LATER_VERSION)?;
    let (mut traffic, runtime) = (Traffic::start(&admin)?, tokio::runtime::Runtime::new()?);
    let workload = runtime.block_on(Workload::start(
        &admin.pod_credentials()?,
        &lab.masters()?,
        1,
    ))?;
    print(
        "3 masters and 2 workers under load (goals: 60 s, a pause of 500 ms, no failed request, no restart):",
    );
    for step in Step::ALL {
        let (started, from_ns) = (Instant::now(), workload.now_ns());
        admin.take(step)?;
        let (seconds, pause) = (
            started.elapsed().as_secs_f64(),
            workload.longest_gap_since(from_ns),
        );
        let seen = traffic.report()?;
        print(&format!(
            "  {:<9} {seconds:>5.1} s, longest pause of writes {:>4} ms, {} of {} requests to Service, Ingress and DNS failed, {}",
            format!("{step:?}"),
            pause.as_millis(),
            seen.failures.len(),
            seen.requests,
            if seen.has_restarts {
                "A POD RESTARTED"
            } else {
                "no pod restarted"
            },
        ));
        seen.failures
            .iter()
            .take(5)
            .for_each(|failure| print(&format!("    {failure}")));
    }
    Ok(())
}
