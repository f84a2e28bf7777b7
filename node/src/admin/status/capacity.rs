//! The capacity part of the status: which drives are nearly full or full, what that stops, and the remedy.

use cairn_core::DriveId;
use cairn_core::capacity::Fullness;
use cairn_repair::jobs::JobKind;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::{Row, RowError, RowSource};
use serde::{Deserialize, Serialize};

use crate::admin::status::{Sources, Status};
use crate::format::bytes;

/// Why a job does not progress.
const NO_SPACE: &str = "too few drives have free space";

const REMEDY: &str = "delete objects (in a versioned bucket, versions by id), remove other programs' files, enlarge the \
                      filesystem, or add drives with `cairn drive add` and run `cairn rebalance apply`. Never delete files in a \
                      drive's directory";

/// How full the cluster is.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Capacity {
    /// The state of the fullest drive; `full` also while `full_nodes` is not empty.
    pub state: State,
    /// Whether too few drives have space for a new stripe.
    pub data_refused: bool,
    /// The nodes whose metadata drives are full. While there is one, all writes but deletes are refused.
    pub full_nodes: Vec<String>,
    /// The active drives that answer, fullest first.
    pub drives: Vec<DriveCapacity>,
}

/// How full something is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// There is space.
    #[default]
    Normal,
    /// A warning only.
    NearlyFull,
    /// No more data is taken.
    Full,
}

/// How full one drive is.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DriveCapacity {
    /// The drive's id.
    pub id: String,
    /// Its path, and its node's address in a cluster.
    pub name: String,
    /// Its state.
    pub state: State,
    /// The share of its filesystem that is not free for data.
    pub used_percent: u8,
    /// What is free for data.
    pub free_bytes: u64,
}

/// Fills in the capacity, and marks the repair jobs that cannot progress for lack of space.
pub(super) fn add(status: &mut Status, rows: &impl RowSource, sources: &Sources<'_>) -> Result<(), RowError> {
    let measure = |drive: &crate::admin::status::Drive| {
        let health = sources.drives.get(drive.id.parse::<DriveId>().ok()?).ok()?.health();
        let state = match health.fullness() {
            Fullness::Normal => State::Normal,
            Fullness::NearlyFull => State::NearlyFull,
            Fullness::Full => State::Full,
        };
        let (id, name, free_bytes) = (drive.id.clone(), drive.label.clone(), health.available_bytes);
        Some(DriveCapacity { id, name, state, used_percent: health.used_percent()?, free_bytes })
    };
    let active = status.drives.iter().filter(|drive| drive.state == "active" && drive.problem.is_none());
    let mut drives: Vec<DriveCapacity> = active.filter_map(measure).collect();
    drives.sort_by_key(|drive| std::cmp::Reverse((drive.state, drive.used_percent)));

    let name = |id: String| {
        let node = status.nodes.iter().find(|node| node.id == id);
        node.and_then(|node| node.address.clone()).unwrap_or(id)
    };
    let cluster = ClusterRow::get(rows, &())?;
    let full_nodes: Vec<String> =
        cluster.iter().flat_map(ClusterRow::full_nodes).map(|node| name(node.to_string())).collect();
    let fullest = drives.first().map_or(State::Normal, |drive| drive.state);
    let with_space = drives.iter().filter(|drive| drive.state != State::Full).count();
    let standard = ProfileRow::get(rows, &ProfileId::STANDARD)?;
    let data_refused = fullest == State::Full && standard.is_some_and(|row| row.geometry.fit(with_space).is_none());

    let is_blocked = |kind: JobKind| match kind {
        JobKind::Collect => false,
        JobKind::Rebuild | JobKind::Drain | JobKind::Rebalance => data_refused && with_space == 0,
        JobKind::Recode | JobKind::Profile | JobKind::Compact | JobKind::Pack => data_refused,
    };
    for job in status.repair.jobs.iter_mut().filter(|job| job.chunks_left > 0 && is_blocked(job.kind)) {
        (job.bytes_per_second, job.seconds_left) = (None, None);
        job.waits.get_or_insert_with(|| NO_SPACE.to_owned());
    }
    let state = if full_nodes.is_empty() { fullest } else { State::Full };
    status.capacity = Capacity { state, data_refused, full_nodes, drives };
    Ok(())
}

impl DriveCapacity {
    fn sentence(&self) -> String {
        let state = if self.state == State::Full { "full" } else { "nearly full" };
        format!("{} is {state} ({}% used, {} free)", self.name, self.used_percent, bytes(self.free_bytes))
    }
}

impl Capacity {
    /// Whether an operator must act.
    pub fn is_full(&self) -> bool {
        self.state == State::Full
    }

    /// The first line of `cairn status`, given what it says about redundancy.
    pub fn headline(&self, redundancy: &str) -> String {
        let fullest = self.drives.first().filter(|drive| drive.state == self.state);
        let fullest =
            fullest.map_or_else(|| "the metadata drives of a node are full".to_owned(), DriveCapacity::sentence);
        match self.state {
            State::Normal => redundancy.to_owned(),
            State::NearlyFull => format!("{redundancy}; WARNING: {fullest}"),
            State::Full => format!("FULL: {fullest}; {redundancy}"),
        }
    }

    /// What is refused, and every drive that is full or nearly full.
    pub fn findings(&self) -> Vec<String> {
        let refused = match (self.full_nodes.as_slice(), self.data_refused) {
            ([], false) => None,
            ([], true) => Some(format!("new data is refused with 507 because {NO_SPACE}; reads and deletes work")),
            (nodes, _) => Some(format!(
                "all writes are refused with 507 because the metadata drives of node {} are full; reads and deletes work",
                nodes.join(", ")
            )),
        };
        let drives = self.drives.iter().filter(|drive| drive.state != State::Normal);
        refused.into_iter().chain(drives.map(DriveCapacity::sentence)).collect()
    }

    /// What an operator can do, if a drive is full or nearly full.
    pub fn remedy(&self) -> Option<String> {
        (self.state != State::Normal).then(|| format!("to free space: {REMEDY}"))
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::chunk_store::DriveHealth;
    use cairn_core::units::{GIB, MIB};

    use super::*;

    #[test]
    fn laptop_with_a_few_gib_free_is_not_nearly_full() {
        let fullness = |total_bytes, available_bytes, allocated_bytes| {
            let (writable, chunks, live_bytes, errors) = (Ok(()), 0, 0, 0);
            DriveHealth { writable, chunks, live_bytes, allocated_bytes, available_bytes, total_bytes, errors }
                .fullness()
        };
        assert_eq!(fullness(500 * GIB, 3 * GIB, 100 * MIB), Fullness::Normal);
        assert_eq!(fullness(500 * GIB, 40 * GIB, 450 * GIB), Fullness::NearlyFull);
        assert_eq!(fullness(500 * GIB, 60 * GIB, 430 * GIB), Fullness::Normal);
        assert_eq!(fullness(500 * GIB, MIB, 0), Fullness::Full);
        assert_eq!(fullness(0, 0, 0), Fullness::Normal, "a drive that does not answer is not full");
    }

    #[test]
    fn nearly_full_is_only_a_warning() {
        let state = State::NearlyFull;
        let drive = DriveCapacity { id: String::new(), name: "/srv/a".into(), state, used_percent: 92, free_bytes: 0 };
        let capacity = Capacity { state, drives: vec![drive], ..Capacity::default() };
        assert!(capacity.headline("SAFE").starts_with("SAFE; WARNING: /srv/a is nearly full (92% used"));
        assert!(!capacity.is_full() && capacity.remedy().is_some());
    }
}
