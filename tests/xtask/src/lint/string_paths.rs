//! Limits the places that name a field of a JSON value by a string, which the compiler cannot
//! check: `value["name"]`, `pointer("/name")`, and `text(value, &["name"])` with its relatives.
//! Methods such as `get("name")` do not count, because those of all other maps look the same.

use std::collections::BTreeSet;

use super::modules::Module;

const PATHS_MAX: usize = 299;

/// The code that works on objects of any kind or on their schemas, and the tools of developers.
const EXEMPT: [&str; 9] = [
    "src/api/api/src/object.rs",
    "src/api/apiextensions/",
    "src/api/cel/",
    // Only tests use it.
    "src/api/reconcile/src/fake",
    "src/api/schema/",
    "src/master/apiserver/src/dispatch",
    "src/master/apiserver/src/engine",
    "src/tools/lab/",
    "tests/",
];

/// The file, line and column of each string path that counts.
pub(super) fn places(modules: &[Module]) -> BTreeSet<(&str, usize, usize)> {
    let is_exempt = |m: &Module| EXEMPT.iter().any(|start| m.file.starts_with(start));
    let mut places = BTreeSet::new();
    for module in modules.iter().filter(|m| !is_exempt(m)) {
        let starts = module.string_paths.iter();
        places.extend(starts.map(|start| (module.file.as_str(), start.line, start.column)));
    }
    places
}

pub(super) fn check(modules: &[Module]) -> Option<String> {
    let count = places(modules).len();
    (count > PATHS_MAX).then(|| {
        format!(
            "{count} string paths, and {PATHS_MAX} are allowed: use `kontiki_model`, a view or a \
             struct. `cargo xtask string-paths` lists them"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lint::modules;
    use crate::lint::workspace::files;

    fn read(file: &str, code: &str) -> Vec<Module> {
        modules::read(&files(&[(file, code)]), file).expect("valid code")
    }

    #[test]
    fn each_path_counts_once() {
        for (count, code) in [
            (1, r#"v["a"][0]["b"] = 1;"#),
            (2, r#"f()["a"] == v[0]["a"]"#),
            (1, r#"object::text(v, &["a", b])"#),
            (2, r#"json!({"a": v.pointer("/a")?["b"]})"#),
            (
                0,
                r#"for a in ["a"] { f(v, &["a"], v[a], v.get("a"), vec!["a"]) }"#,
            ),
            (0, r#"#[cfg(test)] fn f() { v["a"] }"#),
        ] {
            assert_eq!(places(&read("src/a.rs", code)).len(), count, "{code}");
            assert!(places(&read("src/api/schema/a.rs", code)).is_empty());
        }
    }

    #[test]
    fn one_path_too_many_is_a_finding() {
        let finding = |count| check(&read("src/a.rs", &r#"v["a"];"#.repeat(count)));
        assert!(finding(PATHS_MAX).is_none() && finding(PATHS_MAX + 1).is_some());
    }
}
