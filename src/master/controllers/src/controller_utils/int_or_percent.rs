//! Resolves values that are either a number or a percentage, such as `maxUnavailable`.

use kontiki_json::Value;

/// The percentage that a missing value stands for: the default of `maxSurge` and `maxUnavailable`.
const PERCENT_DEFAULT: i64 = 25;

/// The direction in which a percentage is rounded to a whole number.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rounding {
    Up,
    Down,
}

/// The number, or the percentage of `total` (upstream's `GetScaledValueFromIntOrPercent`).
pub(crate) fn scaled_value(value: Option<&Value>, total: i32, rounding: Rounding) -> i32 {
    let percent = match value {
        Some(Value::Number(n)) => {
            return n.as_i64().and_then(|n| i32::try_from(n).ok()).unwrap_or(0);
        }
        Some(Value::String(s)) => {
            let number = s.strip_suffix('%').and_then(|s| s.parse::<i64>().ok());
            number.unwrap_or(0)
        }
        _ => PERCENT_DEFAULT,
    };
    let product = i64::from(total).saturating_mul(percent);
    let scaled = match rounding {
        Rounding::Up => product.saturating_add(99).div_euclid(100),
        Rounding::Down => product.div_euclid(100),
    };
    i32::try_from(scaled).unwrap_or(i32::MAX)
}
