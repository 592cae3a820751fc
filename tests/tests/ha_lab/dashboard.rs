//! The dashboard in a browser.

use anyhow::Result;
use kontiki_tests::{browser, process};

fn run_in_browser(file: &str, masters: usize) -> Result<()> {
    browser::run(
        &browser::start_lab(&process::kontiki_path()?, masters)?,
        file,
    )
}

#[test]
fn the_dashboard_works_in_a_browser() -> Result<()> {
    run_in_browser("dashboard.mjs", 3)
}

#[test]
fn applications_are_inspected_and_changed_in_a_browser() -> Result<()> {
    run_in_browser("workloads.mjs", 1)
}

#[test]
fn the_cluster_is_administered_in_a_browser() -> Result<()> {
    run_in_browser("cluster.mjs", 1)
}

#[test]
fn the_dashboard_changes_only_what_its_user_meant() -> Result<()> {
    run_in_browser("intent.mjs", 1)
}

#[test]
fn the_dashboard_tells_the_truth_and_loses_no_work() -> Result<()> {
    run_in_browser("truth.mjs", 1)
}

/// For `make test-all`.
mod long {
    use super::{Result, browser, process, run_in_browser};
    use crate::volumes::bucket::{Bucket, CREDENTIALS, DESTINATION, ENDPOINT};

    #[test]
    fn ten_thousand_pods_scroll() -> Result<()> {
        run_in_browser("long.mjs", 1)
    }

    #[test]
    fn faults_of_masters_and_workers_are_shown() -> Result<()> {
        run_in_browser("faults.mjs", 3)
    }

    #[test]
    fn logins_work_at_an_issuer_and_expire() -> Result<()> {
        run_in_browser("login.mjs", 1)
    }

    #[test]
    fn backups_go_to_a_bucket() -> Result<()> {
        let lab = browser::start_lab(&process::kontiki_path()?, 1)?;
        let machine = lab.connect_outside_machine()?;
        let _bucket = Bucket::start(&machine)?;
        let bucket = [("S3_ENDPOINT", ENDPOINT), ("S3_DESTINATION", DESTINATION)];
        browser::run_on(
            &lab,
            &machine,
            "bucket.mjs",
            &[bucket, CREDENTIALS].concat(),
        )
    }

    #[test]
    fn applications_are_inspected_and_changed_in_firefox() -> Result<()> {
        let lab = browser::start_lab(&process::kontiki_path()?, 1)?;
        let machine = lab.connect_outside_machine()?;
        browser::run_on(
            &lab,
            &machine,
            "workloads.mjs",
            &[("TEST_BROWSER", "firefox")],
        )
    }
}
