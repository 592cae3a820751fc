//! Parses and formats the string forms of CEL's durations, timestamps and bytes (base64).

use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::SignedDuration;
use jiff::civil::DateTime;
use kontiki_api::go_duration::{self, GO_UNITS};
use kontiki_api::object::parse_utc_time;

/// The nanoseconds of a duration as Go writes it: `1h30m`.
pub(crate) fn parse_duration(text: &str) -> Option<i64> {
    go_duration::parse_nanos(text, GO_UNITS)
}

/// The units of OpenAPI's format `duration`: the abbreviations, the start of the full name, and the
/// nanoseconds.
const FIELD_UNITS: [(&[&str], &str, i64); 8] = [
    (&["ns"], "nano", 1),
    (&["us", "µs"], "micro", 1_000),
    (&["ms"], "milli", 1_000_000),
    (&["s"], "sec", 1_000_000_000),
    (&["m"], "min", 60_000_000_000),
    (&["h", "hr"], "hour", 3_600_000_000_000),
    (&["d"], "day", 86_400_000_000_000),
    (&["w", "wk"], "week", 604_800_000_000_000),
];

/// The nanoseconds of a field with the format `duration` (upstream's `strfmt.ParseDuration`): Go's
/// syntax, or whole numbers with units, as in `7d` and `1 week, 2 days`. `None` if the text is
/// neither, or has more than 256 bytes. Durations of more than 292 years saturate.
pub fn parse_duration_field(text: &str) -> Option<i64> {
    parse_duration(text).or_else(|| parse_numbers_with_units(text))
}

/// As upstream, this skips everything but whole numbers with a known unit, and needs one of those.
fn parse_numbers_with_units(text: &str) -> Option<i64> {
    if text.len() > go_duration::BYTES_MAX {
        return None;
    }
    let mut total: Option<i64> = None;
    let mut rest = text;
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let after = rest[start..].trim_start_matches(|c: char| c.is_ascii_digit());
        let number = &rest[start..rest.len() - after.len()];
        let after = after.trim_ascii_start();
        let unit_end = after.find(|c: char| !c.is_ascii_alphabetic() && c != 'µ');
        let (unit, after) = after.split_at(unit_end.unwrap_or(after.len()));
        let unit = unit.to_ascii_lowercase();
        let known = FIELD_UNITS.iter().find(|(abbreviations, name, _)| {
            abbreviations.contains(&unit.as_str()) || unit.starts_with(*name)
        });
        if let Some((_, _, nanos)) = known {
            let part = number.parse::<i64>().ok()?.saturating_mul(*nanos);
            total = Some(part.saturating_add(total.unwrap_or(0)));
        }
        rest = after;
    }
    total
}

/// Formats a duration in seconds, as in `5400s`, with the precision of a double as upstream does.
pub(crate) fn format_duration(nanos: i64) -> String {
    format!("{}s", SignedDuration::from_nanos(nanos).as_secs_f64())
}

/// The range of timestamps in seconds: the years 1 to 9999.
pub(crate) const TIMESTAMP_SECONDS_RANGE: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;

pub(crate) const UNIX_EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Parses an RFC 3339 timestamp.
pub(crate) fn parse_timestamp(text: &str) -> Option<DateTime> {
    let is_full = text.len() >= 20 && matches!(text.as_bytes()[10], b'T' | b't');
    parse_utc_time(text).filter(|at| is_full && !text.contains('[') && at.year() >= 1)
}

/// Parses a date or an RFC 3339 timestamp.
pub(crate) fn parse_date_or_time(text: &str) -> Option<DateTime> {
    if text.len() == 10 {
        return parse_timestamp(&format!("{text}T00:00:00Z"));
    }
    parse_timestamp(text)
}

pub(crate) fn bytes_to_base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

pub(crate) fn bytes_from_base64(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_fields_may_have_days_weeks_and_full_unit_names() {
        for (text, in_go) in [
            ("1.5h", "90m"),
            ("1d12h", "36h"),
            (" 1 Week 2 days", "216h"),
            ("1 day, 2 hours", "26h"),
            ("P1D", "24h"),
            // Upstream, too, skips the digits before the point.
            ("1.5d", "120h"),
        ] {
            assert_eq!(parse_duration_field(text), parse_duration(in_go), "{text}");
        }
        for text in ["", "5", "1x", "d", ".s", "99999999999999999999w"] {
            assert_eq!(parse_duration_field(text), None, "{text}");
        }
        assert_eq!(parse_duration_field("99999999999w"), Some(i64::MAX));
    }

    #[test]
    fn durations_are_parsed_and_formatted_as_in_go() {
        for (text, nanos) in [
            ("1h30m", Some(5_400_000_000_000)),
            ("-1.5s", Some(-1_500_000_000)),
            ("0", Some(0)),
            ("5us", Some(5_000)),
            ("", None),
            ("5", None),
            ("1d", None),
            ("s", None),
            ("99999999999h", None),
        ] {
            assert_eq!(parse_duration(text), nanos, "{text}");
        }
        assert_eq!(format_duration(5_400_000_000_000), "5400s");
        assert_eq!(format_duration(-1_500_000_000), "-1.5s");
    }
}
