//! The lines of a plan.

use std::fmt::Display;

use anyhow::{Result, ensure};
use kontiki_config::{Setting, Settings};
use serde::Serialize;

/// The names that a line lists before it counts the others.
const NAMES_MAX: usize = 8;

/// What becomes of something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Outcome {
    /// It goes on as it is.
    CarriedOver,
    /// A built-in takes its place, or it is not needed.
    Replaced,
    /// Its pods keep running.
    KeepsRunning,
    /// It behaves differently afterwards.
    Changes,
    /// It prevents the takeover.
    Blocks,
}

/// One line of a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    /// What becomes of the subject.
    pub outcome: Outcome,
    /// What it is about, as `--accept` names it.
    pub subject: String,
    /// The details, and for a blocker the remedy.
    pub text: String,
    /// Whether the administrator can accept the loss of a blocker.
    pub is_acceptable: bool,
    /// What the text only counts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub items: Vec<String>,
    /// The path of the setting that does not take the subject's value.
    #[serde(skip)]
    setting: Option<String>,
}

/// The lines of a plan.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(transparent)]
pub struct Findings(Vec<Finding>);

impl Findings {
    /// Adds a line.
    pub fn add(&mut self, outcome: Outcome, subject: impl Display, text: impl Display) {
        self.0.push(Finding {
            outcome,
            subject: subject.to_string(),
            text: text.to_string(),
            is_acceptable: false,
            items: Vec::new(),
            setting: None,
        });
    }

    /// Adds things that only the old components need to the line of a subject.
    pub(crate) fn add_unneeded(&mut self, subject: &str, item: String) {
        if !self.0.iter().any(|line| line.subject == subject) {
            self.add(Outcome::Replaced, subject, "");
        }
        let mut lines = self.0.iter_mut();
        let line = lines
            .find(|line| line.subject == subject)
            .expect("it was added");
        line.items.push(item);
        let count = line.items.len();
        line.text = format!("{count} concern only the old components; `-o json` lists them");
    }

    /// Adds a blocker that the administrator can accept.
    pub(crate) fn add_loss(&mut self, subject: impl Display, text: impl Display) {
        self.add(Outcome::Blocks, subject, text);
        self.0.last_mut().expect("it was added").is_acceptable = true;
    }

    /// Adds a blocker that also ends if the administrator gives the setting another value.
    pub(crate) fn add_refused(&mut self, subject: String, setting: &Setting, text: String) {
        self.add_loss(subject, text);
        self.0.last_mut().expect("it was added").setting = Some(setting.to_string());
    }

    /// Removes the blockers about these settings.
    pub(crate) fn remove_overridden(&mut self, own: &Settings) {
        let paths = Vec::from_iter(own.iter().map(|(setting, _)| Some(setting.to_string())));
        self.0.retain(|finding| !paths.contains(&finding.setting));
    }

    /// Turns the blockers with these subjects into changes.
    pub fn accept(&mut self, subjects: &[String]) {
        for subject in subjects {
            // A conversion waits for nodes and pods after the plan.
            let is_for_later = subject.starts_with("node/") || subject.starts_with("pod/");
            if !is_for_later && !self.0.iter().any(|finding| finding.subject == *subject) {
                let option = format!("--accept {subject}");
                self.add(Outcome::Changes, option, "no blocker has this name");
            }
        }
        let is_named = |finding: &&mut Finding| subjects.contains(&finding.subject);
        for finding in self.0.iter_mut().filter(is_named) {
            if std::mem::take(&mut finding.is_acceptable) {
                finding.outcome = Outcome::Changes;
            }
        }
    }

    /// The lines with an outcome.
    pub fn with(&self, outcome: Outcome) -> impl Iterator<Item = &Finding> {
        self.0.iter().filter(move |line| line.outcome == outcome)
    }

    /// Checks that nothing blocks.
    ///
    /// # Errors
    /// All blockers, each on a line.
    pub fn check(&self) -> Result<()> {
        let blockers = self.with(Outcome::Blocks);
        let lines = Vec::from_iter(blockers.map(|b| format!("{}: {}", b.subject, b.details())));
        ensure!(lines.is_empty(), "{}", lines.join("\n"));
        Ok(())
    }
}

impl Finding {
    /// The text, with the option that accepts it.
    pub fn details(&self) -> String {
        match self.is_acceptable {
            true => format!("{}. To go on without: --accept {}", self.text, self.subject),
            false => self.text.clone(),
        }
    }
}

/// Lists the first names, and counts the others.
pub(crate) fn names(all: impl IntoIterator<Item = impl Display>) -> String {
    let mut all = all.into_iter();
    let first = Vec::from_iter(all.by_ref().take(NAMES_MAX).map(|name| name.to_string()));
    match all.count() {
        0 => first.join(", "),
        others => format!("{} and {others} more", first.join(", ")),
    }
}
