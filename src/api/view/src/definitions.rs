//! The names of the fields of built-in custom resources, from the crate's `definitions.txt`.
//! `kontiki_reconcile::builtin_crds` describes the format, and makes the definitions from it.

use crate::facts::suggestion;

/// The first words of lines that declare no field.
const KEYWORDS: &str = "# rule list-rule with column wide-column annotation label";

/// The file of the crate that is being compiled. A crate that writes the kinds of another one has a
/// link to that crate's file.
pub(crate) fn path() -> String {
    std::env::var("CARGO_MANIFEST_DIR").unwrap_or_default() + "/definitions.txt"
}

/// The error is a message for the author of the code, as are the others here.
pub(crate) fn read() -> Result<String, String> {
    std::fs::read_to_string(path())
        .map_err(|e| format!("a path needs `definitions.txt` beside Cargo.toml: {e}"))
}

/// The fields of the object at a path, which starts with a kind or a group, and passes through
/// lists.
pub(crate) fn field_names<'a>(text: &'a str, path: &str) -> Result<Vec<&'a str>, String> {
    let is_used = |line: &&str| !line.is_empty() && !line.starts_with('#');
    let all = Vec::from_iter(text.lines().filter(is_used));
    let mut names = Vec::new();
    let mut steps = path.split('.');
    let root = steps.next().unwrap_or_default();
    let mut body = top_level(&all, "group", root);
    if body.is_none() {
        body = top_level(&all, "resource", root);
        names.extend((root == path).then_some("metadata"));
    }
    for step in steps {
        let mut inner = body.into_iter().flat_map(|body| fields(&all, body));
        body = inner.find(|field| field.0 == step).map(|field| field.1);
    }
    let body = body.ok_or_else(|| format!("definitions.txt has no `{path}`"))?;
    names.extend(fields(&all, body).iter().map(|field| field.0));
    Ok(names)
}

/// Checks that one of the objects at `paths` has a field.
pub(crate) fn check_field(text: &str, paths: &[String], name: &str) -> Result<(), String> {
    let mut names = Vec::new();
    for path in paths {
        names.extend(field_names(text, path)?);
    }
    if names.contains(&name) {
        return Ok(());
    }
    let (hint, paths) = (suggestion(name, names.into_iter()), paths.join("` or `"));
    Err(format!("there is no field `{name}` in `{paths}`{hint}"))
}

type Lines<'a, 't> = &'a [&'t str];

/// The lines with the smallest indentation, each with the lines below it.
fn sections<'a, 't>(lines: Lines<'a, 't>) -> impl Iterator<Item = (&'t str, Lines<'a, 't>)> {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let least = lines.first().map_or(0, |line| indent(line));
    let sections = lines.chunk_by(move |_, next| indent(next) > least);
    sections.map(|section| (section[0].trim_start(), &section[1..]))
}

fn top_level<'a, 't>(all: Lines<'a, 't>, keyword: &str, name: &str) -> Option<Lines<'a, 't>> {
    let found = sections(all).find(|(head, _)| head.split(' ').take(2).eq([keyword, name]));
    found.map(|(_, body)| body)
}

/// The fields of an object in all versions, each with the lines below it.
fn fields<'a, 't>(all: Lines<'a, 't>, object: Lines<'a, 't>) -> Vec<(&'t str, Lines<'a, 't>)> {
    let mut out = Vec::new();
    for (head, body) in sections(object) {
        let name = head.split([' ', '!', '[', '{']).next().unwrap_or(head);
        if let Some(group) = head.strip_prefix('@') {
            let lines = top_level(all, "group", group).unwrap_or_default();
            out.extend(fields(all, lines));
        } else if head.starts_with("version v") {
            out.extend(fields(all, body));
        } else if !KEYWORDS.split(' ').any(|keyword| keyword == name) {
            out.push((name, body));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFINITIONS: &str = "\
group named
  name! string

resource Route routes - namespaced v1*
  spec! # What it should be.
    rule a message:
      hostname != ''
    version v1
      parents[1..8]!
        @named
";

    fn check(path: &str, name: &str) -> Result<(), String> {
        check_field(DEFINITIONS, &[path.into()], name)
    }

    #[test]
    fn a_field_is_found_through_lists_groups_and_versions() {
        assert_eq!(check("Route", "metadata"), Ok(()));
        assert_eq!(check("Route.spec.parents", "name"), Ok(()));
        assert_eq!(check("named", "name"), Ok(()));
    }

    #[test]
    fn other_names_and_paths_are_refused() {
        assert_eq!(
            check("Route.spec", "parent").unwrap_err(),
            "there is no field `parent` in `Route.spec`; did you mean `parents`?"
        );
        for name in ["rule", "hostname", "version", "metadata", "name"] {
            assert!(check("Route.spec", name).is_err(), "{name}");
        }
        let error = check("Route.sepc", "parents").unwrap_err();
        assert_eq!(error, "definitions.txt has no `Route.sepc`");
    }
}
