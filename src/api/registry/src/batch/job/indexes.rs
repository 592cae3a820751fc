//! Sets of completion indexes in their text form, such as `1,3-5`.

/// The first and last index of each interval, which have to increase and stay below `completions`.
pub(super) fn parse_indexes(text: &str, completions: i64) -> Result<Vec<(i64, i64)>, String> {
    let parse = |index: &str| match index.parse::<i64>() {
        Ok(number) if (0..completions).contains(&number) => Ok(number),
        Ok(0..) => Err(format!("too large index: {index:?}")),
        _ => Err(format!(
            "cannot convert string to integer for index: {index:?}"
        )),
    };
    let follow = |previous: i64, current: i64| match previous < current {
        true => Ok(current),
        false => Err(format!(
            "non-increasing order, previous: {previous}, current: {current}"
        )),
    };
    let mut intervals = Vec::new();
    let mut last = -1;
    for interval in text.split(',').filter(|_| !text.is_empty()) {
        let (start, end) = interval
            .split_once('-')
            .map_or((interval, None), |(a, b)| (a, Some(b)));
        let first = follow(last, parse(start)?)?;
        last = end.map_or(Ok(first), |end| follow(first, parse(end)?))?;
        intervals.push((first, last));
    }
    Ok(intervals)
}

pub(super) fn count_indexes(text: &str, completions: i64) -> Result<i64, String> {
    let intervals = parse_indexes(text, completions)?;
    Ok(intervals.iter().map(|(first, last)| last - first + 1).sum())
}

/// The lowest index that is in both sets.
pub(super) fn first_common_index(a: &[(i64, i64)], b: &[(i64, i64)]) -> Option<i64> {
    a.iter().find_map(|(first, last)| {
        let (other, _) = b.get(b.partition_point(|(_, end)| end < first))?;
        (other <= last).then_some(*first.max(other))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_increase_and_stay_below_the_completions() {
        assert_eq!(count_indexes("0,2-4,9", 10), Ok(5));
        for malformed in ["10", "1,1", "3-3", "4-2", "1-3,2", "-1", "1-2-3", "1,", "x"] {
            assert!(count_indexes(malformed, 10).is_err(), "{malformed}");
        }
    }
}
