//! Checks the dependencies between crates against the table in `docs/ARCHITECTURE.md`.
//!
//! The table has a row for each member of the workspace. An empty folder is that of the row above.
//! A row names the directory `FOLDER/CRATE`, or the folder itself if the crate has its name. Both
//! may be below `src/`. A folder uses only itself and the folders before it.

use std::collections::BTreeMap;

use anyhow::{Context, Result};

use super::workspace::{Files, Member};

const DOCUMENT: &str = "docs/ARCHITECTURE.md";
const HEADER: [&str; 4] = ["folder", "crate", "tier", "job"];

#[derive(Clone, Copy)]
struct Row<'a> {
    folder: &'a str,
    name: &'a str,
    tier: u32,
}

impl Row<'_> {
    fn names(&self, dir: &str) -> bool {
        let dir = dir.strip_prefix("src/").unwrap_or(dir);
        match dir.rsplit_once('/') {
            Some(parts) => parts == (self.folder, self.name),
            None => dir == self.folder && dir == self.name,
        }
    }

    /// The store belongs to the API server, to what builds on it in a master or repairs one, and to
    /// tests.
    fn may_link_raft(&self, apiserver_tier: u32) -> bool {
        matches!(
            self.name,
            "storage" | "apiserver" | "installation" | "envtest" | "takeover" | "cli" | "kontiki"
        ) || self.folder == "tests"
            || (self.folder == "master" && self.tier > apiserver_tier)
    }
}

pub(super) fn check(files: &Files, members: &[Member]) -> Result<Vec<String>> {
    let table = parse(files.get(DOCUMENT).map_or("", String::as_str))?;
    let mut findings = Vec::new();
    let mut rows = BTreeMap::new();
    for row in &table {
        let problem = match members.iter().find(|member| row.names(&member.dir)) {
            None => "is no member of the workspace",
            Some(member) if rows.insert(&member.dir, row).is_some() => "has two rows",
            Some(_) => continue,
        };
        let Row { folder, name, .. } = row;
        findings.push(format!("{DOCUMENT}: `{name}` in `{folder}/` {problem}"));
    }
    let apiserver = table.iter().find(|row| row.name == "apiserver");
    let apiserver_tier = apiserver.map_or(u32::MAX, |row| row.tier);
    let position = |of: &Row<'_>| table.iter().position(|row| row.folder == of.folder);
    for Member {
        dir, dependencies, ..
    } in members
    {
        let Some(user) = rows.get(dir) else {
            findings.push(format!(
                "{dir}: the crate needs a row in the table of {DOCUMENT}"
            ));
            continue;
        };
        for used in dependencies.iter().filter_map(|dir| rows.get(dir)) {
            if used.tier >= user.tier {
                findings.push(format!(
                    "{dir}: a crate of tier {} may use only lower tiers, but `{}` has tier {}",
                    user.tier, used.name, used.tier
                ));
            } else if position(used) > position(user) {
                findings.push(format!(
                    "{dir}: `{}/` may use only the folders before it in {DOCUMENT}, but `{}` is in \
                     `{}/`; move what they share down",
                    user.folder, used.name, used.folder
                ));
            } else if used.name == "raft" && !user.may_link_raft(apiserver_tier) {
                findings.push(format!(
                    "{dir}: only `storage`, `apiserver`, higher tiers in `master/`, `installation`, \
                     `envtest`, `takeover`, `cli`, `kontiki` and tests may link `raft`"
                ));
            }
        }
    }
    // A crate can be a dependency of both the library and its tests.
    findings.dedup();
    Ok(findings)
}

fn parse(document: &str) -> Result<Vec<Row<'_>>> {
    let mut lines = document.lines();
    let header = lines.find(|line| cells(line) == HEADER);
    header.with_context(|| format!("{DOCUMENT} has no table `| {} |`", HEADER.join(" | ")))?;
    let mut rows: Vec<Row<'_>> = Vec::new();
    for line in lines.skip(1).take_while(|line| line.starts_with('|')) {
        let row = parse_row(line, rows.last());
        rows.push(row.with_context(|| format!("{DOCUMENT}: no folder, crate or tier in {line}"))?);
    }
    Ok(rows)
}

fn parse_row<'a>(line: &'a str, above: Option<&Row<'a>>) -> Option<Row<'a>> {
    let [folder, name, tier, ..] = cells(line)[..] else {
        return None;
    };
    let folder = match folder {
        "" => above?.folder,
        folder => folder.trim_end_matches('/'),
    };
    let tier = tier.parse().ok()?;
    Some(Row { folder, name, tier })
}

fn cells(line: &str) -> Vec<&str> {
    let cells = line.trim_end().split_terminator('|').skip(1);
    cells.map(|cell| cell.trim_matches([' ', '`'])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lint::workspace::files;

    const TABLE: &str = "text\n\n| folder | crate | tier | job |\n|---|---|---|---|
| `raft/` | `raft` | 1 | stores |
| `master/` | `apiserver` | 2 | serves |
| | `scheduler` | 2 | binds |
| | `snapshots` | 3 | saves |
| `node/` | `kubelet` | 3 | runs |
| `tests/` | `sim` | 4 | simulates |
";
    const APISERVER: &str = "src/master/apiserver";
    const SCHEDULER: &str = "src/master/scheduler";
    const SNAPSHOTS: &str = "src/master/snapshots";
    const KUBELET: &str = "src/node/kubelet";

    fn findings(table: &str, user: &str, used: &str) -> Result<String> {
        let dirs = [
            "raft",
            APISERVER,
            SCHEDULER,
            SNAPSHOTS,
            KUBELET,
            "tests/sim",
        ];
        let members = dirs.map(|dir| Member {
            dir: dir.to_owned(),
            dependencies: Vec::from_iter((dir == user).then(|| used.to_owned())),
            roots: Vec::new(),
        });
        Ok(check(&files(&[(DOCUMENT, table)]), &members)?.join("\n"))
    }

    #[test]
    fn a_crate_uses_only_lower_tiers() {
        assert_eq!(findings(TABLE, SNAPSHOTS, APISERVER).unwrap(), "");
        for (user, used) in [(SCHEDULER, APISERVER), (APISERVER, SNAPSHOTS)] {
            assert!(findings(TABLE, user, used).unwrap().contains("only lower"));
        }
    }

    #[test]
    fn a_folder_uses_only_earlier_folders() {
        let table = TABLE.replace("`kubelet` | 3", "`kubelet` | 1");
        let upwards = findings(&table, SNAPSHOTS, KUBELET).unwrap();
        assert!(upwards.contains("`kubelet` is in `node/`"), "{upwards}");
        assert_eq!(findings(TABLE, KUBELET, SCHEDULER).unwrap(), "");
    }

    #[test]
    fn few_crates_link_raft() {
        for user in [APISERVER, SNAPSHOTS, "tests/sim"] {
            assert_eq!(findings(TABLE, user, "raft").unwrap(), "");
        }
        for user in [SCHEDULER, KUBELET] {
            assert!(
                findings(TABLE, user, "raft")
                    .unwrap()
                    .contains("link `raft`")
            );
        }
    }

    #[test]
    fn rows_and_members_correspond() {
        let moved = findings(&TABLE.replace("`node/`", ""), "", "").unwrap();
        assert!(moved.contains("`kubelet` in `master/` is no member"));
        assert!(moved.contains("src/node/kubelet: the crate needs a row"));
        let twice = findings(&format!("{TABLE}| | `sim` | 5 | again |"), "", "");
        assert!(twice.unwrap().contains("two rows"));
        assert!(findings(&TABLE.replace("| 4 |", "| top |"), "", "").is_err());
        assert!(findings("no table", "", "").is_err());
    }
}
