//! Where a node keeps its operation log and its rows.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::format::counted;

/// Where a node keeps its operation log and its rows. It is updated every few seconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MetadataLocation {
    /// Which drives hold the durable copies.
    pub layout: MetadataLayout,
    /// The number of durable copies.
    pub copies: u8,
    /// The paths of the drives that the operation log uses.
    pub log_paths: Vec<String>,
    /// The ids of the drives that have the operation log, or may have the only copy of some rows.
    pub drives_in_use: Vec<String>,
    /// Whether rows are still being moved to or from the metadata drives.
    pub moving: bool,
    /// The number of runs, the files that hold the rows.
    pub runs: u64,
    /// How many of them have a disposable copy on a metadata drive.
    pub cached_runs: u64,
    /// The directories in `--metadata-drives`.
    pub metadata_drives: Vec<MetadataDrive>,
    /// How many metadata drives are needed for the durable copies to move to them; null with `--metadata-cache-only`.
    pub metadata_drives_needed: Option<u8>,
    /// Whether the operation log is on a hard disk, as far as the operating system reports that.
    pub rotational: bool,
}

/// Which drives hold the durable copies of the operation log and the rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MetadataLayout {
    /// The data drives, which also serve reads.
    #[default]
    DataDrives,
    /// The data drives hold them, so commits wait for those drives. Rows are read from a copy on the metadata drives.
    Cached,
    /// The metadata drives.
    MetadataDrives,
}

/// One directory in `--metadata-drives`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MetadataDrive {
    /// Its path.
    pub path: String,
    /// The drive id; null if the directory holds no usable drive.
    pub id: Option<String>,
    /// Why it is not used, or not fully.
    pub problem: Option<String>,
}

impl MetadataDrive {
    pub fn warning(&self) -> Option<String> {
        Some(format!("metadata drive {}: {}", self.path, self.problem.as_ref()?))
    }
}

impl MetadataLocation {
    /// One line for an operator. It names no data drive, so that it is the same for nodes that are set up alike.
    pub fn summary(&self) -> String {
        let copies = counted(self.copies, "copy");
        let present = self.metadata_drives.iter().filter(|drive| drive.id.is_some());
        let place = match self.layout {
            MetadataLayout::DataDrives => format!("{copies} on data drives"),
            MetadataLayout::MetadataDrives => format!("{copies} on metadata drives ({})", self.log_paths.join(", ")),
            MetadataLayout::Cached => format!(
                "{copies} on data drives, which commits still wait for; {}% of the rows are cached on {}",
                (100 * self.cached_runs).checked_div(self.runs).unwrap_or(100),
                present.map(|drive| drive.path.as_str()).collect::<Vec<_>>().join(", ")
            ),
        };
        if self.moving { place + "; the rows are still being moved" } else { place }
    }

    pub fn problems(&self) -> impl Iterator<Item = String> {
        self.metadata_drives.iter().filter_map(MetadataDrive::warning)
    }
}
