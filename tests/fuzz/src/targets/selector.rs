//! A line of text, read as each of the API's small languages: label and field selectors,
//! quantities, schedules, durations, regular expressions and JSON paths. What is printed is read
//! back unchanged.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use kontiki_api::cron::Schedule;
use kontiki_api::field::selector;
use kontiki_api::pattern::translate_go_regex;
use kontiki_api::{Quantity, labels};
use kontiki_apiextensions::JsonPath;
use kontiki_json::json;

pub(crate) fn run(input: &[u8]) {
    let Ok(text) = str::from_utf8(input) else {
        return;
    };
    if let Ok(selector) = labels::Selector::parse(text) {
        selector.matches(&json!({"a": "b", "n": "1"}));
        assert_eq!(labels::Selector::parse(&selector.to_string()), Ok(selector));
    }
    if let Ok(selector) = selector::Selector::parse(text) {
        let printed = selector.to_string();
        assert_eq!(selector::Selector::parse(&printed), Ok(selector));
    }
    if let Ok(quantity) = text.parse::<Quantity>() {
        assert_eq!(quantity.to_string().parse(), Ok(quantity));
        assert!(quantity.rounded_up_to_integer() >= quantity);
        assert_near_float(text, quantity);
    }
    if let Ok(schedule) = Schedule::parse(text) {
        let now = Timestamp::constant(1_800_000_000, 0);
        let next = schedule.next(now, &TimeZone::UTC);
        assert!(next.is_none_or(|next| next > now));
    }
    kontiki_cel::parse_duration_field(text);
    drop(translate_go_regex(text));
    if let Ok(path) = JsonPath::parse(text) {
        let object = json!({"a": [{"b": 1, "c": "x"}, {"b": [2.5, null]}], "d": {"e": true}});
        assert_eq!(
            path.first_match(&object),
            path.find(&object).first().copied()
        );
    }
}

/// A quantity is the number that its text says, within its range and precision.
fn assert_near_float(text: &str, quantity: Quantity) {
    let mut suffixes = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"].into_iter().zip(1..);
    let binary = suffixes.find_map(|(suffix, power)| Some((text.strip_suffix(suffix)?, power)));
    let (number, power) = binary.unwrap_or((text, 0));
    let Ok(number) = number.parse::<f64>() else {
        return;
    };
    let number = number * 1024_f64.powi(power);
    let expected = number.clamp(i64::MIN as f64, i64::MAX as f64);
    let found = quantity.ratio(Quantity::from_units(1));
    let tolerance = 2e-9 + expected.abs() * 1e-12;
    assert!(
        (found - expected).abs() <= tolerance,
        "{found} is not {text}"
    );
}
