//! Lists the specs of upstream's `e2e.test`, by running it and parsing Ginkgo's report.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde::Deserialize;

/// Specs of a test binary.
#[derive(Clone, Debug)]
pub struct Suite {
    /// Its version, as in `v1.36.2`.
    pub version: String,
    /// The specs.
    pub specs: Vec<Spec>,
}

/// An end-to-end spec.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Spec {
    /// Its full text, as in `[sig-node] Pods should … [Conformance]`.
    pub name: String,
}

impl Suite {
    /// Reads all specs of a test binary.
    ///
    /// # Errors
    /// The binary does not run, or is not upstream's.
    pub fn read(e2e: &Path) -> Result<Suite> {
        let report = tempfile::NamedTempFile::new()?;
        let to_file = format!("--ginkgo.json-report={}", report.path().display());
        // Without a focus, the suite skips all specs with a `Feature` tag.
        run_e2e(e2e, &["--ginkgo.dry-run", "--ginkgo.focus=.", &to_file])?;
        let suites: Vec<SuiteReport> = serde_json::from_slice(&std::fs::read(report.path())?)
            .with_context(|| format!("{} does not report its specs", e2e.display()))?;
        let all = suites.into_iter().flat_map(|s| s.spec_reports);
        let specs = all.filter(|s| s.leaf_node_type == "It" && s.state == "passed");
        let mut specs: Vec<Spec> = specs.map(SpecReport::spec).collect();
        // Specs are selected by name, so those of the same name run together.
        let mut names = HashSet::new();
        specs.retain(|spec| names.insert(spec.name.clone()));
        let version = run_e2e(e2e, &["--version"])?.trim().to_owned();
        Ok(Suite { version, specs })
    }
}

/// The fields of Ginkgo's report.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SuiteReport {
    spec_reports: Vec<SpecReport>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SpecReport {
    container_hierarchy_texts: Option<Vec<String>>,
    leaf_node_type: String,
    leaf_node_text: String,
    state: String,
}

impl SpecReport {
    fn spec(self) -> Spec {
        let mut texts = self.container_hierarchy_texts.unwrap_or_default();
        texts.push(self.leaf_node_text);
        // Ginkgo matches the focus against a name without them.
        texts.retain(|text| !text.is_empty());
        Spec {
            name: texts.join(" "),
        }
    }
}

fn run_e2e(e2e: &Path, flags: &[&str]) -> Result<String> {
    let out = Command::new(e2e)
        .args(flags)
        .output()
        .with_context(|| format!("cannot run {}", e2e.display()))?;
    if !out.status.success() {
        let why = String::from_utf8_lossy(&out.stderr);
        let flags = flags.join(" ");
        bail!("{} {flags}: {}: {}", e2e.display(), out.status, why.trim());
    }
    Ok(String::from_utf8(out.stdout)?)
}

impl Spec {
    /// The special interest group that it belongs to, as in `node`.
    pub fn sig(&self) -> &str {
        let tag = self.name.strip_prefix("[sig-");
        tag.and_then(|t| t.split_once(']'))
            .map_or("other", |(group, _)| group)
    }

    /// Whether every certified distribution has to pass it.
    pub fn is_conformance(&self) -> bool {
        self.name.contains("[Conformance]")
    }

    /// Whether other specs may not run at the same time.
    pub fn is_serial(&self) -> bool {
        ["[Serial]", "[Disruptive]"]
            .iter()
            .any(|tag| self.name.contains(tag))
    }

    /// Whether upstream expects it to take minutes.
    pub(super) fn is_slow(&self) -> bool {
        self.name.contains("[Slow]")
    }

    /// A Go regular expression that matches only this spec.
    pub(super) fn focus_regex(&self) -> String {
        format!("{}$", regex::escape(&self.name))
    }

    /// A file name that identifies the spec.
    pub(super) fn file_name(&self) -> String {
        /// The limit of file systems, with room for a hash and the extension.
        const LENGTH_MAX: usize = 230;
        let words = self.name.split(|c: char| !c.is_ascii_alphanumeric());
        let words: Vec<&str> = words.filter(|w| !w.is_empty()).collect();
        let mut name = words.join("-");
        name.truncate(LENGTH_MAX);
        let mut hasher = DefaultHasher::new();
        self.name.hash(&mut hasher);
        format!("{name}-{:016x}.log", hasher.finish())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spec_has_its_own_focus_and_file() {
        let spec = |name: &str| Spec { name: name.into() };
        let serial = spec("[sig-node] Pods should run [Serial] [Conformance]");
        assert_eq!(serial.sig(), "node");
        assert!(serial.is_serial());
        assert_eq!(
            serial.focus_regex(),
            r"\[sig\-node\] Pods should run \[Serial\] \[Conformance\]$"
        );
        let [a, b] = ["a", "b"].map(|end| spec(&("long ".repeat(60) + end)).file_name());
        assert!(a != b && a.len() <= 255, "{a}");
    }
}
