//! The repair leader's side of a rewrite, which moves extents into one new stripe. Packing, compaction, re-encoding, profile changes
//! and transitions differ only in the extents that they select (`docs/design/repair.md#rewriting-intact-data`).
//!
//! ```text
//! stripe 1 |a|b|x|  \    a worker on any node                  CreateStripe 3
//! stripe 2 |c|x|     > stripe 3 |a|b|c|, durable, verified --> MoveExtent a, b (from 1), c (from 2)   one proposal
//!                   /                                          FinalizeStripe 3
//! ```
//!
//! An extent keeps its id and its ciphertext, so nothing that references it changes and no key is needed. The move of an extent that
//! was deleted or moved in the meantime is rejected individually. A crash before the proposal leaves only orphans, and a crash after
//! it leaves nothing to redo. An old stripe is released with its last live extent, like any other.

pub(crate) mod selection;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::{DriveId, FailureDomain, Geometry, NodeId, Ring, Scheme, StripeId, StripeShape};
use cairn_placement::{ImpairedDrives, Layout, PlaceError, Shortage, StripePlacer, UsableDrives};
use cairn_state_machine::operation::ProfileChange;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::stripe::PlacedChunk;
use cairn_state_machine::{Operation, Outcome, Rejection, RowError};
use futures::{StreamExt, stream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

use self::selection::Selection;
use self::workers::Workers;
use crate::error::RepairError;
use crate::execute::dispatch::BATCH_TIMEOUT;
use crate::execute::failpoints::Failpoint;
use crate::execute::worker::MoveWorker;
use crate::execute::worker::rewrite::{RewriteOutcome, RewriteReport, RewriteTask, Source, TargetFault};
use crate::plan::Reshape;
use crate::plan::geometry::is_sufficient;
use crate::plan::space::may_borrow;
use crate::scan::broken::Rescue;
use crate::scan::drive_states;
use crate::scan::faults::FaultQueue;
use crate::status::StatusTracker;
use crate::throttle::headroom::room_bytes;
use crate::throttle::peers::{RepairPeers, WorkerError};

/// Each retry of a rewrite leaves out a worker, a source or a target drive that has failed.
const ATTEMPTS_MAX: usize = 6;

const TOC_READS_IN_FLIGHT_MAX: usize = 8;

/// For this long after a failed write, a drive is chosen only if the stripe cannot do without it.
const COOLDOWN: Duration = Duration::from_secs(60);

/// The extents for one new stripe.
#[derive(Debug, Clone)]
pub struct Rewrite {
    pub(crate) selections: Vec<Selection>,
    pub(crate) profile: ProfileId,
    pub(crate) destination: Destination,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Destination {
    /// The profile's geometry, narrowed to the usable drives as for a client's write.
    Fitted,
    /// Exactly this geometry, on any usable drives. Used for endangered data.
    Anywhere(Geometry),
    /// Exactly this geometry. The extents stay if unavailable drives would force another drive class or fewer failure domains.
    Spread(Geometry),
    /// Exactly this scheme, without making a drive nearly full.
    WithRoom(Scheme),
    /// The extents change their profile. They are not moved if the usable drives cannot provide its class and fault tolerance.
    NewProfile(Geometry),
}

impl Rewrite {
    /// A rewrite of the live extents of these stripes. `batch` must not be empty.
    pub fn of_stripes(batch: &[Reshape]) -> Self {
        let selections = batch.iter().map(|reshape| Selection::Stripe(reshape.stripe)).collect();
        let Reshape { to, fitted_for, .. } = batch[0];
        let destination = match fitted_for {
            _ if batch.iter().any(Reshape::is_endangered) => Destination::Anywhere(to),
            Some(domain) => Destination::WithRoom(Scheme { geometry: to, domain }),
            None => Destination::Spread(to),
        };
        Self { selections, profile: batch[0].row.profile(), destination }
    }

    pub(crate) fn of_rescue(rescue: Rescue) -> Self {
        Self {
            profile: rescue.profile,
            selections: vec![Selection::Readable(rescue)],
            destination: Destination::Fitted,
        }
    }
}

#[derive(Debug, Default)]
pub struct Rewritten {
    /// The number of stripes whose selected extents have moved.
    pub stripes: u64,
    /// The size of those stripes, including dead data.
    pub stripe_bytes: u64,
    pub extents: u64,
    pub bytes: u64,
    /// Errors that kept extents in place.
    pub failures: Vec<RepairError>,
}

#[derive(Debug)]
struct DriveMap {
    layout: Arc<Layout>,
    nodes: BTreeMap<DriveId, NodeId>,
    active_nodes: usize,
}

#[derive(Debug)]
pub struct Rewriter {
    pub(crate) stripes: Arc<StripePlacer>,
    local: Arc<MoveWorker>,
    peers: Option<Arc<dyn RepairPeers>>,
    faults: Arc<FaultQueue>,
    status: StatusTracker,
    workers: Workers,
    drive_map: Mutex<Option<Arc<DriveMap>>>,
    failed_at: Mutex<BTreeMap<DriveId, Instant>>,
}

impl Rewriter {
    pub fn new(
        stripes: Arc<StripePlacer>,
        local: Arc<MoveWorker>,
        peers: Option<Arc<dyn RepairPeers>>,
        faults: Arc<FaultQueue>,
        status: StatusTracker,
    ) -> Self {
        let workers = Workers::new();
        Self {
            stripes,
            local,
            peers,
            faults,
            status,
            workers,
            drive_map: Mutex::default(),
            failed_at: Mutex::default(),
        }
    }

    /// The number of concurrent rewrites that keeps every node's worker busy.
    pub fn window(&self) -> Result<usize, RowError> {
        Ok(Workers::window(self.nodes()?))
    }

    /// The number of nodes that have an active drive.
    pub(crate) fn nodes(&self) -> Result<usize, RowError> {
        Ok(self.drive_map()?.active_nodes)
    }

    pub(crate) async fn slot(&self, weight: u32) -> Result<OwnedSemaphorePermit, RowError> {
        Ok(self.workers.slot(self.window()?, weight).await)
    }

    /// The geometry for data that moves to a profile. `None` if the usable drives cannot provide its class and fault tolerance.
    pub(crate) fn geometry(&self, profile: ProfileId) -> Result<Option<Geometry>, RowError> {
        let DriveMap { layout, nodes, .. } = &*self.drive_map()?;
        let (_, usable) = layout.select(profile, self.stripes.topology.usable(layout), 0);
        let geometry = layout.shape(usable.iter()).fit_or_lower(layout.scheme(profile)).map(|it| it.geometry);
        Ok(geometry.filter(|_| is_sufficient(layout, profile, None, nodes.keys().copied(), &usable)))
    }

    /// Runs a rewrite without throttling; the caller must apply the rate limit.
    pub async fn run(&self, rewrite: &Rewrite) -> Rewritten {
        let mut done = Rewritten::default();
        if let Err(error) = Box::pin(self.try_run(rewrite, &mut done)).await {
            done.failures.push(error);
        }
        done
    }

    async fn try_run(&self, rewrite: &Rewrite, done: &mut Rewritten) -> Result<(), RepairError> {
        // While the view is open, the sources are not garbage-collected (invariant 7).
        let view = self.stripes.client.read().await?;
        let located: Vec<_> = rewrite.selections.iter().map(|it| it.locate(&self.stripes.reader, &view)).collect();
        let mut sources = Vec::new();
        for located in stream::iter(located).buffered(TOC_READS_IN_FLIGHT_MAX).collect::<Vec<_>>().await {
            match located {
                Ok(source) => sources.extend(source),
                Err(error) => done.failures.push(error),
            }
        }
        let mut failed = BTreeMap::new();
        for attempt in 0..ATTEMPTS_MAX {
            if sources.is_empty() {
                return Ok(());
            }
            // The ticket prevents the chunks from being condemned before they are committed. Each attempt has its own ticket, so
            // late writes from an abandoned attempt are never committed.
            let ticket = self.stripes.client.begin_write();
            let task = self.plan_task(rewrite, StripeId(ticket.id()), sources, &failed)?;
            // Only the first attempt is delegated. Retries run on this node, in case the other node failed because it cannot
            // reach the drives.
            let outcome = if attempt == 0 { self.delegate(&task).await? } else { Some(self.run_locally(&task).await) };
            if let Some(RewriteOutcome::Written(shape, offsets)) = &outcome {
                match self.commit(rewrite, &task, *shape, offsets, done).await {
                    Err(RepairError::Rejected(Rejection::DriveNotActive { .. })) => {
                        // A read barrier, so that the next attempt has the new layout.
                        self.stripes.client.read().await?;
                    }
                    result => return result,
                }
            }
            sources = task.sources;
            match outcome {
                Some(RewriteOutcome::Undecodable(stripes)) => {
                    sources.retain(|source| source.stripe().is_none_or(|stripe| !stripes.contains_key(&stripe)));
                    let error = |(stripe, reason)| RepairError::Undecodable { stripe, reason };
                    done.failures.extend(stripes.into_iter().map(error));
                }
                Some(RewriteOutcome::TargetsFailed(targets)) => failed.extend(targets),
                Some(RewriteOutcome::Written(..)) | None => {}
            }
        }
        Err(target_error(&failed).unwrap_or(PlaceError::Busy.into()))
    }

    /// Chooses the geometry and the drives, without those that have `failed` in this rewrite.
    fn plan_task(
        &self,
        rewrite: &Rewrite,
        stripe: StripeId,
        sources: Vec<Source>,
        failed: &BTreeMap<DriveId, TargetFault>,
    ) -> Result<RewriteTask, RepairError> {
        let DriveMap { layout, nodes, .. } = &*self.drive_map()?;
        let too_few = || target_error(failed).unwrap_or(PlaceError::TooFewDrives(None).into());
        let bytes: u64 = sources.iter().flat_map(Source::entries).map(|entry| entry.length).sum();
        let (ring, usable, geometry) = match rewrite.destination {
            Destination::Fitted => {
                let mut impaired = ImpairedDrives::default();
                for (&drive, fault) in failed {
                    let list = if *fault == TargetFault::Full { &mut impaired.full } else { &mut impaired.failed };
                    list.insert(drive);
                }
                let chunk_bytes = bytes / layout.geometry(rewrite.profile).k() as u64;
                impaired.slow = self.doubtful(layout.active_drives().iter(), chunk_bytes);
                match self.stripes.targets(layout, rewrite.profile, impaired, bytes as usize) {
                    Ok(targets) => (targets.ring, targets.drives, targets.scheme.geometry),
                    Err(Shortage::Space) => return Err(PlaceError::Full.into()),
                    Err(Shortage::Drives) => return Err(too_few()),
                }
            }
            Destination::Anywhere(geometry)
            | Destination::Spread(geometry)
            | Destination::WithRoom(Scheme { geometry, .. })
            | Destination::NewProfile(geometry) => {
                let (ring, usable) = self.drives_for(rewrite, geometry, &sources, failed)?.ok_or_else(too_few)?;
                let doubtful = self.doubtful(usable.iter(), bytes / geometry.k() as u64);
                (ring, without_if_exact(layout, usable, &doubtful, geometry), geometry)
            }
        };
        let chosen = ring.place(stripe, geometry, &|drive| usable.contains(drive)).map_err(|_| too_few())?;
        let targets = ring.arrange(geometry, chosen);
        let read = sources.iter().filter_map(Source::row).flat_map(|row| &row.positions).map(|placed| &placed.drive);
        let nodes = read.chain(&targets).filter_map(|drive| Some((*drive, *nodes.get(drive)?))).collect();
        // Use the log's time, because a recovery compares a chunk's time with the end of the metadata backup.
        Ok(RewriteTask { stripe, geometry, written: self.stripes.client.applied_time(), sources, targets, nodes })
    }

    /// The ring and the drives for a rewrite with exactly this geometry. `None` if the destination forbids a write to them.
    fn drives_for(
        &self,
        rewrite: &Rewrite,
        geometry: Geometry,
        sources: &[Source],
        failed: &BTreeMap<DriveId, TargetFault>,
    ) -> Result<Option<(Arc<Ring>, UsableDrives)>, RowError> {
        let DriveMap { layout, nodes, .. } = &*self.drive_map()?;
        // Exclude failed drives only after the selection, so that writes to a full class do not spill into other classes.
        let (ring, selected) =
            layout.select(rewrite.profile, self.stripes.topology.usable(layout), geometry.positions());
        let usable = selected.without(&failed.keys().copied().collect());
        let suffices = |exact| is_sufficient(layout, rewrite.profile, exact, nodes.keys().copied(), &usable);
        let domain = layout.scheme(rewrite.profile).domain;
        let allowed = match rewrite.destination {
            Destination::Fitted | Destination::Anywhere(_) if domain > FailureDomain::Drive => {
                let nearly_full = self.nearly_full(&usable, geometry, sources);
                Some(without_if_exact(layout, usable, &nearly_full, geometry))
            }
            Destination::Fitted | Destination::Anywhere(_) => Some(usable),
            Destination::Spread(_) => suffices(Some(geometry)).then_some(usable),
            Destination::WithRoom(scheme) => {
                let nearly_full = self.nearly_full(&usable, geometry, sources);
                Some(usable.without(&nearly_full)).filter(|drives| layout.shape(drives.iter()).holds(scheme))
            }
            Destination::NewProfile(_) => {
                let fitted = layout.shape(usable.iter()).fit_or_lower(Scheme { geometry, domain });
                (suffices(None) && fitted.is_some_and(|it| it.geometry == geometry)).then_some(usable)
            }
        };
        Ok(allowed.map(|drives| (ring.clone(), drives)))
    }

    /// The nearly full drives, except those on which the rewrite frees more than it writes.
    fn nearly_full(&self, drives: &UsableDrives, to: Geometry, sources: &[Source]) -> BTreeSet<DriveId> {
        let has_room = |drive| self.stripes.drives.get(drive).is_ok_and(|store| room_bytes(&store.health()) > 0);
        let is_relieved = |drive| sources.iter().filter_map(Source::row).any(|row| may_borrow(row, to, drive));
        drives.iter().filter(|&drive| !has_room(drive) && !is_relieved(drive)).collect()
    }

    /// The drives that are likely to fail a write, which would make orphans of the stripe's other chunks.
    fn doubtful(&self, drives: impl Iterator<Item = DriveId>, chunk_bytes: u64) -> BTreeSet<DriveId> {
        let is_full = |drive: &DriveId| {
            self.stripes.drives.get(*drive).is_ok_and(|store| store.health().available_bytes <= chunk_bytes)
        };
        let mut doubtful: BTreeSet<DriveId> = drives.filter(is_full).collect();
        doubtful.extend(self.status.unavailable().unresponsive_drives());
        let mut failed_at = self.failed_at.lock();
        failed_at.retain(|_, at| at.elapsed() < COOLDOWN);
        doubtful.extend(failed_at.keys());
        doubtful
    }

    /// Runs a task on the least busy node. Returns `None` if the task was sent to another node and did not succeed there.
    async fn delegate(&self, task: &RewriteTask) -> Result<Option<RewriteOutcome>, RowError> {
        let DriveMap { layout, nodes, .. } = &*self.drive_map()?;
        let usable = self.stripes.topology.usable(layout);
        // Prefer a node with a target drive, because writing a chunk locally saves a transfer.
        let drives = task.targets.iter().copied().chain(usable.iter());
        let assignment = self.workers.assign(drives.filter_map(|drive| nodes.get(&drive).copied()));
        let (Some(peers), Some(assignment)) = (&self.peers, &assignment) else {
            return Ok(Some(self.run_locally(task).await));
        };
        let node = assignment.node;
        let reason = match timeout(BATCH_TIMEOUT, peers.rewrite(node, task)).await {
            Ok(Ok(report)) => match self.accept(report) {
                RewriteOutcome::Written(shape, offsets)
                    if shape.geometry != task.geometry || offsets.len() != task.entries().count() =>
                {
                    "its report does not match the task".to_owned()
                }
                written @ RewriteOutcome::Written(..) => return Ok(Some(written)),
                RewriteOutcome::TargetsFailed(targets) if targets.len() <= task.geometry.parity() => return Ok(None),
                RewriteOutcome::TargetsFailed(_) => "it cannot write to the targets".to_owned(),
                RewriteOutcome::Undecodable(_) => "it cannot read the sources".to_owned(),
            },
            Ok(Err(WorkerError::RunLocally)) => return Ok(Some(self.run_locally(task).await)),
            Ok(Err(WorkerError::Failed(reason))) => reason,
            Err(_) => format!("no response within {BATCH_TIMEOUT:?}"),
        };
        tracing::warn!(%node, reason, "a node failed to rewrite a stripe; the leader tries");
        self.workers.exclude(node);
        Ok(None)
    }

    async fn run_locally(&self, task: &RewriteTask) -> RewriteOutcome {
        self.accept(self.local.rewrite(task).await)
    }

    fn accept(&self, report: RewriteReport) -> RewriteOutcome {
        for position in report.faults {
            self.faults.add(position);
        }
        if let RewriteOutcome::TargetsFailed(targets) = &report.outcome {
            for (&drive, fault) in targets {
                tracing::warn!(%drive, ?fault, "cannot store a rewritten chunk; trying another drive");
                self.failed_at.lock().insert(drive, Instant::now());
                if *fault == TargetFault::ReadBack {
                    self.status.record_failure(&RepairError::ReadBack(drive));
                }
            }
        }
        report.outcome
    }

    /// Commits the new stripe and the extent moves. The state machine checks that the drives and this session are still active
    /// (invariant 6).
    async fn commit(
        &self,
        rewrite: &Rewrite,
        task: &RewriteTask,
        shape: StripeShape,
        offsets: &[u64],
        done: &mut Rewritten,
    ) -> Result<(), RepairError> {
        let stripe = task.stripe;
        let profile = rewrite.profile;
        let positions = task.targets.iter().map(|&drive| PlacedChunk { drive, write: stripe.0 }).collect();
        let mut proposal = vec![Operation::CreateStripe { id: stripe, shape, positions }];
        if profile != ProfileId::STANDARD {
            proposal.push(Operation::Profile(ProfileChange::SetForStripe { stripe, profile }));
        }
        // The index of each move in the proposal.
        let mut moves = Vec::new();
        let extents = task.sources.iter().flat_map(|it| it.entries().iter().map(|entry| (entry.extent, it.stripe())));
        for ((extent, from), &offset) in extents.zip(offsets) {
            moves.push(proposal.len());
            proposal.push(Operation::MoveExtent { extent, from, stripe, offset });
            if matches!(rewrite.destination, Destination::NewProfile(_)) {
                proposal.push(Operation::Profile(ProfileChange::SetForExtent { extent, stripe, profile }));
            }
        }
        proposal.push(Operation::FinalizeStripe { id: stripe });
        let outcomes = self.stripes.client.propose(proposal).await?;
        if let Outcome::Rejected(rejection) = &outcomes[0] {
            return Err(RepairError::Rejected(rejection.clone()));
        }
        Failpoint::ExtentsMoved.hit();
        for (entry, _) in task.entries().zip(moves).filter(|(_, at)| outcomes[*at] == Outcome::Done) {
            done.extents += 1;
            done.bytes += entry.length;
        }
        for row in task.sources.iter().filter_map(Source::row) {
            done.stripes += 1;
            done.stripe_bytes += row.shape.data_bytes();
        }
        Ok(())
    }

    fn drive_map(&self) -> Result<Arc<DriveMap>, RowError> {
        let layout = self.stripes.topology.layout()?;
        if let Some(known) = self.drive_map.lock().clone().filter(|known| Arc::ptr_eq(&known.layout, &layout)) {
            return Ok(known);
        }
        let states = drive_states(&self.stripes.client.read_stale())?;
        let nodes: BTreeMap<DriveId, NodeId> = states.into_iter().map(|(drive, row)| (drive, row.node)).collect();
        let active = nodes.iter().filter(|(drive, _)| layout.is_active(**drive)).map(|(_, node)| node);
        let active_nodes = active.collect::<BTreeSet<_>>().len();
        Ok(self.drive_map.lock().insert(Arc::new(DriveMap { layout, nodes, active_nodes })).clone())
    }
}

/// Excludes the `avoided` drives, unless a stripe of exactly this geometry would then not fit, or survive fewer nodes or zones.
fn without_if_exact(
    layout: &Layout,
    usable: UsableDrives,
    avoided: &BTreeSet<DriveId>,
    geometry: Geometry,
) -> UsableDrives {
    let preferred = layout.without_if_safe(usable.clone(), avoided, Scheme { geometry, domain: FailureDomain::Drive });
    if preferred.count() >= geometry.positions() { preferred } else { usable }
}

/// The error for a rewrite whose targets have failed. `Full` takes precedence, because it makes a job wait for space.
fn target_error(failed: &BTreeMap<DriveId, TargetFault>) -> Option<RepairError> {
    let (&drive, fault) = failed.iter().max_by_key(|(_, fault)| **fault == TargetFault::Full)?;
    Some(match fault {
        TargetFault::Full => PlaceError::Full.into(),
        TargetFault::Write(reason) => RepairError::Write { drive, reason: reason.clone() },
        TargetFault::ReadBack => RepairError::ReadBack(drive),
    })
}
