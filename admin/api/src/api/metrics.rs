//! The metrics history: S3 traffic over time, and the growth of the used space.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const DAY_SECONDS: u64 = 86_400;

/// The shortest metrics history from which the growth of the used space is forecast.
pub const FORECAST_SECONDS_MIN: u64 = 6 * 3600;

/// A range of time. It is rounded to whole steps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HistoryRequest {
    /// Its length, up to 366 days. The default is 900.
    pub seconds: Option<u64>,
    /// Its end, in milliseconds since the Unix epoch. The default is now.
    pub until_ms: Option<u64>,
}

/// The metrics history of all nodes that responded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MetricsHistory {
    /// The time between two data points: the finest resolution that is still retained and gives at most 400 points.
    pub step_seconds: u64,
    /// One point for each step, oldest first.
    pub points: Vec<Point>,
    /// The sum of all points.
    pub total: Traffic,
    /// The sum of the latest samples of the nodes.
    pub latest: Traffic,
    /// The current space of the drives.
    pub space: Space,
    /// Every node of the cluster.
    pub nodes: Vec<NodeMetrics>,
}

/// One step of the history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Point {
    /// Its start, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The requests that it contains.
    pub traffic: Traffic,
    /// The size of the stored chunks at the end of the interval, on the nodes that recorded a size.
    pub used_bytes: u64,
}

/// The S3 and website requests of an interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Traffic {
    /// For how much of the interval requests were counted; zero if nothing was recorded.
    pub seconds: u64,
    /// Requests that read an object.
    pub reads: u64,
    /// Requests that write or copy an object or a part, or begin or complete an upload.
    pub writes: u64,
    /// Listings.
    pub lists: u64,
    /// Requests that delete objects or abort an upload.
    pub deletes: u64,
    /// All other requests, including those that were rejected before their operation was known.
    pub others: u64,
    /// Responses with a 4xx status.
    pub client_errors: u64,
    /// Responses with a 5xx status.
    pub server_errors: u64,
    /// The bytes read from request bodies.
    pub received_bytes: u64,
    /// The declared bytes of response bodies.
    pub sent_bytes: u64,
    /// The estimated median time until the response began; null without requests. Uploads above 1 MiB are excluded.
    pub p50_micros: Option<u64>,
    /// The same for the 99th percentile.
    pub p99_micros: Option<u64>,
}

/// Space on the drives, including parity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Space {
    /// The size of all chunks.
    pub used_bytes: u64,
    /// The space available for chunks. A filesystem counts once, however many drives share it.
    pub free_bytes: u64,
    /// The number of drives that were measured.
    pub drives: u64,
    /// The number of filesystems that they are on.
    pub filesystems: u64,
    /// The change of `used_bytes` in the last `observed_seconds`.
    pub growth_bytes: i64,
    /// How far back the metrics history reaches, up to a week.
    pub observed_seconds: u64,
}

/// One node's part of the history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeMetrics {
    /// Its id.
    pub id: String,
    /// Its peer address; null for a standalone server.
    pub address: Option<String>,
    /// The node's name, if it has one that is unique.
    pub name: Option<String>,
    /// Why its history is not included.
    pub error: Option<String>,
    /// Its latest sample.
    pub latest: Traffic,
    /// The size of its chunks.
    pub used_bytes: u64,
    /// What has limited it during its latest sample; null if little work had to wait.
    #[serde(default)]
    pub bottleneck: Option<Bottleneck>,
}

/// The resource that limits a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Bottleneck {
    /// Its cores are busy.
    Cpu,
    /// Reads or writes wait for its drives.
    Drive,
    /// Chunks wait for the network to other nodes.
    Link,
    /// Writes wait for earlier commits.
    Log,
    /// Requests wait for its memory budget.
    Memory,
    /// A resource that only a later release knows.
    #[serde(other)]
    Other,
}

display_as_json!(Bottleneck);

/// When the drives will be full if the observed growth continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forecast {
    /// The history is shorter than [`FORECAST_SECONDS_MIN`].
    TooEarly,
    NotGrowing,
    Full {
        days: u64,
        bytes_per_day: u64,
    },
}

impl Traffic {
    pub fn requests(&self) -> u64 {
        [self.reads, self.writes, self.lists, self.deletes, self.others].into_iter().fold(0, u64::saturating_add)
    }

    /// Converts `count` to a rate per second. `None` if no time was recorded.
    pub fn rate(&self, count: u64) -> Option<f64> {
        (self.seconds > 0).then(|| count as f64 / self.seconds as f64)
    }
}

impl Space {
    pub fn forecast(&self) -> Forecast {
        if self.observed_seconds < FORECAST_SECONDS_MIN {
            return Forecast::TooEarly;
        }
        match (self.growth_bytes as f64 * DAY_SECONDS as f64 / self.observed_seconds as f64) as u64 {
            0 => Forecast::NotGrowing,
            bytes_per_day => Forecast::Full { days: self.free_bytes / bytes_per_day, bytes_per_day },
        }
    }
}

impl NodeMetrics {
    pub fn name(&self) -> &str {
        self.name.as_ref().or(self.address.as_ref()).unwrap_or(&self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forecast_needs_enough_history_and_growth() {
        let forecast = |growth_bytes, observed_seconds| {
            Space { free_bytes: 10_000, growth_bytes, observed_seconds, ..Space::default() }.forecast()
        };
        assert_eq!(forecast(500, 3600), Forecast::TooEarly);
        assert_eq!([0, -500].map(|growth| forecast(growth, DAY_SECONDS)), [Forecast::NotGrowing; 2]);
        assert_eq!(forecast(700, 7 * DAY_SECONDS), Forecast::Full { days: 100, bytes_per_day: 100 });
    }
}
