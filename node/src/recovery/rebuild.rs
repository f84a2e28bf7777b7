//! The first half of a recovery: finds the copy of the metadata, and rebuilds the rows from it beside the old ones.

use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::Context as _;
use cairn_admin_api::format::{bytes, timestamp};
use cairn_backup::store::ScannedDrives;
use cairn_backup::{BackupError, Catalog, DataPoint, Repository, RestorePoint};
use cairn_cluster::RemoteDrive;
use cairn_core::{Drives, LogIndex};
use cairn_erasure::StripeReader;
use cairn_metadata::NodeFailure;
use cairn_metadata::export::MetadataSource;
use cairn_metadata::restore::{RestoreError, RestoreTarget, Restored};
use cairn_offsite::PointData;
use cairn_repair::FaultQueue;
use cairn_state_machine::Row;
use cairn_state_machine::rows::backup::{BackupOptions, BackupRow, BackupTarget};
use cairn_state_machine::rows::topology::NodeRow;
use cairn_storage_node::Drive;

use super::commit::{Attempt, Prepared};
use super::dropped::{self, Dropped};
use super::plan::{DataReport, Findings, ScanReport};
use super::stopped_node::{LocalCopy, StoppedNode, close_copy};
use super::survey::{Survey, Surveyor, parse_addresses, rank};
use super::{
    ExternalSettings, NewNode, PointChoice, RecoveryOptions, RecoveryProgress, Refusal, Source, advise_if_locked,
};
use crate::config::cluster_file::ClusterFile;
use crate::config::cluster_secret::ClusterSecret;
use crate::drives::local::drive_options;
use crate::drives::markers::drill;
use crate::drives::opening::open_all;
use crate::environment::Environment;
use crate::metadata_store::MetadataStore;
use crate::peers::recovery::{self as rpc, LogState, PAGE_BYTES, RemoteExport};
use crate::recovery::new_generation::NewGeneration;

/// How far the newest restore point with object data usually lags behind the backup's log. A longer lag means that the upload was
/// behind or `--data` was turned off, and causes a warning.
const USUAL_POINT_AGE_MS: u64 = 5 * 60_000;

type Report<'a> = &'a (dyn Fn(RecoveryProgress) + Sync);

/// Rebuilds the metadata and returns the plan. The drives stay locked until the result is committed or abandoned. An error, which
/// may be a [`Refusal`], leaves the cluster as it was.
pub async fn prepare(
    env: &Environment,
    mut options: RecoveryOptions,
    source: Source<'_>,
    progress: Report<'_>,
) -> anyhow::Result<Prepared> {
    let to_scan = if let Source::Scan { dirs, .. } = &source { &dirs[..] } else { &[] };
    if options.is_drill {
        options.network = drill::network(Ipv4Addr::LOCALHOST.into());
    } else if let Some(drive) = drill::find_marked(&*env.files, &[&options.dirs[..], to_scan].concat()) {
        return Err(Refusal::DrillDrive(drive.clone()).into());
    }
    let is_external = matches!(source, Source::Backup { .. } | Source::NewDrives { .. });
    let is_from_backup = is_external || matches!(source, Source::Scan { .. });
    let has_target = match &source {
        Source::Survivors => false,
        Source::Before { .. } => true,
        Source::Scan { point, .. } | Source::Backup { point, .. } | Source::NewDrives { point, .. } => {
            point.target != RestoreTarget::Latest
        }
    };
    let mut findings = Findings { is_drill: options.is_drill, has_target, is_external, ..Findings::default() };
    if let Source::NewDrives { settings, node, point } = source {
        return Box::pin(onto_new_drives(env, &options, &settings, &node, point, findings, progress)).await;
    }
    let mut node = StoppedNode::open(env, &options, to_scan, is_from_backup).map_err(advise_if_locked)?;
    let rebuilt = match source {
        Source::Survivors => Box::pin(from_survivors(&node, &options, &mut findings, progress)).await,
        Source::Before { index, accept_loss } => {
            Box::pin(before_entry(&node, &options, index, accept_loss, &mut findings, progress)).await
        }
        Source::Scan { point, .. } => Box::pin(from_scan(&node, &options, point, &mut findings, progress)).await,
        Source::Backup { open, location, point } => {
            findings.source = format!("the backup at {location}");
            let repository = open(node.locked.cluster())?;
            Box::pin(from_backup(&mut node, &options, (&repository, point), &mut findings, progress)).await
        }
        Source::NewDrives { .. } => unreachable!("handled above"),
    };
    plan(node, rebuilt.map_err(|error| advise_if_panicked(error, is_from_backup)), &findings).await
}

/// Makes the plan for the rebuilt rows. After any error, including one in `rebuilt`, deletes what the attempt has written.
async fn plan(
    node: StoppedNode,
    rebuilt: anyhow::Result<(Attempt, Restored)>,
    findings: &Findings,
) -> anyhow::Result<Prepared> {
    let planned = async {
        let (mut attempt, restored) = rebuilt?;
        // The restored rows can list nodes that the survey has not contacted. They may have a quorum or a newer log.
        let addresses = parse_addresses(&rpc::addresses(&restored.rows())?);
        attempt.surveyor.ask(&mut attempt.survey, addresses).await?;
        attempt.require_no_quorum(&node, &attempt.survey)?;
        attempt.known = attempt.known.or(attempt.survey.best().map(|(_, rank)| rank));
        attempt.survey.require_nothing_beyond(attempt.known, &Survey::default())?;
        let plan = findings.plan(&node, &attempt, &restored)?;
        anyhow::Ok((attempt, restored, plan))
    };
    match planned.await {
        Ok((attempt, restored, plan)) => {
            let cluster_file = node.cluster_file.clone().filter(|_| findings.is_secret_confirmed);
            Ok(Prepared { plan, cluster_file, node, attempt, restored })
        }
        Err(error) => {
            node.delete_attempt();
            Err(error)
        }
    }
}

fn advise_if_panicked(error: anyhow::Error, is_from_backup: bool) -> anyhow::Error {
    let Some(RestoreError::Apply(NodeFailure::Panicked(panic))) = error.downcast_ref() else { return error };
    let index = panic.index.0;
    let flag = if is_from_backup { format!("--to {}", index.saturating_sub(1)) } else { format!("--before {index}") };
    anyhow::anyhow!("{panic}. Use a release that can apply it, or drop it and all later entries with `{flag}`")
}

/// Asks the peers, and refuses if there is a quorum. The generation is chosen later.
async fn begin(
    node: &StoppedNode,
    options: &RecoveryOptions,
    local: LocalCopy,
    progress: Report<'_>,
) -> anyhow::Result<Attempt> {
    progress(RecoveryProgress::AskingPeers);
    let (surveyor, mut survey) = (Surveyor::new(node, options.network.clone()), Survey::default());
    surveyor.ask(&mut survey, options.peers.iter().copied().chain(parse_addresses(&local.addresses))).await?;
    let attempt = Attempt { surveyor, survey, local, known: None, generation: 0 };
    attempt.require_no_quorum(node, &attempt.survey)?;
    Ok(attempt)
}

/// Like `begin`, but this node does not count toward a quorum, because a restore or `--scan` may replace working metadata.
async fn begin_replacing(
    node: &StoppedNode,
    options: &RecoveryOptions,
    progress: Report<'_>,
) -> anyhow::Result<Attempt> {
    if !node.is_new {
        progress(RecoveryProgress::OpeningLog);
    }
    let local = LocalCopy { can_vote: false, ..node.describe_copy().await };
    begin(node, options, local, progress).await
}

/// Chooses the generation, above `highest` and everything that the drives and the peers have shown, and rebuilds the rows.
async fn rebuild(
    node: &StoppedNode,
    mut attempt: Attempt,
    (source, target): (&dyn MetadataSource, RestoreTarget),
    highest: LogIndex,
    progress: Report<'_>,
) -> anyhow::Result<(Attempt, Restored)> {
    let local = attempt.local.log.copy().map(|copy| copy.index).unwrap_or_default();
    let known = highest.max(local).max(node.highest_generation()).max(attempt.survey.highest_index());
    let new = NewGeneration::after(&node.env, &node.locked, known);
    attempt.generation = new.number;
    let restored = new.restore(source, target, &|step| progress(RecoveryProgress::Restoring(step))).await?;
    Ok((attempt, restored))
}

async fn from_survivors(
    node: &StoppedNode,
    options: &RecoveryOptions,
    findings: &mut Findings,
    progress: Report<'_>,
) -> anyhow::Result<(Attempt, Restored)> {
    anyhow::ensure!(node.record.is_cluster_node(), Refusal::Standalone);
    progress(RecoveryProgress::OpeningLog);
    let (local, store) = node.open_copy().await;
    let rebuilt = async {
        let attempt = begin(node, options, local, progress).await?;
        from_best_copy(node, attempt, store.as_ref(), None, findings, progress).await
    };
    let rebuilt = rebuilt.await;
    close_copy(store).await;
    rebuilt
}

async fn before_entry(
    node: &StoppedNode,
    options: &RecoveryOptions,
    index: LogIndex,
    accept_loss: bool,
    findings: &mut Findings,
    progress: Report<'_>,
) -> anyhow::Result<(Attempt, Restored)> {
    progress(RecoveryProgress::OpeningLog);
    let (local, store) = node.open_copy().await;
    let rebuilt = async {
        let attempt = begin(node, options, local, progress).await?;
        // If any node has halted, `index` must be the entry at which it did. Possibly none has: without a quorum, the survivors
        // may not know that the entry is committed, and so may not have applied it.
        if let Some(halted) = attempt.copies().find_map(|(_, copy)| copy.halted_at) {
            anyhow::ensure!(halted == index, Refusal::OtherEntry(halted.0));
        }
        let (attempt, restored) =
            from_best_copy(node, attempt, store.as_ref(), Some(index), findings, progress).await?;
        let doubts = dropped::doubts(node, &attempt, &restored.rows(), index)?;
        anyhow::ensure!(
            accept_loss || doubts.is_empty(),
            Refusal::MayBeApplied { index: index.0, reasons: doubts.join(", ") }
        );
        let mut files = Vec::new();
        if let Some(store) = &store {
            files.push(dropped::save(node, node.locked.node(), &store.node.export(PAGE_BYTES), index).await?);
        }
        if let Some((peer, _)) = attempt.survey.best() {
            let log = RemoteExport::open(attempt.surveyor.pool(&attempt.survey), peer).await?;
            files.push(dropped::save(node, peer, &log, index).await?);
        }
        findings.dropped = Some(Dropped { index: index.0, doubts, files });
        Ok((attempt, restored))
    };
    let rebuilt = rebuilt.await;
    close_copy(store).await;
    rebuilt
}

/// Rebuilds the rows from the most advanced log: up to its end, or up to but excluding the entry `before`.
async fn from_best_copy(
    node: &StoppedNode,
    mut attempt: Attempt,
    store: Option<&MetadataStore>,
    before: Option<LogIndex>,
    findings: &mut Findings,
    progress: Report<'_>,
) -> anyhow::Result<(Attempt, Restored)> {
    let local = attempt.local.log.copy().map(|copy| rank(node.record.generation, copy));
    // Prefer a local copy that halted at the entry: it has all earlier entries, while a more advanced copy may have checkpointed
    // past that entry.
    let is_local_enough = before.is_some() && attempt.local.log.copy().is_some_and(|copy| copy.halted_at == before);
    let remote = attempt.survey.best().filter(|(_, rank)| Some(*rank) > local && !is_local_enough);
    let (source, best): (Box<dyn MetadataSource>, _) = match (remote, local.zip(store), &attempt.local.log) {
        (Some((peer, rank)), ..) => {
            findings.source = format!("the log of {}", attempt.survey.answers[&peer].address);
            (Box::new(RemoteExport::open(attempt.surveyor.pool(&attempt.survey), peer).await?), rank)
        }
        (None, Some((rank, store)), _) => {
            findings.source = format!("the log of node {}", node.locked.node());
            (Box::new(store.node.export(PAGE_BYTES)), rank)
        }
        (None, None, LogState::Unusable { reason, .. }) => return Err(Refusal::NoCopy(reason.clone()).into()),
        (None, None, _) => unreachable!("a copy that is not unusable is open"),
    };
    let copy = remote.map_or(&attempt.local.log, |(peer, _)| &attempt.survey.answers[&peer].state.log).copy();
    findings.committed_time = copy.filter(|_| before.is_none()).map(|copy| copy.applied.time);
    attempt.known = local.max(attempt.survey.best().map(|(_, rank)| rank));
    let last = before.map(|index| LogIndex(index.0.saturating_sub(1)));
    let target = last.map_or(RestoreTarget::Latest, RestoreTarget::Index);
    let rebuilt = rebuild(node, attempt, (&*source, target), LogIndex(0), progress).await;
    let (attempt, restored) = rebuilt.with_context(|| format!("cannot copy {}", findings.source))?;
    let reached = restored.point().index;
    let expected = last.unwrap_or(best.2);
    anyhow::ensure!(
        last.is_none_or(|last| reached <= last),
        "{} has a checkpoint after that entry: run the command on a node that has halted",
        findings.source
    );
    anyhow::ensure!(
        reached >= expected,
        "{} ends at index {reached}, not {expected}: repeat the command",
        findings.source
    );
    Ok((attempt, restored))
}

/// Restores onto empty drives. Checks the backup key and the restore point before it formats them.
async fn onto_new_drives(
    env: &Environment,
    options: &RecoveryOptions,
    settings: &ExternalSettings,
    new: &NewNode,
    choice: PointChoice,
    mut findings: Findings,
    progress: Report<'_>,
) -> anyhow::Result<Prepared> {
    let (location, key) = settings.parse(BackupOptions { as_of: new.as_of, ..BackupOptions::default() })?;
    findings.source = format!("the backup at {location}");
    let repository = Repository::identify(location.open(&env.backup_context())?, key).await.map_err(|error| match error {
        BackupError::Empty => anyhow::anyhow!("{error} at {location}. If it was locked and has been deleted, give --as-of with a time at which it was intact"),
        error => error.into(),
    })?;
    if let Some(as_of) = new.as_of {
        let now = repository.time().await?;
        // Allow some slack, because the location gives its time in whole seconds.
        anyhow::ensure!(
            as_of.0 <= now.0 + 2000,
            "--as-of is in the future: the time at the location is {}",
            timestamp(now)
        );
    }
    let catalog = repository.catalog().await?;
    let data_point = chosen(catalog.clone(), choice)?.select_point(choice.target, choice.force)?;
    let mut node =
        StoppedNode::format(env, options, repository.cluster(), new.is_cluster_node).map_err(advise_if_locked)?;
    let rebuilt = async {
        let (attempt, mut restored) =
            from_data_point(&mut node, options, (&repository, choice), &catalog, data_point, &mut findings, progress)
                .await?;
        new.amend(&node, settings, &mut restored, &mut findings)?;
        Ok((attempt, restored))
    };
    let rebuilt = Box::pin(rebuilt).await;
    plan(node, rebuilt, &findings).await
}

/// Uses a restore point whose object data is in the backup, so it does not matter what the drives have freed.
async fn from_data_point(
    node: &mut StoppedNode,
    options: &RecoveryOptions,
    (repository, choice): (&Repository, PointChoice),
    catalog: &Catalog,
    data_point: DataPoint,
    findings: &mut Findings,
    progress: Report<'_>,
) -> anyhow::Result<(Attempt, Restored)> {
    let highest = note_catalog(catalog, findings);
    let target = RestoreTarget::Index(data_point.index);
    let point = repository.restore_point(catalog.choose(data_point.timeline)?, target).await?;
    note_point(node, &point, findings);
    let attempt = begin_replacing(node, options, progress).await?;
    let (attempt, mut restored) = rebuild(node, attempt, (&point, target), highest, progress).await?;
    let data = PointData::read(repository, data_point, &restored.rows()).await?;
    if data.missing_bytes > 0 {
        let example = data.missing_files.first().map(|name| format!(", such as that in {name}")).unwrap_or_default();
        let missing = format!("{} of the object data of this point{example}", bytes(data.missing_bytes));
        anyhow::ensure!(choice.force, Refusal::DataMissing(missing));
        findings.warnings.push(format!("The backup lacks {missing}."));
    }
    if !data.excluded.is_empty() {
        findings.warnings.push(format!(
            "The data of these buckets was EXCLUDED from the backup: {}. `cairn unreadable` will list their objects; delete those or upload them again.",
            data.excluded.join(", ")
        ));
    }
    let is_later = |point: &DataPoint| point.timeline == data_point.timeline && point.index > data_point.index;
    if !data_point.is_complete {
        findings.warnings.push(
            "This point is INCOMPLETE: some objects had no copy yet. `cairn unreadable` will list them.".to_owned(),
        );
    } else if let Some(later) = catalog.points().into_iter().rfind(is_later).filter(|_| !findings.has_target) {
        findings.warnings.push(format!(
            "The backup has a later point, from {}, that lacks some object data. `--force` restores that one.",
            timestamp(later.time)
        ));
    }
    let end = catalog.ranges().into_iter().rfind(|range| range.timeline == data_point.timeline).map(|range| range.last);
    if let Some(end) = end.filter(|end| end.index > data_point.index && !findings.has_target)
        && (choice.force || end.time.0.saturating_sub(data_point.time.0) > USUAL_POINT_AGE_MS)
    {
        findings.warnings.push(format!(
            "The metadata goes on until {}. `--to {} --force` restores it, with any later remote objects, but not all other data.",
            timestamp(end.time),
            end.index.0
        ));
    }
    if let Some(destination) =
        BackupRow::of(&restored.rows(), BackupTarget::External)?.destination.filter(|_| !node.is_new)
    {
        findings.warnings.push(format!(
            "The server reads that data from {}. If the backup has moved or has other credentials, enable it again after the start.",
            destination.url
        ));
    }
    findings.data =
        Some(DataReport { bytes: data.bytes, remote_bytes: data.remote_bytes, missing_bytes: data.missing_bytes });
    data.proposals.into_iter().for_each(|proposal| restored.amend(proposal));
    Ok((attempt, restored))
}

/// Records the restore point's timeline in `findings`, and takes its cluster secret if the node has none.
fn note_point(node: &mut StoppedNode, point: &RestorePoint, findings: &mut Findings) {
    findings.timeline = Some(point.timeline().0);
    if let Some(secret) = point.cluster_secret().map(ClusterSecret::from_bytes) {
        let cluster = node.locked.cluster();
        let file = node.cluster_file.get_or_insert_with(|| ClusterFile::new(cluster, secret.clone()));
        (findings.is_secret_confirmed, findings.has_other_secret) = (file.secret == secret, file.secret != secret);
    }
}

async fn from_backup(
    node: &mut StoppedNode,
    options: &RecoveryOptions,
    (repository, choice): (&Repository, PointChoice),
    findings: &mut Findings,
    progress: Report<'_>,
) -> anyhow::Result<(Attempt, Restored)> {
    let catalog = repository.catalog().await?;
    let highest = note_catalog(&catalog, findings);
    let newest = catalog.highest_timeline();
    let point = repository.restore_point(chosen(catalog.clone(), choice)?, choice.target).await?;
    note_point(node, &point, findings);
    findings.has_later_timeline = point.timeline() < newest;
    let attempt = begin_replacing(node, options, progress).await?;
    let (attempt, restored) = rebuild(node, attempt, (&point, choice.target), highest, progress).await?;
    let is_unknown = NodeRow::get(&restored.rows(), &node.locked.node())?.is_none();
    anyhow::ensure!(node.record.is_cluster_node() || !is_unknown, Refusal::UnknownDrives);
    // If another copy of the cluster has taken over the backup location, the later points are that copy's, so the operator must
    // choose. Check the local rows for this, because this copy may have stopped before it could mark the backup.
    if let Some(last) = attempt.local.freed.displaced_at
        && choice.timeline.is_none()
        && last < restored.point().index
    {
        let (timeline, last) = (point.timeline().0, last.0);
        let list = format!(
            "timeline {timeline}: another copy of the cluster has continued it; `--to {last}` restores the last point of this one."
        );
        return Err(BackupError::SeveralTimelines(list).into());
    }
    // If the data of the newest point was freed, only warn, because there is no better point to restore.
    let is_newest = choice.target == RestoreTarget::Latest && !findings.has_later_timeline;
    match attempt.local.freed.reason(&point, restored.point().index).await? {
        Some(reason) if !choice.force && !is_newest => {
            let wanted = RestoreTarget::Index(restored.point().index);
            let Ok(data_point) = catalog.choose(point.timeline())?.select_point(wanted, false) else {
                return Err(Refusal::DataFreed(reason).into());
            };
            drop((attempt, restored));
            node.delete_attempt();
            findings.has_later_timeline = false;
            findings.warnings.push("The drives no longer have all data of the requested index, so this is the last point up to it whose data is in the backup.".to_owned());
            return from_data_point(node, options, (repository, choice), &catalog, data_point, findings, progress)
                .await;
        }
        reason => findings.freed = reason,
    }
    Ok((attempt, restored))
}

async fn from_scan(
    node: &StoppedNode,
    options: &RecoveryOptions,
    choice: PointChoice,
    findings: &mut Findings,
    progress: Report<'_>,
) -> anyhow::Result<(Attempt, Restored)> {
    let attempt = begin_replacing(node, options, progress).await?;
    let (drives, pool) = (Drives::new([]), attempt.surveyor.pool(&attempt.survey));
    for (peer, answer) in &attempt.survey.answers {
        answer.state.drives.iter().for_each(|drive| drives.insert(RemoteDrive::new(pool.clone(), *peer, *drive)));
    }
    progress(RecoveryProgress::OpeningDrives);
    let mut report = ScanReport { failed_drives: node.unusable.clone(), ..ScanReport::default() };
    let dirs = [node.locked.dirs(), &node.others].concat();
    let mut opened: Vec<Arc<Drive>> = Vec::new();
    for (dir, drive) in dirs.iter().zip(open_all(&node.env, &dirs, &drive_options(&node.env, dirs.len())).await) {
        match drive {
            Ok(drive) => opened.push(drive),
            Err(error) => report.failed_drives.push(format!("{}: {error}", dir.path().display())),
        }
    }
    opened.iter().for_each(|drive| drives.insert(drive.clone()));
    findings.scanned_peers = Some(attempt.survey.answers.keys().copied().collect());
    let rebuilt = async {
        let reader = StripeReader::new(drives.clone(), node.env.coding_pool(), Arc::new(FaultQueue::default()));
        let on_stripes = |stripes| progress(RecoveryProgress::Scanning { stripes });
        let scanned = ScannedDrives::scan(&drives, reader.uncached(), &on_stripes).await?;
        report.failed_drives.extend(scanned.failed.values().map(ToString::to_string));
        (report.drives, report.unreadable_stripes) =
            (drives.ids().len() - scanned.failed.len(), scanned.unreadable_stripes);
        let scanned = Arc::new(scanned);
        let repository = Repository::new(scanned.clone(), node.locked.cluster(), None);
        let catalog = repository.catalog().await?;
        if let (RestoreTarget::Latest, Some(range)) = (choice.target, catalog.ranges().last())
            && scanned.misses_files_after(range.last.time)
        {
            anyhow::bail!(
                "these drives suffice only for an outdated backup, from {} ({report}). Add the drives of other nodes as \
                 directories or with --peers, or accept the loss of everything since with `--to {}`",
                timestamp(range.last.time),
                range.last.index.0
            );
        }
        let highest = note_catalog(&catalog, findings);
        let point = repository.restore_point(chosen(catalog, choice)?, choice.target).await.map_err(|error| match error {
            BackupError::Empty | BackupError::Incomplete { .. } => anyhow::anyhow!(
                "{error} ({report}). Add the drives of other nodes as directories, or start `cairn server` on those nodes and \
                 list them in --peers"
            ),
            error => error.into(),
        })?;
        findings.timeline = Some(point.timeline().0);
        rebuild(node, attempt, (&point, choice.target), highest, progress).await
    };
    let rebuilt = rebuilt.await;
    for drive in opened {
        if let Err(error) = drive.close().await {
            tracing::warn!(%error, "cannot close a scanned drive cleanly; its next start takes longer");
        }
    }
    findings.source = format!("a scan of {}", cairn_admin_api::format::counted(report.drives, "drive"));
    findings.scan = Some(report);
    rebuilt
}

fn chosen(catalog: Catalog, choice: PointChoice) -> Result<Catalog, BackupError> {
    match choice.timeline {
        Some(timeline) => catalog.choose(timeline),
        None => Ok(catalog),
    }
}

/// Records the backup's damaged files in `findings`, and returns the highest index that the backup mentions.
fn note_catalog(catalog: &Catalog, findings: &mut Findings) -> LogIndex {
    findings.backup_problems.clone_from(&catalog.problems);
    catalog.highest_index()
}
