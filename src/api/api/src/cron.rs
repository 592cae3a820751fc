//! Parses the schedules of CronJobs and computes their next run. The format is that of
//! robfig/cron's standard parser, which kube-controller-manager uses. No I/O.

use std::time::Duration;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ToSpan, ZonedDateTime};

use crate::go_duration::{self, GO_UNITS};

/// Why a schedule is invalid, in upstream's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each variant has its message")]
pub enum ScheduleError {
    #[error("failed to parse duration {EVERY}{0}: time: invalid duration {0:?}")]
    Interval(String),
    #[error("unrecognized descriptor: {0}")]
    Descriptor(String),
    #[error("expected exactly 5 fields, found {0}: [{1}]")]
    FieldCount(usize, String),
    #[error("the field {0:?} has no value")]
    EmptyField(String),
    #[error("failed to parse int from {0}: strconv.Atoi: parsing {0:?}: invalid syntax")]
    Number(String),
    #[error("step of range should be a positive number: {0}")]
    ZeroStep(String),
    #[error("beginning of range ({0}) below minimum ({1}): {2}")]
    BelowMinimum(u32, u32, String),
    #[error("end of range ({0}) above maximum ({1}): {2}")]
    AboveMaximum(u32, u32, String),
    #[error("beginning of range ({0}) beyond end of range ({1}): {2}")]
    Reversed(u32, u32, String),
}

/// A field of a schedule.
struct CronField {
    min: u32,
    max: u32,
    /// The names of the values, from the smallest.
    names: &'static [&'static str],
}

const MINUTE: CronField = CronField {
    min: 0,
    max: 59,
    names: &[],
};
const HOUR: CronField = CronField {
    min: 0,
    max: 23,
    names: &[],
};
const DAY_OF_MONTH: CronField = CronField {
    min: 1,
    max: 31,
    names: &[],
};
const MONTH: CronField = CronField {
    min: 1,
    max: 12,
    names: &[
        "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
    ],
};
const DAY_OF_WEEK: CronField = CronField {
    min: 0,
    max: 6,
    names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"],
};
const FIELDS: [CronField; 5] = [MINUTE, HOUR, DAY_OF_MONTH, MONTH, DAY_OF_WEEK];

const DESCRIPTORS: [(&str, &str); 7] = [
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
    ("@monthly", "0 0 1 * *"),
    ("@weekly", "0 0 * * 0"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@hourly", "0 * * * *"),
];
const EVERY: &str = "@every ";
/// How far ahead the next time is searched. No time is found for schedules such as 31 February.
const YEARS_AHEAD_MAX: i16 = 5;

/// A cron schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule(ScheduleForm);

#[derive(Clone, Debug, PartialEq, Eq)]
enum ScheduleForm {
    /// `@every`: a fixed interval after the previous run.
    Every(Duration),
    /// The values of each field.
    Fields([Values; 5]),
}

/// The values that a field has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Values {
    /// Bit n is set if the field contains the value n.
    bits: u64,
    /// Whether the field is `*` or `?`. A day must match day of month or day of week; if either
    /// field is a star, it must match both.
    is_star: bool,
}

impl Values {
    fn contains(self, value: i8) -> bool {
        u32::try_from(value).is_ok_and(|v| self.bits >> v & 1 == 1)
    }
}

impl Schedule {
    /// Parses a schedule.
    ///
    /// # Errors
    /// [`ScheduleError`].
    pub fn parse(schedule: &str) -> Result<Schedule, ScheduleError> {
        let mut text = schedule;
        if schedule.starts_with('@') {
            if let Some(interval) = schedule.strip_prefix(EVERY) {
                let interval = go_duration::parse(interval, GO_UNITS)
                    .ok_or_else(|| ScheduleError::Interval(interval.into()))?;
                let seconds = Duration::from_secs(interval.as_secs().max(1));
                return Ok(Schedule(ScheduleForm::Every(seconds)));
            }
            let known = DESCRIPTORS.iter().find(|(name, _)| *name == schedule);
            (_, text) = *known.ok_or_else(|| ScheduleError::Descriptor(schedule.into()))?;
        }
        let fields: Vec<&str> = text.split_whitespace().collect();
        if fields.len() != FIELDS.len() {
            return Err(ScheduleError::FieldCount(fields.len(), fields.join(" ")));
        }
        let mut values = [Values::default(); 5];
        for ((values, text), field) in values.iter_mut().zip(fields).zip(&FIELDS) {
            if text.bytes().all(|b| b == b',') {
                return Err(ScheduleError::EmptyField(text.into()));
            }
            for part in text.split(',').filter(|part| !part.is_empty()) {
                let range = parse_range(part, field)?;
                values.bits |= range.bits;
                values.is_star |= range.is_star;
            }
        }
        Ok(Schedule(ScheduleForm::Fields(values)))
    }

    /// Returns the first scheduled time after `after` in a time zone, or `None` for dates that do
    /// not exist, such as 31 February.
    pub fn next(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let fields = match &self.0 {
            ScheduleForm::Every(interval) => {
                let after = Timestamp::from_second(after.as_second()).ok()?;
                return after
                    .checked_add(SignedDuration::try_from(*interval).ok()?)
                    .ok();
            }
            ScheduleForm::Fields(fields) => fields,
        };
        let [minutes, hours, days, months, weekdays] = *fields;
        let matches_day = |time: &ZonedDateTime| {
            let weekday = time.weekday().to_sunday_zero_offset();
            let (day, weekday) = (days.contains(time.day()), weekdays.contains(weekday));
            if days.is_star || weekdays.is_star {
                day && weekday
            } else {
                day || weekday
            }
        };
        let minute = after.as_second().div_euclid(60) + 1;
        let mut time = Timestamp::from_second(minute * 60)
            .ok()?
            .to_zoned_datetime(zone.clone());
        let last_year = time.year().saturating_add(YEARS_AHEAD_MAX);
        while time.year() <= last_year {
            time = if !months.contains(time.month()) {
                let next = time.first_of_month().ok()?.checked_add(1.month()).ok()?;
                next.start_of_day().ok()?
            } else if !matches_day(&time) {
                time.tomorrow().ok()?.start_of_day().ok()?
            } else if !hours.contains(time.hour()) {
                // Advances by elapsed time, so that hours skipped or repeated by daylight saving
                // time are handled as in upstream.
                time.checked_add(i64::from(60 - time.minute()).minutes())
                    .ok()?
            } else if !minutes.contains(time.minute()) {
                time.checked_add(1.minute()).ok()?
            } else {
                return Some(time.timestamp());
            };
        }
        None
    }
}

/// One of `*`, `n`, `n-m`, each with an optional `/step`.
fn parse_range(part: &str, field: &CronField) -> Result<Values, ScheduleError> {
    let CronField { min, max, names } = *field;
    let number = |s: &str| {
        let named = names
            .iter()
            .position(|n| n.eq_ignore_ascii_case(s))
            .and_then(|i| u32::try_from(i).ok());
        match named {
            Some(i) => Ok(i + min),
            None => s
                .parse::<u32>()
                .map_err(|_| ScheduleError::Number(s.into())),
        }
    };
    let (body, step) = part
        .split_once('/')
        .map_or((part, None), |(b, s)| (b, Some(s)));
    let is_any = body == "*" || body == "?";
    let (start, end) = if is_any {
        (min, max)
    } else {
        match body.split_once('-') {
            Some((a, b)) => (number(a)?, number(b)?),
            None => {
                let n = number(body)?;
                (n, if step.is_some() { max } else { n })
            }
        }
    };
    let step = step.map_or(Ok(1), number)?;
    if step == 0 {
        return Err(ScheduleError::ZeroStep(part.into()));
    }
    if start < min {
        return Err(ScheduleError::BelowMinimum(start, min, part.into()));
    }
    if end > max {
        return Err(ScheduleError::AboveMaximum(end, max, part.into()));
    }
    if start > end {
        return Err(ScheduleError::Reversed(start, end, part.into()));
    }
    let values = (start..=end).step_by(usize::try_from(step).unwrap_or(usize::MAX));
    Ok(Values {
        bits: values.fold(0, |bits, value| bits | 1 << value),
        is_star: is_any && step == 1,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(schedule: &str) -> Result<(), ScheduleError> {
        Schedule::parse(schedule).map(drop)
    }

    #[test]
    fn invalid_schedules_are_refused() {
        for good in [
            "*/5 * * * *",
            "0 0 1 jan mon-fri",
            "@hourly",
            "@every 1h30m",
            "1-10/2,30 ? * * 0",
        ] {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        for bad in [
            "x",
            "60 * * * *",
            "* 24 * * *",
            "* * 0 * *",
            "5-1 * * * *",
            "*/0 * * * *",
            "@never",
            "@every x",
            "a * * * *",
        ] {
            assert!(check(bad).is_err(), "{bad}");
        }
        assert_eq!(
            check("x").expect_err("too few").to_string(),
            "expected exactly 5 fields, found 1: [x]"
        );
    }

    #[test]
    fn the_next_time_follows_the_fields() {
        let next = |schedule: &str, after: &str, zone: &str| {
            let zone = TimeZone::get(zone).expect("a time zone");
            let schedule = Schedule::parse(schedule).expect("valid");
            let next = schedule.next(after.parse().expect("a time"), &zone)?;
            Some(next.to_string())
        };
        for (schedule, after, zone, expected) in [
            (
                "*/15 * * * *",
                "2026-12-21T10:15:00Z",
                "UTC",
                "2026-12-21T10:30:00Z",
            ),
            (
                "59 23 31 12 *",
                "2026-12-31T23:59:30Z",
                "UTC",
                "2027-12-31T23:59:00Z",
            ),
            (
                "@weekly",
                "2026-12-21T00:00:00Z",
                "UTC",
                "2026-12-27T00:00:00Z",
            ),
            // One of the two fields for days is enough, unless the other one is a star.
            (
                "0 0 13 * fri",
                "2026-12-21T00:00:00Z",
                "UTC",
                "2026-12-25T00:00:00Z",
            ),
            (
                "0 0 */2 * mon",
                "2026-12-21T00:00:00Z",
                "UTC",
                "2026-12-23T00:00:00Z",
            ),
            (
                "0 0 * * mon",
                "2026-12-21T00:00:00Z",
                "UTC",
                "2026-12-28T00:00:00Z",
            ),
            (
                "0 9 * * *",
                "2026-07-01T12:00:00Z",
                "America/New_York",
                "2026-07-01T13:00:00Z",
            ),
            // 2:30 does not exist on the day on which the clock is put forward, and exists twice in
            // autumn.
            (
                "30 2 * * *",
                "2026-03-29T00:00:00Z",
                "Europe/Berlin",
                "2026-03-30T00:30:00Z",
            ),
            (
                "30 2 * * *",
                "2026-10-25T00:30:00Z",
                "Europe/Berlin",
                "2026-10-25T01:30:00Z",
            ),
            (
                "@every 1h30m",
                "2026-12-21T10:00:10.5Z",
                "UTC",
                "2026-12-21T11:30:10Z",
            ),
        ] {
            assert_eq!(
                next(schedule, after, zone).as_deref(),
                Some(expected),
                "{schedule}"
            );
        }
        assert_eq!(next("0 0 31 2 *", "2026-12-21T00:00:00Z", "UTC"), None);
    }
}
