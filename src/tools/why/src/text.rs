//! Times and amounts in sentences.

use jiff::{SignedDuration, Timestamp};

/// As in `15:02 UTC`, with the date unless that is today's.
pub(crate) fn time(time: Timestamp) -> String {
    with_date(time, "%R")
}

/// The same with seconds.
pub(crate) fn exact_time(time: Timestamp) -> String {
    with_date(time, "%T")
}

fn with_date(time: Timestamp, format: &str) -> String {
    let date = |time: Timestamp| time.strftime("%F").to_string();
    match date(time) == date(Timestamp::now()) {
        true => format!("{} UTC", time.strftime(format)),
        false => format!("{} {} UTC", date(time), time.strftime(format)),
    }
}

/// The time that lies so far back.
pub(crate) fn ago(age_ms: u64) -> Timestamp {
    let age = SignedDuration::from_millis(age_ms.try_into().unwrap_or(i64::MAX));
    Timestamp::now().checked_sub(age).unwrap_or_default()
}

pub(crate) fn milliseconds(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms} ms"),
        1000..10_000 => format!("{:.1} s", ms as f64 / 1000.0),
        _ => format!("{} s", ms / 1000),
    }
}

pub(crate) fn bytes(bytes: u64) -> String {
    match bytes {
        0..0x400 => format!("{bytes} bytes"),
        0x400..0x10_0000 => format!("{} KiB", bytes >> 10),
        _ => format!("{} MiB", bytes >> 20),
    }
}

/// 0 if the whole is 0.
pub(crate) fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100).checked_div(whole).unwrap_or(0)
}

/// As in `1 pod` and `2 pods`.
pub(crate) fn count(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
