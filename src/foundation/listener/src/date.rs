//! Dates in the headers of responses (RFC 9110, section 5.6.7).

use std::cell::RefCell;
use std::time::{SystemTime, UNIX_EPOCH};

use hyper::header::{DATE, HeaderMap, HeaderValue};

/// A time as a header. One before 1970 is written as the start of that year.
pub fn http_date(time: SystemTime) -> HeaderValue {
    let date = httpdate::fmt_http_date(time.max(UNIX_EPOCH));
    HeaderValue::try_from(date).expect("a date is ASCII")
}

/// Adds the header `Date` if it is missing. A joining machine checks its clock by it. hyper caches
/// its own until the clock has passed it, so that it stands still after the clock was set back.
pub fn set_date(headers: &mut HeaderMap) {
    headers
        .entry(DATE)
        .or_insert_with(|| cached_http_date(SystemTime::now()));
}

fn cached_http_date(time: SystemTime) -> HeaderValue {
    thread_local!(static LAST: RefCell<(u64, HeaderValue)> = RefCell::new((0, http_date(UNIX_EPOCH))));
    let second = time.duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs());
    LAST.with_borrow_mut(|last| {
        if last.0 != second {
            *last = (second, http_date(time));
        }
        last.1.clone()
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_date_follows_the_clock_in_both_directions() {
        for (seconds, time) in [(60, "01:00"), (61, "01:01"), (1, "00:01"), (0, "00:00")] {
            let date = cached_http_date(UNIX_EPOCH + Duration::from_secs(seconds));
            assert_eq!(date, format!("Thu, 01 Jan 1970 00:{time} GMT"));
        }
    }
}
