//! Decides which Jobs of a CronJob to create and delete, and computes its status (upstream's
//! `syncCronJob`). No I/O.

use std::sync::Arc;
use std::time::Duration;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use kontiki_api::batch_v1::{ConcurrencyPolicy, JobConditionType};
use kontiki_api::cron::Schedule;
use kontiki_api::object::time_text;
use kontiki_reconcile::EventType;

use crate::views::{CronJob, CronJobStatus, Job};

/// Added to the time until the next start, to allow for clock skew (upstream's
/// `nextScheduleDelta`).
const NEXT_SCHEDULE_DELTA: Duration = Duration::from_millis(100);
/// A warning is recorded if more starts than this were missed.
const MISSED_STARTS_MAX: i64 = 100;

/// The writes and events for one CronJob.
#[derive(Debug, Default)]
pub(super) struct CronJobPlan {
    /// The new status.
    pub(super) status: CronJobStatus,
    /// Finished Jobs beyond the history limits, and running Jobs that are replaced.
    pub(super) delete: Vec<Arc<Job>>,
    /// The scheduled time of the Job to create.
    pub(super) create: Option<Timestamp>,
    /// Events: the type, the reason, and the message.
    pub(super) events: Vec<(EventType, &'static str, String)>,
    pub(super) requeue_after: Option<Duration>,
}

/// Plans for a CronJob and the Jobs that it controls.
pub(super) fn plan(cron_job: &CronJob, jobs: &[Arc<Job>], now: Timestamp) -> CronJobPlan {
    let mut plan = CronJobPlan {
        status: cron_job.status.clone(),
        delete: finished_beyond_history(cron_job, jobs),
        ..CronJobPlan::default()
    };
    plan.update_status(jobs);
    if !cron_job.metadata.is_deleting() && !cron_job.spec.suspend {
        plan.plan_next_job(cron_job, jobs, now);
    }
    plan
}

/// The time zone of the schedule.
pub(super) fn time_zone(cron_job: &CronJob) -> Result<TimeZone, jiff::Error> {
    match cron_job.spec.time_zone.as_deref() {
        None | Some("UTC" | "Etc/UTC") => Ok(TimeZone::UTC),
        Some(name) => TimeZone::get(name),
    }
}

/// The name of the Job for a scheduled time. The name is deterministic, so that no Job is created
/// twice.
pub(super) fn job_name(cron_job: &CronJob, scheduled: Timestamp) -> String {
    let minutes = scheduled.as_second() / 60;
    format!("{}-{minutes}", cron_job.metadata.name)
}

fn finished_beyond_history(cron_job: &CronJob, jobs: &[Arc<Job>]) -> Vec<Arc<Job>> {
    let spec = &cron_job.spec;
    let mut excess = Vec::new();
    for (kind, limit) in [
        (
            JobConditionType::Complete,
            spec.successful_jobs_history_limit,
        ),
        (JobConditionType::Failed, spec.failed_jobs_history_limit),
    ] {
        let Some(limit) = limit.and_then(|l| usize::try_from(l).ok()) else {
            continue;
        };
        let finished = |j: &&Arc<Job>| {
            !j.metadata.is_deleting() && j.finished_condition().is_some_and(|c| c.is(kind))
        };
        let mut finished: Vec<_> = jobs.iter().filter(finished).cloned().collect();
        finished.sort_by_cached_key(|j| {
            let start = j.status.start_time.clone();
            (start.is_none(), start, j.metadata.name.clone())
        });
        finished.truncate(finished.len().saturating_sub(limit));
        excess.extend(finished);
    }
    excess
}

impl CronJobPlan {
    fn add_event(
        &mut self,
        event_type: EventType,
        reason: &'static str,
        message: impl Into<String>,
    ) {
        self.events.push((event_type, reason, message.into()));
    }

    /// Removes finished and deleted Jobs from `status.active`.
    fn update_status(&mut self, jobs: &[Arc<Job>]) {
        let active = std::mem::take(&mut self.status.active);
        for reference in active {
            let name = &reference.name;
            let job = jobs.iter().find(|j| j.metadata.uid == reference.uid);
            match job.map(|j| j.finished_condition()) {
                None => {
                    let message = format!("Active job went missing: {name}");
                    self.add_event(EventType::Normal, "MissingJob", message);
                }
                Some(Some(c)) => {
                    let message = format!("Saw completed job: {name}, condition: {}", c.kind);
                    self.add_event(EventType::Normal, "SawCompletedJob", message);
                }
                Some(None) => self.status.active.push(reference),
            }
        }
        for job in jobs {
            let is_active = self.status.active.iter().any(|a| a.uid == job.metadata.uid);
            match job.finished_condition() {
                None if !is_active => {
                    let name = &job.metadata.name;
                    let message =
                        format!("Saw a job that the controller did not create or forgot: {name}");
                    self.add_event(EventType::Warning, "UnexpectedJob", message);
                }
                Some(c) if c.is(JobConditionType::Complete) => {
                    let completed = &job.status.completion_time;
                    // Times in the API's format are ordered like their text.
                    if *completed > self.status.last_successful_time {
                        self.status.last_successful_time.clone_from(completed);
                    }
                }
                _ => {}
            }
        }
    }

    fn plan_next_job(&mut self, cron_job: &CronJob, jobs: &[Arc<Job>], now: Timestamp) {
        let spec = &cron_job.spec;
        let zone = match time_zone(cron_job) {
            Ok(zone) => zone,
            Err(e) => {
                let name = spec.time_zone.as_deref().unwrap_or_default();
                return self.add_event(
                    EventType::Warning,
                    "UnknownTimeZone",
                    format!("invalid timeZone: {name:?}: {e}"),
                );
            }
        };
        let schedule = match Schedule::parse(&spec.schedule) {
            Ok(schedule) => schedule,
            Err(e) => {
                let message = format!("unparseable schedule: {:?} : {e}", spec.schedule);
                return self.add_event(EventType::Warning, "UnparseableSchedule", message);
            }
        };
        let Some(next) = schedule.next(now, &zone) else {
            let message = format!(
                "invalid schedule: {} : it never matches a future time",
                spec.schedule
            );
            return self.add_event(EventType::Warning, "InvalidSchedule", message);
        };
        let until_next = Duration::try_from(next.duration_since(now)).unwrap_or_default();
        self.requeue_after = Some(until_next + NEXT_SCHEDULE_DELTA);
        let Some((scheduled, missed)) = most_recent_schedule_time(cron_job, now, &schedule, &zone)
        else {
            return;
        };
        if missed > MISSED_STARTS_MAX {
            let message = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
            self.add_event(EventType::Warning, "TooManyMissedTimes", message);
        }
        let deadline = spec.starting_deadline_seconds;
        if deadline.is_some_and(|d| now.duration_since(scheduled).as_secs() > d) {
            let time = scheduled.strftime("%a, %d %b %Y %H:%M:%S +0000");
            let message = format!("Missed scheduled time to start a job: {time}");
            return self.add_event(EventType::Warning, "MissSchedule", message);
        }
        let name = job_name(cron_job, scheduled);
        let is_started = self.status.active.iter().any(|a| a.name == name)
            || cron_job.status.last_schedule_time == Some(time_text(scheduled));
        if is_started {
            return;
        }
        if spec.concurrency_policy == ConcurrencyPolicy::Forbid && !self.status.active.is_empty() {
            let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
            return self.add_event(EventType::Normal, "JobAlreadyActive", message);
        }
        if spec.concurrency_policy == ConcurrencyPolicy::Replace {
            let replaced = std::mem::take(&mut self.status.active);
            let is_replaced = |j: &&Arc<Job>| replaced.iter().any(|a| a.uid == j.metadata.uid);
            self.delete.extend(jobs.iter().filter(is_replaced).cloned());
        }
        self.create = Some(scheduled);
    }
}

/// The latest time at which a Job should have been created since the last one, and how many such
/// times have passed (upstream's `mostRecentScheduleTime`).
fn most_recent_schedule_time(
    cron_job: &CronJob,
    now: Timestamp,
    schedule: &Schedule,
    zone: &TimeZone,
) -> Option<(Timestamp, i64)> {
    let last = cron_job.status.last_schedule_time.as_ref();
    let earliest = last.or(cron_job.metadata.creation_timestamp.as_ref())?;
    let mut earliest: Timestamp = earliest.parse().ok()?;
    // Upstream would wait for a time that a wrong clock has written, which may be years ahead.
    if earliest.duration_since(now) > SignedDuration::from_hours(1) {
        earliest = now.checked_sub(SignedDuration::from_mins(1)).ok()?;
    }
    if let Some(seconds) = cron_job.spec.starting_deadline_seconds {
        let deadline = now.checked_sub(SignedDuration::from_secs(seconds));
        earliest = earliest.max(deadline.unwrap_or(Timestamp::MIN));
    }
    let first = schedule.next(earliest, zone).filter(|t| *t <= now)?;
    let Some(second) = schedule.next(first, zone).filter(|t| *t <= now) else {
        return Some((first, 1));
    };
    // The number of missed times is estimated from the first interval, which avoids iterating over
    // years of them.
    let interval = second.duration_since(first).as_secs().max(1);
    let missed = now.duration_since(first).as_secs() / interval + 1;
    let skipped = SignedDuration::from_secs(interval.saturating_mul(missed - 2));
    let next = |after| schedule.next(after, zone).filter(|t| *t <= now);
    let times = std::iter::successors(next(first.checked_add(skipped).ok()?), |t| next(*t));
    // As upstream, no time is returned during a gap in the schedule, such as the evening in a
    // schedule for office hours.
    times.last().map(|latest| (latest, missed))
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    fn cron_job(spec: Value, status: Value) -> CronJob {
        let mut v = json!({"metadata": {"name": "c", "uid": "c", "creationTimestamp": "2026-12-21T10:00:30Z"},
            "spec": {"schedule": "*/5 * * * *", "concurrencyPolicy": "Allow", "successfulJobsHistoryLimit": 1}});
        v["status"] = status;
        if let (Value::Object(fields), Some(all)) = (spec, v["spec"].as_object_mut()) {
            all.extend(fields);
        }
        kontiki_json::from_value(v).expect("a CronJob")
    }

    fn job(name: &str, condition: Option<&str>, start: &str) -> Arc<Job> {
        let conditions: Vec<Value> = condition
            .iter()
            .map(|c| json!({"type": c, "status": "True"}))
            .collect();
        let job = json!({"metadata": {"name": name, "uid": name},
            "status": {"startTime": start, "completionTime": start, "conditions": conditions}});
        Arc::new(kontiki_json::from_value(job).expect("a Job"))
    }

    fn at(time: &str) -> Timestamp {
        format!("2026-12-21T{time}Z").parse().expect("a time")
    }

    fn created_job_time(plan: &CronJobPlan) -> Option<String> {
        plan.create.map(time_text)
    }

    fn reasons(plan: &CronJobPlan) -> Vec<&str> {
        plan.events.iter().map(|(_, reason, _)| *reason).collect()
    }

    #[test]
    fn jobs_start_at_the_scheduled_times() {
        let c = cron_job(json!({}), json!({}));
        let early = plan(&c, &[], at("10:04:00"));
        assert_eq!(created_job_time(&early), None);
        assert_eq!(early.requeue_after, Some(Duration::from_millis(60_100)));
        let due = plan(&c, &[], at("10:05:01"));
        assert_eq!(
            created_job_time(&due).as_deref(),
            Some("2026-12-21T10:05:00Z")
        );
        let done = cron_job(
            json!({}),
            json!({"lastScheduleTime": "2026-12-21T10:05:00Z"}),
        );
        assert_eq!(created_job_time(&plan(&done, &[], at("10:05:01"))), None);
        let suspended = cron_job(json!({"suspend": true}), json!({}));
        assert_eq!(
            created_job_time(&plan(&suspended, &[], at("10:05:01"))),
            None
        );
    }

    #[test]
    fn a_last_run_in_the_far_future_does_not_stop_the_schedule() {
        let c = cron_job(
            json!({}),
            json!({"lastScheduleTime": "2028-01-01T00:00:00Z"}),
        );
        assert_eq!(plan(&c, &[], at("10:04:00")).create, None);
        assert_eq!(plan(&c, &[], at("10:05:01")).create, Some(at("10:05:00")));
    }

    #[test]
    fn only_the_latest_of_missed_times_counts() {
        let c = cron_job(
            json!({}),
            json!({"lastScheduleTime": "2020-01-01T00:00:00Z"}),
        );
        let late = plan(&c, &[], at("10:07:00"));
        assert_eq!(
            created_job_time(&late).as_deref(),
            Some("2026-12-21T10:05:00Z")
        );
        assert_eq!(reasons(&late), ["TooManyMissedTimes"]);
        let strict = cron_job(json!({"startingDeadlineSeconds": 60}), json!({}));
        assert_eq!(created_job_time(&plan(&strict, &[], at("10:07:00"))), None);
        let irregular = cron_job(
            json!({"schedule": "30 6-16/4 * * 1-5"}),
            json!({"lastScheduleTime": "2026-12-18T06:30:00Z"}),
        );
        let latest = created_job_time(&plan(&irregular, &[], at("10:31:00")));
        assert_eq!(latest.as_deref(), Some("2026-12-21T10:30:00Z"));
        // No Job starts during a gap in the schedule. Otherwise one would be started for each
        // missed time of the afternoon, one after the other.
        let office_hours = cron_job(
            json!({"schedule": "*/5 8-18 * * *"}),
            json!({"lastScheduleTime": "2026-12-21T16:00:00Z"}),
        );
        assert_eq!(
            created_job_time(&plan(&office_hours, &[], at("20:00:00"))),
            None
        );
    }

    #[test]
    fn running_jobs_are_kept_or_replaced_as_the_policy_says() {
        let status = json!({"active": [{"name": "old", "uid": "old"}]});
        let running = [job("old", None, "2026-12-21T10:00:00Z")];
        let run = |policy: &str| {
            let c = cron_job(json!({"concurrencyPolicy": policy}), status.clone());
            let plan = plan(&c, &running, at("10:05:01"));
            (
                plan.create.is_some(),
                plan.delete.len(),
                plan.status.active.len(),
            )
        };
        assert_eq!(run("Allow"), (true, 0, 1));
        assert_eq!(run("Forbid"), (false, 0, 1));
        assert_eq!(run("Replace"), (true, 1, 0));
    }

    #[test]
    fn finished_jobs_are_removed_from_the_status_and_pruned_from_the_history() {
        let status =
            json!({"active": [{"name": "a", "uid": "a"}, {"name": "gone", "uid": "gone"}]});
        let jobs = [
            job("a", Some("Complete"), "2026-12-21T09:05:00Z"),
            job("b", Some("Complete"), "2026-12-21T09:00:00Z"),
            job("c", Some("Failed"), "2026-12-21T08:00:00Z"),
        ];
        let plan = plan(&cron_job(json!({}), status), &jobs, at("10:01:00"));
        assert!(plan.status.active.is_empty());
        assert_eq!(
            plan.status.last_successful_time.as_deref(),
            Some("2026-12-21T09:05:00Z")
        );
        assert_eq!(reasons(&plan), ["SawCompletedJob", "MissingJob"]);
        let deleted: Vec<&str> = plan.delete.iter().map(|j| &*j.metadata.name).collect();
        assert_eq!(deleted, ["b"]);
    }

    #[test]
    fn dates_that_do_not_exist_are_reported() {
        let c = cron_job(json!({"schedule": "0 0 31 2 *"}), json!({}));
        assert_eq!(reasons(&plan(&c, &[], at("10:07:00"))), ["InvalidSchedule"]);
    }
}
