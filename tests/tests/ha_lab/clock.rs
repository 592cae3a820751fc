//! A master whose clock is corrected while it runs.

use anyhow::{Context, Result, ensure};
use http::Method;
use jiff::Timestamp;
use kontiki_client::RestClient;
use kontiki_tests::lab::{READY_DEADLINE, TestLab};
use kontiki_tests::wait;

/// Each thread of the master has to answer some.
const REQUESTS: usize = 20;

/// A machine that joins compares its clock with this header.
#[test]
fn the_date_of_responses_follows_a_clock_that_is_set_back() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "0"])?;
    let runtime = tokio::runtime::Runtime::new()?;
    let api = RestClient::from_kubeconfig(&lab.lab().kubeconfig())?;
    for offset_seconds in [3600, 0] {
        lab.lab().set_clock("master-1", offset_seconds)?;
        wait::until("responses have the master's time", READY_DEADLINE, || {
            for _ in 0..REQUESTS {
                let request = api.request_raw(Method::GET, "/version", "", "".into());
                let date = runtime.block_on(request)?.server_time.context("no date")?;
                let ahead = date.duration_since(Timestamp::now()).as_secs();
                ensure!((ahead - offset_seconds).abs() < 60, "{date}");
            }
            Ok(())
        })?;
    }
    Ok(())
}
