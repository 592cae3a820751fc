//! The dashboard in Chromium.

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
fn ten_thousand_pods_scroll_and_a_user_logs_in_at_an_issuer() -> Result<()> {
    run_in_browser("long.mjs", 1)
}
