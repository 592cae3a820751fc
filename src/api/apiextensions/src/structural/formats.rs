//! Validates the `format` of strings and numbers in custom resources, as upstream's `strfmt` does.
//! No I/O.

use kontiki_api::go_url::Url;
use kontiki_api::names;

use super::json_type::JsonType;
use addresses::{is_cidr, is_email, is_hostname, is_ipv4, is_ipv6, is_mac};
use time::{is_date, is_date_time, is_duration};

mod addresses;
mod time;

/// The check that a format applies to a value.
#[derive(Clone, Copy, Debug)]
pub(super) enum SchemaFormat {
    /// `int32`
    Int32,
    /// `int64`
    Int64,
    /// `float`: a number of 32 bits.
    Float,
    /// `double`
    Double,
    /// Text that this function accepts.
    Text(fn(&str) -> bool),
}

impl SchemaFormat {
    /// The format with this name; `None` if it is unknown or does not apply to the type, and is
    /// therefore ignored.
    pub(super) fn parse(name: &str, ty: JsonType) -> Option<SchemaFormat> {
        match (ty, name) {
            (JsonType::Integer, "int32") => Some(SchemaFormat::Int32),
            (JsonType::Integer, "int64") => Some(SchemaFormat::Int64),
            (JsonType::Number, "float") => Some(SchemaFormat::Float),
            (JsonType::Number, "double") => Some(SchemaFormat::Double),
            (JsonType::Any | JsonType::String | JsonType::IntOrString, name) => {
                Some(SchemaFormat::Text(text_format(name)?))
            }
            _ => None,
        }
    }
}

/// The check of a format of strings; `None` if the format is unknown. Hyphens in the name are
/// ignored.
pub(crate) fn text_format(name: &str) -> Option<fn(&str) -> bool> {
    Some(match name.replace('-', "").as_str() {
        "bsonobjectid" => |s| s.len() == 24 && is_hex(s),
        "uri" => |text| Url::parse_request_uri(text).is_ok(),
        "email" => is_email,
        "hostname" => is_hostname,
        "ipv4" => is_ipv4,
        "ipv6" => is_ipv6,
        "cidr" => is_cidr,
        "mac" => is_mac,
        "uuid" => |s| uuid(s).is_some(),
        "uuid3" => |s| uuid(s).is_some_and(|u| u[12] == b'3'),
        "uuid4" => |s| uuid(s).is_some_and(|u| u[12] == b'4' && has_variant(&u)),
        "uuid5" => |s| uuid(s).is_some_and(|u| u[12] == b'5' && has_variant(&u)),
        "isbn" => |s| is_isbn10(s) || is_isbn13(s),
        "isbn10" => is_isbn10,
        "isbn13" => is_isbn13,
        "creditcard" => is_credit_card,
        "ssn" => |s| s.len() == 11 && matches_shape(s, "ddd-dd-dddd"),
        "hexcolor" => |s| {
            let digits = s.strip_prefix('#').unwrap_or(s);
            matches!(digits.len(), 3 | 6) && is_hex(digits)
        },
        "rgbcolor" => is_rgb_color,
        "byte" => is_base64,
        "password" => |_| true,
        "date" => is_date,
        "duration" => is_duration,
        "datetime" => is_date_time,
        "k8sshortname" => |s| names::dns1123_label_errors(s).is_empty(),
        "k8slongname" => |s| names::dns1123_subdomain_errors(s).is_empty(),
        _ => return None,
    })
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|b| b.is_ascii_hexdigit())
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

/// Whether the text has this shape: `d` is a digit, `-` a dash or a space.
fn matches_shape(text: &str, shape: &str) -> bool {
    let matches = |(b, shape): (u8, u8)| match shape {
        b'd' => b.is_ascii_digit(),
        b'-' => matches!(b, b'-' | b' '),
        other => b == other,
    };
    text.len() == shape.len() && text.bytes().zip(shape.bytes()).all(matches)
}

/// The hex digits of a UUID, whose dashes are optional. Digit 12 is its version, and digit 16 its
/// variant.
fn uuid(text: &str) -> Option<[u8; 32]> {
    let mut digits = [0; 32];
    let mut rest = text.as_bytes();
    let mut offset = 0;
    for (i, len) in [8, 4, 4, 4, 12].into_iter().enumerate() {
        if i > 0 {
            rest = rest.strip_prefix(b"-").unwrap_or(rest);
        }
        let (group, after) = rest.split_at_checked(len)?;
        digits[offset..offset + len].copy_from_slice(group);
        (offset, rest) = (offset + len, after);
    }
    (rest.is_empty() && digits.iter().all(u8::is_ascii_hexdigit)).then_some(digits)
}

fn has_variant(uuid: &[u8; 32]) -> bool {
    matches!(uuid[16], b'8' | b'9' | b'a' | b'b' | b'A' | b'B')
}

fn without_separators(text: &str) -> Vec<u8> {
    let is_separator = |b: &u8| *b == b'-' || b.is_ascii_whitespace();
    text.bytes().filter(|b| !is_separator(b)).collect()
}

fn is_isbn10(text: &str) -> bool {
    let digits = without_separators(text);
    let value = |(i, b): (usize, &u8)| match b {
        b'0'..=b'9' => Some(u32::from(b - b'0')),
        b'X' if i == 9 => Some(10),
        _ => None,
    };
    let values: Option<Vec<u32>> = digits.iter().enumerate().map(value).collect();
    values.is_some_and(|v| v.len() == 10 && (1..).zip(v).map(|(i, d)| i * d).sum::<u32>() % 11 == 0)
}

fn is_isbn13(text: &str) -> bool {
    let digits = without_separators(text);
    let weighted = (0_u32..)
        .zip(&digits)
        .map(|(i, b)| u32::from(b.wrapping_sub(b'0')) * [1, 3][i as usize % 2]);
    digits.len() == 13 && digits.iter().all(u8::is_ascii_digit) && weighted.sum::<u32>() % 10 == 0
}

fn is_credit_card(text: &str) -> bool {
    let digits: Vec<u32> = text.chars().filter_map(|c| c.to_digit(10)).collect();
    let prefix = |n: usize| digits.iter().take(n).fold(0, |sum, d| sum * 10 + d);
    let is_known = match digits.len() {
        13 => prefix(1) == 4,
        14 => matches!(prefix(3), 300..=305) || matches!(prefix(2), 36 | 38),
        15 => matches!(prefix(2), 34 | 37) || matches!(prefix(4), 2131 | 1800),
        16 => prefix(1) == 4 || matches!(prefix(2), 51..=55 | 35 | 65) || prefix(4) == 6011,
        _ => false,
    };
    let doubled = |(i, d): (usize, &u32)| match d * 2 {
        _ if i % 2 == 0 => *d,
        twice => twice / 10 + twice % 10,
    };
    is_known && digits.iter().rev().enumerate().map(doubled).sum::<u32>() % 10 == 0
}

fn is_rgb_color(s: &str) -> bool {
    let inner = s.strip_prefix("rgb(").and_then(|s| s.strip_suffix(')'));
    let is_value = |s: &str| {
        let s = s.trim_ascii();
        is_digits(s) && (s.len() == 1 || !s.starts_with('0')) && s.parse::<u8>().is_ok()
    };
    inner.is_some_and(|s| s.split(',').count() == 3 && s.split(',').all(is_value))
}

fn is_base64(text: &str) -> bool {
    let data = text
        .strip_suffix("==")
        .or_else(|| text.strip_suffix('='))
        .unwrap_or(text);
    let is_digit = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'/');
    !data.is_empty() && text.len().is_multiple_of(4) && data.bytes().all(is_digit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_accept_what_upstream_accepts() {
        for (format, valid, invalid) in [
            (
                "date-time",
                &["2014-12-15T19:30:20.000Z", "2014-12-15t19:30:20+01:00"][..],
                &[
                    "x",
                    "2014-12-15",
                    "2014-13-15T19:30:20Z",
                    "2014-12-15T24:30:20Z",
                    "2014-12-15T19:30:20",
                    "2014-12-15T19:30:2öZ",
                ][..],
            ),
            (
                "date",
                &["2024-02-29"],
                &["2023-02-29", "2024-2-9", "2024 02 29", ""],
            ),
            (
                "duration",
                &["1h30m", "1.5s", "0", "3 weeks", "22 ns", "-1m"],
                &["", "x", "5", "1x"],
            ),
            (
                "ipv4",
                &["10.0.0.1", "010.0.0.1", "0.0.0.0"],
                &["10.0.0", "::1", "256.0.0.1", "1.2.3.4.5"],
            ),
            ("ipv6", &["::1", "fe80::1"], &["10.0.0.1", "x"]),
            (
                "cidr",
                &["10.0.0.0/8", "fd00::/64"],
                &["10.0.0.0", "10.0.0.0/33", "x/8", "1.2.3.4/+8"],
            ),
            (
                "mac",
                &["00:11:22:33:44:55", "0011.2233.4455"],
                &["00:11:22", "zz:11:22:33:44:55"],
            ),
            (
                "uuid",
                &[
                    "123e4567-e89b-12d3-a456-426614174000",
                    "123e4567e89b12d3a456426614174000",
                ],
                &["123e", "123e4567-e89b-12d3-a456-42661417400g"],
            ),
            (
                "uuid4",
                &["123e4567-e89b-42d3-a456-426614174000"],
                &["123e4567-e89b-12d3-a456-426614174000"],
            ),
            (
                "uri",
                &[
                    "http://example.com/a?b=c",
                    "/a",
                    "mailto:a@b.c",
                    "https://[::1]:80/",
                ],
                &["", "a", "http://a b/", "http://a:x/", "/%zz", ":a"],
            ),
            (
                "email",
                &["a@example.com", "A <a@example.com>"],
                &["a", "@b", "a b@c.d", "a@"],
            ),
            (
                "hostname",
                &["example.com", "a", "xn--a.example"],
                &["-a", "a..b", "a.b1", "a_b", ""],
            ),
            (
                "byte",
                &["YQ==", "YWI=", "YWJj"],
                &["", "Y", "YQ=", "====", "Y-=="],
            ),
            (
                "isbn",
                &["0321751043", "978-0321751041"],
                &["0321751044", "9780321751042", "a"],
            ),
            (
                "creditcard",
                &["4111 1111 1111 1111"],
                &["4111 1111 1111 1112", ""],
            ),
            ("hexcolor", &["#fff", "FFFFFF"], &["#ff", "#ggg"]),
            (
                "rgbcolor",
                &["rgb(255, 0,1)"],
                &["rgb(256,0,0)", "rgb(1,2)"],
            ),
            ("ssn", &["111-22-3333", "111 22 3333"], &["111223333", "x"]),
            ("k8s-short-name", &["a-b"], &["a.b", "A"]),
            ("k8s-long-name", &["a.b"], &["a..b"]),
            ("bsonobjectid", &["507f1f77bcf86cd799439011"], &["507f"]),
        ] {
            let Some(SchemaFormat::Text(accepts)) = SchemaFormat::parse(format, JsonType::String)
            else {
                panic!("{format} is known");
            };
            for s in valid {
                assert!(accepts(s), "{format} {s}");
            }
            for s in invalid {
                assert!(!accepts(s), "{format} {s}");
            }
        }
        assert!(SchemaFormat::parse("int32", JsonType::String).is_none());
        assert!(SchemaFormat::parse("date", JsonType::Object).is_none());
        assert!(SchemaFormat::parse("unknown", JsonType::String).is_none());
    }
}
