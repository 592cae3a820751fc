//! Checks the relative links and anchors of all Markdown files, and that the book in `docs/` is
//! closed: its summary lists every page, and no link leads to a file that the book lacks. The
//! contributors' pages in `docs/` are no part of the book, and have indexes of their own.

use std::collections::{BTreeMap, BTreeSet};

use pulldown_cmark::{Event, LinkType, Options, Parser, Tag, TagEnd};

use super::workspace::{Files, join, parent};

const BOOK: &str = "docs/";
const SUMMARY: &str = "docs/SUMMARY.md";

/// Path prefixes of the contributors' pages, each with its index. The first match counts.
const CONTRIBUTOR_INDEXES: [(&str, &str); 5] = [
    ("docs/internals/index.md", "CONTRIBUTING.md"),
    ("docs/decisions/index.md", "CONTRIBUTING.md"),
    ("docs/ARCHITECTURE.md", "docs/internals/index.md"),
    ("docs/internals/", "docs/internals/index.md"),
    ("docs/decisions/", "docs/decisions/index.md"),
];

#[derive(Default)]
struct Page {
    /// The destinations of links and images, with their lines.
    links: Vec<(usize, String)>,
    anchors: BTreeSet<String>,
}

pub(super) fn check(files: &Files) -> Vec<String> {
    let pages = files.iter().filter(|(path, _)| path.ends_with(".md"));
    let pages: BTreeMap<_, _> = pages.map(|(p, text)| (p.as_str(), parse(text))).collect();
    let mut findings = Vec::new();
    let lists = |index: &str, path: &str| {
        let mut links = pages.get(index).into_iter().flat_map(|page| &page.links);
        links.any(|(_, link)| join(parent(index), link).is_some_and(|target| target == path))
    };
    for (&path, page) in &pages {
        if let Some(index) = index_of(path)
            && !lists(index, path)
        {
            findings.push(format!("{path}: the page is missing in {index}"));
        }
        for (line, link) in &page.links {
            if let Some(problem) = problem(files, &pages, path, link) {
                findings.push(format!("{path}:{line}: the link to {link} {problem}"));
            }
        }
    }
    findings
}

fn contributor_index(path: &str) -> Option<&'static str> {
    let mut indexes = CONTRIBUTOR_INDEXES.into_iter();
    indexes.find_map(|(prefix, index)| path.starts_with(prefix).then_some(index))
}

fn is_in_book(path: &str) -> bool {
    path.starts_with(BOOK) && contributor_index(path).is_none()
}

/// The page that has to link to this one.
fn index_of(path: &str) -> Option<&'static str> {
    contributor_index(path).or((is_in_book(path) && path != SUMMARY).then_some(SUMMARY))
}

fn problem(
    files: &Files,
    pages: &BTreeMap<&str, Page>,
    from: &str,
    link: &str,
) -> Option<&'static str> {
    let (relative, anchor) = link.split_once('#').unwrap_or((link, ""));
    if relative.contains(':') {
        return None;
    }
    let target = match relative {
        "" => Some(from.to_owned()),
        _ => join(parent(from), relative),
    };
    let Some(target) = target.filter(|_| !relative.starts_with('/')) else {
        return Some("leaves the repository");
    };
    let is_file = files.contains_key(&target);
    let folder = format!("{target}/");
    let lacks_anchor = |page: &Page| !anchor.is_empty() && !page.anchors.contains(anchor);
    if !is_file && !files.keys().any(|path| path.starts_with(&folder)) {
        Some("leads to no file")
    } else if is_in_book(from) && !(is_file && is_in_book(&target)) {
        Some("leads to no file of the book; name the path without a link")
    } else if pages.get(target.as_str()).is_some_and(lacks_anchor) {
        Some("leads to no heading")
    } else {
        None
    }
}

fn parse(text: &str) -> Page {
    let mut page = Page::default();
    let mut heading = String::new();
    let options = Options::ENABLE_TABLES | Options::ENABLE_FOOTNOTES;
    for (event, range) in Parser::new_ext(text, options).into_offset_iter() {
        match event {
            Event::Start(Tag::Link {
                link_type: LinkType::Email,
                ..
            }) => {}
            Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                let line = text[..range.start].matches('\n').count() + 1;
                page.links.push((line, dest_url.into_string()));
            }
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(part) | Event::Code(part) => heading.push_str(&part),
            Event::End(TagEnd::Heading(_)) => {
                let first = anchor(&heading);
                let (mut unique, mut repetition) = (first.clone(), 0);
                while !page.anchors.insert(unique) {
                    repetition += 1;
                    unique = format!("{first}-{repetition}");
                }
            }
            _ => {}
        }
    }
    page
}

/// The anchor that GitHub and mdBook give a heading.
fn anchor(heading: &str) -> String {
    let mut anchor = heading.trim().to_lowercase().replace(' ', "-");
    anchor.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
    anchor
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lint::workspace::files;

    fn findings(readme: &str, page: &str) -> String {
        let files = files(&[
            ("README.md", readme),
            ("src/lib.rs", ""),
            (SUMMARY, "- [A](a.md)\n- [B](part/b.md)"),
            ("docs/a.md", "# The `kontiki` CLI, v1.2\n## Files\n## Files"),
            ("docs/part/b.md", page),
        ]);
        check(&files).join("\n")
    }

    #[test]
    fn links_to_files_folders_and_headings_pass() {
        let readme =
            "# Top\n[a](#top) [b](src) [c](docs/a.md#files-1) `[d](none)` [e](https://a.example)";
        assert_eq!(findings(readme, "[a](../a.md#the-kontiki-cli-v12)"), "");
    }

    #[test]
    fn broken_links_are_found_with_their_line() {
        for (text, expected) in [
            (
                "\n[a](none.md)",
                "README.md:2: the link to none.md leads to no file",
            ),
            ("![a](sr)", "leads to no file"),
            ("|a|\n|-|\n|[a][b]|\n\n[b]: none", "leads to no file"),
            ("[a](docs/a.md#files-2)", "leads to no heading"),
            ("[a](#files)", "leads to no heading"),
            ("[a](../README.md)", "leaves the repository"),
        ] {
            assert!(findings(text, "").ends_with(expected), "{text}");
        }
    }

    #[test]
    fn the_book_is_closed() {
        for page in ["[a](../../README.md)", "[a](../part)"] {
            assert!(findings("", page).contains("no file of the book"), "{page}");
        }
        let unlisted = check(&files(&[(SUMMARY, ""), ("docs/a.md", "")]));
        assert_eq!(
            unlisted,
            ["docs/a.md: the page is missing in docs/SUMMARY.md"]
        );
    }

    #[test]
    fn pages_for_contributors_are_outside_of_the_book_and_in_an_index() {
        let findings = |changed: (&str, &str)| {
            let mut pages = files(&[
                ("CONTRIBUTING.md", "[a](docs/internals/index.md)"),
                (SUMMARY, "- [A](a.md)"),
                ("docs/a.md", ""),
                ("docs/internals/index.md", "[a](b.md)"),
                ("docs/internals/b.md", "[a](../a.md) [b](../../src)"),
                ("src/lib.rs", ""),
            ]);
            pages.extend(files(&[changed]));
            check(&pages).join("\n")
        };
        assert_eq!(findings(("docs/a.md", "")), "");
        for (changed, expected) in [
            (("docs/a.md", "[a](internals/b.md)"), "no file of the book"),
            (
                (SUMMARY, "- [A](a.md)\n- [B](internals/b.md)"),
                "no file of the book",
            ),
            (
                ("docs/internals/c.md", ""),
                "missing in docs/internals/index.md",
            ),
            (
                ("docs/decisions/1.md", ""),
                "missing in docs/decisions/index.md",
            ),
            (("CONTRIBUTING.md", ""), "missing in CONTRIBUTING.md"),
        ] {
            assert!(findings(changed).contains(expected), "{changed:?}");
        }
    }
}
