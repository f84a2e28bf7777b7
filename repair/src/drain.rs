//! What it means to take drives out of use, as data: how much has to move, where there is room for it, and what the cluster
//! survives afterwards. Judged before anything is asked for, and once more by the server that changes the drives' states.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::geometry::POSITIONS_MAX;
use cairn_core::{Clock, DriveId, Drives, Geometry, NodeId, Ring, RingDrive, SessionId, StripeId, WriteId};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState};
use cairn_state_machine::{Row, RowError, RowSource};

use crate::census::{drive_states, standard, stripe_page};
use crate::room::spare_bytes;
use crate::supervise::zones;

/// How many stripes are placed to see how far they spread.
const SAMPLED_STRIPES: u64 = 256;

/// How many chunks are read back to see how fast the drives are.
const SAMPLED_CHUNKS: usize = 16;

/// How long that may take.
const SAMPLING: Duration = Duration::from_secs(1);

/// Each byte that moves is read, written and read back.
const TIMES_OVER: u64 = 3;

/// Where drives have their room: a number that those share whose directories lie on one device. None where it is not known; then
/// each is taken to have a device of its own.
pub type Devices = BTreeMap<DriveId, u64>;

/// What is to move, and what follows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrainPlan {
    /// The drives that are to be emptied.
    pub drives: BTreeSet<DriveId>,
    /// Chunks on them.
    pub chunks: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Active drives that are left.
    pub drives_left: usize,
    /// What these may be filled with.
    pub room_bytes: u64,
    /// How many drives may be lost afterwards, as now.
    pub survives_drives: usize,
    /// How many nodes may be lost now.
    pub survives_nodes_now: usize,
    /// How many nodes may be lost afterwards.
    pub survives_nodes_then: usize,
}

/// Why drives cannot be drained. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CannotDrain {
    /// Each position of a stripe needs a drive of its own.
    #[error(
        "data is coded {geometry}, which takes {} drives, and {left} would be left: add drives first (cairn drive add)",
        geometry.positions()
    )]
    TooFewDrives {
        /// The widest geometry there is.
        geometry: Geometry,
        /// How many drives would be left.
        left: usize,
    },
    /// The others have no room for it.
    #[error(
        "{bytes} bytes have to move, and the other drives have room for {room_bytes}: delete something, or add drives"
    )]
    TooLittleRoom {
        /// What has to move.
        bytes: u64,
        /// What the others take, a reserve for writers aside.
        room_bytes: u64,
    },
    /// What was on a lost drive is rebuilt by itself, and a removed one holds nothing.
    #[error("drive {drive} is {}: only a drive that is in use can be drained", format!("{state:?}").to_lowercase())]
    NotInUse {
        /// Which drive.
        drive: DriveId,
        /// What the log says of it.
        state: DriveState,
    },
}

/// Judges what it means to drain these drives. Those that are being drained already may be among them.
pub async fn plan(
    rows: &(impl RowSource + Sync),
    drives: &Drives,
    devices: &Devices,
    leaving: &BTreeSet<DriveId>,
) -> Result<Result<DrainPlan, CannotDrain>, RowError> {
    let states = drive_states(rows)?;
    let mut moving = DriveLedgerRow::default();
    for drive in leaving {
        let state = states.get(drive).map_or(DriveState::Removed, |row| row.state);
        if !matches!(state, DriveState::Active | DriveState::Draining) {
            return Ok(Err(CannotDrain::NotInUse { drive: *drive, state }));
        }
        let ledger = DriveLedgerRow::get(rows, drive)?.unwrap_or_default();
        (moving.chunks, moving.bytes) = (moving.chunks + ledger.chunks, moving.bytes + ledger.bytes);
    }
    let stays = |(drive, row): &(&DriveId, &DriveRow)| row.state == DriveState::Active && !leaving.contains(drive);
    let staying: BTreeSet<DriveId> = states.iter().filter(stays).map(|(drive, _)| *drive).collect();
    // With so many left nothing can be too wide, and no stripe has to be looked at.
    if staying.len() < POSITIONS_MAX {
        let geometry = widest(rows, leaving).await?;
        if staying.len() < geometry.positions() {
            return Ok(Err(CannotDrain::TooFewDrives { geometry, left: staying.len() }));
        }
    }
    let room_bytes = room(drives, devices, &staying);
    if room_bytes < moving.bytes {
        return Ok(Err(CannotDrain::TooLittleRoom { bytes: moving.bytes, room_bytes }));
    }
    let (standard, zones) = (standard(rows)?, zones(rows)?);
    let ring = |used: &dyn Fn(&DriveId, &DriveRow) -> bool| {
        let used = states.iter().filter(|(drive, row)| used(drive, row));
        Ring::new(used.map(|(&drive, row)| RingDrive {
            drive,
            node: row.node,
            zone: zones.get(&row.node).cloned().unwrap_or_default(),
            weight: row.weight,
        }))
    };
    let nodes: BTreeMap<DriveId, NodeId> = states.iter().map(|(&drive, row)| (drive, row.node)).collect();
    let now = ring(&|drive, row| row.state == DriveState::Active || leaving.contains(drive));
    let then = ring(&|drive, _| staying.contains(drive));
    Ok(Ok(DrainPlan {
        drives: leaving.clone(),
        chunks: moving.chunks,
        bytes: moving.bytes,
        drives_left: staying.len(),
        room_bytes,
        survives_drives: standard.m(),
        survives_nodes_now: survives_nodes(&now, &nodes, standard),
        survives_nodes_then: survives_nodes(&then, &nodes, standard),
    }))
}

/// What lies on drives that stay in use, whether others could do without them or not.
pub fn untouched(rows: &impl RowSource, drives: &BTreeSet<DriveId>) -> Result<DrainPlan, RowError> {
    let mut there = DriveLedgerRow::default();
    for drive in drives {
        let ledger = DriveLedgerRow::get(rows, drive)?.unwrap_or_default();
        (there.chunks, there.bytes) = (there.chunks + ledger.chunks, there.bytes + ledger.bytes);
    }
    let active = drive_states(rows)?.values().filter(|row| row.state == DriveState::Active).count();
    Ok(DrainPlan {
        drives: drives.clone(),
        chunks: there.chunks,
        bytes: there.bytes,
        drives_left: active,
        room_bytes: 0,
        survives_drives: standard(rows)?.m(),
        survives_nodes_now: 0,
        survives_nodes_then: 0,
    })
}

/// The widest geometry of what lies on these drives and of what is written from now on.
async fn widest(rows: &(impl RowSource + Sync), leaving: &BTreeSet<DriveId>) -> Result<Geometry, RowError> {
    let mut widest = standard(rows)?;
    let mut after = None;
    loop {
        let page = stripe_page(rows, after)?;
        let there = |row: &StripeRow| row.positions.iter().any(|placed| leaving.contains(&placed.drive));
        for (_, row) in page.iter().filter(|(_, row)| there(row)) {
            if row.shape.geometry.positions() > widest.positions() {
                widest = row.shape.geometry;
            }
        }
        after = match page.last() {
            Some((last, _)) => Some(*last),
            None => return Ok(widest),
        };
        // There may be millions, and others want to be served.
        tokio::task::yield_now().await;
    }
}

/// What these drives may be filled with. Drives that share a device share its room.
fn room(drives: &Drives, devices: &Devices, staying: &BTreeSet<DriveId>) -> u64 {
    let (mut shared, mut own) = (BTreeMap::new(), 0u64);
    for drive in staying {
        let Ok(health) = drives.get(*drive).map(|store| store.health()) else { continue };
        if health.writable.is_err() {
            continue;
        }
        let spare = spare_bytes(&health);
        match devices.get(drive) {
            Some(device) => {
                shared.insert(*device, spare);
            }
            None => own = own.saturating_add(spare),
        }
    }
    shared.into_values().fold(own, u64::saturating_add)
}

/// How many nodes may be lost at once, whichever they are.
fn survives_nodes(ring: &Ring, nodes: &BTreeMap<DriveId, NodeId>, geometry: Geometry) -> usize {
    let survives = |sample: u64| {
        // Any ids do: they are only points on the ring.
        let stripe = StripeId(WriteId { session: SessionId(0), counter: sample });
        let placed = ring.place(stripe, geometry.positions(), &|_| true).ok()?;
        let mut held: BTreeMap<NodeId, usize> = BTreeMap::new();
        for drive in placed {
            *held.entry(*nodes.get(&drive)?).or_default() += 1;
        }
        let mut counts: Vec<usize> = held.into_values().collect();
        counts.sort_unstable_by(|a, b| b.cmp(a));
        let mut lost = 0;
        let survived = counts.into_iter().take_while(|held| {
            lost += held;
            lost <= geometry.m()
        });
        Some(survived.count())
    };
    (0..SAMPLED_STRIPES).filter_map(survives).min().unwrap_or(0)
}

/// How fast these drives could be emptied, by how fast they read back some of what they hold; none where nothing is there, or
/// nothing answers in time.
pub async fn speed(drives: &Drives, leaving: &BTreeSet<DriveId>, clock: &dyn Clock) -> Option<u64> {
    let began = clock.elapsed();
    let mut read = 0u64;
    let sampling = async {
        for drive in leaving {
            let Ok(store) = drives.get(*drive) else { continue };
            let some = store.list(None, SAMPLED_CHUNKS).await.unwrap_or_default();
            for chunk in some {
                if let Ok(head) = store.read_back(chunk.name).await {
                    read += u64::from(head.length());
                }
            }
        }
    };
    // What was read until then says enough.
    drop(tokio::time::timeout(SAMPLING, sampling).await);
    let millis = u64::try_from(clock.elapsed().since(began).as_millis()).unwrap_or(u64::MAX).max(1);
    Some(read.saturating_mul(1000) / millis / TIMES_OVER).filter(|&speed| speed > 0)
}
