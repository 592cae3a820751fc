//! Runs the commands of the documentation. `docs/internals/testing.md` describes the markup.

// Every error message that a page quotes exists.
mod messages;
// Every option that a page gives to `kontiki` exists.
mod options;
// The commands of a page, and the output that it shows.
mod script;
// Runs a page's commands on the machines of a lab.
mod session;

use std::collections::BTreeSet;

use anyhow::Result;
use xtask::process::{Run, command};

/// The paths of all pages for users, with their texts.
fn user_pages() -> Result<Vec<(String, String)>> {
    let mut list = command("git", "ls-files --cached --others --exclude-standard");
    list.args(["README.md", "docs/*.md", ":!docs/decisions"]);
    let paths = list.current_dir(xtask::repository()).read()?;
    let page = |path: &str| {
        let text = std::fs::read_to_string(xtask::repository().join(path));
        Ok((path.to_owned(), text?))
    };
    paths.lines().map(page).collect()
}

macro_rules! pages {
    ($($test:ident: $path:literal,)*) => {
        const PAGES: &[&str] = &[$($path),*];

        mod lab {
            $(#[test]
            fn $test() -> anyhow::Result<()> {
                super::session::run_page($path)
            })*
        }
    };
}

pages! {
    tutorial: "docs/get-started/tutorial.md",
    three_hosts: "docs/install/debian.md",
    addons: "docs/operate/addons.md",
    backup: "docs/operate/backup.md",
    cluster_config: "docs/operate/cluster-config.md",
    health: "docs/operate/health.md",
    history: "docs/operate/history.md",
    masters: "docs/operate/masters.md",
    metrics: "docs/operate/metrics.md",
    undo: "docs/operate/undo.md",
    workers: "docs/operate/workers.md",
    deleted_objects: "docs/runbooks/deleted-objects.md",
    lost_quorum: "docs/runbooks/lost-quorum.md",
    master_down: "docs/runbooks/master-down.md",
    node_not_ready: "docs/runbooks/node-not-ready.md",
    pod_not_starting: "docs/runbooks/pod-not-starting.md",
    restore: "docs/runbooks/restore.md",
    store_full: "docs/runbooks/store-full.md",
}

#[test]
fn every_runbook_and_every_page_with_a_lab_has_a_test() -> Result<()> {
    let mut expected = BTreeSet::new();
    for (path, text) in user_pages()? {
        let is_runbook = path.starts_with("docs/runbooks/") && !path.ends_with("/index.md");
        if is_runbook || text.contains(&format!("\n{}", script::LAB_MARKER)) {
            script::Script::parse(&text).map_err(|error| error.context(path.clone()))?;
            expected.insert(path);
        }
    }
    assert_eq!(expected, PAGES.iter().map(ToString::to_string).collect());
    Ok(())
}
