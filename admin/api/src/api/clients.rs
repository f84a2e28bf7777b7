//! Who sends the requests, and the requests that are running now.

use core::cmp::Reverse;
use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::jobs::MissingNode;

/// How long the requests are counted.
pub const SAMPLE_SECONDS: u64 = 2;

/// The property by which requests are grouped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClientGroup {
    /// The user or role.
    #[default]
    User,
    /// The bucket.
    Bucket,
    /// The client's IP address.
    Address,
}

display_as_json!(ClientGroup);

impl core::str::FromStr for ClientGroup {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        serde_json::from_value(text.into()).map_err(|_| "expected user, bucket or address")
    }
}

/// Takes a sample of two seconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClientsRequest {
    /// How requests are grouped.
    #[serde(default)]
    pub by: ClientGroup,
}

/// The traffic of all nodes during a two-second sample.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Clients {
    /// Each node's busiest users, buckets or addresses. Requests without a user or a bucket are counted under `-`.
    pub groups: BTreeMap<String, ClientTraffic>,
    /// The requests that have been running longest, oldest first.
    pub running: Vec<RunningRequest>,
    /// The nodes whose requests are missing, entirely or in part.
    pub missing_nodes: Vec<MissingNode>,
}

impl Clients {
    /// The groups, busiest first. A request counts as much as 64 KiB of data, which costs the server about the same.
    pub fn ranked(&self) -> Vec<(&String, &ClientTraffic)> {
        let mut groups = Vec::from_iter(&self.groups);
        groups.sort_by_key(|(_, traffic)| Reverse(traffic.requests + traffic.running + (traffic.bytes >> 16)));
        groups
    }
}

/// The traffic of one user, bucket or address during the sampling interval.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClientTraffic {
    /// The requests that ended.
    pub requests: u64,
    /// The requests with a status of 400 or above.
    pub errors: u64,
    /// The duration of the slowest one.
    pub slowest_micros: u64,
    /// The bytes that were sent and received, also by unfinished requests.
    pub bytes: u64,
    /// The requests that were still running at the end of the sampling interval.
    pub running: u64,
}

impl core::ops::AddAssign for ClientTraffic {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.errors += other.errors;
        self.slowest_micros = self.slowest_micros.max(other.slowest_micros);
        self.bytes += other.bytes;
        self.running += other.running;
    }
}

/// A request that has not ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunningRequest {
    /// The value of `x-amz-request-id`.
    pub request_id: String,
    /// The user or role.
    pub user: String,
    /// The client's IP address.
    pub address: String,
    /// The HTTP method.
    pub method: String,
    /// The bucket and key, or else the path.
    pub target: String,
    /// The time since it arrived.
    pub duration_micros: u64,
    /// The bytes that it has sent and received so far.
    pub bytes: u64,
}
