//! Checks that each security page names tests, and that these exist. A page names them in the last
//! column of a table, with the title `test`, or in a line after `test: ` or `The test is `.

use std::collections::BTreeSet;

use super::workspace::Files;

pub(super) fn check(files: &Files) -> Vec<String> {
    let sources = files.iter().filter(|(path, _)| path.ends_with(".rs"));
    let tests: BTreeSet<_> = sources.flat_map(|(_, code)| defined_tests(code)).collect();
    let mut findings = Vec::new();
    for (path, page) in files {
        let is_chapter = path.starts_with("docs/security/") && path.ends_with(".md");
        if !is_chapter && path != "SECURITY.md" {
            continue;
        }
        let named = named_tests(page);
        if is_chapter && named.is_empty() {
            findings.push(format!("{path}: the page names no test for its promises"));
        }
        for (line, name) in named.into_iter().filter(|(_, name)| !tests.contains(name)) {
            findings.push(format!("{path}:{line}: there is no test {name:?}"));
        }
    }
    findings
}

fn defined_tests(code: &str) -> Vec<&str> {
    let tests = code
        .split("#[test]")
        .skip(1)
        .chain(code.split("#[tokio::test").skip(1));
    tests
        .filter_map(|rest| rest.split_once("fn ")?.1.split('(').next())
        .collect()
}

/// The names with their lines. A row without a test gives an empty name.
fn named_tests(page: &str) -> Vec<(usize, &str)> {
    let mut named = Vec::new();
    let mut is_in_table = false;
    for (number, line) in (1..).zip(page.lines()) {
        is_in_table &= line.starts_with('|');
        if is_in_table && !line.starts_with("|-") {
            let cell = line.rsplit('|').nth(1).unwrap_or_default();
            named.extend(
                cell.split(',')
                    .map(|name| (number, name.trim_matches([' ', '`']))),
            );
        }
        is_in_table |= line.ends_with("| test |");
        for rest in line
            .split("test: `")
            .skip(1)
            .chain(line.split("The test is `").skip(1))
        {
            named.extend(rest.split('`').next().map(|name| (number, name)));
        }
    }
    named
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lint::workspace::files;

    #[test]
    fn a_promise_needs_a_test_that_exists() {
        for (count, page) in [
            (
                0,
                "| promise | test |\n|---|---|\n| `x` | `a`, `a` |\n\n| x | y |",
            ),
            (
                2,
                "| promise | test |\n|---|---|\n| x | `a`, `b` |\n| x | |",
            ),
            (1, "(test: `b`)"),
            (1, "It is safe."),
        ] {
            let files = files(&[
                ("a.rs", "#[test]\nfn a() {}\nfn b() {}"),
                ("docs/security/a.md", page),
            ]);
            assert_eq!(check(&files).len(), count, "{page}");
        }
    }
}
