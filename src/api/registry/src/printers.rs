//! Columns and cells of tables that several kinds share.

pub(crate) mod cells;

use std::borrow::Cow;

use jiff::Timestamp;
use kontiki_api::object::name;
use kontiki_model::metadata;
use serde_json::Value;

/// A column of a kind's table, as `kubectl get` prints it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// The header.
    pub name: Cow<'static, str>,
    /// `string`, `integer`, `boolean` or `date`.
    pub kind: Cow<'static, str>,
    /// `name` for the name column, else empty.
    pub format: Cow<'static, str>,
    /// The description.
    pub description: Cow<'static, str>,
    /// 0 for columns that are always shown, 1 for columns of `-o wide`.
    pub priority: i32,
}

/// The description of `metadata.name` in the OpenAPI document.
pub(crate) const NAME_DESCRIPTION: &str = "Name must be unique within a namespace. Is required when creating resources, although some resources may allow a client to request the generation of an appropriate name automatically. Name is primarily intended for creation idempotence and configuration definition. Cannot be updated. More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names#names";
/// The description of `metadata.creationTimestamp` in the OpenAPI document.
const CREATED_DESCRIPTION: &str = "CreationTimestamp is a timestamp representing the server time when this object was created. It is not guaranteed to be set in happens-before order across separate operations. Clients may not set this value. It is represented in RFC3339 form and is in UTC.\n\nPopulated by the system. Read-only. Null for lists. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#metadata";

/// The columns of kinds without columns of their own.
pub(crate) static DEFAULT_COLUMNS: [Column; 2] = [
    NAME,
    Column {
        name: Cow::Borrowed("Created At"),
        kind: Cow::Borrowed("date"),
        format: Cow::Borrowed(""),
        description: Cow::Borrowed(CREATED_DESCRIPTION),
        priority: 0,
    },
];

/// The row for [`DEFAULT_COLUMNS`].
pub(crate) fn default_row(object: &Value) -> Vec<Value> {
    vec![
        name(object).into(),
        metadata(object).creation_timestamp().to_json(),
    ]
}

pub(crate) const NAME: Column = name_column(0);
/// The name column for tables that show it only with `-o wide`.
pub(crate) const WIDE_NAME: Column = name_column(1);
pub(crate) const AGE: Column = string_column("Age", CREATED_DESCRIPTION);

/// The columns of tables that show only name and age.
pub(crate) static NAME_AND_AGE: [Column; 2] = [NAME, AGE];

/// The OpenAPI description of a field; `type_name` is a type in `v1` of the group.
///
/// # Panics
/// If there is no such type or field.
pub(crate) fn field_description(group: &str, type_name: &str, path: &[&str]) -> &'static str {
    field_description_in_version(group, "v1", type_name, path)
}

/// Like [`field_description`], for a version other than `v1`.
pub(crate) fn field_description_in_version(
    group: &str,
    version: &str,
    type_name: &str,
    path: &[&str],
) -> &'static str {
    let short = group.split('.').next().unwrap_or_default();
    let definition = format!("io.k8s.api.{short}.{version}.{type_name}");
    let mut schema = kontiki_schema::Schemas::builtin()
        .definition(&definition)
        .unwrap_or_else(|| panic!("there is no {definition}"))
        .schema();
    let mut description = "";
    for name in path {
        let p = schema
            .property(name)
            .unwrap_or_else(|| panic!("{definition} has no {name}"));
        description = p.description.as_ref();
        schema = &p.schema;
    }
    description
}

const fn name_column(priority: i32) -> Column {
    Column {
        name: Cow::Borrowed("Name"),
        kind: Cow::Borrowed("string"),
        format: Cow::Borrowed("name"),
        description: Cow::Borrowed(NAME_DESCRIPTION),
        priority,
    }
}

/// A column with the name of an object.
pub(crate) const fn object_name_column(name: &'static str, description: &'static str) -> Column {
    Column {
        name: Cow::Borrowed(name),
        kind: Cow::Borrowed("string"),
        format: Cow::Borrowed("name"),
        description: Cow::Borrowed(description),
        priority: 0,
    }
}

pub(crate) const fn string_column(name: &'static str, description: &'static str) -> Column {
    Column {
        name: Cow::Borrowed(name),
        kind: Cow::Borrowed("string"),
        format: Cow::Borrowed(""),
        description: Cow::Borrowed(description),
        priority: 0,
    }
}

/// A text column that only `-o wide` shows.
pub(crate) const fn wide_column(name: &'static str, description: &'static str) -> Column {
    Column {
        name: Cow::Borrowed(name),
        kind: Cow::Borrowed("string"),
        format: Cow::Borrowed(""),
        description: Cow::Borrowed(description),
        priority: 1,
    }
}

pub(crate) const fn integer_column(name: &'static str, description: &'static str) -> Column {
    Column {
        name: Cow::Borrowed(name),
        kind: Cow::Borrowed("integer"),
        format: Cow::Borrowed(""),
        description: Cow::Borrowed(description),
        priority: 0,
    }
}

pub(crate) const fn boolean_column(name: &'static str, description: &'static str) -> Column {
    Column {
        name: Cow::Borrowed(name),
        kind: Cow::Borrowed("boolean"),
        format: Cow::Borrowed(""),
        description: Cow::Borrowed(description),
        priority: 0,
    }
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

/// Builds a row from the name of the object, the cells, and the object's age.
pub(crate) fn row_with_name_and_age<const N: usize>(
    object: &Value,
    now: Timestamp,
    cells: [Value; N],
) -> Vec<Value> {
    let mut row = Vec::with_capacity(N + 2);
    row.push(name(object).into());
    row.extend(cells);
    row.push(age(object, now));
    row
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
