//! The metrics of one interval. Latency is kept as a histogram, because samples are merged over time and over nodes, and
//! percentiles cannot be merged.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_admin_api::api::metrics::Traffic;
use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// The indexes of [`Sample::counts`]. Their order must not change, because samples are stored and sent to peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Count {
    Reads,
    Writes,
    Lists,
    Deletes,
    Others,
    ClientErrors,
    ServerErrors,
    ReceivedBytes,
    SentBytes,
}

pub const COUNTS: usize = Count::SentBytes as usize + 1;

/// Histogram bucket `n` begins at `2^(n/2)` times [`LATENCY_MICROS_MIN`]. The last bucket begins at 47 seconds.
pub const LATENCY_BUCKETS: usize = 40;
const LATENCY_MICROS_MIN: u64 = 64;

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct Sample {
    /// For how long requests were counted.
    #[n(0)]
    pub seconds: u64,
    #[n(1)]
    pub counts: [u64; COUNTS],
    /// The number of requests in each non-empty bucket of the latency histogram.
    #[n(2)]
    pub latency: BTreeMap<u8, u64>,
    /// The size of the chunks at the end of the interval.
    #[n(3)]
    pub used_bytes: u64,
}

pub fn latency_bucket(latency: Duration) -> usize {
    let squared_ratio = latency.as_micros().saturating_pow(2) / u128::from(LATENCY_MICROS_MIN.pow(2));
    (squared_ratio.max(1).ilog2() as usize).min(LATENCY_BUCKETS - 1)
}

impl Sample {
    /// Adds a later sample of the same node.
    pub fn append(&mut self, later: &Self) {
        self.add_requests(later);
        self.seconds = self.seconds.saturating_add(later.seconds);
        self.used_bytes = later.used_bytes;
    }

    /// Adds another node's sample of the same interval.
    pub fn combine(&mut self, other: &Self) {
        self.add_requests(other);
        self.seconds = self.seconds.max(other.seconds);
        self.used_bytes = self.used_bytes.saturating_add(other.used_bytes);
    }

    fn add_requests(&mut self, other: &Self) {
        for (own, count) in self.counts.iter_mut().zip(other.counts) {
            *own = own.saturating_add(count);
        }
        for (bucket, count) in &other.latency {
            let own = self.latency.entry(*bucket).or_default();
            *own = own.saturating_add(*count);
        }
    }

    /// Interpolates within the bucket that contains the quantile.
    fn latency_micros(&self, quantile: f64) -> Option<u64> {
        let mut rank = quantile * self.latency.values().map(|count| *count as f64).sum::<f64>();
        for (bucket, count) in &self.latency {
            let count = *count as f64;
            if rank <= count {
                return Some((LATENCY_MICROS_MIN as f64 * ((f64::from(*bucket) + rank / count) / 2.0).exp2()) as u64);
            }
            rank -= count;
        }
        None
    }

    pub fn traffic(&self) -> Traffic {
        let count = |count: Count| self.counts[count as usize];
        Traffic {
            seconds: self.seconds,
            reads: count(Count::Reads),
            writes: count(Count::Writes),
            lists: count(Count::Lists),
            deletes: count(Count::Deletes),
            others: count(Count::Others),
            client_errors: count(Count::ClientErrors),
            server_errors: count(Count::ServerErrors),
            received_bytes: count(Count::ReceivedBytes),
            sent_bytes: count(Count::SentBytes),
            p50_micros: self.latency_micros(0.5),
            p99_micros: self.latency_micros(0.99),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(requests: u64, millis: u64) -> Sample {
        let latency = [(latency_bucket(Duration::from_millis(millis)) as u8, requests)].into();
        Sample { seconds: 5, counts: [requests; COUNTS], latency, used_bytes: requests }
    }

    #[test]
    fn time_adds_seconds_and_nodes_add_space() {
        let (mut over_time, mut over_nodes) = (sample(1, 1), sample(1, 1));
        over_time.append(&sample(2, 1));
        over_nodes.combine(&sample(2, 1));
        assert_eq!(over_time, Sample { seconds: 10, used_bytes: 2, ..sample(3, 1) });
        assert_eq!(over_nodes, sample(3, 1));
    }

    #[test]
    fn percentiles_cover_all_merged_requests() {
        let mut all = sample(900, 2);
        all.combine(&sample(100, 500));
        let Traffic { p50_micros, p99_micros, .. } = all.traffic();
        assert!((1400..2900).contains(&p50_micros.unwrap()), "{p50_micros:?}");
        assert!((350_000..710_000).contains(&p99_micros.unwrap()), "{p99_micros:?}");
        assert_eq!(Sample::default().traffic().p50_micros, None);
        assert_eq!([Duration::ZERO, Duration::MAX].map(latency_bucket), [0, LATENCY_BUCKETS - 1]);
    }
}
