//! [`Findings`]: groups the differences of a run by their signatures, and reports one small case of
//! each group.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use kontiki_api::object::{list, text};
use kontiki_json::Value;

use super::answer::Answer;
use super::compare::Answers;
use super::request::Request;
use super::servers::{Exchange, Servers};
use super::shrink::shrink;

/// Further groups are reported without shrinking.
const SHRUNK_MAX: usize = 300;

/// Longer messages and values are cut in the report.
const LINE_CHARS_MAX: usize = 800;

/// A difference in a pod template is one of the kind Pod.
const POD_TEMPLATES: [&str; 3] = [
    "spec.jobTemplate.spec.template.spec.",
    "spec.template.spec.",
    "template.spec.",
];

#[derive(Debug)]
struct Finding {
    /// The kind of the cases.
    kind: &'static str,
    count: usize,
    /// The shortest case, and the first in case that one does not repeat.
    cases: [Vec<Request>; 2],
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    sent: usize,
    accepted: usize,
    different: usize,
}

/// The results so far.
#[derive(Debug, Default)]
pub(super) struct Findings {
    groups: BTreeMap<String, Finding>,
    explained: BTreeMap<&'static str, usize>,
    /// The generated schemas, by their API groups.
    schemas: BTreeMap<String, String>,
    since_progress: Counts,
    sent: usize,
}

impl Findings {
    /// Records the answers to a request that follows `history`; returns whether they are equal.
    pub(super) fn record(
        &mut self,
        kind: &'static str,
        history: &[Request],
        request: &Request,
        exchange: &Exchange,
    ) -> bool {
        let differences = exchange.answers.differences();
        self.sent += 1;
        self.since_progress.sent += 1;
        self.since_progress.accepted += usize::from(exchange.answers.upstream.is_success());
        self.since_progress.different += usize::from(!differences.is_empty());
        for name in &exchange.explained {
            *self.explained.entry(name).or_default() += 1;
        }
        for difference in &differences {
            let case = [history, std::slice::from_ref(request)].concat();
            let group = self.groups.entry(group_name(kind, &difference.signature));
            let finding = group.or_insert_with(|| Finding {
                kind,
                count: 0,
                cases: [case.clone(), case.clone()],
            });
            finding.count += 1;
            if finding.kind == kind && size(&case) < size(&finding.cases[0]) {
                finding.cases[0] = case;
            }
        }
        differences.is_empty()
    }

    /// Records a generated schema, which the report prints with the cases of its API group.
    pub(super) fn add_schema(&mut self, group: &str, schema: &Value) {
        self.schemas.insert(group.into(), schema.to_string());
    }

    /// A line with the counts since the last one.
    pub(super) fn progress(&mut self, name: &str) -> String {
        let Counts {
            sent,
            accepted,
            different,
        } = std::mem::take(&mut self.since_progress);
        format!("{name:<66} {sent:>6} sent {accepted:>6} accepted {different:>5} differ")
    }

    /// Shrinks and prints the differences, and returns their number. One that does not repeat comes
    /// from a race, such as a cache of upstream that lags behind, and is not counted.
    pub(super) fn report(
        mut self,
        servers: &mut Servers,
        print: &mut dyn FnMut(&str),
    ) -> Result<usize> {
        let (mut reported, mut refused) = (0, 0);
        let mut unrepeated = Vec::new();
        while let Some((name, finding)) = self.groups.pop_first() {
            let mut differs = |case: &[Request]| {
                Ok(group_names(finding.kind, &servers.replay(case)?).contains(&name))
            };
            let request = finding.cases[0].last().map(Request::to_string);
            let mut repeated = None;
            for case in finding.cases {
                if repeated.is_none() && differs(&case)? && differs(&case)? {
                    repeated = Some(case);
                }
            }
            let Some(mut case) = repeated else {
                unrepeated.push((name, request.unwrap_or_default()));
                continue;
            };
            // Shrinking removes fields, and an expression has only those that it reads.
            if reported < SHRUNK_MAX && !finding.kind.contains('$') {
                case = shrink(case, &mut differs)?;
            }
            reported += 1;
            let answers = servers.replay(&case)?;
            refused += usize::from(!answers.upstream.is_success() && !answers.kontiki.is_success());
            print(&format!("\n=== {name} ({} times)", finding.count));
            for other in group_names(finding.kind, &answers) {
                if self.groups.remove(&other).is_some() {
                    print(&format!("    and {other}"));
                }
            }
            let group = case[0].path.split('/').nth(2).unwrap_or_default();
            if let Some(schema) = self.schemas.get(group) {
                print(&format!("  schema of spec: {schema}"));
            }
            print_case(&case, &answers, print);
        }
        print("");
        for (name, request) in unrepeated {
            print(&format!(
                "did not repeat: {name}\n  {request:.LINE_CHARS_MAX$}"
            ));
        }
        for (name, count) in &self.explained {
            print(&format!("explained: {name} ({count} times)"));
        }
        print(&format!(
            "{} requests, {reported} unexplained differences; in {refused} of them both servers refuse",
            self.sent
        ));
        Ok(reported)
    }
}

fn size(case: &[Request]) -> usize {
    case.iter().map(|request| request.to_string().len()).sum()
}

fn group_name(kind: &str, signature: &str) -> String {
    match POD_TEMPLATES.iter().find_map(|p| signature.strip_prefix(p)) {
        Some(in_pod) => format!("Pod spec.{in_pod}"),
        None => format!("{kind} {signature}"),
    }
}

fn group_names(kind: &str, answers: &Answers) -> BTreeSet<String> {
    let differences = answers.differences();
    differences
        .iter()
        .map(|d| group_name(kind, &d.signature))
        .collect()
}

fn print_case(case: &[Request], answers: &Answers, print: &mut dyn FnMut(&str)) {
    for request in case {
        print(&format!("  {request}"));
    }
    let details = answers.differences().into_iter().map(|d| d.detail);
    let lines = summary("upstream", &answers.upstream)
        .into_iter()
        .chain(summary("Kontiki", &answers.kontiki))
        .chain(details.filter(|detail| !detail.is_empty()));
    for line in lines {
        print(&format!("  {line:.LINE_CHARS_MAX$}"));
    }
}

fn summary(server: &str, answer: &Answer) -> Vec<String> {
    let causes = list(&answer.body, &["details", "causes"]);
    let is_explained_by_message = causes.is_empty() && !answer.is_success();
    let message = answer
        .body
        .as_str()
        .unwrap_or(text(&answer.body, &["message"]));
    let message = if is_explained_by_message { message } else { "" };
    let mut lines = vec![format!("{server}: {} {message}", answer.code)];
    let causes = causes.iter().map(|cause| {
        let [field, reason, message] = ["field", "reason", "message"].map(|k| text(cause, &[k]));
        format!("  {field} ({reason}) {message}")
    });
    lines.extend(causes.collect::<BTreeSet<_>>());
    lines.extend(answer.warnings.iter().map(|w| format!("  warning: {w}")));
    lines
}
