//! Turns the figures of alternating rounds into a verdict. No I/O.
//!
//! The speed of a shared machine drifts by a third within minutes. Two programs therefore take
//! turns in short rounds, and are compared by the ratio within each round.

use std::fmt;

/// The number of rounds of each program.
pub(crate) const ROUNDS: usize = 15;

/// The probability that the true median is outside of [`Estimate`]'s interval.
const ERROR_PROBABILITY_MAX: f64 = 0.05;

/// The order in which `count` programs run in a round. Each is the first equally often.
pub(crate) fn order(round: usize, count: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |turn| (round + turn) % count)
}

/// The median of the rounds, with its 95 % confidence interval from the sign test, which assumes
/// nothing about the noise. With fewer than six rounds the interval is their whole range.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Estimate {
    pub(crate) median: f64,
    low: f64,
    high: f64,
}

impl Estimate {
    /// # Panics
    /// There are no figures.
    pub(crate) fn new(figures: impl IntoIterator<Item = f64>) -> Estimate {
        let mut sorted = Vec::from_iter(figures);
        sorted.sort_by(f64::total_cmp);
        let count = sorted.len();
        // The number of figures below the true median is binomial.
        let mut probability = 0.5_f64.powf(count as f64);
        let (mut outside, mut tail) = (0, probability);
        loop {
            probability *= (count - outside) as f64 / (outside + 1) as f64;
            tail += probability;
            if 2.0 * tail > ERROR_PROBABILITY_MAX {
                break;
            }
            outside += 1;
        }
        Estimate {
            median: sorted[count / 2],
            low: sorted[outside],
            high: sorted[count - 1 - outside],
        }
    }

    /// The ratio of two programs' figures from the same rounds.
    pub(crate) fn ratio(dividends: &[f64], divisors: &[f64]) -> Estimate {
        Estimate::new(dividends.iter().zip(divisors).map(|(a, b)| a / b))
    }

    /// What a ratio of costs, of this build to the baseline, says about this build.
    pub(crate) fn verdict(self) -> &'static str {
        if self.low > 1.0 {
            "DEARER"
        } else if self.high < 1.0 {
            "cheaper"
        } else {
            "no difference shown"
        }
    }
}

/// As in `0.93 (0.90 to 0.97)`, with the formatter's precision.
impl fmt::Display for Estimate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Estimate { median, low, high } = self;
        let digits = f.precision().unwrap_or(2);
        write!(f, "{median:.digits$} ({low:.digits$} to {high:.digits$})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_ranks(count: u32) -> String {
        format!("{:.0}", Estimate::new((1..=count).rev().map(f64::from)))
    }

    #[test]
    fn the_interval_is_that_of_the_sign_test() {
        assert_eq!(of_ranks(1), "1 (1 to 1)");
        assert_eq!(of_ranks(7), "4 (1 to 7)");
        assert_eq!(of_ranks(9), "5 (2 to 8)");
        assert_eq!(of_ranks(15), "8 (4 to 12)");
    }

    #[test]
    fn five_percent_show_through_a_drift_and_outliers() {
        let baseline = Vec::from_iter((0..15).map(|round| 100.0 + 3.0 * f64::from(round)));
        let mut build = Vec::from_iter(baseline.iter().map(|cost| cost * 1.05));
        (build[2], build[9]) = (50.0, 60.0);
        assert_eq!(Estimate::ratio(&build, &baseline).verdict(), "DEARER");
        assert_eq!(Estimate::ratio(&baseline, &build).verdict(), "cheaper");
        build[..7].fill(50.0);
        let verdict = Estimate::ratio(&build, &baseline).verdict();
        assert_eq!(verdict, "no difference shown");
    }
}
