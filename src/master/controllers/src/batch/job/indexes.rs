//! [`Indexes`]: a set of completion indexes of an indexed Job, with its text format. No I/O.

use std::fmt::{Display, Formatter};

/// Completion indexes as ordered intervals, in text as in `status.completedIndexes`: `1,3-5,7`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Indexes(Vec<(i32, i32)>);

impl Indexes {
    /// Parses the indexes below `completions`. Intervals that are not numbers are left out.
    pub(super) fn parse(text: &str, completions: i32) -> Indexes {
        let intervals = text.split(',').filter_map(|interval| {
            let (first, last) = interval.split_once('-').unwrap_or((interval, interval));
            let (first, last): (i32, i32) = (first.parse().ok()?, last.parse().ok()?);
            let last = last.min(completions - 1);
            (0 <= first && first <= last).then_some((first, last))
        });
        Indexes::from_intervals(intervals.collect())
    }

    /// Builds a set, merging overlapping and adjacent intervals.
    fn from_intervals(mut intervals: Vec<(i32, i32)>) -> Indexes {
        intervals.sort_unstable();
        let mut merged: Vec<(i32, i32)> = Vec::with_capacity(intervals.len());
        for (first, last) in intervals {
            match merged.last_mut() {
                Some(previous) if first <= previous.1.saturating_add(1) => {
                    previous.1 = previous.1.max(last);
                }
                _ => merged.push((first, last)),
            }
        }
        Indexes(merged)
    }

    /// The indexes of both sets.
    #[must_use]
    pub(super) fn union(&self, other: &Indexes) -> Indexes {
        Indexes::from_intervals(self.0.iter().chain(&other.0).copied().collect())
    }

    /// The indexes that `other` lacks.
    #[must_use]
    pub(super) fn without(&self, other: &Indexes) -> Indexes {
        let mut kept = Vec::new();
        for &(first, last) in &self.0 {
            let mut next = first;
            let later = &other.0[other.0.partition_point(|(_, end)| *end < first)..];
            for &(start, end) in later.iter().take_while(|(start, _)| *start <= last) {
                kept.push((next, start - 1));
                next = end + 1;
            }
            kept.push((next, last));
        }
        kept.retain(|(first, last)| first <= last);
        Indexes(kept)
    }

    /// The number of indexes.
    pub(super) fn len(&self) -> i32 {
        self.0.iter().map(|(first, last)| last - first + 1).sum()
    }

    /// Whether the set is empty.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the set has an index.
    pub(super) fn contains(&self, index: i32) -> bool {
        let after = self.0.partition_point(|(first, _)| *first <= index);
        after > 0 && index <= self.0[after - 1].1
    }

    /// The number of indexes that both sets have.
    pub(super) fn intersection_len(&self, other: &Indexes) -> i32 {
        let (mut a, mut b) = (self.0.iter().peekable(), other.0.iter().peekable());
        let mut count = 0;
        while let (Some(&&(first, last)), Some(&&(other_first, other_last))) = (a.peek(), b.peek())
        {
            count += (last.min(other_last) - first.max(other_first) + 1).max(0);
            if last <= other_last {
                a.next();
            }
            if other_last <= last {
                b.next();
            }
        }
        count
    }

    /// The first `count` indexes below `completions` that the set does not have.
    pub(super) fn first_missing(&self, count: usize, completions: i32) -> Vec<i32> {
        let starts = std::iter::once(0).chain(self.0.iter().map(|(_, last)| last + 1));
        let ends = self.0.iter().map(|(first, _)| *first);
        let gaps = starts.zip(ends.chain([completions]));
        gaps.flat_map(|(start, end)| start..end.min(completions))
            .take(count)
            .collect()
    }
}

impl FromIterator<i32> for Indexes {
    fn from_iter<I: IntoIterator<Item = i32>>(indexes: I) -> Indexes {
        Indexes::from_intervals(indexes.into_iter().map(|i| (i, i)).collect())
    }
}

impl Display for Indexes {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        for (i, (first, last)) in self.0.iter().enumerate() {
            let comma = if i > 0 { "," } else { "" };
            match last - first {
                0 => write!(f, "{comma}{first}")?,
                1 => write!(f, "{comma}{first},{last}")?,
                _ => write!(f, "{comma}{first}-{last}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_are_parsed_formatted_and_combined() {
        let set = Indexes::parse("1,3-5,x,6,9-20", 12);
        assert_eq!((set.to_string().as_str(), set.len()), ("1,3-6,9-11", 8));
        let numbers: Indexes = [11, 1, 4, 3, 6, 5, 9, 10].into_iter().collect();
        assert_eq!(set, numbers);
        assert_eq!(set.first_missing(3, 12), [0, 2, 7]);
        assert_eq!(set.first_missing(9, 12), [0, 2, 7, 8]);
        assert_eq!(Indexes::default().first_missing(2, 1), [0]);
        let contained: Vec<i32> = (-1..13).filter(|i| set.contains(*i)).collect();
        assert_eq!(contained, [1, 3, 4, 5, 6, 9, 10, 11]);
        assert_eq!(set.intersection_len(&Indexes::parse("0-3,5,10-30", 100)), 5);
        assert_eq!(set.union(&Indexes::parse("2,7-8", 12)).to_string(), "1-11");
        assert_eq!(Indexes::parse("2,3", 12).to_string(), "2,3");
    }

    #[test]
    fn removed_indexes_split_intervals() {
        let rest = Indexes::parse("0-6,9", 10).without(&Indexes::parse("0,2-3,6-9", 10));
        assert_eq!(rest.to_string(), "1,4,5");
    }
}
