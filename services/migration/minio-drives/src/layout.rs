//! Arranges directories into pools and erasure sets, according to the `format.json` of each.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use serde_json::Value;

use crate::directory::Directory;
use crate::drive::{Drive, Set};
use crate::error::{Error, Result};
use crate::{CAIRN_DIRECTORY, SYSTEM_DIRECTORY};

pub(crate) const FORMAT_FILE: &str = "format.json";

/// Enough for a pool of 25,000 drives.
const FORMAT_BYTES_MAX: usize = 1 << 20;

/// MinIO's limit.
pub(crate) const SET_DRIVES_MAX: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// MinIO's formats `xl` and `xl-single`.
    Erasure,
    /// MinIO's format `fs`.
    Filesystem,
    Plain,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    pub kind: Kind,
    pub deployment: Option<String>,
    pub pools: usize,
    pub sets: usize,
    /// The number of drives, including the missing ones.
    pub drives: usize,
    /// One name for each missing drive.
    pub missing: Vec<String>,
    /// MinIO's list of pools is absent or unreadable, so a pool whose paths were not given cannot be detected.
    pub may_lack_pools: bool,
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = |count: usize, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        match self.kind {
            Kind::Plain => write!(f, "a plain directory tree")?,
            Kind::Filesystem => write!(f, "a MinIO drive in filesystem mode")?,
            Kind::Erasure => write!(f, "{}", count(self.drives, "MinIO drive"))?,
        }
        if self.drives > 1 {
            write!(f, " in {} and {}", count(self.sets, "erasure set"), count(self.pools, "pool"))?;
        }
        if let Some(deployment) = &self.deployment {
            write!(f, " (deployment {deployment})")?;
        }
        if !self.missing.is_empty() {
            write!(f, "; missing: {}", self.missing.join(", "))?;
        }
        if self.may_lack_pools {
            write!(f, "; MinIO's list of pools is not available, so check that these are all of its drives")?;
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(crate) struct Format {
    kind: Kind,
    deployment: Option<String>,
    drive: Option<String>,
    /// The ids of the drives of each set of this drive's pool.
    pool: Vec<Vec<String>>,
}

impl Format {
    pub fn parse(content: &[u8]) -> Option<Self> {
        let mut json: Value = serde_json::from_slice(content).ok()?;
        let deployment = json["id"].as_str().map(|id| id.escape_debug().to_string());
        match json["format"].as_str()? {
            "fs" => Some(Self { kind: Kind::Filesystem, deployment, drive: None, pool: Vec::new() }),
            "xl" | "xl-single" if json["xl"]["version"] == "3" => {
                let drive = json["xl"]["this"].as_str()?.to_owned();
                let pool: Vec<Vec<String>> = serde_json::from_value(json.pointer_mut("/xl/sets")?.take()).ok()?;
                let is_valid = pool.iter().all(|set| (1..=SET_DRIVES_MAX).contains(&set.len()))
                    && pool.iter().any(|set| set.contains(&drive));
                is_valid.then_some(Self { kind: Kind::Erasure, deployment, drive: Some(drive), pool })
            }
            _ => None,
        }
    }
}

fn open_drive(path: &Path, may_be_plain: bool) -> io::Result<(Drive, Format)> {
    let root = Directory::open(path)?.ok_or_else(|| io::Error::other("it does not exist"))?;
    let format = match root.child(SYSTEM_DIRECTORY)? {
        Some(system) => {
            (system.read(FORMAT_FILE, FORMAT_BYTES_MAX)?.as_deref().and_then(Format::parse)).ok_or_else(|| {
                io::Error::other(format!("its {FORMAT_FILE} is missing, damaged or of an unknown version"))
            })?
        }
        None if root.is_empty()? => return Err(io::Error::other("it is empty")),
        None if path.canonicalize()?.iter().any(|name| name == CAIRN_DIRECTORY || name == SYSTEM_DIRECTORY) => {
            return Err(io::Error::other("it holds a server's own files"));
        }
        None if path.canonicalize()?.ancestors().any(|outer| outer.join(SYSTEM_DIRECTORY).exists()) => {
            return Err(io::Error::other("it is inside a drive of MinIO"));
        }
        None if may_be_plain => Format { kind: Kind::Plain, deployment: None, drive: None, pool: Vec::new() },
        None => return Err(io::Error::other(format!("it has no {SYSTEM_DIRECTORY}"))),
    };
    let name = path.display().to_string();
    let is_formatted = format.kind != Kind::Plain;
    let id = format.drive.clone();
    Ok((Drive { name, path: path.to_owned(), id, root: Some(root), is_formatted, ..Drive::default() }, format))
}

/// `unusable` receives the paths that hold no drive, each with the reason.
pub(crate) fn arrange(paths: &[PathBuf], unusable: &mut Vec<String>) -> Result<(Layout, Vec<Set>)> {
    let mut opened = Vec::new();
    for path in paths {
        match open_drive(path, paths.len() == 1).map_err(|error| (Error::of_file(path.display(), &error), error)) {
            Ok(found) => opened.push(found),
            Err((Error::Unreadable(_), reason)) => unusable.push(format!("{} ({reason})", path.display())),
            Err((error, _)) => return Err(error),
        }
    }
    let (first, format) = opened.first().ok_or_else(|| Error::Unavailable("no source drive was found".into()))?;
    let first = first.name.clone();
    let deployment = format.deployment.clone();
    let mut layout = Layout {
        kind: format.kind,
        deployment,
        pools: 1,
        sets: 1,
        drives: 1,
        missing: Vec::new(),
        may_lack_pools: false,
    };
    let mut pools = BTreeSet::new();
    let mut by_id = BTreeMap::new();
    for (drive, format) in opened {
        let name = drive.name.clone();
        if format.kind != layout.kind || format.deployment != layout.deployment {
            let message = format!("{first} and {name} belong to different MinIO deployments; name the drives of one");
            return Err(Error::Unavailable(message));
        }
        if let Some(other) = by_id.insert(format.drive, Arc::new(drive)) {
            let message = format!("{} and {name} are the same drive or copies of it; name only one", other.name);
            return Err(Error::Unavailable(message));
        }
        pools.insert(format.pool);
    }
    if layout.kind != Kind::Erasure {
        return Ok((layout, vec![Set { drives: by_id.into_values().collect() }]));
    }
    let mut sets = Vec::new();
    for (ids, set) in pools.iter().flat_map(|pool| pool.iter().zip(1..)) {
        let drives = ids.iter().zip(1..).map(|(id, position)| {
            by_id.remove(&Some(id.clone())).unwrap_or_else(|| {
                let name = format!("drive {position} of set {set} ({})", id.escape_debug());
                layout.missing.push(name.clone());
                Arc::new(Drive { name, ..Drive::default() })
            })
        });
        sets.push(Set { drives: drives.collect() });
    }
    if unusable.len() == layout.missing.len() {
        layout.missing.clone_from(unusable);
    }
    let drives = sets.iter().map(|set| set.drives.len()).sum();
    Ok((Layout { pools: pools.len(), sets: sets.len(), drives, ..layout }, sets))
}
