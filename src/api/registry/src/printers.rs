//! Columns and cells of tables that several kinds share.

pub(crate) mod cells;
pub(crate) mod table;

use std::borrow::Cow;
use std::collections::HashMap;

use jiff::Timestamp;
use kontiki_api::object::name;
use kontiki_cost::Lazy;
use kontiki_json::Value;
use kontiki_model::metadata;
use serde::Serialize;

/// A column of a kind's table, as `kubectl get` prints it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Column {
    /// The header.
    pub name: Cow<'static, str>,
    /// `string`, `integer`, `boolean` or `date`.
    #[serde(rename = "type")]
    pub kind: Cow<'static, str>,
    /// `name` for the name column, else empty.
    pub format: Cow<'static, str>,
    /// The description.
    pub description: Cow<'static, str>,
    /// 0 for columns that are always shown, 1 for columns of `-o wide`.
    pub priority: i32,
}

/// The columns by kind, which `cargo xtask upstream` writes. The empty kind has the default.
static COLUMNS: Lazy<HashMap<&str, Vec<Column>>> =
    Lazy::new(|| parse_columns(include_str!("../columns.tsv")));
/// Those that the earlier of the served versions describes differently.
static EARLIER_COLUMNS: Lazy<HashMap<&str, Vec<Column>>> =
    Lazy::new(|| parse_columns(include_str!("../columns.earlier.tsv")));

fn parse_columns(table: &'static str) -> HashMap<&'static str, Vec<Column>> {
    let mut all = HashMap::<_, Vec<_>>::new();
    for line in table.lines().skip(1) {
        let mut fields = line.split('\t');
        let mut next = || fields.next().expect("a row has six fields");
        all.entry(next()).or_default().push(Column {
            name: next().into(),
            kind: next().into(),
            format: next().into(),
            priority: next().parse().expect("it is a number"),
            description: serde_json::from_str(next()).expect("it is in quotes"),
        });
    }
    all
}

/// The columns of a built-in kind.
pub(crate) fn columns(kind: &str) -> &'static [Column] {
    COLUMNS.get(kind).unwrap_or_else(|| &COLUMNS[""])
}

/// The row of a built-in kind: its cells, with name and age in their columns.
pub(crate) fn row(kind: &str, object: &Value, now: Timestamp, cells: Vec<Value>) -> Vec<Value> {
    let mut cells = cells.into_iter();
    let cell = |column: &Column| match &*column.name {
        "Name" => Some(name(object).into()),
        "Age" => Some(age(object, now)),
        "Created At" => Some(metadata(object).creation_timestamp().to_json()),
        _ => cells.next(),
    };
    let mut row = Vec::from_iter(columns(kind).iter().filter_map(cell));
    row.extend(cells);
    row
}

/// As [`row`], with `(default)` after the name if one of these annotations is `true`.
pub(crate) fn row_of_class(
    kind: &str,
    class: &Value,
    now: Timestamp,
    cells: Vec<Value>,
    annotations: &[&str],
) -> Vec<Value> {
    let mut row = row(kind, class, now, cells);
    if metadata(class).is_marked_by(annotations) {
        row[0] = format!("{} (default)", name(class)).into();
    }
    row
}

/// A duration as `kubectl get` prints it: at most two units, as in `3d4h`.
pub(crate) fn human_duration(seconds: i64) -> String {
    if seconds < -1 {
        return "<invalid>".into();
    }
    let seconds = seconds.max(0);
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86400);
    let pair = |big: i64, unit: char, rest: i64, small: char| match rest {
        0 => format!("{big}{unit}"),
        n => format!("{big}{unit}{n}{small}"),
    };
    if seconds < 120 {
        format!("{seconds}s")
    } else if minutes < 10 {
        pair(minutes, 'm', seconds % 60, 's')
    } else if minutes < 180 {
        format!("{minutes}m")
    } else if hours < 8 {
        pair(hours, 'h', minutes % 60, 'm')
    } else if hours < 48 {
        format!("{hours}h")
    } else if hours < 192 {
        pair(days, 'd', hours % 24, 'h')
    } else if days < 365 * 2 {
        format!("{days}d")
    } else if days < 365 * 8 {
        pair(days / 365, 'y', days % 365, 'd')
    } else {
        format!("{}y", days / 365)
    }
}

/// The duration from a time of an object to `now`.
pub(crate) fn format_time_since(time: &str, now: Timestamp) -> String {
    match time.parse::<Timestamp>() {
        Ok(t) => human_duration(now.as_second() - t.as_second()),
        Err(_) => "<unknown>".into(),
    }
}

pub(crate) fn age(object: &Value, now: Timestamp) -> Value {
    format_time_since(metadata(object).creation_timestamp().get(), now).into()
}

/// The text, or `<none>` if it is empty.
pub(crate) fn text_or_none_cell(text: &str) -> Value {
    if text.is_empty() {
        "<none>".into()
    } else {
        text.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_lose_precision_as_they_grow() {
        for (seconds, text) in [
            (-2, "<invalid>"),
            (-1, "0s"),
            (119, "119s"),
            (120, "2m"),
            (121, "2m1s"),
            (600, "10m"),
            (179 * 60, "179m"),
            (3 * 3600, "3h"),
            (3 * 3600 + 60, "3h1m"),
            (8 * 3600, "8h"),
            (47 * 3600, "47h"),
            (48 * 3600, "2d"),
            (49 * 3600, "2d1h"),
            (8 * 86400, "8d"),
            (729 * 86400, "729d"),
            (731 * 86400, "2y1d"),
            (3000 * 86400, "8y"),
        ] {
            assert_eq!(human_duration(seconds), text, "{seconds}");
        }
    }

    #[test]
    fn a_missing_time_is_unknown() {
        assert_eq!(format_time_since("", Timestamp::UNIX_EPOCH), "<unknown>");
        assert_eq!(
            format_time_since(
                "1970-01-01T00:00:00Z",
                Timestamp::from_second(5).expect("valid")
            ),
            "5s"
        );
    }
}
