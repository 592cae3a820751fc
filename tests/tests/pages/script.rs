//! Extracts the commands of a page, and compares their results with what the page shows.

use std::sync::LazyLock;

use anyhow::{Context, Result, bail, ensure};
use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag};
use regex::Regex;

/// Starts the comment with the options of `kontiki lab up`.
pub(super) const LAB_MARKER: &str = "<!-- lab:";
/// Starts a comment with commands that the reader does not run, such as those that cause a fault.
const HIDDEN_MARKER: &str = "<!-- test";
/// Starts a comment that says why the next code block cannot run in a lab.
const SKIP_MARKER: &str = "<!-- not run:";
/// The machine of the prompt `$` and of `sh` blocks.
const DEFAULT_MACHINE: &str = "master-1";
const ANY_TEXT: char = '…';
/// How the lines begin with which a command reports a failure.
const FAILURES: [&str; 5] = ["kontiki: ", "error: ", "Error ", "Cause: ", "Waiting: "];
/// Commands that change nothing.
const QUERIES: [&str; 9] = [
    "curl ",
    "kontiki doctor",
    "kontiki members\n",
    "kontiki status",
    "kontiki why ",
    "kubectl get ",
    "kubectl logs ",
    "kubectl top ",
    "systemctl is-active ",
];

static PROMPT: LazyLock<Regex> = LazyLock::new(|| regex(r"^(lab|(?:master|worker)-\d)?\$ (.*)"));
/// Ids and durations, which are examples.
static EXAMPLE: LazyLock<Regex> = LazyLock::new(|| regex(r"[0-9a-f]{16}|\b(?:\d+(?:ms|s|m|h))+\b"));

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("a valid pattern")
}

#[derive(Debug)]
pub(super) struct Script {
    pub(super) lab_options: Vec<String>,
    pub(super) steps: Vec<Step>,
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct Step {
    /// The line of the page on which its block begins.
    pub(super) line: usize,
    pub(super) machine: String,
    /// Ends with a line break.
    pub(super) command: String,
    /// The lines of output that the page shows.
    shown: Vec<String>,
    /// What the page shows for a following `echo $?`.
    exit_code: Option<i32>,
}

impl Script {
    pub(super) fn parse(page: &str) -> Result<Script> {
        let (mut lab_options, mut steps, mut skips_block) = (None, Vec::new(), false);
        let mut events = Parser::new(page).into_offset_iter();
        while let Some((event, range)) = events.next() {
            let language = match event {
                Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(language))) => Some(language),
                Event::Start(Tag::HtmlBlock) => None,
                _ => continue,
            };
            let text = String::from_iter(events.by_ref().map_while(|(event, _)| match event {
                Event::Text(part) | Event::Html(part) => Some(part.into_string()),
                _ => None,
            }));
            let line = page[..range.start].matches('\n').count() + 1;
            let comment = |marker| text.trim().strip_prefix(marker)?.strip_suffix("-->");
            match language.as_deref() {
                Some(_) if skips_block => skips_block = false,
                Some("sh") => steps.push(Step::new(line, DEFAULT_MACHINE, text.trim_end())),
                Some("console") => parse_console(line, &text, &mut steps)?,
                Some("text" | "yaml") => {}
                Some(other) => bail!("line {line}: a block of {other:?} would not be run"),
                None => {
                    if let Some(options) = comment(LAB_MARKER) {
                        lab_options = Some(options.split_whitespace().map(Into::into).collect());
                    } else if let Some(commands) = comment(HIDDEN_MARKER) {
                        parse_console(line, commands.trim(), &mut steps)?;
                    } else {
                        ensure!(
                            comment(SKIP_MARKER).is_some(),
                            "line {line}: unknown {text}"
                        );
                        skips_block = true;
                    }
                }
            }
        }
        ensure!(!steps.is_empty(), "the page has no commands");
        let lab_options = lab_options.with_context(|| format!("the page has no {LAB_MARKER}"))?;
        Ok(Script { lab_options, steps })
    }
}

fn parse_console(line: usize, text: &str, steps: &mut Vec<Step>) -> Result<()> {
    let first = steps.len();
    for text in text.lines() {
        let prompt = PROMPT.captures(text);
        match (steps[first..].last_mut(), prompt) {
            (Some(step), _) if step.command.ends_with("\\\n") => {
                step.command.extend([text, "\n"]);
            }
            (_, Some(prompt)) => {
                let machine = prompt.get(1).map_or(DEFAULT_MACHINE, |name| name.as_str());
                steps.push(Step::new(line, machine, &prompt[2]));
            }
            (Some(_), None) if text.trim().is_empty() => {}
            (Some(step), None) => step.shown.push(text.to_owned()),
            (None, None) => bail!("line {line}: output precedes the first prompt: {text}"),
        }
    }
    while let Some(index) = steps.iter().position(|step| step.command == "echo $?\n") {
        ensure!(index > first, "line {line}: `echo $?` follows no command");
        let code = steps.remove(index).shown.concat().parse();
        steps[index - 1].exit_code = Some(code.with_context(|| format!("line {line}"))?);
    }
    Ok(())
}

/// Matches a line as a page shows it. Columns can have any width.
fn pattern(shown: &str) -> Regex {
    let shown = EXAMPLE.replace_all(shown, String::from(ANY_TEXT));
    let words = Vec::from_iter(shown.split_whitespace().map(regex::escape));
    let line = words.join(r"\s+").replace(ANY_TEXT, ".*");
    regex(&format!(r"^\s*{line}\s*$"))
}

impl Step {
    fn new(line: usize, machine: &str, command: &str) -> Step {
        Step {
            line,
            machine: machine.to_owned(),
            command: format!("{command}\n"),
            ..Step::default()
        }
    }

    /// Whether a reader can repeat the command until the cluster shows what the page does.
    pub(super) fn is_query(&self) -> bool {
        QUERIES.iter().any(|query| self.command.starts_with(query))
    }

    /// A command with `…` stands for the last such line that was printed, as a join command is.
    pub(super) fn complete_command(&self, printed: &str) -> Result<String> {
        if !self.command.contains(ANY_TEXT) {
            return Ok(self.command.clone());
        }
        let pattern = pattern(&self.command);
        let line = printed.lines().rfind(|line| pattern.is_match(line));
        Ok(line.context("no command has printed this one")?.to_owned())
    }

    /// Each line that the page shows has to be printed. The page may leave lines out.
    pub(super) fn check(&self, exit_code: i32, output: &str) -> Result<()> {
        let mut unmatched = Vec::from_iter(output.lines());
        for shown in self.shown.iter().filter(|line| line.trim() != "…") {
            let pattern = pattern(shown);
            let index = unmatched.iter().position(|line| pattern.is_match(line));
            unmatched.remove(index.with_context(|| format!("it does not print: {shown}"))?);
        }
        let is_failure = |line: &String| FAILURES.iter().any(|start| line.starts_with(start));
        match self.exit_code {
            None if self.shown.iter().any(is_failure) => ensure!(exit_code != 0, "it succeeds"),
            shown => ensure!(exit_code == shown.unwrap_or(0), "it exits with {exit_code}"),
        }
        Ok(())
    }
}

fn steps(body: &str) -> Result<Vec<Step>> {
    Ok(Script::parse(&format!("<!-- lab: --masters 1 -->\n\n{body}"))?.steps)
}

#[test]
fn commands_are_found_in_lists_and_comments_in_their_order() -> Result<()> {
    let steps = steps(
        "<!-- test\nlab$ kill\n-->\n\n1. A\n\n   ```console\n   worker-1$ a \\\n     b\n   out\n   ```\n\n   \
         <!-- not run: it needs a network -->\n   ```sh\n   c\n   ```\n\n```yaml\nd\n```\n\n```sh\ne\nf\n```\n",
    )?;
    let found = Vec::from_iter(steps.iter().map(|s| (&*s.machine, &*s.command)));
    let expected = [
        ("lab", "kill\n"),
        ("worker-1", "a \\\n  b\n"),
        ("master-1", "e\nf\n"),
    ];
    assert_eq!(found, expected);
    assert_eq!(steps[1].shown, ["out"]);
    Ok(())
}

#[test]
fn a_block_is_never_left_out_in_silence() {
    for body in [
        "```bash\na\n```",
        "```\na\n```",
        "```console\n# a\n```",
        "<!-- tset -->",
    ] {
        assert!(
            steps(&format!("```sh\na\n```\n\n{body}\n")).is_err(),
            "{body}"
        );
    }
}

#[test]
fn output_and_exit_codes_are_compared() -> Result<()> {
    let steps = steps(
        "```console\n$ a\n2 healthy   of 3, for 5s at …\n$ b\nkontiki: no\n$ c\n$ echo $?\n3\n```\n",
    )?;
    for (step, exit_code, output, passes) in [
        (0, 0, "first\n2 healthy of 3, for 1m9s at m1", true),
        (0, 0, "3 healthy of 3, for 5s at m1", false),
        (0, 0, "12 healthy of 3, for 5s at m1", false),
        (0, 3, "2 healthy of 3, for 5s at m1", false),
        (1, 1, "kontiki: no", true),
        (1, 0, "kontiki: no", false),
        (2, 3, "", true),
        (2, 1, "", false),
    ] {
        let result = steps[step].check(exit_code, output);
        assert_eq!(result.is_ok(), passes, "{exit_code} {output}: {result:?}");
    }
    Ok(())
}
