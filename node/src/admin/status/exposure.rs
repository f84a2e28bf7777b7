//! Which objects are less safe than promised: how many, in which buckets, since when.

use cairn_core::WallTime;
use cairn_repair::Meter;
use cairn_repair::exposure::count::{Count, Tally};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::{Row, RowError, RowSource};
use serde::{Deserialize, Serialize};

use crate::admin::status::Stored;

/// The most buckets that are told one by one, the worst of them first.
const BUCKETS_MAX: usize = 1000;

/// Objects by how safe they are.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Exposure {
    /// Since when the first of what is exposed is so, in milliseconds since 1970; none while nothing is.
    pub since_ms: Option<u64>,
    /// The index at which objects were counted; none while that is under way for the first time, or nothing is known.
    pub counted_at_index: Option<u64>,
    /// Whether more are exposed than are counted: too much is away to be remembered one by one.
    pub at_least: bool,
    /// All objects.
    pub total: Tally,
    /// Those of the buckets in which any is exposed.
    pub buckets: Vec<ExposedBucket>,
    /// How many more such buckets there are.
    pub more_buckets: usize,
}

/// A bucket in which something is exposed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ExposedBucket {
    /// Its name.
    pub name: String,
    /// What it holds.
    pub holds: Tally,
}

/// What the daemon has counted; where it found everything there, what the ledger says.
pub fn exposure(rows: &impl RowSource, meter: &Meter, stored: &Stored) -> Result<Exposure, RowError> {
    let redundancy = meter.redundancy();
    let since_ms = redundancy.exposed_since.map(WallTime::as_millis);
    let Some(counted) = meter.exposure() else {
        let sound = meter.away().is_nothing().then_some(redundancy.as_of_index).flatten();
        let whole = Count { objects: stored.objects, versions: stored.versions, bytes: stored.bytes };
        let total = Tally { whole: if sound.is_some() { whole } else { Count::default() }, ..Tally::default() };
        return Ok(Exposure { since_ms, counted_at_index: sound.map(|index| index.0), total, ..Exposure::default() });
    };
    let mut exposed: Vec<_> = counted.buckets.iter().filter(|(_, tally)| tally.is_exposed()).collect();
    let lost = |tally: &Tally| (tally.lost.versions, tally.unreachable.versions);
    exposed.sort_by_key(|(_, tally)| core::cmp::Reverse(lost(tally)));
    let more_buckets = exposed.len().saturating_sub(BUCKETS_MAX);
    let mut buckets = Vec::new();
    for (id, tally) in exposed.into_iter().take(BUCKETS_MAX) {
        let name = BucketRow::get(rows, id)?.map_or_else(|| id.to_string(), |row| row.name.to_string());
        buckets.push(ExposedBucket { name, holds: tally.clone() });
    }
    Ok(Exposure {
        since_ms,
        counted_at_index: Some(counted.as_of_index.0),
        at_least: counted.at_least,
        total: counted.total.clone(),
        buckets,
        more_buckets,
    })
}
