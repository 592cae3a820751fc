//! Validates times, quantities and base64 strings, and rewrites them in the canonical form that
//! upstream stores. No I/O.

use base64::Engine;
use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD};
use jiff::Timestamp;
use kontiki_api::Quantity;
use kontiki_json::Value;
use serde::Deserialize;

const WITH_TRAILING_BITS: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    PAD.with_decode_allow_trailing_bits(true),
);
/// Go's layouts of the two kinds of times, which error messages quote.
const TIME_LAYOUT: &str = "2006-01-02T15:04:05Z07:00";
const MICRO_TIME_LAYOUT: &str = "2006-01-02T15:04:05.000000Z07:00";
/// The start of the year 0, in seconds since 1970.
const YEAR_0_SECONDS: i64 = -62_167_219_200;

/// The message of upstream for malformed quantities.
pub(crate) const BAD_QUANTITY: &str =
    "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'";

/// Normalizes a `metav1.Time`.
pub(crate) fn normalize_time(text: &mut String) -> Result<(), String> {
    if !is_canonical(text.as_bytes()) {
        let t = parse_time(text, TIME_LAYOUT)?;
        *text = t.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    }
    Ok(())
}

/// Normalizes a `metav1.MicroTime`, which needs six fractional digits.
pub(crate) fn normalize_micro_time(text: &mut String) -> Result<(), String> {
    let t = parse_time(text, MICRO_TIME_LAYOUT)?;
    let fraction = text.get(19..).unwrap_or("");
    let digits = fraction
        .strip_prefix('.')
        .map_or(0, |f| f.bytes().take_while(u8::is_ascii_digit).count());
    if digits != 6 {
        return Err(format!(
            "parsing time {text:?} as {MICRO_TIME_LAYOUT:?}: cannot parse {fraction:?} as \".000000\""
        ));
    }
    *text = t.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string();
    Ok(())
}

/// A fast path for `YYYY-MM-DDTHH:MM:SSZ` with numbers that are valid in every month.
fn is_canonical(text: &[u8]) -> bool {
    let digits = |r: std::ops::Range<usize>| text[r].iter().all(u8::is_ascii_digit);
    let two_digits = |at: usize| (text[at] - b'0') * 10 + (text[at + 1] - b'0');
    text.len() == 20
        && text[4] == b'-'
        && text[7] == b'-'
        && text[10] == b'T'
        && text[13] == b':'
        && text[16] == b':'
        && text[19] == b'Z'
        && [0..4, 5..7, 8..10, 11..13, 14..16, 17..19]
            .into_iter()
            .all(digits)
        && (1..=12).contains(&two_digits(5))
        && (1..=28).contains(&two_digits(8))
        && two_digits(11) < 24
        && two_digits(14) < 60
        && two_digits(17) < 60
}

fn parse_time(text: &str, layout: &str) -> Result<Timestamp, String> {
    // Checks the separators, because the time library would also accept a space or lower-case
    // letters.
    let exact = text.as_bytes().get(10) == Some(&b'T')
        && !text.contains(['z', 't', ','])
        && text.get(17..19) != Some("60");
    let parsed = if exact {
        // A zone can move a time into the year -1, which could not be read again.
        let parsed = text.parse::<Timestamp>().ok();
        parsed.filter(|time| time.as_second() >= YEAR_0_SECONDS)
    } else {
        None
    };
    parsed.ok_or_else(|| {
        let rest = first_mismatch(text);
        format!(
            "parsing time {text:?} as {layout:?}: cannot parse {:?} as {:?}",
            rest.0, rest.1
        )
    })
}

/// The unparsed rest of a time, and the element of the layout that does not match it.
fn first_mismatch(text: &str) -> (&str, &'static str) {
    const ELEMENTS: [(&str, usize); 11] = [
        ("2006", 4),
        ("-", 1),
        ("01", 2),
        ("-", 1),
        ("02", 2),
        ("T", 1),
        ("15", 2),
        (":", 1),
        ("04", 2),
        (":", 1),
        ("05", 2),
    ];
    let mut at = 0;
    for (element, len) in ELEMENTS {
        let piece = text.get(at..at + len);
        let fits = piece.is_some_and(|p| {
            if len == 1 {
                p == element
            } else {
                p.bytes().all(|b| b.is_ascii_digit())
            }
        });
        if !fits {
            return (text.get(at..).unwrap_or(""), element);
        }
        at += len;
    }
    (text.get(at..).unwrap_or(""), "Z07:00")
}

/// Normalizes a quantity, which can be text or a number.
pub(crate) fn normalize_quantity(value: &mut Value) -> Result<(), String> {
    let parsed = match &*value {
        Value::String(s) => s.trim_matches(' ').parse::<Quantity>(),
        other => other.to_string().parse::<Quantity>(),
    };
    let canonical = parsed.map_err(|_| BAD_QUANTITY.to_owned())?.to_string();
    if value.as_str() != Some(&canonical) {
        *value = Value::String(canonical);
    }
    Ok(())
}

/// Why a value is no `[]byte`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each variant has its message")]
pub enum BytesError {
    #[error("illegal base64 data at input byte {0}")]
    Base64(usize),
    #[error("expected base64 text, or a list of numbers from 0 to 255")]
    WrongType,
}

/// Decodes a `[]byte` as Go's `encoding/json` does: from base64 text, from a list of numbers, which
/// is how serde writes bytes, or from null.
///
/// # Errors
/// The text is not padded base64, or the value has another type.
pub fn decode_bytes(value: &Value) -> Result<Vec<u8>, BytesError> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::String(text) => decode_base64(text),
        other => Vec::deserialize(other).map_err(|_| BytesError::WrongType),
    }
}

/// Like Go, it ignores line breaks and the unused bits of the last symbol.
pub(crate) fn decode_base64(text: &str) -> Result<Vec<u8>, BytesError> {
    let text = text.replace(['\n', '\r'], "");
    WITH_TRAILING_BITS.decode(&text).map_err(|e| {
        let at = match e {
            base64::DecodeError::InvalidByte(at, _)
            | base64::DecodeError::InvalidLastSymbol { offset: at, .. } => at,
            // Go reports the offset of the missing byte.
            base64::DecodeError::InvalidLength(_) | base64::DecodeError::InvalidPadding => {
                text.len() / 4 * 4
            }
        };
        BytesError::Base64(at)
    })
}

/// Normalizes bytes to base64 text: padded, without line breaks and unused bits.
pub(crate) fn normalize_bytes(value: &mut Value) -> Result<(), String> {
    if value
        .as_str()
        .is_none_or(|text| STANDARD.decode(text).is_err())
    {
        *value = STANDARD
            .encode(decode_bytes(value).map_err(|e| e.to_string())?)
            .into();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn times_are_normalized() {
        for (given, canonical) in [
            ("2024-01-02T03:04:05Z", "2024-01-02T03:04:05Z"),
            ("2024-01-02T03:04:05.999Z", "2024-01-02T03:04:05Z"),
            ("2024-01-02T03:04:05+02:00", "2024-01-02T01:04:05Z"),
            ("2024-02-29T23:59:59-01:30", "2024-03-01T01:29:59Z"),
        ] {
            let mut s = given.to_owned();
            normalize_time(&mut s).unwrap();
            assert_eq!(s, canonical);
        }
        let mut s = "2024-01-02T03:04:05.123456+01:00".to_owned();
        normalize_micro_time(&mut s).unwrap();
        assert_eq!(s, "2024-01-02T02:04:05.123456Z");
    }

    #[test]
    fn errors_of_times_name_the_position() {
        let e = |s: &str| normalize_time(&mut s.to_owned()).unwrap_err();
        assert_eq!(
            e("x"),
            r#"parsing time "x" as "2006-01-02T15:04:05Z07:00": cannot parse "x" as "2006""#
        );
        assert_eq!(
            e("2024-01-02 03:04:05Z"),
            r#"parsing time "2024-01-02 03:04:05Z" as "2006-01-02T15:04:05Z07:00": cannot parse " 03:04:05Z" as "T""#
        );
        assert!(e("2023-02-29T00:00:00Z").starts_with("parsing time"));
        let micro = normalize_micro_time(&mut "2024-01-02T03:04:05Z".to_owned()).unwrap_err();
        assert!(
            micro.ends_with(r#"cannot parse "Z" as ".000000""#),
            "{micro}"
        );
    }

    #[test]
    fn quantities_can_be_text_or_numbers() {
        for (given, canonical) in [
            (Value::from("1000m"), "1"),
            (Value::from(2), "2"),
            (Value::from(0.5), "500m"),
            (Value::from("1024Mi"), "1Gi"),
        ] {
            let mut v = given;
            normalize_quantity(&mut v).unwrap();
            assert_eq!(v, canonical);
        }
        assert_eq!(
            normalize_quantity(&mut Value::from("x")).unwrap_err(),
            BAD_QUANTITY
        );
    }

    #[test]
    fn bytes_become_canonical_base64() {
        let normalized = |mut value: Value| normalize_bytes(&mut value).map(|()| value);
        for sent in [json!("YQ=="), json!("Y\r\nQ=="), json!("YR=="), json!([97])] {
            assert_eq!(normalized(sent), Ok(json!("YQ==")));
        }
        for (sent, offset) in [("a%==", 1), ("aGVsbG8", 4)] {
            let message = format!("illegal base64 data at input byte {offset}");
            assert_eq!(normalized(sent.into()), Err(message));
        }
        assert!(normalized(json!([256])).is_err());
    }
}
