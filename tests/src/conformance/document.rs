//! Formats conformance results as a Markdown page and as a short summary. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use anyhow::{Context, Result};
use kontiki_api::KubernetesVersion;

use super::{Outcome, Results, SpecResult, SpecSet, WORKERS};

/// Ends a generated section, which begins with a comment that names its set.
const END: &str = "<!-- end -->";
/// More specs that fail for one reason are only counted.
const NAMES_MAX: usize = 6;

#[derive(Default)]
struct Counts {
    all: usize,
    passed: usize,
    skipped: usize,
}

impl Counts {
    fn of<'a>(runs: impl IntoIterator<Item = &'a SpecResult>) -> Counts {
        let mut counts = Counts::default();
        for run in runs {
            counts.all += 1;
            counts.passed += usize::from(run.outcome == Outcome::Passed);
            counts.skipped += usize::from(matches!(run.outcome, Outcome::Skipped(_)));
        }
        counts
    }

    fn failed(&self) -> usize {
        self.all - self.passed - self.skipped
    }
}

/// The counts of each group, and last those of all.
fn groups(results: &Results) -> Vec<(&str, Counts)> {
    let (set, runs) = (results.set, &results.spec_results);
    let names: BTreeSet<&str> = runs.iter().map(|run| set.group(&run.spec)).collect();
    let group = |name| {
        (
            name,
            Counts::of(runs.iter().filter(|r| set.group(&r.spec) == name)),
        )
    };
    let all = ("all", Counts::of(runs));
    names.into_iter().map(group).chain([all]).collect()
}

pub(super) fn update(page: &str, results: &Results) -> Result<String> {
    let begin = match results.set {
        SpecSet::Conformance if results.served < KubernetesVersion::newest() => "<!-- earlier -->",
        SpecSet::Conformance => "<!-- conformance -->",
        SpecSet::Extended => "<!-- extended -->",
        SpecSet::Image => "<!-- image -->",
    };
    replace_section(page, begin, &render(results))
}

/// Replaces the generated section that starts with the comment `begin`.
pub(super) fn replace_section(page: &str, begin: &str, text: &str) -> Result<String> {
    let missing = || format!("the page has no section from {begin} to {END}");
    let (before, rest) = page.split_once(begin).with_context(missing)?;
    let (_, after) = rest.split_once(END).with_context(missing)?;
    Ok(format!("{before}{begin}\n{text}\n{END}{after}"))
}

/// The size of the lab and of its machine.
pub(super) fn run_conditions(masters: usize, cores: usize) -> String {
    format!(
        "with {} and {} on {}",
        count_with_noun(masters, "master"),
        count_with_noun(WORKERS.len(), "worker"),
        count_with_noun(cores, "CPU core"),
    )
}

fn render(results: &Results) -> String {
    let mut page = String::new();
    let mut line = |l: &str| {
        let _infallible = writeln!(page, "{l}");
    };
    match results.set {
        SpecSet::Conformance => {}
        SpecSet::Extended => line("\nThe set has all other specs, except those that:\n"),
        SpecSet::Image => line("\nThe set has the specs of the groups below, except those that:\n"),
    }
    (results.set.exclusion_reasons()).for_each(|reason| line(&format!("- {reason}")));
    let runs = match results.resumed {
        0 => format!("one run of {}", minutes(results)),
        earlier => format!("several runs ({earlier} results are from before the last)"),
    };
    line(&format!(
        "\nThe specs of Kubernetes {} on a cluster that serves 1.{}, in {runs} {}:\n",
        results.version,
        results.served.minor(),
        run_conditions(results.masters, results.cores),
    ));
    line("| group | specs | pass | skip themselves | fail |\n|---|---|---|---|---|");
    let mut groups = groups(results);
    groups.retain(|(name, _)| *name == "all" || results.served == KubernetesVersion::newest());
    for (name, counts) in groups {
        let (all, passed, skipped) = (counts.all, counts.passed, counts.skipped);
        line(&format!(
            "| {name} | {all} | {passed} | {skipped} | {} |",
            counts.failed()
        ));
    }
    if let Some((pattern, count)) = &results.left_out {
        line(&format!(
            "\n**Not run: {} of the set** (`SKIP='{pattern}'`).",
            count_with_noun(*count, "further spec")
        ));
    }
    let mut failures: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for run in &results.spec_results {
        if matches!(run.outcome, Outcome::Failed { .. }) {
            let reason = results.set.failure_reason(&run.spec);
            let reason = reason.unwrap_or("**Not explained.**");
            failures.entry(reason).or_default().push(&run.spec.name);
        }
    }
    for (reason, specs) in failures {
        line(&format!(
            "\n{reason} ({})\n",
            count_with_noun(specs.len(), "failure")
        ));
        for spec in specs.iter().take(NAMES_MAX) {
            line(&format!("- {}", display_name(spec)));
        }
        if specs.len() > NAMES_MAX {
            line(&format!("- and {} more", specs.len() - NAMES_MAX));
        }
    }
    page
}

/// The time of the run, rounded up.
fn minutes(results: &Results) -> String {
    format!("{} min", results.duration.as_secs().div_ceil(60))
}

fn count_with_noun(count: usize, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

/// A spec's name without the tags that all listed specs share, and without Markdown markup
/// characters.
fn display_name(spec: &str) -> String {
    let name = spec.split_once("] ").map_or(spec, |(_, name)| name);
    let name = name.trim_end_matches(" [Conformance]");
    let mut plain = String::new();
    for c in name.chars() {
        if "[]<>*_`|\\".contains(c) {
            plain.push('\\');
        }
        plain.push(c);
    }
    plain
}

pub(super) fn summary(results: &Results) -> String {
    let mut text = String::new();
    for (name, counts) in groups(results) {
        let (all, passed, skipped) = (counts.all, counts.passed, counts.skipped);
        let _infallible = writeln!(
            text,
            "{name:<16} {passed:>4} of {all:>4} pass, {skipped} skipped"
        );
    }
    let _infallible = write!(text, "{:<16} {}", "time", minutes(results));
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::Spec;

    #[test]
    fn the_page_has_totals_and_failed_specs() {
        let run = |name: &str, outcome| SpecResult {
            spec: Spec { name: name.into() },
            outcome,
        };
        let failed = Outcome::Failed {
            reason: String::new(),
            events: Vec::new(),
        };
        let results = Results {
            set: SpecSet::Conformance,
            served: KubernetesVersion::newest(),
            left_out: Some(("CSI".into(), 2)),
            resumed: 0,
            version: "v1.36.2".into(),
            masters: 3,
            cores: 1,
            duration: std::time::Duration::from_secs(61),
            spec_results: vec![
                run("[sig-node] Pods should run [Conformance]", Outcome::Passed),
                run("[sig-node] Pods [Serial] should end [Conformance]", failed),
                run(
                    "[sig-auth] C should d [Conformance]",
                    Outcome::Skipped(String::new()),
                ),
                run("[sig-auth] A should b [Conformance]", Outcome::Passed),
            ],
        };
        let old =
            "a\n<!-- conformance -->\nold\n<!-- end -->\nb\n<!-- extended -->\nc\n<!-- end -->\n";
        let page = update(old, &results).unwrap();
        for expected in [
            "a\n<!-- conformance -->\n\nThe specs of Kubernetes v1.36.2 on a cluster that serves 1.37, in one run of 2 min with 3 masters and 2 workers on 1 CPU core:",
            "| auth | 2 | 1 | 1 | 0 |\n| node | 2 | 1 | 0 | 1 |\n| all | 4 | 2 | 1 | 1 |",
            "**Not run: 2 further specs of the set** (`SKIP='CSI'`)",
            "**Not explained.** (1 failure)\n\n- Pods \\[Serial\\] should end\n\n<!-- end -->\nb\n<!-- extended -->\nc\n",
        ] {
            assert!(page.contains(expected), "{page}");
        }
        assert!(update("", &results).is_err());
        assert!(summary(&results).ends_with("2 of    4 pass, 1 skipped\ntime             2 min"));
        let resumed = Results {
            resumed: 3,
            ..results.clone()
        };
        assert!(render(&resumed).contains("in several runs (3 results are from before the last)"));
        let unexpected = results
            .spec_results
            .iter()
            .filter(|r| r.is_unexpected(results.set));
        assert_eq!(unexpected.count(), 2);
    }
}
