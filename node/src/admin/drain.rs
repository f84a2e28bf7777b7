//! Taking drives out of use: what a server answers to `cairn drive drain` and `cairn node drain`. The plan is made and judged
//! by `cairn_repair::drain`; here names become drives, and a plan becomes a change of their states in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use cairn_core::{ChunkStore as _, Clock, DriveId, Drives};
use cairn_metadata::Client;
use cairn_repair::census::drive_states;
use cairn_repair::drain::{self, CannotDrain, Devices};
use cairn_repair::jobs::Jobs;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use cairn_state_machine::{Operation, Outcome, RowError};
use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::admin::Admin;
use crate::admin::node_lookup::find;
use crate::drives::names::{FindDriveError, Names};

/// Where drives are drained: `GET` for the plan, `POST` to do it; `name`, `node` and `undo` in the query.
pub const DRAIN_PATH: &str = "/.cairn/v1/drain";

/// What a server answers: the plan, or how it is said that there is none.
pub async fn answer(admin: &Admin, does: bool, query: &str) -> Result<DrainPlan, (StatusCode, String)> {
    let Some(mut asked) = Asked::from_query(query) else {
        return Err((StatusCode::BAD_REQUEST, "name: a drive, or with node=1 a node".to_owned()));
    };
    if asked.node {
        // By whatever tells it from the others, as everywhere.
        let nodes = admin.own_status().await.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error))?.nodes;
        let found = find(&nodes, &asked.name).map_err(|error| (StatusCode::NOT_FOUND, error.to_string()))?;
        asked.name.clone_from(&found.id);
    }
    let device = |drive: &Arc<cairn_storage_node::Drive>| {
        let found = std::fs::metadata(drive.dir().path()).ok()?;
        Some((drive.drive(), found.dev()))
    };
    let surroundings = Surroundings {
        client: &admin.client,
        drives: &admin.drives,
        devices: admin.own.opened().iter().filter_map(device).collect(),
        jobs: admin.meter.jobs(),
        clock: &*admin.clock,
    };
    let judged = if does { surroundings.apply(&asked).await } else { surroundings.plan(&asked).await };
    judged.map_err(|error| (error.status(), error.to_string()))
}

/// What is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Asked {
    /// The drive or node.
    pub name: String,
    /// Whether it is a node.
    pub node: bool,
    /// Whether it is to be used again.
    pub undo: bool,
}

/// Why nothing is done.
#[derive(Debug, thiserror::Error)]
pub enum DrainError {
    /// The node has nothing to drain.
    #[error("node {0} has no drive that is in use: see `cairn drive ls`")]
    NoDrives(String),
    /// The name does not identify one drive.
    #[error(transparent)]
    Find(#[from] FindDriveError),
    /// The others cannot do without it.
    #[error(transparent)]
    Cannot(#[from] CannotDrain),
    /// There is nothing to undo.
    #[error("{0} is not being drained")]
    NotDraining(String),
    /// Somebody else changed a drive in the same moment.
    #[error("the log refuses: {0}")]
    Refused(String),
    /// Nothing can be decided at the moment.
    #[error("the log does not answer: {0}")]
    Unavailable(String),
}

impl DrainError {
    /// How it is told over HTTP.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::NoDrives(_) | Self::Find(_) => StatusCode::NOT_FOUND,
            Self::Cannot(_) | Self::NotDraining(_) | Self::Refused(_) => StatusCode::CONFLICT,
            Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

impl From<RowError> for DrainError {
    fn from(error: RowError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// What draining means, for people and for programs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainPlan {
    /// The drives: what people call each, by its id.
    pub drives: BTreeMap<String, String>,
    /// Whether they are to be used again instead.
    pub undo: bool,
    /// Chunks that move; with `undo`, those that stay.
    pub chunks: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Active drives that are left to take them.
    pub drives_left: usize,
    /// What these may be filled with.
    pub room_bytes: u64,
    /// How long it takes, by how fast data was moved lately or else by how fast the drives read; none where neither is known.
    pub seconds: Option<u64>,
    /// How many drives may be lost meanwhile and afterwards.
    pub survives_drives: usize,
    /// How many nodes may be lost now.
    pub survives_nodes_now: usize,
    /// How many afterwards.
    pub survives_nodes_then: usize,
}

impl Asked {
    /// The query that asks for it.
    pub fn to_query(&self) -> String {
        let flag = |set: bool| if set { "1" } else { "0" };
        crate::admin::query(&[("name", &self.name), ("node", flag(self.node)), ("undo", flag(self.undo))])
    }

    /// The inverse of [`Self::to_query`].
    pub fn from_query(query: &str) -> Option<Self> {
        let pairs: BTreeMap<String, String> = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        let flag = |name: &str| pairs.get(name).is_some_and(|value| value == "1");
        let name = pairs.get("name").filter(|name| !name.is_empty())?.clone();
        Some(Self { name, node: flag("node"), undo: flag("undo") })
    }

    /// The drives that are meant, of those that are in use.
    fn drives(&self, known: &BTreeMap<DriveId, DriveRow>, names: &Names) -> Result<BTreeSet<DriveId>, DrainError> {
        if !self.node {
            return Ok([names.find_drive(&self.name, None)?.0].into());
        }
        let used = |row: &DriveRow| matches!(row.state, DriveState::Active | DriveState::Draining);
        let own = known.iter().filter(|(_, row)| row.node.to_string() == self.name && used(row));
        let own: BTreeSet<DriveId> = own.map(|(drive, _)| *drive).collect();
        if own.is_empty() { Err(DrainError::NoDrives(names.in_text(&self.name))) } else { Ok(own) }
    }
}

/// What a plan is made from.
#[derive(Debug)]
pub struct Surroundings<'a> {
    /// The log.
    pub client: &'a Client,
    /// The drives.
    pub drives: &'a Drives,
    /// Which of them share a device.
    pub devices: Devices,
    /// What repair does, and how fast.
    pub jobs: &'a Jobs,
    /// Time.
    pub clock: &'a dyn Clock,
}

impl Surroundings<'_> {
    /// What it means to do what is asked for.
    pub async fn plan(&self, asked: &Asked) -> Result<DrainPlan, DrainError> {
        Ok(self.judge(asked).await?.0)
    }

    /// Does it, if it can be done still.
    pub async fn apply(&self, asked: &Asked) -> Result<DrainPlan, DrainError> {
        let (plan, from) = self.judge(asked).await?;
        let to = if asked.undo { DriveState::Active } else { DriveState::Draining };
        let changes = from.into_iter().filter(|(_, from)| *from != to);
        let changes: Vec<Operation> =
            changes.map(|(drive, from)| Operation::SetDriveState { drive, from, to }).collect();
        if changes.is_empty() {
            return Ok(plan);
        }
        let outcomes =
            self.client.propose(changes).await.map_err(|error| DrainError::Unavailable(error.to_string()))?;
        match outcomes
            .into_iter()
            .find_map(|outcome| if let Outcome::Refused(why) = outcome { Some(why) } else { None })
        {
            Some(refusal) => Err(DrainError::Refused(refusal.to_string())),
            None => Ok(plan),
        }
    }

    async fn judge(&self, asked: &Asked) -> Result<(DrainPlan, BTreeMap<DriveId, DriveState>), DrainError> {
        if let Some(covered) = self.client.covered() {
            return Err(DrainError::Refused(covered.to_string()));
        }
        let view = self.client.read().await.map_err(|error| DrainError::Unavailable(error.to_string()))?;
        let known = drive_states(&view)?;
        let names = Names::read(&view)?;
        let mut meant = asked.drives(&known, &names)?;
        if asked.undo {
            meant.retain(|drive| known[drive].state == DriveState::Draining);
            if meant.is_empty() {
                return Err(DrainError::NotDraining(names.in_text(&asked.name)));
            }
        }
        let found = if asked.undo {
            drain::untouched(&view, &meant)?
        } else {
            drain::plan(&view, self.drives, &self.devices, &meant).await??
        };
        drop(view);
        let speed = match self.jobs.bytes_per_second(self.clock.elapsed()) {
            Some(speed) => Some(speed),
            None => drain::speed(self.drives, &meant, self.clock).await,
        };
        let plan = DrainPlan {
            drives: meant.iter().map(|drive| (drive.to_string(), names.drive(*drive))).collect(),
            undo: asked.undo,
            chunks: found.chunks,
            bytes: found.bytes,
            drives_left: found.drives_left,
            room_bytes: found.room_bytes,
            seconds: speed.map(|speed| found.bytes.div_ceil(speed)),
            survives_drives: found.survives_drives,
            survives_nodes_now: found.survives_nodes_now,
            survives_nodes_then: found.survives_nodes_then,
        };
        Ok((plan, meant.iter().map(|drive| (*drive, known[drive].state)).collect()))
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::{LogIndex, NodeId, WallTime};

    use super::*;

    fn asked(name: &str, node: bool) -> Asked {
        Asked { name: name.to_owned(), node, undo: false }
    }

    #[test]
    fn a_question_survives_its_query() {
        for question in [asked("disk 3&node=1", false), Asked { undo: true, ..asked("ä", true) }] {
            assert_eq!(Asked::from_query(&question.to_query()), Some(question));
        }
        assert_eq!(Asked::from_query("node=1"), None);
    }

    #[test]
    fn a_node_stands_for_its_drives_that_are_in_use() {
        let row = |node, label: &str, state| DriveRow {
            node: NodeId(node),
            weight: 1,
            state,
            since: LogIndex(1),
            changed: WallTime(0),
            label: label.to_owned(),
        };
        let known = BTreeMap::from([
            (DriveId(1), row(1, "disk-1", DriveState::Active)),
            (DriveId(2), row(1, "disk-2", DriveState::Draining)),
            (DriveId(3), row(2, "disk-1", DriveState::Active)),
            (DriveId(4), row(2, "disk-9", DriveState::Removed)),
        ]);
        let found = |node| asked(&NodeId(node).to_string(), true).drives(&known, &Names::default());
        assert_eq!(found(1).unwrap(), BTreeSet::from([DriveId(1), DriveId(2)]));
        assert_eq!(found(2).unwrap(), BTreeSet::from([DriveId(3)]));
        assert!(matches!(found(3), Err(DrainError::NoDrives(_))));
    }
}
