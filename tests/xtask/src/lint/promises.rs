//! Checks that the list of security promises has a section with tests for each security page, and
//! that the tests exist. A section's heading links to its page. Tests are named in the last column
//! of a table, with the title `test`, or in a line after `test: ` or `The test is `.

use std::collections::BTreeSet;

use super::workspace::Files;

const PROMISES: &str = "docs/internals/promises.md";
const CHAPTER: &str = "docs/security/";

pub(super) fn check(files: &Files) -> Vec<String> {
    let sources = files.iter().filter(|(path, _)| path.ends_with(".rs"));
    let tests: BTreeSet<_> = sources.flat_map(|(_, code)| defined_tests(code)).collect();
    let promises = files.get(PROMISES).map_or("", String::as_str);
    let mut findings = Vec::new();
    for (path, page) in files {
        let name = path.strip_prefix(CHAPTER).filter(|n| n.ends_with(".md"));
        if name.is_some_and(|name| !is_covered(promises, name)) {
            findings.push(format!("{path}: {PROMISES} names no test for this page"));
        }
        if name.is_none() && path != PROMISES && path != "SECURITY.md" {
            continue;
        }
        let named = named_tests(page).into_iter();
        for (line, name) in named.filter(|(_, name)| !tests.contains(name)) {
            findings.push(format!("{path}:{line}: there is no test {name:?}"));
        }
    }
    findings
}

/// Whether a section that names tests has the security page `name` in its heading.
fn is_covered(promises: &str, name: &str) -> bool {
    let link = format!("](../security/{name})");
    promises.split("\n## ").skip(1).any(|section| {
        let heading = section.lines().next().unwrap_or_default();
        heading.ends_with(&link) && !named_tests(section).is_empty()
    })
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

    fn findings(sections: &str) -> Vec<String> {
        check(&files(&[
            ("a.rs", "#[test]\nfn a() {}\nfn b() {}"),
            ("docs/security/a.md", "It is safe."),
            (PROMISES, &format!("# Promises\n{sections}")),
        ]))
    }

    #[test]
    fn a_promise_needs_a_test_that_exists() {
        for (count, section) in [
            (
                0,
                "| promise | test |\n|---|---|\n| `x` | `a`, `a` |\n\n| x | y |",
            ),
            (
                2,
                "| promise | test |\n|---|---|\n| x | `a`, `b` |\n| x | |",
            ),
            (1, "(test: `b`)"),
        ] {
            let found = findings(&format!("## [A](../security/a.md)\n{section}"));
            assert_eq!(found.len(), count, "{section}");
        }
    }

    #[test]
    fn a_security_page_needs_a_section_with_a_test() {
        for sections in [
            "",
            "## [A](../security/a.md)\nIt is safe.\n## B\n(test: `a`)",
            "## [B](../security/b.md)\n[A](../security/a.md) (test: `a`)",
        ] {
            let expected = format!("docs/security/a.md: {PROMISES} names no test for this page");
            assert_eq!(findings(sections), [expected], "{sections}");
        }
    }
}
