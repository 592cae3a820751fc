//! Checks the length of Rust files, the size of their folders and the width of their comments.

use std::collections::BTreeSet;

use super::workspace::{Files, parent};

const FILE_LINES_MAX: usize = 800;
const FOLDER_ENTRIES_MAX: usize = 32;
/// The width of code, in characters. rustfmt does not wrap comments.
const COLUMNS_MAX: usize = 100;

pub(super) fn check(files: &Files) -> Vec<String> {
    let mut findings = Vec::new();
    let mut folders = BTreeSet::new();
    for (path, text) in files.iter().filter(|(path, _)| path.ends_with(".rs")) {
        folders.insert(parent(path));
        let lines = text.lines().count();
        if lines > FILE_LINES_MAX {
            findings.push(format!(
                "{path}: {lines} lines; split a file past {FILE_LINES_MAX}"
            ));
        }
        for (number, _) in (1..).zip(text.lines()).filter(|(_, l)| is_wide_comment(l)) {
            findings.push(format!(
                "{path}:{number}: wrap the comment at {COLUMNS_MAX} columns"
            ));
        }
    }
    for folder in folders {
        let prefix = format!("{folder}/");
        let below = files.keys().filter_map(|path| path.strip_prefix(&prefix));
        let entries: BTreeSet<_> = below.map(|path| path.split('/').next()).collect();
        if entries.len() > FOLDER_ENTRIES_MAX {
            findings.push(format!(
                "{folder}: {} entries; past {FOLDER_ENTRIES_MAX}, group some in a folder",
                entries.len()
            ));
        }
    }
    findings
}

/// Table rows, link definitions and single words cannot be wrapped.
fn is_wide_comment(line: &str) -> bool {
    if line.chars().count() <= COLUMNS_MAX {
        return false;
    }
    let Some(comment) = line.trim_start().strip_prefix("//") else {
        // After code, the slashes could be part of a string.
        let parts = line.rsplit_once(" // ");
        return parts.is_some_and(|(code, _)| code.matches('"').count().is_multiple_of(2));
    };
    let text = comment.trim_start_matches(['/', '!', ' ', '-']);
    let is_link_definition = text.starts_with('[') && text.contains("]: ");
    text.contains(' ') && !text.starts_with('|') && !is_link_definition
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lint::workspace::files;

    fn count(text: &str) -> usize {
        check(&files(&[("src/a.rs", text)])).len()
    }

    #[test]
    fn a_file_has_at_most_800_lines() {
        assert_eq!(count(&"\n".repeat(800)), 0);
        assert_eq!(count(&"\n".repeat(801)), 1);
    }

    #[test]
    fn a_folder_with_rust_has_at_most_32_entries() {
        let count = |entries: usize, file: &str| {
            let folders = (1..entries).flat_map(|n| [format!("s/{n}/a"), format!("s/{n}/b")]);
            let paths = folders.chain([file.to_owned()]);
            check(&paths.map(|path| (path, String::new())).collect()).len()
        };
        assert_eq!(count(32, "s/lib.rs"), 0);
        assert_eq!(count(33, "s/lib.rs"), 1);
        assert_eq!(count(33, "s/data.json"), 0);
    }

    #[test]
    fn comments_are_wrapped_where_they_can_be() {
        let line = |start: &str, columns: usize| format!("{start:→<columns$}");
        for start in ["  // a ", "/// - a ", "//! a ", "f(\"a\"); // a "] {
            assert_eq!(count(&line(start, 100)), 0, "{start}");
            assert_eq!(count(&line(start, 101)), 1, "{start}");
        }
        for start in ["/// ", "//! | a | ", "/// [a b]: ", "f(\"a; // b "] {
            assert_eq!(count(&line(start, 101)), 0, "{start}");
        }
    }
}
