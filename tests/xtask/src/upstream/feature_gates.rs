//! The table of upstream's feature gates in the reference. Its last column is written by hand, and
//! is kept as long as the gate's default stays the same.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};

pub(super) const PAGE: &str = "docs/reference/feature-gates.md";
const LIST: &str = "test/compatibility_lifecycle/reference/versioned_feature_list.yaml";
/// The line above the rows, with which the page ends.
const TABLE_START: &str = "|---|---|---|---|\n";

/// The page as it is, and as it should be.
pub(super) fn updated_page(tree: &Path, minor: u32) -> Result<(String, String)> {
    let list = std::fs::read_to_string(tree.join(LIST)).context(LIST)?;
    let has_version = |minor| list.contains(&format!("version: \"1.{minor}\""));
    ensure!(
        has_version(minor) && !has_version(minor + 1),
        "this is no tree of Kubernetes 1.{minor}, with which src/api/api/releases.tsv ends"
    );
    let old = std::fs::read_to_string(PAGE).context(PAGE)?;
    let new = update(&old, &list)?;
    Ok((old, new))
}

/// The gates of a page, and whether each is on: by default, or in Kontiki.
pub(super) fn of_page(page: &str) -> Vec<(String, bool)> {
    let (_, table) = page.split_once(TABLE_START).unwrap_or_default();
    let gates =
        rows(table).map(|[name, default, here]| (name.into(), [default, here].contains(&"on")));
    gates.collect()
}

/// The name, the default and the last column of each row.
fn rows(table: &str) -> impl Iterator<Item = [&str; 3]> {
    table.lines().filter_map(
        |row| match Vec::from_iter(row.split('|').map(str::trim))[..] {
            [_, name, _, default, here, _] => Some([name, default, here]),
            _ => None,
        },
    )
}

fn update(page: &str, list: &str) -> Result<String> {
    let (head, table) = page
        .split_once(TABLE_START)
        .context("the page has no table")?;
    let known: HashMap<_, _> = rows(table)
        .map(|[name, default, here]| ((name, default), here))
        .collect();
    let mut new = format!("{head}{TABLE_START}");
    for gate in list.split("\n- name: ").skip(1) {
        let name = gate.lines().next().unwrap_or_default();
        // The last of the gate's specs is the present one.
        let field = |key| {
            let (_, rest) = gate
                .rsplit_once(key)
                .with_context(|| format!("{name} has no {key}"))?;
            anyhow::Ok(rest.lines().next().unwrap_or_default().trim_matches('"'))
        };
        let (default, unknown) = match field("- default: ")? {
            "true" => ("on", "not checked"),
            _ => ("off", "off"),
        };
        let here = known.get(&(name, default)).unwrap_or(&unknown);
        let (stage, since) = (field("preRelease: ")?, field("version: ")?);
        writeln!(
            new,
            "| {name} | {stage} since {since} | {default} | {here} |"
        )?;
    }
    Ok(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gate_that_upstream_turns_on_has_to_be_checked() {
        let page = format!(
            "text\n{TABLE_START}| A | Alpha since 1.1 | off | off |\n| B | Beta since 1.1 | on | no |\n"
        );
        let spec = |default, stage| {
            format!("  - default: {default}\n    preRelease: {stage}\n    version: \"1.2\"\n")
        };
        let list = format!(
            "\n- name: A\n{}{}- name: B\n{}",
            spec(false, "Alpha"),
            spec(true, "Beta"),
            spec(true, "GA")
        );
        let rows = "| A | Beta since 1.2 | on | not checked |\n| B | GA since 1.2 | on | no |\n";
        assert_eq!(
            update(&page, &list).ok(),
            Some(format!("text\n{TABLE_START}{rows}"))
        );
    }
}
