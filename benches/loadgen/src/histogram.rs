//! A latency histogram with microsecond resolution and an error below 1 %.

use std::time::Duration;

/// Larger values (about twelve days) are clamped.
const MICROS_MAX: u64 = 1 << 40;

#[derive(Debug, Clone)]
pub struct Histogram {
    buckets: hdrhistogram::Histogram<u64>,
    /// The sum and the maximum are kept exactly; the buckets would round them.
    sum_us: u64,
    max_us: u64,
}

impl Default for Histogram {
    fn default() -> Self {
        let buckets = hdrhistogram::Histogram::new_with_max(MICROS_MAX, 2).expect("the bounds are valid");
        Self { buckets, sum_us: 0, max_us: 0 }
    }
}

impl Histogram {
    pub fn record(&mut self, duration: Duration) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.buckets.saturating_record(us);
        self.sum_us = self.sum_us.saturating_add(us);
        self.max_us = self.max_us.max(us);
    }

    pub fn merge(&mut self, other: &Self) {
        self.buckets.add(&other.buckets).expect("all histograms have the same bounds");
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
        self.max_us = self.max_us.max(other.max_us);
    }

    pub fn count(&self) -> u64 {
        self.buckets.len()
    }

    /// The quantile in milliseconds, or zero if the histogram is empty. 9,900 selects the 99th percentile.
    pub fn quantile_ms(&self, ten_thousandths: u64) -> f64 {
        assert!(ten_thousandths <= 10_000, "quantile out of range");
        // Aim half a sample below the exact rank, so that floating-point rounding cannot select the next sample.
        let rank = (self.count() * ten_thousandths).div_ceil(10_000).max(1);
        let quantile = (rank as f64 - 0.5) / self.count().max(1) as f64;
        self.buckets.value_at_quantile(quantile).min(self.max_us) as f64 / 1000.0
    }

    pub fn max_ms(&self) -> f64 {
        self.max_us as f64 / 1000.0
    }

    /// The mean in milliseconds, or zero if the histogram is empty.
    pub fn mean_ms(&self) -> f64 {
        self.sum_us as f64 / self.count().max(1) as f64 / 1000.0
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of(values: impl IntoIterator<Item = u64>) -> Histogram {
        let mut histogram = Histogram::default();
        values.into_iter().for_each(|us| histogram.record(Duration::from_micros(us)));
        histogram
    }

    #[test]
    fn quantiles_match_recorded_values() {
        let histogram = of(1..=1000);
        assert_eq!(histogram.count(), 1000);
        assert!((histogram.quantile_ms(5_000) - 0.5).abs() < 0.005);
        assert!((histogram.quantile_ms(9_900) - 0.99).abs() < 0.01);
        assert_eq!(histogram.quantile_ms(10_000), 1.0);
        assert_eq!(histogram.max_ms(), 1.0);
        assert_eq!(histogram.mean_ms(), 0.5005);
        assert_eq!(Histogram::default().quantile_ms(9_900), 0.0);
    }

    proptest! {
        #[test]
        fn every_quantile_is_within_one_percent(mut values in prop::collection::vec(0u64..1 << 40, 1..200), share in 1u64..=10_000) {
            let (left, right) = values.split_at(values.len() / 2);
            let mut histogram = of(left.iter().copied());
            histogram.merge(&of(right.iter().copied()));
            values.sort_unstable();
            let rank = (values.len() as u64 * share).div_ceil(10_000).max(1);
            let exact = values[rank as usize - 1] as f64 / 1000.0;
            let reported = histogram.quantile_ms(share);
            prop_assert!(reported >= exact && reported <= exact * 1.01 + 0.001, "{reported} for {exact}");
        }
    }
}
