//! Compares the sources of a workload with its record, and decides when it is rolled.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kontiki_api::object::time_text;
use serde::{Deserialize, Serialize};

use super::rules::Source;

/// On a workload: its [`ReloadRecord`] as JSON.
pub(crate) const RECORD_ANNOTATION: &str = "kontiki.dev/reload-record";
/// On a template: the time of the last reload. Manifests do not have it, so no tool reverts it.
pub(super) const RELOADED_AT_ANNOTATION: &str = "kontiki.dev/reloaded-at";

/// A rollout waits until no source has changed for this time.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// Sources that keep changing delay a rollout no longer.
const DELAY_MAX: Duration = Duration::from_secs(30);
/// An operator may remove foreign annotations at once. After this many removals in a row, each
/// within [`REMOVAL_INTERVAL`], the record stays in memory until it changes.
const REMOVALS_MAX: u32 = 3;
const REMOVAL_INTERVAL: SignedDuration = SignedDuration::from_mins(1);
/// The most sources that an Event names.
const NAMES_MAX: usize = 5;

/// The data that the pods of the current template were started with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ReloadRecord {
    /// A record of another key or workload cannot be compared.
    key_id: String,
    /// Fingerprints by `Kind/name`.
    sources: BTreeMap<String, String>,
    /// The value of [`RELOADED_AT_ANNOTATION`] that was written with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reloaded_at: Option<String>,
    /// The beginning of the pause period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    paused_at: Option<Timestamp>,
}

/// A ConfigMap or Secret as it was last read.
#[derive(Clone, Debug, Default)]
pub(super) struct ObservedSource {
    pub(super) fingerprint: String,
    pub(super) revision: u64,
    pub(super) is_ignored: bool,
    pub(super) is_match: bool,
}

/// A workload that has rules.
pub(super) struct ObservedWorkload<'a> {
    /// The value of [`RECORD_ANNOTATION`].
    pub(super) record: Option<&'a str>,
    pub(super) key_id: &'a str,
    /// The value of [`RELOADED_AT_ANNOTATION`].
    pub(super) reloaded_at: Option<&'a str>,
    /// The revision at which the template last changed; 0 if it is unknown.
    pub(super) template_revision: u64,
    /// The template as JSON.
    pub(super) template: &'a str,
    /// Whether all pods have that template.
    pub(super) is_rolled_out: bool,
    /// The existing sources whose changes count.
    pub(super) sources: &'a BTreeMap<Source, ObservedSource>,
    /// Whether the workload names a source that does not exist. It may return with other data.
    pub(super) is_awaited: &'a dyn Fn(&Source) -> bool,
    pub(super) pause: Option<Duration>,
}

/// Changes that have not caused a rollout yet.
#[derive(Clone, Debug)]
struct PendingChanges {
    fingerprints: BTreeMap<String, String>,
    first: Timestamp,
    last: Timestamp,
}

/// The last template that all pods have had. If a rollout is taken back, its pods stay.
#[derive(Clone, Debug)]
struct SettledTemplate {
    template: String,
    /// The fingerprints of the data of these pods.
    sources: BTreeMap<String, String>,
    /// Whether a rollout has replaced it. An operator that takes each one back gets one more.
    was_rolled: bool,
}

/// What a leader remembers between plans. Without it, a rollout is at most a few seconds later.
#[derive(Clone, Debug, Default)]
pub(super) struct ReloadMemory {
    /// Takes precedence, because `kubectl rollout undo` and other tools replace annotations.
    record: Option<ReloadRecord>,
    pending: Option<PendingChanges>,
    settled: Option<SettledTemplate>,
    removals: u32,
    last_removal: Timestamp,
}

impl ReloadMemory {
    /// The value of [`RECORD_ANNOTATION`].
    pub(super) fn record_text(&self) -> Option<String> {
        serde_json::to_string(self.record.as_ref()?).ok()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReloadCommand {
    WriteRecord,
    /// Write the record and [`RELOADED_AT_ANNOTATION`], because these sources have changed.
    Roll(Vec<String>),
}

#[derive(Debug)]
pub(super) struct ReloadPlan {
    pub(super) command: Option<ReloadCommand>,
    /// The memory after the command.
    pub(super) memory: ReloadMemory,
    pub(super) requeue_after: Option<Duration>,
}

/// Plans the next write. A source that the record lacks is added to it, and rolls nothing.
pub(super) fn plan(
    observed: &ObservedWorkload<'_>,
    before: &ReloadMemory,
    now: Timestamp,
) -> ReloadPlan {
    let stored = observed.record.and_then(|r| serde_json::from_str(r).ok());
    // A record from before the last reload comes from an exported manifest.
    let stored = stored.filter(|r: &ReloadRecord| {
        r.key_id == observed.key_id && r.reloaded_at.as_deref() >= observed.reloaded_at
    });
    let mut record = before.record.clone().or(stored.clone()).unwrap_or_default();
    observed.key_id.clone_into(&mut record.key_id);
    record.reloaded_at = (record.reloaded_at).max(observed.reloaded_at.map(str::to_owned));
    let returned = (before.settled.as_ref()).filter(|s| s.template == observed.template);
    record
        .sources
        .extend(returned.map_or_default(|s| s.sources.clone()));
    let template_revision = returned.map_or(observed.template_revision, |_| 0);
    let changed = update_sources(&mut record, observed, template_revision);
    let was_rolled = returned.is_some_and(|settled| settled.was_rolled);
    let settled = (observed.is_rolled_out || returned.is_some()).then(|| SettledTemplate {
        template: observed.template.to_owned(),
        sources: record.sources.clone(),
        was_rolled,
    });
    let pending = (!changed.is_empty()).then(|| match &before.pending {
        Some(pending) if pending.fingerprints == changed => pending.clone(),
        pending => PendingChanges {
            fingerprints: changed,
            first: pending.as_ref().map_or(now, |pending| pending.first),
            last: now,
        },
    });
    let is_paused = pending.is_some() && observed.pause.is_some();
    record.paused_at = is_paused.then(|| record.paused_at.unwrap_or(now));
    let left = |since: Timestamp, period: Duration| {
        period.saturating_sub(now.duration_since(since).try_into().unwrap_or_default())
    };
    let requeue_after =
        pending
            .as_ref()
            .map(|pending| match record.paused_at.zip(observed.pause) {
                Some((since, pause)) => left(since, pause),
                None => left(pending.last, QUIET_TIME).min(left(pending.first, DELAY_MAX)),
            });
    let mut memory = ReloadMemory {
        pending,
        settled: settled.or(before.settled.clone()),
        ..before.clone()
    };
    let is_due = requeue_after.is_some_and(|delay| delay.is_zero());
    let command = if let Some(due) = memory.pending.take_if(|_| is_due) {
        memory.settled.take_if(|_| was_rolled);
        if let Some(settled) = &mut memory.settled {
            settled.was_rolled |= settled.template == observed.template;
        }
        let names = due.fingerprints.keys().cloned().collect();
        record.sources.extend(due.fingerprints);
        record.reloaded_at = Some(time_text(now));
        record.paused_at = None;
        Some(ReloadCommand::Roll(names))
    } else if stored.as_ref() == Some(&record) {
        None
    } else if before.record.as_ref() == Some(&record) {
        let is_repeated = now.duration_since(before.last_removal) < REMOVAL_INTERVAL;
        memory.removals = u32::from(is_repeated) * before.removals.min(REMOVALS_MAX) + 1;
        memory.last_removal = now;
        (memory.removals <= REMOVALS_MAX).then_some(ReloadCommand::WriteRecord)
    } else {
        Some(ReloadCommand::WriteRecord)
    };
    memory.record = Some(record);
    ReloadPlan {
        command,
        memory,
        requeue_after: requeue_after.filter(|_| !is_due),
    }
}

/// Updates the fingerprints that need no rollout, and returns the new values of the others.
fn update_sources(
    record: &mut ReloadRecord,
    observed: &ObservedWorkload<'_>,
    template_revision: u64,
) -> BTreeMap<String, String> {
    record.sources.retain(|name, _| {
        Source::parse(name)
            .is_some_and(|s| observed.sources.contains_key(&s) || (observed.is_awaited)(&s))
    });
    let mut changed = BTreeMap::new();
    for (source, current) in observed.sources {
        let name = source.to_string();
        let recorded = record.sources.get(&name);
        // The pods of a template that is newer than the data start with that data anyway.
        let needs_rollout = recorded.is_some_and(|recorded| *recorded != current.fingerprint)
            && current.revision > template_revision;
        let target = match needs_rollout {
            true => &mut changed,
            false => &mut record.sources,
        };
        target.insert(name, current.fingerprint.clone());
    }
    changed
}

/// The message of the Event of a rollout.
pub(super) fn describe(changed: &[String]) -> String {
    let names = changed[..changed.len().min(NAMES_MAX)].join(", ");
    match changed.len().saturating_sub(NAMES_MAX) {
        0 => format!("Rolling the pods because {names} changed"),
        more => format!("Rolling the pods because {names} and {more} more changed"),
    }
}

#[cfg(test)]
mod tests;
