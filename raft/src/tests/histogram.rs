//! Test support: reads a Prometheus histogram by parsing its text encoding, because the library has
//! no getters.

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// The number of observations and their sum.
pub(crate) fn count_and_sum(histogram: &Histogram) -> (u64, f64) {
    let mut registry = Registry::default();
    registry.register("h", "", histogram.clone());
    let mut text = String::new();
    encode(&mut text, &registry).expect("writing to a String does not fail");
    let value = |name: &str| {
        let mut lines = text.lines();
        lines.find_map(|line| line.strip_prefix(name)).expect(name)
    };
    let count = value("h_count ").parse().expect("a count");
    (count, value("h_sum ").parse().expect("a sum"))
}
