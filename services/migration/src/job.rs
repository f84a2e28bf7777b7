//! The job that copies a bucket from its source and verifies the copy (`docs/design/events.md#migration`).
//!
//! ```text
//! source listing --+--> keys in order --> a task for each: compare, import --> results in order --> cursor, counters, report
//! local keys ------+
//! ```
//! The cursor advances over the completed prefix, so a successor repeats only comparisons and copies that were not committed.

use core::ops::ControlFlow;
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::share::Share;
use cairn_core::units::OBJECT_KEY_BYTES_MAX;
use cairn_core::{BucketId, ObjectKey};
use cairn_events::window::Window;
use cairn_events::{Assignment, Deps, Target, TargetError, Transfer, Work, WorkerError};
use cairn_metadata::View;
use cairn_state_machine::operation::{MigrationChange, Operation};
use cairn_state_machine::row::{Table, prefix_end};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::history::bucket_prefix;
use cairn_state_machine::rows::migration::{
    FINDINGS_MAX, Finding, MESSAGE_BYTES_MAX, MigrationProgress, MigrationReportRow, MigrationRow, MigrationState,
    RANKS_MAX, Settled, Volume,
};
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::rows::takeover::PruneRow;
use cairn_state_machine::{Outcome, Rejection, Row, RowError, RowSource};
use futures::{Stream, StreamExt, TryFutureExt, TryStreamExt, stream};
use tokio::task::JoinError;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::task::AbortOnDropHandle;

use crate::failure::ImportError;
use crate::files::Files;
use crate::import::Importer;
use crate::object::SourceKey;
use crate::source::SourceKeys;
use crate::storage::{MEASURE_INTERVAL, Reservation, SpaceBudget};
use crate::{compare, copy};

/// How many keys of one bucket may always be in progress at a time, whatever their size and the source's latency.
const FIXED_PLACES: usize = 64;

/// How many keys the job may run ahead of a slow key.
const AHEAD_KEYS_MAX: usize = 10_000;

const LOCAL_PAGE_KEYS: usize = 1000;

const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// How often the message of a lasting outage is updated.
const OUTAGE_INTERVAL: Duration = Duration::from_secs(60);

/// If a copy from files takes longer than this, the job counts the source's files so that it can show its progress.
const COUNT_DELAY: Duration = Duration::from_secs(5);

const NO_SPACE: &str = "the copy is paused, because the next object would leave the drives less free space than \
    --import-reserve-percent. Clients are still served. Add space, lower that setting, or see `cairn migrate prune --help`";

#[derive(Debug, Clone)]
pub(crate) struct Migrations {
    pub files: Files,
    pub space: Arc<SpaceBudget>,
}

impl Transfer for Migrations {
    fn is_spread(&self) -> bool {
        true
    }

    fn find_work(&self, rows: &View) -> Result<Work, RowError> {
        let mut work = Work::default();
        for (bucket, row) in MigrationRow::all(rows)? {
            if row.state != MigrationState::Verified && !row.state.has_ended() {
                work.add(row.settings.target, bucket, row.progress.error);
            }
        }
        Ok(work)
    }

    async fn run(&self, deps: &Deps, assignment: &Assignment) -> Result<(), WorkerError> {
        match &assignment.target {
            Ok(target) => Box::pin(run(self, deps, target, assignment.bucket)).await,
            Err(error) => report_unusable(deps, assignment.bucket, error).await,
        }
    }
}

/// Runs the migration into `bucket` until it is verified or has ended.
async fn run(job: &Migrations, deps: &Deps, target: &Arc<Target>, bucket: BucketId) -> Result<(), WorkerError> {
    loop {
        let view = deps.client.read().await?;
        let row = MigrationRow::get(&view, &bucket)?;
        let report = MigrationReportRow::get(&view, &bucket)?;
        let share = BucketRow::get(&view, &bucket)?.map_or(Share::SERVER, |row| Share::of_account(row.account().0));
        drop(view);
        let Some(row) = row.filter(|row| row.settings.target == target.name) else { return Ok(()) };
        let importer =
            Arc::new(Importer::new(deps, &job.files, target.clone(), share, bucket, row.clone())?.retrying());
        match row.state {
            MigrationState::Copying | MigrationState::Verifying => {
                let report = report.unwrap_or_default();
                let saved_at = Instant::now();
                let last_key = row.progress.cursor.as_ref().map_or("", ObjectKey::as_str).to_owned();
                let window = Window::new(FIXED_PLACES, target.s3().ok().cloned(), deps.window_pool.clone(), share);
                Pass { importer, saved: (row.clone(), report.clone()), saved_at, last_key, row, report }
                    .run(deps, window, job.space.clone())
                    .await?;
            }
            MigrationState::Finishing | MigrationState::Cancelling => clean(deps, bucket).await?,
            MigrationState::Verified | MigrationState::Finished | MigrationState::Cancelled => return Ok(()),
        }
    }
}

/// Cleans up after a finished or cancelled migration: aborts its uploads and removes its per-key rows.
async fn clean(deps: &Deps, bucket: BucketId) -> Result<(), WorkerError> {
    copy::abort_uploads(&deps.client, bucket, 0).await.map_err(TargetError::unavailable)?;
    let clean = [Operation::Migration(bucket, MigrationChange::Clean)];
    while deps.client.propose_slice(&clean).await? == [Outcome::Unfinished] {}
    Ok(())
}

/// Shows in a migration's row why its target cannot be opened, and returns that error. A migration that is ending still ends.
async fn report_unusable(deps: &Deps, bucket: BucketId, error: &TargetError) -> Result<(), WorkerError> {
    let row = MigrationRow::get(&deps.client.read().await?, &bucket)?;
    if row.as_ref().is_some_and(|row| matches!(row.state, MigrationState::Finishing | MigrationState::Cancelling)) {
        return clean(deps, bucket).await;
    }
    let reason = Some(truncate(error.to_string(), MESSAGE_BYTES_MAX));
    if let Some(row) = row.filter(|row| row.state.is_open() && row.progress.error != reason) {
        let progress = MigrationProgress { error: reason, ..row.progress };
        let change = MigrationChange::Advance { step: row.step, progress, report: None, is_complete: false };
        // A rejection can be ignored, because the next run reads the row again.
        deps.client.propose(vec![Operation::Migration(bucket, change)]).await?;
    }
    Err(error.clone().into())
}

struct KeyResult {
    key: String,
    volume: Volume,
    is_changed: bool,
    finding: Option<Finding>,
}

/// One walk over all keys, which either copies or verifies.
struct Pass {
    importer: Arc<Importer>,
    row: MigrationRow,
    report: MigrationReportRow,
    saved: (MigrationRow, MigrationReportRow),
    saved_at: Instant,
    /// The last key with a result. It is later than the cursor if the source has a key that is not a valid key in Cairn.
    last_key: String,
}

impl Pass {
    /// Runs the pass over all keys. Returns early if another operation has changed the migration's row.
    async fn run(mut self, deps: &Deps, window: Arc<Window>, space: Arc<SpaceBudget>) -> Result<(), WorkerError> {
        let importer = self.importer.clone();
        let Some(clock_lag) = self.measure_clock_lag(deps).await? else { return Ok(()) };
        let start = async {
            let turn = importer.target.migrations.acquire(importer.share, 1).await;
            // When copying, keep interrupted multipart uploads so that they can be resumed. When verifying, abort all that are
            // left: those that were not resumed, and those whose creation committed only after the next pass had begun.
            let keep = if importer.migration.state == MigrationState::Copying { FIXED_PLACES } else { 0 };
            let kept = importer.retry(|| copy::abort_uploads(&importer.client, importer.bucket, keep)).await?;
            *importer.interrupted.lock() = kept;
            Ok::<_, ImportError>(turn)
        };
        let stopped = |error: JoinError| ImportError::Unavailable(error.to_string());
        let results = keys(&importer).and_then(|key| {
            let importer = importer.clone();
            let window = window.clone();
            let space = space.clone();
            let bytes = key.versions.iter().map(|version| version.size).max().unwrap_or(0);
            async move {
                let place = window.enter(bytes).await;
                let space = reserve(&importer, &space, &key).await?;
                let task = tokio::spawn(async move {
                    let _held = (place, space);
                    process(&importer, key, clock_lag).await
                });
                Ok(AbortOnDropHandle::new(task).map_err(stopped))
            }
        });
        let mut start = pin!(start);
        let mut turn = None;
        let mut count = pin!(count(&importer));
        let MigrationRow { settings, state, progress, .. } = &importer.migration;
        let mut is_counting = settings.files.is_some()
            && *state == MigrationState::Copying
            && settings.expected.or(progress.counted).is_none();
        let mut results = pin!(results.try_buffered(AHEAD_KEYS_MAX));
        let mut checkpoints = tokio::time::interval(CHECKPOINT_INTERVAL);
        checkpoints.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                _ = checkpoints.tick() => if !self.save(false).await? {
                    return Ok(());
                },
                started = &mut start, if turn.is_none() => turn = Some(started.map_err(TargetError::unavailable)?),
                counted = &mut count, if is_counting && turn.is_some() => {
                    self.row.progress.counted = Some(counted);
                    is_counting = false;
                }
                result = results.next(), if turn.is_some() => match result {
                    Some(result) => self.record(result.map_err(TargetError::unavailable)?),
                    None => return self.save(true).await.map(drop),
                },
            }
        }
    }

    /// The milliseconds by which the source's clock may have been behind. `None` if another operation has changed the row.
    async fn measure_clock_lag(&mut self, deps: &Deps) -> Result<Option<u64>, WorkerError> {
        let importer = self.importer.clone();
        // The migration's start was dated by the leader, whose clock may be ahead of this node's, so use the later time.
        let now = || deps.clock.wall().max(importer.migration.started);
        let mut measure = Box::pin(importer.retry(|| async { Ok(importer.source.clock_lag(now()).await?) }));
        let lag = loop {
            if let Ok(lag) = tokio::time::timeout(CHECKPOINT_INTERVAL, &mut measure).await {
                break lag.map_err(TargetError::unavailable)?.max(self.row.progress.clock_lag);
            }
            if !self.save(false).await? {
                return Ok(None);
            }
        };
        // Store the lag: objects keep the times that the slow clock gave them, even if it is corrected before the verification.
        self.row.progress.clock_lag = lag;
        Ok(Some(lag.unwrap_or(0)))
    }

    fn record(&mut self, KeyResult { key, volume, is_changed, mut finding }: KeyResult) {
        let progress = &mut self.row.progress;
        let findings = &mut self.report.findings;
        progress.cursor = ObjectKey::new(key.as_str()).ok().or(progress.cursor.take());
        let counts = &mut progress.verification;
        let is_remark = finding.as_ref().is_some_and(|finding| !finding.is_difference());
        match (self.row.state, &finding) {
            (MigrationState::Copying, _) => {
                progress.done.versions += volume.versions;
                progress.done.bytes = progress.done.bytes.saturating_add(volume.bytes);
                progress.failed += u64::from(finding.is_some() && !is_remark);
                if progress.failed == 0 && !progress.settled.covers(&key) {
                    progress.settled = progress.cursor.clone().map_or(Settled::Nothing, Settled::Through);
                }
            }
            (_, Some(Finding::AssumedOlder)) => counts.changed += 1,
            (_, None | Some(Finding::Leftover)) if is_changed => {
                counts.changed += 1;
                counts.compared = Some(counts.compared.unwrap_or(0) + 1);
            }
            (_, None | Some(Finding::Leftover)) => counts.equal += 1,
            (_, Some(Finding::Missing)) => counts.missing += 1,
            (_, Some(Finding::Extra)) => counts.extra += 1,
            (_, Some(Finding::Different | Finding::Failed(_) | Finding::Conflict(_))) => counts.different += 1,
        }
        if finding == Some(Finding::AssumedOlder) {
            // Log each such key, because the report has room for only a few, and the next verification replaces the report.
            let source = format!("{}/{}", self.row.settings.target, self.row.settings.source_bucket);
            tracing::warn!(?source, ?key, "the source's object is assumed to be older than a client's change");
            finding.take_if(|_| findings.len() >= FINDINGS_MAX / 4);
        }
        let key = truncate(key, OBJECT_KEY_BYTES_MAX);
        // The walk went from `last_key` straight to `key`, so the keys between them no longer exist: drop their findings. If
        // `key` failed earlier, the `match` below keeps that finding, which says more than the difference that it caused.
        findings.retain(|(other, _)| *other <= self.last_key || *other >= key);
        self.last_key.clone_from(&key);
        match (findings.binary_search_by(|(other, _)| other.cmp(&key)), finding) {
            (Ok(at), None) => drop(findings.remove(at)),
            (Ok(at), Some(finding)) if is_remark || !findings[at].1.is_difference() => findings[at].1 = finding,
            // A remark is a finding that is not a difference. Remarks may fill only half of the list, to leave room for failures.
            (Err(_), _) if is_remark && findings.len() >= FINDINGS_MAX / 2 => {}
            (Err(at), Some(finding)) if findings.len() < FINDINGS_MAX => findings.insert(at, (key, finding)),
            _ => {}
        }
    }

    /// Records the progress, if there is any. Returns false if another operation has changed the migration's row.
    async fn save(&mut self, is_complete: bool) -> Result<bool, WorkerError> {
        let client = &self.importer.client;
        let bucket = self.importer.bucket;
        let progress = &mut self.row.progress;
        let outage = self.importer.outage().filter(|_| !is_complete).map(|error| truncate(error, MESSAGE_BYTES_MAX));
        // A new worker keeps showing the previous worker's error until the migration advances or `OUTAGE_INTERVAL` has passed.
        let has_advanced = is_complete || progress.cursor != self.saved.0.progress.cursor;
        if has_advanced || progress.error.is_none() || self.saved_at.elapsed() >= OUTAGE_INTERVAL {
            progress.error = outage;
        }
        if is_complete {
            self.report.findings.retain(|(key, _)| *key <= self.last_key);
            if self.row.state == MigrationState::Verifying && progress.verification.differences() == 0 {
                progress.failed = 0;
            }
            if progress.failed == 0 {
                progress.settled = Settled::All;
            }
        }
        if !is_complete && *progress == self.saved.0.progress {
            return Ok(MigrationRow::get(&client.read_stale(), &bucket)?.is_some_and(|row| row.step == self.row.step));
        }
        let progress = progress.clone();
        let report = (self.report != self.saved.1).then(|| self.report.clone());
        let change = MigrationChange::Advance { step: self.row.step, progress, report, is_complete };
        match client.propose(vec![Operation::Migration(bucket, change)]).await?.pop() {
            Some(Outcome::Rejected(Rejection::Conflict)) => return Ok(false),
            Some(Outcome::Rejected(rejection)) => return Err(rejection.into()),
            _ => {}
        }
        let row = MigrationRow::get(&client.read().await?, &bucket)?;
        let Some(row) =
            row.filter(|row| MigrationRow { step: row.step, updated: row.updated, ..self.row.clone() } == *row)
        else {
            return Ok(false);
        };
        (self.saved, self.saved_at, self.row) = ((row.clone(), self.report.clone()), Instant::now(), row);
        Ok(true)
    }
}

pub(crate) fn truncate(mut text: String, bytes: usize) -> String {
    text.truncate(text.floor_char_boundary(bytes));
    text
}

/// Counts the versions and bytes of the whole source. The result is too low if keys are pruned before they are counted.
async fn count(importer: &Importer) -> Volume {
    tokio::time::sleep(COUNT_DELAY).await;
    let MigrationRow { settings, progress, .. } = &importer.migration;
    let mut keys =
        importer.source.keys(settings.all_versions, progress.cursor.as_ref().map(|key| key.as_str().to_owned()));
    let mut volume = progress.done;
    while let Some(key) = importer.next_key(&mut keys).await {
        volume.versions += key.versions.len() as u64;
        volume.bytes = volume.bytes.saturating_add(key.bytes());
    }
    volume
}

/// Waits until there is space for a key that is copied from files.
async fn reserve(
    importer: &Importer,
    space: &SpaceBudget,
    key: &SourceKey,
) -> Result<Option<Reservation>, ImportError> {
    let migration = &importer.migration;
    if migration.settings.files.is_none() || migration.state != MigrationState::Copying {
        return Ok(None);
    }
    let mut bytes = key.bytes();
    loop {
        match space.try_reserve(bytes).await.map_err(|error| ImportError::Unavailable(error.to_string()))? {
            None => {}
            reservation => return Ok(reservation),
        }
        // The whole key does not fit, so try again with only the versions that still have to be copied.
        let Ok(name) = ObjectKey::new(key.name.as_str()) else { return Ok(None) };
        let difference = compare::compare(migration, &key.versions, &importer.local(&name, false).await?);
        let missing = difference.beneath.iter().map(|(_, version)| version).chain(&difference.above);
        bytes = missing.map(|version| version.size).fold(0, u64::saturating_add);
        if bytes == 0 {
            return Ok(None);
        }
        importer.set_outage(Some(&ImportError::Unavailable(NO_SPACE.to_owned())));
        tokio::time::sleep(MEASURE_INTERVAL).await;
    }
}

async fn process(importer: &Importer, source: SourceKey, clock_lag: u64) -> KeyResult {
    let bytes = source.bytes();
    let SourceKey { name: key, ref versions, problem, has_leftovers } = source;
    let migration = &importer.migration;
    let is_copying = migration.state == MigrationState::Copying;
    let result = async {
        let key = match ObjectKey::new(key.as_str()) {
            Ok(key) => key,
            Err(error) if is_copying => return Err(ImportError::Refused(error.to_string())),
            Err(_) => return Ok((false, Some(Finding::Missing))),
        };
        if let Some(problem) = problem {
            let state = importer.retry(|| importer.local(&key, false)).await?.state;
            let is_replaced = state.next_rank == RANKS_MAX && state.null_replaced && !migration.settings.all_versions;
            let finding = (!is_copying).then_some(Finding::AssumedOlder);
            return if is_replaced { Ok((true, finding)) } else { Err(ImportError::Refused(problem)) };
        }
        if is_copying {
            return importer.synchronize(&key, Some(versions), migration.deletes).await.map(|()| (false, None));
        }
        let local = importer.retry(|| importer.local(&key, false)).await?;
        if versions.is_empty() && PruneRow::get(&importer.client.read_stale(), &importer.bucket)?.is_some() {
            return Ok((local.state.changed, None));
        }
        importer.require_one_writer(versions, &local).await?;
        Ok((local.state.changed, compare::compare(migration, versions, &local).finding(versions, &local, clock_lag)))
    };
    let failed = |error: ImportError| (false, Some(Finding::Failed(truncate(error.to_string(), MESSAGE_BYTES_MAX))));
    let (is_changed, finding) = result.await.unwrap_or_else(failed);
    let finding = finding.or(has_leftovers.then_some(Finding::Leftover));
    KeyResult { key, volume: Volume { versions: versions.len() as u64, bytes }, is_changed, finding }
}

/// The keys of both sides after the cursor, in order, each with its versions at the source.
struct Keys<'a> {
    importer: &'a Importer,
    source: SourceKeys,
    /// The next key of the source, or `Some(None)` at its end.
    ahead: Option<Option<SourceKey>>,
    local: VecDeque<ObjectKey>,
    /// The row key at which the next local page starts.
    local_from: Option<Vec<u8>>,
}

fn keys(importer: &Importer) -> impl Stream<Item = Result<SourceKey, ImportError>> {
    let MigrationRow { settings, progress, .. } = &importer.migration;
    let after = progress.cursor.as_ref().map(|key| key.as_str().to_owned());
    let start = bucket_prefix(Table::Object, importer.bucket);
    let local_from = Some(after.as_ref().map_or(start.clone(), |key| [&start, key.as_bytes(), &[0]].concat()));
    let source = importer.source.keys(settings.all_versions, after);
    let keys = Keys { importer, source, ahead: None, local: VecDeque::new(), local_from };
    stream::try_unfold(keys, |mut keys| async move { Ok(keys.next().await?.map(|next| (next, keys))) })
}

impl Keys<'_> {
    async fn next(&mut self) -> Result<Option<SourceKey>, ImportError> {
        let source = match self.ahead.take() {
            Some(ahead) => ahead,
            None => self.importer.next_key(&mut self.source).await,
        };
        if let Some(from) = self.local_from.take_if(|_| self.local.is_empty()) {
            let view = self.importer.client.read().await?;
            let mut rows = Vec::new();
            let end = prefix_end(&bucket_prefix(Table::Object, self.importer.bucket));
            view.scan(&from, end.as_deref(), &mut |key, _| {
                rows.push(key.to_vec());
                if rows.len() < LOCAL_PAGE_KEYS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            self.local_from = rows.get(LOCAL_PAGE_KEYS - 1).map(|last| [last, &[0][..]].concat());
            self.local = rows.iter().map(|key| ObjectRow::parse_key(key).map(|it| it.1)).collect::<Result<_, _>>()?;
        }
        let name = source.as_ref().map(|key| key.name.clone());
        match self.local.pop_front_if(|local| name.as_deref().is_none_or(|name| local.as_str() <= name)) {
            Some(local) if name.as_deref() != Some(local.as_str()) => {
                self.ahead = Some(source);
                Ok(Some(SourceKey { name: local.as_str().to_owned(), ..SourceKey::default() }))
            }
            _ => Ok(source),
        }
    }
}
