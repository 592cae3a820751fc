//! Accessors for the fields of API objects that are held as untyped JSON. No I/O.

use kontiki_json::{Map, Value};

/// The value at this path, if it exists.
pub fn get<'a>(v: &'a Value, path: &[&str]) -> Option<&'a Value> {
    path.iter().try_fold(v, |v, k| v.get(k))
}

/// The text at this path; empty if there is none.
pub fn text<'a>(value: &'a Value, path: &[&str]) -> &'a str {
    get(value, path).and_then(Value::as_str).unwrap_or_default()
}

/// The integer at this path.
pub fn int(value: &Value, path: &[&str]) -> Option<i64> {
    get(value, path).and_then(Value::as_i64)
}

/// Whether the value at this path is `true`.
pub fn is_true(value: &Value, path: &[&str]) -> bool {
    get(value, path).and_then(Value::as_bool).unwrap_or(false)
}

/// The list at this path; empty if there is none.
pub fn list<'a>(value: &'a Value, path: &[&str]) -> &'a [Value] {
    get(value, path)
        .and_then(Value::as_array)
        .map_or(&[], Vec::as_slice)
}

/// The object at this path; created if it is missing or not an object.
pub fn map_mut<'a>(value: &'a mut Value, path: &[&str]) -> &'a mut Map {
    let mut current = value;
    for key in path {
        // Avoids `entry`, which would allocate the key even if it exists.
        let fields = ensure_object(current);
        if !fields.contains_key(key) {
            fields.insert((*key).to_owned(), Value::Object(Map::new()));
        }
        current = fields.get_mut(key).expect("it exists now");
    }
    ensure_object(current)
}

fn ensure_object(value: &mut Value) -> &mut Map {
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    value.as_object_mut().expect("it was just made an object")
}

/// The object's name.
pub fn name(value: &Value) -> &str {
    text(value, &["metadata", "name"])
}

/// The object's namespace, or empty.
pub fn namespace(value: &Value) -> &str {
    text(value, &["metadata", "namespace"])
}

/// The object's uid, or empty.
pub fn uid(value: &Value) -> &str {
    text(value, &["metadata", "uid"])
}

/// A time in the format of `metav1.Time`: RFC 3339 with seconds, in UTC.
pub fn time_text(t: jiff::Timestamp) -> String {
    rfc3339(t, 0)
}

fn rfc3339(t: jiff::Timestamp, digits: u8) -> String {
    let printer = jiff::fmt::temporal::DateTimePrinter::new();
    printer.precision(Some(digits)).timestamp_to_string(&t)
}

/// A time in the format of `metav1.MicroTime`: RFC 3339 with microseconds, in UTC.
pub fn micro_time_text(t: jiff::Timestamp) -> String {
    rfc3339(t, 6)
}

/// Parses an RFC 3339 time into the date and time in UTC. Unlike a `Timestamp`, that can be
/// `9999-12-31T23:59:59Z`, which commonly stands for "never".
pub fn parse_utc_time(text: &str) -> Option<jiff::civil::DateTime> {
    let pieces = jiff::fmt::temporal::Pieces::parse(text).ok()?;
    let offset = jiff::SignedDuration::from_secs(pieces.to_numeric_offset()?.seconds().into());
    let local = pieces.date().to_datetime(pieces.time()?);
    local.checked_sub(offset).ok()
}

/// Parses an RFC 3339 time. One beyond the range of a `Timestamp` becomes its end.
pub fn parse_time_saturating(text: &str) -> Option<jiff::Timestamp> {
    let time = parse_utc_time(text).filter(|time| time.year() >= 0)?;
    let exact = jiff::tz::Offset::UTC.to_timestamp(time);
    Some(exact.unwrap_or(jiff::Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn paths_are_read_and_created() {
        let mut v = json!({"a": {"b": "x"}});
        assert_eq!(text(&v, &["a", "b"]), "x");
        map_mut(&mut v, &["c", "d"]).insert("e".into(), 1.into());
        assert_eq!(int(&v, &["c", "d", "e"]), Some(1));
    }

    #[test]
    fn times_have_seconds_or_microseconds() {
        let t = jiff::Timestamp::from_second(0).expect("epoch");
        assert_eq!(time_text(t), "1970-01-01T00:00:00Z");
        assert_eq!(micro_time_text(t), "1970-01-01T00:00:00.000000Z");
    }
}
