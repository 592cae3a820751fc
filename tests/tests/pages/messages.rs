//! Checks that the error messages which pages quote are in the sources.

use anyhow::Result;
use regex::Regex;
use xtask::process::{Run, command};

/// Begins a table whose first column has messages.
const HEADER: &str = "| Message |";

/// The parts of the messages of a page that are not `…`.
fn quoted_fragments(page: &str) -> Vec<&str> {
    let tables = page.split("\n\n").filter(|table| table.starts_with(HEADER));
    let cells = tables
        .flat_map(str::lines)
        .filter_map(|row| row.split('|').nth(1));
    let messages = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    let fragments = messages.flat_map(|message| message.split('…'));
    fragments.map(str::trim).collect()
}

#[test]
fn quoted_messages_exist() -> Result<()> {
    let mut list = command(
        "git",
        "grep --untracked -h -e . -- src/*.rs raft/*.rs nodeimage/*.rs",
    );
    let sources = list.current_dir(xtask::repository()).read()?;
    let sources = Regex::new(r"\\\n\s*")?.replace_all(&sources, "");
    let (mut count, mut missing) = (0, Vec::new());
    for (path, page) in super::user_pages()? {
        for fragment in quoted_fragments(&page) {
            count += 1;
            if !sources.contains(fragment) {
                missing.push(format!("{path}: {fragment}"));
            }
        }
    }
    assert!(count > 50, "only {count} messages were found");
    assert!(missing.is_empty(), "{missing:#?}");
    Ok(())
}
