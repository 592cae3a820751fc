//! Implements CEL's duration and timestamp functions (`duration`, `timestamp`, `getHours`, ...).

use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};

use crate::budget::CostBudget;
use crate::error::EvaluationError;
use crate::time::{TIMESTAMP_SECONDS_RANGE, UNIX_EPOCH, parse_duration, parse_timestamp};
use crate::value::{EvaluationResult, Value};

/// Calls a function of this library; `None` if it has none with this name and these argument types.
pub(super) fn call<'a>(
    _: &mut CostBudget<'_>,
    function: &str,
    args: &[Value<'a>],
) -> Option<EvaluationResult<'a>> {
    let [value, rest @ ..] = args else {
        return None;
    };
    match (function, value, rest) {
        ("duration", _, []) => Some(to_duration(value)),
        ("timestamp", _, []) => Some(to_timestamp(value)),
        (_, Value::Duration(nanos), []) => duration_part(function, *nanos).map(Ok),
        (_, Value::Timestamp(at), []) => timestamp_part(function, *at).map(Ok),
        (_, Value::Timestamp(at), [Value::String(zone)]) => match time_zone(zone) {
            Some(zone) => timestamp_part(function, local_time(*at, &zone)).map(Ok),
            None => {
                let message = format!("unknown time zone {}", &**zone);
                Some(Err(EvaluationError::new(message)))
            }
        },
        _ => None,
    }
}

fn to_duration<'a>(value: &Value<'a>) -> EvaluationResult<'a> {
    match value {
        Value::Duration(_) => Ok(value.clone()),
        Value::Int(nanos) => Ok(Value::Duration(*nanos)),
        Value::String(text) => match parse_duration(text) {
            Some(nanos) => Ok(Value::Duration(nanos)),
            None => {
                let message = format!("time: invalid duration {:?}", &**text);
                Err(EvaluationError::new(message))
            }
        },
        _ => Err(EvaluationError::no_overload()),
    }
}

fn to_timestamp<'a>(value: &Value<'a>) -> EvaluationResult<'a> {
    let at = match value {
        Value::Timestamp(_) => return Ok(value.clone()),
        Value::Int(seconds) if TIMESTAMP_SECONDS_RANGE.contains(seconds) => UNIX_EPOCH
            .checked_add(SignedDuration::from_secs(*seconds))
            .ok(),
        Value::Int(_) => None,
        Value::String(text) => parse_timestamp(text),
        _ => return Err(EvaluationError::no_overload()),
    };
    match at {
        Some(at) => Ok(Value::Timestamp(at)),
        None => Err(EvaluationError::new("invalid timestamp")),
    }
}

fn time_zone(name: &str) -> Option<TimeZone> {
    let Some((hours, minutes)) = name.split_once(':') else {
        return TimeZone::get(if name.is_empty() { "UTC" } else { name }).ok();
    };
    let is_west = hours.starts_with('-');
    let hours: i32 = hours.parse().ok()?;
    let minutes: i32 = minutes.parse().ok()?;
    let minutes = if is_west {
        minutes.checked_neg()?
    } else {
        minutes
    };
    let minutes = hours.checked_mul(60)?.checked_add(minutes)?;
    let offset = Offset::from_seconds(minutes.checked_mul(60)?).ok()?;
    Some(TimeZone::fixed(offset))
}

/// The time in a zone; at most the end of the year 9999.
fn local_time(utc: DateTime, zone: &TimeZone) -> DateTime {
    let offset = zone.to_offset(Offset::UTC.to_timestamp(utc).unwrap_or(Timestamp::MAX));
    utc.saturating_add(offset.duration_since(Offset::UTC))
}

fn duration_part<'a>(function: &str, nanos: i64) -> Option<Value<'a>> {
    let duration = SignedDuration::from_nanos(nanos);
    Some(Value::Int(match function {
        "getHours" => duration.as_hours(),
        "getMinutes" => duration.as_mins(),
        "getSeconds" => duration.as_secs(),
        "getMilliseconds" => nanos / 1_000_000,
        _ => return None,
    }))
}

fn timestamp_part<'a>(function: &str, at: DateTime) -> Option<Value<'a>> {
    Some(Value::Int(i64::from(match function {
        "getFullYear" => at.year(),
        "getMonth" => i16::from(at.month()) - 1,
        "getDayOfYear" => at.day_of_year() - 1,
        "getDayOfMonth" => i16::from(at.day()) - 1,
        "getDate" => i16::from(at.day()),
        "getDayOfWeek" => i16::from(at.weekday().to_sunday_zero_offset()),
        "getHours" => i16::from(at.hour()),
        "getMinutes" => i16::from(at.minute()),
        "getSeconds" => i16::from(at.second()),
        "getMilliseconds" => at.millisecond(),
        _ => return None,
    })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_that_overflow_are_no_time_zones() {
        for name in ["1:2147483647", "-1:-2147483648", "-1:2147483647"] {
            assert!(time_zone(name).is_none(), "{name}");
        }
        assert!(time_zone("-01:30").is_some());
    }
}
