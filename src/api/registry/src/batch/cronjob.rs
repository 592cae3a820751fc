//! The strategy for CronJobs: defaults, validation, warnings and table cells.

use jiff::Timestamp;
use kontiki_api::cron::Schedule;
use kontiki_json::{Value, json};
use kontiki_model::Report;
use kontiki_model::batch_v1::{self, ConcurrencyPolicy};

use super::job;
use crate::printers::cells::{selector_cell, workload_cells};
use crate::printers::format_time_since;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::workload::validate_all_non_negative;

pub(crate) struct CronJob;

/// The limit for names: Jobs append a timestamp of 11 characters.
const NAME_BYTES_MAX: usize = 52;
/// The limit for each part of the name of a time zone.
const ZONE_PART_BYTES_MAX: usize = 14;

impl Strategy for CronJob {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["cj"],
            categories: &["all"],
            has_generation: true,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        let mut cronjob = batch_v1::CronJob::of_mut(object);
        let mut spec = cronjob.spec();
        spec.concurrency_policy()
            .default_zero_to(ConcurrencyPolicy::Allow);
        spec.suspend().default_to(false);
        spec.successful_jobs_history_limit().default_to(3);
        spec.failed_jobs_history_limit().default_to(1);
        spec.job_template().metadata().ensure();
        job::default_job_template(spec.job_template().spec());
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        let mut cronjob = batch_v1::CronJob::of_mut(object);
        cronjob.status().set_json(json!({}));
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let cronjob = batch_v1::CronJob::of(object);
        let spec = cronjob.spec();
        errors.check_required_text(spec.schedule(), schedule_errors);
        errors.check_text_if_set(spec.time_zone(), time_zone_errors);
        let numbers = [
            spec.starting_deadline_seconds(),
            spec.successful_jobs_history_limit(),
            spec.failed_jobs_history_limit(),
        ];
        validate_all_non_negative(&mut errors, &numbers);
        errors.check_required_known(spec.concurrency_policy());
        let template = spec.job_template().spec();
        job::validate_spec(&mut errors, template);
        if template.selector().is_set() {
            errors.invalid(template.selector(), "`selector` will be auto-generated");
        }
        if template.manual_selector().get() {
            errors.not_supported(template.manual_selector(), &["nil", "false"]);
        }
        let name = cronjob.metadata().name();
        if name.get().len() > NAME_BYTES_MAX {
            errors.invalid(
                name,
                format!("must be no more than {NAME_BYTES_MAX} characters"),
            );
        }
        errors
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        job::spec_warnings(
            batch_v1::CronJob::of(new).spec().job_template().spec(),
            new,
            old,
        )
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let spec = batch_v1::CronJob::of(object).spec();
        let status = batch_v1::CronJob::of(object).status();
        let last = status.last_schedule_time();
        let cells = [
            spec.schedule().get().into(),
            spec.time_zone().opt().unwrap_or("<none>").into(),
            if spec.suspend().get() {
                "True"
            } else {
                "False"
            }
            .into(),
            status.active().len().into(),
            if last.is_empty() {
                "<none>".into()
            } else {
                format_time_since(last.get(), now).into()
            },
        ];
        let job = spec.job_template().spec();
        workload_cells(cells, job.template(), Some(selector_cell(job.selector())))
    }
}

fn schedule_errors(schedule: &str) -> Vec<String> {
    if schedule.contains("TZ") {
        return vec!["cannot use TZ or CRON_TZ in schedule, use timeZone field instead".into()];
    }
    Vec::from_iter(Schedule::parse(schedule).err().map(|e| e.to_string()))
}

fn time_zone_errors(zone: &str) -> Vec<String> {
    // jiff ignores the case of names, and Go does not.
    let is_known = || {
        let found = jiff::tz::TimeZone::get(zone);
        ["UTC", "Etc/UTC"].contains(&zone)
            || found.is_ok_and(|found| found.iana_name() == Some(zone))
    };
    let why = if zone.is_empty() {
        "timeZone must be nil or non-empty string".into()
    } else if zone.eq_ignore_ascii_case("local") {
        "timeZone must be an explicit time zone as defined in \
         https://www.iana.org/time-zones"
            .into()
    } else if zone.split('/').any(|part| part.len() > ZONE_PART_BYTES_MAX) || !is_known() {
        format!("unknown time zone {zone}")
    } else {
        return Vec::new();
    };
    vec![why]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    fn error_fields(spec: Value) -> Vec<String> {
        let mut o = json!({"metadata": {"name": "c"}, "spec": {"schedule": "@daily", "jobTemplate": {"spec": {"template":
            {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i:1"}]}}}}}});
        o["spec"]
            .as_object_mut()
            .expect("an object")
            .extend(spec.as_object().expect("an object").clone());
        error_paths(&CronJob.validate(&empty_cluster_context(), &defaulted(&CronJob, o)))
    }

    #[test]
    fn time_zones_are_known_without_the_files_of_the_host() {
        let compiled_in = jiff::tz::TimeZoneDatabase::bundled();
        assert!(compiled_in.get("Asia/Seoul").is_ok());
    }

    #[test]
    fn invalid_fields_are_reported() {
        assert!(error_fields(json!({})).is_empty());
        assert_eq!(error_fields(json!({"schedule": "x"})), ["spec.schedule"]);
        assert_eq!(error_fields(json!({"schedule": ""})), ["spec.schedule"]);
        assert_eq!(
            error_fields(json!({"schedule": "TZ=UTC 0 * * * *"})),
            ["spec.schedule"]
        );
        assert_eq!(
            error_fields(json!({"timeZone": "Nope/Nope"})),
            ["spec.timeZone"]
        );
        assert_eq!(
            error_fields(json!({"concurrencyPolicy": "x"})),
            ["spec.concurrencyPolicy"]
        );
    }

    #[test]
    fn the_selector_of_jobs_is_generated() {
        let pod = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]});
        let job = json!({"spec": {"selector": {}, "template": {"spec": pod}}});
        assert_eq!(
            error_fields(json!({"jobTemplate": job})),
            ["spec.jobTemplate.spec.selector"]
        );
    }
}
