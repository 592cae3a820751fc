//! Normalizes, compares and prints the numbers in custom resources as Go does, so that results and
//! messages match upstream.

use kontiki_json::{Number, Value};

/// Normalizes a number as Go encodes it: floats without a fraction become integers, and integers
/// outside the range of `i64` become floats.
pub(super) fn canonicalize(number: &mut Number) {
    /// Go writes greater numbers with an exponent.
    const PLAIN_MAX: f64 = 1e21;
    if number.is_i64() {
        return;
    }
    let Some(float) = number
        .as_f64()
        .filter(|f| f.fract() == 0.0 && f.abs() < PLAIN_MAX)
    else {
        return;
    };
    let text = float.to_string();
    if let Ok(integer) = text.parse::<i64>() {
        *number = integer.into();
    } else if let Ok(integer) = text.parse::<u64>() {
        *number = integer.into();
    }
}

/// Normalizes all numbers of a value as Go encodes them: `2.0` becomes `2`.
pub fn canonicalize_numbers(value: &mut Value) {
    match value {
        Value::Number(n) => canonicalize(n),
        Value::Array(items) => items.iter_mut().for_each(canonicalize_numbers),
        Value::Object(map) => map.values_mut().for_each(canonicalize_numbers),
        _ => {}
    }
}

/// Formats a number for a message, as Go's `%v` does.
pub(super) fn format_number_as_go(number: &Number) -> String {
    match number.as_i64() {
        Some(integer) => integer.to_string(),
        None => format_float_as_go(number.as_f64().unwrap_or_default()),
    }
}

/// Formats a float as Go's `%v` does: with an exponent below 10⁻⁴ and from 10⁶.
pub(super) fn format_float_as_go(f: f64) -> String {
    if f == 0.0 || (1e-4..1e6).contains(&f.abs()) {
        return f.to_string();
    }
    let text = format!("{f:e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let (sign, exponent) = match exponent.strip_prefix('-') {
        Some(e) => ('-', e),
        None => ('+', exponent),
    };
    format!("{digits}e{sign}{exponent:0>2}")
}

/// Whether a float counts as an integer (`swag.IsFloat64AJSONInteger`).
pub(super) fn is_integer(f: f64) -> bool {
    const INTEGER_MAX: f64 = 9_007_199_254_740_991.0;
    const ERROR_MAX: f64 = 1e-9;
    let nearest = f.round();
    f.abs() <= INTEGER_MAX && (f == nearest || (f - nearest).abs() < ERROR_MAX * nearest.abs())
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn numbers_are_written_as_go_writes_them() {
        let mut v = json!([
            2.0,
            2.5,
            -3.0,
            12_345_678_901_234_567_890_u64,
            1e100,
            u64::MAX
        ]);
        canonicalize_numbers(&mut v);
        let text = v.to_string();
        assert!(
            text.starts_with("[2,2.5,-3,12345678901234567000,1e"),
            "{text}"
        );
    }

    #[test]
    fn numbers_are_printed_as_go_prints_them() {
        for (f, text) in [
            (0.0, "0"),
            (1.25, "1.25"),
            (0.00001, "1e-05"),
            (1e100, "1e+100"),
            (1_234_567.5, "1.2345675e+06"),
            (-0.5, "-0.5"),
        ] {
            assert_eq!(format_float_as_go(f), text);
        }
    }

    #[test]
    fn rounding_errors_do_not_count() {
        assert!(is_integer(2.0) && is_integer(7.000_000_000_000_001) && is_integer(-3.0));
        assert!(!is_integer(2.5) && !is_integer(0.5) && !is_integer(1e17));
    }
}
