//! One feature set for all selections of packages. Cargo unifies features only among the selected
//! packages, so `kontiki-features`, on which all depend, turns on those that would differ.
//!
//! As `cargo build -p kontiki` is one of the selections, [`check`] also proves that the binary
//! under test has the features of a release.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result, ensure};
use xtask::process::{Run, command};

const MANIFEST: &str = "src/foundation/features/Cargo.toml";
const MARKER: &str = "# `cargo xtask features` writes the rest of this file.\n";
/// With an explicit target, `cargo tree` keeps the packages of the host apart.
const TREE: &str =
    "tree --quiet --charset ascii --format {p}|{f} --target x86_64-unknown-linux-gnu";

/// A package, compiled for the target or for build scripts and macros.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Unit {
    is_for_host: bool,
    name: String,
    version: String,
    is_member: bool,
}

/// The features of each unit, separated by commas.
type Features = BTreeMap<Unit, String>;

/// Rewrites the manifest of `kontiki-features`.
pub(crate) fn write() -> Result<()> {
    let old = fs::read_to_string(MANIFEST)?;
    let (head, _) = old.split_once(MARKER).context("the marker is missing")?;
    let mut pinned = Features::new();
    // A pinned feature can bring in a further package whose features differ.
    loop {
        fs::write(MANIFEST, [head, MARKER, &tables(&pinned)].concat())?;
        let differing = differing_in_any_selection()?;
        if differing.is_empty() {
            return Ok(());
        }
        for (unit, features) in differing {
            let is_new = pinned.get(&unit) != Some(&features);
            ensure!(!unit.is_member && is_new, finding(&unit, &features));
            pinned.insert(unit, features);
        }
    }
}

/// Returns a finding for each package whose features depend on the selection.
pub(crate) fn check() -> Result<Vec<String>> {
    // The check takes half a minute, and depends only on these files.
    let files = "ls-files --cached --others --exclude-standard Cargo.lock *Cargo.toml";
    let files = command("git", files).arg(file!()).read()?;
    let inputs = String::from_iter(files.lines().flat_map(fs::read_to_string));
    let passed = xtask::cache_dir("lint")?.join("features");
    if fs::read_to_string(&passed).is_ok_and(|text| text == inputs) {
        return Ok(Vec::new());
    }
    let differing = differing_in_any_selection()?;
    if differing.is_empty() {
        fs::write(passed, inputs)?;
    }
    Ok(differing.iter().map(|(u, f)| finding(u, f)).collect())
}

fn finding(unit: &Unit, features: &str) -> String {
    let remedy = if unit.is_member {
        "tests would run other code than a release; use `cfg(test)` instead of a feature"
    } else {
        "make each crate depend on kontiki-features, and run `cargo xtask features`"
    };
    let name = &unit.name;
    format!("{name} has the features [{features}] only in some builds: {remedy}")
}

/// The units that a member, with or without its tests, compiles with fewer features than the whole
/// workspace does.
fn differing_in_any_selection() -> Result<Features> {
    let tree = |selection: &str| parse(&command("cargo", &format!("{TREE} {selection}")).read()?);
    // A crate of macros is built for the host, and only its own tests select it.
    let whole = tree("--workspace --exclude kontiki-view")?;
    let mut found = Features::new();
    // `cargo xtask` has a profile of its own, and must not wait for the libraries of the others.
    for member in whole
        .keys()
        .filter(|u| u.is_member && !["xtask", "kontiki-view"].contains(&&*u.name))
    {
        for edges in ["normal,build", "normal,build,dev"] {
            let part = tree(&format!("--package {} --edges {edges}", member.name))?;
            found.extend(differing(part, &whole));
        }
    }
    Ok(found)
}

fn differing(part: Features, whole: &Features) -> Features {
    let units = part.into_iter().filter_map(|(unit, features)| {
        let all = whole.get(&unit).filter(|all| **all != features)?;
        Some((unit, all.clone()))
    });
    units.collect()
}

/// Reads the output of [`TREE`].
fn parse(tree: &str) -> Result<Features> {
    let mut units = Features::new();
    // The indentation of the macro or the `[build-dependencies]` that the current line is below.
    let mut host_indent = None;
    for line in tree.lines().filter(|line| !line.is_empty()) {
        let text = line.trim_start_matches(['|', '`', '-', ' ']);
        let indent = line.len() - text.len();
        let begins_host = text == "[build-dependencies]" || text.contains("(proc-macro)");
        host_indent = host_indent
            .filter(|host| indent > *host)
            .or(begins_host.then_some(indent));
        let Some((package, features)) = text.trim_end_matches(" (*)").split_once('|') else {
            continue;
        };
        let parts = package.split_once(" v");
        let (name, rest) = parts.with_context(|| format!("`cargo tree` printed {line}"))?;
        let unit = Unit {
            is_for_host: host_indent.is_some(),
            name: name.to_owned(),
            version: compatible_version(rest),
            is_member: rest.contains(" (/"),
        };
        units.insert(unit, features.to_owned());
    }
    Ok(units)
}

/// `1` for `1.2.3`, and `0.2` for `0.2.3`.
fn compatible_version(version: &str) -> String {
    let parts = version.split(['.', ' ', '+']);
    let zeros = parts.clone().take_while(|part| *part == "0").count();
    Vec::from_iter(parts.take(zeros + 1)).join(".")
}

fn tables(pinned: &Features) -> String {
    let mut text = String::new();
    for (table, is_for_host) in [("dependencies", false), ("build-dependencies", true)] {
        text += &format!("\n[{table}]\n");
        for (unit, features) in pinned.iter().filter(|(u, _)| u.is_for_host == is_for_host) {
            let Unit { name, version, .. } = unit;
            let suffix = version.replace('.', "-");
            let features = Vec::from_iter(features.split(','));
            text += &format!(
                "{name}-{suffix} = {{ package = {name:?}, version = {version:?}, \
                 default-features = false, features = {features:?} }}\n"
            );
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: &str = "store v0.1.0 (/repository/store)|simulation
|-- derive v1.0.0 (proc-macro)|
|   `-- syn v2.0.1|full
`-- log v0.4.2|std
[build-dependencies]
`-- log v0.4.2|kv
[dev-dependencies]
`-- log v0.4.2|std (*)";

    fn differing_without(features: &str) -> Features {
        let part = parse(&WHOLE.replace(features, "")).unwrap();
        differing(part, &parse(WHOLE).unwrap())
    }

    #[test]
    fn features_are_pinned_for_the_host_or_for_the_target() {
        for (feature, expected) in [
            ("std", "[dependencies]\nlog-0-4 = "),
            ("kv", "[build-dependencies]\nlog-0-4 = "),
            ("full", "[build-dependencies]\nsyn-2 = "),
        ] {
            let found = differing_without(feature);
            assert_eq!(Vec::from_iter(found.values()), [feature]);
            assert!(tables(&found).contains(expected), "{found:?}");
        }
    }

    #[test]
    fn a_feature_of_a_member_that_only_tests_turn_on_is_refused() {
        let (unit, features) = differing_without("simulation").pop_first().unwrap();
        assert!(finding(&unit, &features).contains("other code than a release"));
    }
}
