//! Parses the outcome of a conformance spec from the output of upstream's `e2e.test`. No I/O.

use std::time::Duration;

/// The number of most recent events that are shown for a failure.
const EVENTS_MAX: usize = 12;
/// The number of output lines that are shown for a spec without a report.
const LINES_MAX: usize = 5;

/// The outcome of a spec.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Outcome {
    /// The spec passed.
    Passed,
    /// The spec skipped itself, for this reason.
    Skipped(String),
    /// The spec failed.
    Failed {
        /// The reason that the test binary gives.
        reason: String,
        /// The events of its namespace, as in `pod-1: {kubelet worker-1} Failed: …`.
        events: Vec<String>,
    },
}

impl Outcome {
    /// Parses the verbose output of a run with one spec; `None` if it has no final report.
    pub(super) fn parse(output: &str) -> Option<Outcome> {
        let mut lines = output.lines();
        // `• [1.234 seconds]`, `• [FAILED] [1.234 seconds]`, `S [SKIPPED] [1.234 seconds]`,
        // `[SynchronizedBeforeSuite] [FAILED] [1.234 seconds]`
        let header = lines.find(|l| {
            (l.starts_with("• [") || l.starts_with("S [") || l.starts_with("[Synchronized"))
                && l.ends_with(" seconds]")
                && !l.contains("] PASSED [")
        })?;
        if header.matches('[').count() == 1 {
            return Some(Outcome::Passed);
        }
        // `  [FAILED] the reason, on as many lines as it takes`, then `  In [It] at: file.go:1 @ …`
        let mut reason: Vec<&str> = lines
            .by_ref()
            .skip_while(|l| !l.starts_with("  ["))
            .take_while(|l| !l.starts_with("  In ["))
            .map(str::trim_end)
            .collect();
        // A spec that took too long has a progress report, whose step says what it waited for.
        let step = lines.find_map(|l| l.trim_start().strip_prefix("At [By Step] "));
        reason.extend(step);
        let reason = reason.join("\n").trim().to_owned();
        if header.starts_with("S [") {
            return Some(Outcome::Skipped(reason));
        }
        let events = events(output);
        Some(Outcome::Failed { reason, events })
    }

    /// The outcome of a process that ended without a report.
    pub(super) fn without_report(output: &str, in_time: bool) -> Outcome {
        let lines: Vec<&str> = output.lines().filter(|l| !l.trim().is_empty()).collect();
        let last = lines[lines.len().saturating_sub(LINES_MAX)..].join("\n");
        let what = if in_time {
            "the test binary ended without a report"
        } else {
            "killed at the time limit"
        };
        Outcome::Failed {
            reason: format!("{what}; its last lines are\n{last}"),
            events: events(output),
        }
    }

    /// The line that is printed for the outcome.
    pub(super) fn line(&self, name: &str, took: Duration) -> String {
        let seconds = took.as_secs_f64();
        match self {
            Outcome::Passed => format!("pass {seconds:>6.1} s  {name}"),
            Outcome::Skipped(reason) => {
                format!("skip {seconds:>6.1} s  {name}\n                {reason}")
            }
            Outcome::Failed { reason, events } => {
                let mut text = format!("FAIL {seconds:>6.1} s  {name}");
                let events = events.iter().map(|e| format!("event: {e}"));
                for line in reason.lines().map(str::to_owned).chain(events) {
                    text.push_str("\n                ");
                    text.push_str(&line);
                }
                text
            }
        }
    }
}

/// The events that the test binary prints after a failure, without duplicates.
fn events(output: &str) -> Vec<String> {
    let mut events: Vec<String> = Vec::new();
    for line in output.lines() {
        if let Some((_, event)) = line.split_once(" - event for ")
            && !events.iter().any(|e| e == event)
        {
            events.push(event.to_owned());
        }
    }
    events.split_off(events.len().saturating_sub(EVENTS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEGIN: &str = "Will run 1 of 7 specs\n------------------------------\n[SynchronizedBeforeSuite] PASSED [0.1 seconds]\nSS\n";

    #[test]
    fn a_header_with_only_a_time_means_passed() {
        let output = format!("{BEGIN}  STEP: a step\n• [2.052 seconds]\n-----\nSS\n");
        assert_eq!(Outcome::parse(&output), Some(Outcome::Passed));
    }

    #[test]
    fn a_failure_has_its_reason_and_the_events() {
        let output = format!(
            "{BEGIN}  I0101 00:00:00.000000 9 dump.go:53] At 2026-01-01 00:00:00 +0000 UTC - event for pod-1: {{kubelet worker-1}} Failed: no image
  I0101 00:00:00.000000 9 dump.go:53] At 2026-01-01 00:00:01 +0000 UTC - event for pod-1: {{kubelet worker-1}} Failed: no image
  [FAILED] in [It] - pods.go:7 @ 01/01/26 00:00:02
• [FAILED] [2.052 seconds]
[sig-node] Pods [It] should run [Conformance]
pods.go:1

  [FAILED] Timed out.
  The pod is pending.
  In [It] at: pods.go:7 @ 01/01/26 00:00:02
"
        );
        let outcome = Outcome::parse(&output).unwrap();
        assert_eq!(
            outcome,
            Outcome::Failed {
                reason: "[FAILED] Timed out.\n  The pod is pending.".into(),
                events: vec!["pod-1: {kubelet worker-1} Failed: no image".into()],
            }
        );
        let line = outcome.line("a", Duration::from_secs(2));
        assert!(line.starts_with("FAIL    2.0 s  a\n"), "{line}");
    }

    #[test]
    fn a_spec_that_skips_itself_has_not_passed() {
        let output = format!(
            "{BEGIN}S [SKIPPED] [0.1 seconds]\n[sig-node] Pods [It] x\npods.go:1\n\n  [SKIPPED] needs three nodes\n  In [It] at: x\n"
        );
        let Some(Outcome::Skipped(reason)) = Outcome::parse(&output) else {
            panic!("{output}");
        };
        assert_eq!(reason, "[SKIPPED] needs three nodes");
    }

    #[test]
    fn a_timed_out_spec_reports_its_current_step() {
        let output = format!(
            "{BEGIN}• [TIMEDOUT] [9.1 seconds]\n[sig-node] Pods [It] x\n\n  [TIMEDOUT] A suite timeout occurred\n  In [It] at: x\n
  This is the Progress Report:\n        At [By Step] waiting for the pod (Step Runtime: 9s)\n"
        );
        let Some(Outcome::Failed { reason, .. }) = Outcome::parse(&output) else {
            panic!("{output}");
        };
        assert_eq!(
            reason,
            "[TIMEDOUT] A suite timeout occurred\nwaiting for the pod (Step Runtime: 9s)"
        );
    }

    #[test]
    fn a_run_without_a_report_shows_its_last_lines() {
        assert_eq!(Outcome::parse(BEGIN), None);
        let Outcome::Failed { reason, .. } = Outcome::without_report(BEGIN, false) else {
            panic!("the spec must not count as passed");
        };
        assert!(reason.starts_with("killed at the time limit"), "{reason}");
        assert!(reason.ends_with("SS"), "{reason}");
    }
}
