//! Recent changes after which a CronJob no longer refreshes what it has refreshed.

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use kontiki_api::catalogue::known;
use kontiki_api::cron::Schedule;
use kontiki_model::batch_v1::CronJob;
use kontiki_reconcile::history::FieldChange;

use crate::changes;
use crate::inquiry::{Finding, Inquiry, Outcome};
use crate::objects::Object;
use crate::text;

/// A schedule is rare if it skips so many runs of the earlier one, and an hour.
const SKIPPED_RUNS_MIN: usize = 12;
const PAUSE_MIN: SignedDuration = SignedDuration::from_hours(1);

fn sets_runs(kind: &str, field: &FieldChange) -> bool {
    kind == "CronJob" && matches!(&*field.path, "spec.schedule" | "spec.suspend")
}

/// The effect of a new schedule, if it is far rarer than the earlier one.
fn describe_pause(field: &FieldChange, zone: &TimeZone) -> Option<String> {
    let [before, after] =
        [&field.before, &field.after].map(|text| Schedule::parse(text.as_ref()?.as_str()?).ok());
    let (before, after) = before.zip(after)?;
    let now = Timestamp::now();
    let Some(next) = after.next(now, zone) else {
        return Some("that date does not exist, so it never runs".into());
    };
    let runs = std::iter::successors(Some(now), |time| before.next(*time, zone));
    let skipped = runs
        .skip(1)
        .take(SKIPPED_RUNS_MIN)
        .filter(|time| *time < next);
    (skipped.count() == SKIPPED_RUNS_MIN && next > now + PAUSE_MIN)
        .then(|| format!("it does not run again until {}", text::time(next)))
}

/// For a CronJob, its namespace, and the pods that share a claim with it.
pub(crate) async fn explain(inquiry: &mut Inquiry) -> Outcome {
    for culprit in changes::in_force(inquiry, sets_runs) {
        let change = &culprit.change;
        let found = inquiry.get::<Object>(known::cronjobs(), &change.namespace, &change.name);
        let Ok(Some(object)) = found.await else {
            continue;
        };
        let spec = object.read::<CronJob>().spec();
        let volumes = spec
            .job_template()
            .spec()
            .template()
            .spec()
            .volumes()
            .iter();
        let mut claims = volumes.map(|v| v.persistent_volume_claim().claim_name().get());
        let claim = claims.find(|name| inquiry.is_related("PersistentVolumeClaim", name));
        let is_asked =
            inquiry.subject_kind() == "Namespace" || inquiry.is_related("CronJob", &change.name);
        let zone = TimeZone::get(spec.time_zone().get()).unwrap_or(TimeZone::UTC);
        let effect = change.fields.iter().find_map(|field| match &*field.path {
            "spec.suspend" => spec.suspend().get().then(|| "it starts no Jobs".to_owned()),
            _ => describe_pause(field, &zone),
        });
        let message = match (effect, claim) {
            (Some(effect), _) if is_asked => effect,
            (Some(effect), Some(claim)) => format!("{effect}, and shares the claim {claim}"),
            _ => continue,
        };
        let remedy = format!("Undo it with {}.", culprit.undo());
        let mut finding = Finding::cause(message, remedy).stale();
        changes::introduce(&mut finding, Some(&culprit));
        return Err(finding);
    }
    Ok(())
}
