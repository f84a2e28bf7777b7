//! `cairn extract`: turns a backup, or the drives of a stopped server, into ordinary files (`docs/design/backup.md#extraction`).
//!
//! ```text
//! source --> restore the rows into a working directory --> walk the selected objects --> read, verify, decrypt --> tree
//! ```
//! - `source`: opens the backup or scans the drives, and reads stored bytes; `read_only` keeps it from changing either
//! - `objects`: the selected objects of the restored rows
//! - `names`: the path of each object. Pure.
//! - `tree`: creates files below the output directory, and nowhere else; `work_dir`: the working directory
//! - `writer`: extracts one object

mod names;
mod objects;
mod read_only;
mod source;
mod tree;
mod work_dir;
mod writer;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::format::{bytes, timestamp};
use cairn_core::{BucketName, LogIndex, WallTime};
use cairn_metadata::restore::{RestoreProgress, RestoreTarget};
use cairn_objects::MasterKeys;
use futures::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio_util::task::AbortOnDropHandle;

use self::objects::{Bucket, Object, Rows};
pub use self::source::Origin;
use self::source::Source;
use self::tree::Tree;
use self::work_dir::WorkDir;
use self::writer::{Outcome, Writer};
use crate::config::node::NodeConfig;
use crate::environment::Environment;
use crate::memory::{MEMORY_BYTES_MIN, MemoryPlan};

/// Enough to hide the latency of S3, and to let the syncs of small files share the commits of the filesystem.
const CONCURRENT_FILES: usize = 32;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub struct Request {
    pub origin: Origin,
    /// `None` selects all buckets.
    pub bucket: Option<BucketName>,
    /// A key or a folder. Empty for the whole bucket.
    pub path: String,
    pub target: RestoreTarget,
    /// The target as the user wrote it. An age means another time at each run, but must continue the same extraction.
    pub target_text: Option<String>,
    pub timeline: Option<LogIndex>,
    pub all_versions: bool,
    pub writes_metadata: bool,
    pub master_keys: MasterKeys,
    /// `None` lists the objects.
    pub output: Option<PathBuf>,
}

/// A part of the result. With `--json`, each is one line.
#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Event {
    /// The state that is read. It comes first.
    Moment {
        source: String,
        time: String,
        is_continued: bool,
    },
    Warning {
        message: String,
    },
    Bucket {
        bucket: String,
        objects: u64,
        bytes: u64,
    },
    /// `bytes` is null for a delete marker.
    Object {
        bucket: String,
        key: String,
        version_id: String,
        is_current: bool,
        modified: String,
        bytes: Option<u64>,
    },
    /// The file's path, relative to the output directory, is not `BUCKET/KEY`.
    Renamed {
        bucket: String,
        key: String,
        path: String,
    },
    Skipped {
        bucket: String,
        key: String,
        version_id: String,
        reason: String,
    },
    Summary(Summary),
}

#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Summary {
    pub written: u64,
    pub written_bytes: u64,
    /// The files that the output directory already had.
    pub present: u64,
    pub skipped: u64,
    /// The buckets whose metadata lacks some of their objects. Each has a warning.
    pub incomplete_buckets: usize,
    /// Whether the drives may have later changes than were extracted. That has a warning too.
    pub may_be_outdated: bool,
    /// How much was read to restore the rows, and how much object data.
    pub metadata_bytes_read: u64,
    pub data_bytes_read: u64,
}

pub trait Reporter: Sync {
    /// An error ends the extraction.
    fn event(&self, event: Event) -> std::io::Result<()>;
    /// An activity of unknown length.
    fn activity(&self, text: &str);
    fn progress(&self, remaining_bytes: u64, text: &str);
}

/// The state that an extraction reads. It is saved until the extraction has finished, so that a second run continues with the same
/// state, although a running server has added later ones.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SavedMoment {
    /// The cluster and the arguments. A run with others begins a new extraction.
    arguments: String,
    timeline: u64,
    index: u64,
    /// Set if the objects come from the bucket's history.
    history_ms: Option<u64>,
}

/// Returns `None` after a listing. Dropping the future removes the working directory, except for the saved moment.
pub async fn run(request: Request, reporter: &dyn Reporter) -> anyhow::Result<Option<Summary>> {
    let env = Environment { memory: MemoryPlan::new(MEMORY_BYTES_MIN), ..Environment::real(&NodeConfig::default())? };
    if let Some(output) = &request.output {
        request.origin.require_outside(output)?;
    }
    let source = Source::open(&env, &request.origin, reporter).await?;
    let work = match &request.output {
        Some(output) => WorkDir::in_output(output)?,
        None => WorkDir::temporary(&*env.entropy)?,
    };
    let Request { bucket, path, target_text, timeline, .. } = &request;
    let arguments = format!("{:?}", (source.cluster(), bucket, path, target_text, timeline));
    let saved = work.load::<SavedMoment>()?.filter(|saved| saved.arguments == arguments);
    let rows = Box::pin(restore_rows(&env, &source, &request, saved.as_ref(), &work, reporter)).await?;
    reporter.event(Event::Moment {
        source: source.to_string(),
        time: timestamp(rows.time()),
        is_continued: saved.is_some(),
    })?;
    let buckets = rows.buckets(bucket.as_ref())?;
    let incomplete = rows.warnings(&buckets)?;
    let incomplete_buckets = incomplete.len();
    let later_changes = source.later_changes(&env, &rows, &request).await?;
    let may_be_outdated = later_changes.is_some();
    for message in source.warnings(&rows, &request).into_iter().chain(later_changes).chain(incomplete) {
        reporter.event(Event::Warning { message })?;
    }
    let Some(output) = &request.output else {
        return list(&rows, &buckets, &request, reporter).await.map(|()| None);
    };
    request.origin.require_beside(output, &buckets)?;
    let total_bytes = measure(&rows, &buckets, &request, reporter).await?;
    let history_ms = rows.history_time().map(WallTime::as_millis);
    work.save(&SavedMoment { arguments, timeline: rows.timeline.0, index: rows.point.index.0, history_ms })?;
    let tree = Tree::open(output, &work)?;
    let writer = Arc::new(Writer::new(&env, source, rows, tree, &request));
    let summary = write_all(&writer, &buckets, &request, total_bytes, reporter).await?;
    let summary = Summary { incomplete_buckets, may_be_outdated, ..summary };
    writer.tree.sync()?;
    work.finish()?;
    reporter.event(Event::Summary(summary))?;
    Ok(Some(summary))
}

async fn restore_rows(
    env: &Environment,
    source: &Source,
    request: &Request,
    saved: Option<&SavedMoment>,
    work: &WorkDir,
    reporter: &dyn Reporter,
) -> anyhow::Result<Rows> {
    let progress = |step| match step {
        RestoreProgress::Copying { bytes: done, total } => {
            reporter.activity(&format!("reading the metadata: {} of {}", bytes(done), bytes(total)))
        }
        RestoreProgress::Replaying { index } => reporter.activity(&format!("replaying the log: entry {index}")),
    };
    let restore =
        async |timeline, target| source.restore(env, timeline, target, &work.empty_rows_dir()?, &progress).await;
    if let Some(saved) = saved {
        let advice =
            || format!("cannot continue; to begin again with another moment, remove {}", work.path().display());
        let restored = restore(Some(LogIndex(saved.timeline)), RestoreTarget::Index(LogIndex(saved.index))).await;
        let mut rows = restored.map_err(|error| error.context(advice()))?;
        if let Some((bucket, time)) = request.bucket.as_ref().zip(saved.history_ms) {
            anyhow::ensure!(rows.read_history(bucket, WallTime(time))?, advice());
        }
        return Ok(rows);
    }
    // A bucket's history is exact to the millisecond, and it keeps data that the drives have otherwise freed. If the latest state is
    // damaged, an earlier point may still be intact, so a failure here is not final.
    if let (RestoreTarget::Time(time), Some(bucket)) = (request.target, &request.bucket)
        && let Ok((timeline, latest)) = source.choose(request.timeline, RestoreTarget::Latest)
        && let Ok(mut rows) = restore(timeline, latest).await
        && (time >= rows.point.time || rows.read_history(bucket, time)?)
    {
        return Ok(rows);
    }
    let (timeline, target) = source.choose(request.timeline, request.target)?;
    restore(timeline, target).await
}

fn nothing_selected(rows: &Rows, request: &Request, bucket: &Bucket) -> anyhow::Error {
    anyhow::anyhow!(
        "bucket {} had no object or folder {:?} at {}. Give its whole name, and if it was deleted before that, name an earlier time with --to",
        bucket.name,
        request.path,
        timestamp(rows.time())
    )
}

async fn list(rows: &Rows, buckets: &[Bucket], request: &Request, reporter: &dyn Reporter) -> anyhow::Result<()> {
    for bucket in buckets {
        let (mut objects, mut bytes, mut pages) = (0, 0, rows.objects(bucket, request));
        while let Some(page) = pages.next().await? {
            for object in page {
                (objects, bytes) = (objects + 1, object.bytes().unwrap_or_default().saturating_add(bytes));
                if request.bucket.is_some() {
                    reporter.event(Event::Object {
                        bucket: bucket.name.to_string(),
                        key: object.key.to_string(),
                        version_id: object.row.id(),
                        is_current: object.is_current,
                        modified: timestamp(object.row.modified.displayed()),
                        bytes: object.bytes(),
                    })?;
                }
            }
        }
        if objects == 0 && !request.path.is_empty() {
            return Err(nothing_selected(rows, request, bucket));
        }
        reporter.event(Event::Bucket { bucket: bucket.name.to_string(), objects, bytes })?;
    }
    Ok(())
}

/// The size of the selected objects.
async fn measure(rows: &Rows, buckets: &[Bucket], request: &Request, reporter: &dyn Reporter) -> anyhow::Result<u64> {
    let (mut objects, mut total) = (0, 0_u64);
    for bucket in buckets {
        let mut pages = rows.objects(bucket, request);
        while let Some(page) = pages.next().await? {
            objects += page.len();
            total = page.iter().filter_map(Object::bytes).fold(total, u64::saturating_add);
            reporter.activity(&format!("counting the objects: {objects}"));
        }
        if objects == 0 && !request.path.is_empty() {
            return Err(nothing_selected(rows, request, bucket));
        }
    }
    Ok(total)
}

async fn write_all(
    writer: &Arc<Writer>,
    buckets: &[Bucket],
    request: &Request,
    total_bytes: u64,
    reporter: &dyn Reporter,
) -> anyhow::Result<Summary> {
    let mut summary = Summary { metadata_bytes_read: writer.rows.bytes_read, ..Summary::default() };
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    for bucket in buckets {
        let mut pages = writer.rows.objects(bucket, request);
        while let Some(page) = pages.next().await? {
            let spawn = |object| AbortOnDropHandle::new(tokio::spawn(Arc::clone(writer).write(bucket.clone(), object)));
            let objects = page.into_iter().filter(|object| object.bytes().is_some());
            let mut results = stream::iter(objects).map(spawn).buffered(CONCURRENT_FILES);
            loop {
                tokio::select! {
                    result = results.next() => {
                        let Some(result) = result else { break };
                        let (object, outcome) = result??;
                        record(&mut summary, bucket, &object, outcome, reporter)?;
                    }
                    _ = ticks.tick() => {
                        let done = writer.bytes_done();
                        reporter.progress(total_bytes.saturating_sub(done), &format!("{} of {}", bytes(done), bytes(total_bytes)));
                    }
                }
            }
        }
    }
    Ok(Summary { data_bytes_read: writer.bytes_read(), ..summary })
}

fn record(
    summary: &mut Summary,
    bucket: &Bucket,
    object: &Object,
    outcome: Outcome,
    reporter: &dyn Reporter,
) -> std::io::Result<()> {
    let (bucket, key) = (bucket.name.to_string(), object.key.to_string());
    match outcome {
        Outcome::Folder => Ok(()),
        Outcome::File { is_new, other_path } => {
            if is_new {
                summary.written += 1;
                summary.written_bytes += object.bytes().unwrap_or_default();
            } else {
                summary.present += 1;
            }
            other_path.map_or(Ok(()), |path| reporter.event(Event::Renamed { bucket, key, path }))
        }
        Outcome::Skipped(reason) => {
            summary.skipped += 1;
            reporter.event(Event::Skipped { bucket, key, version_id: object.row.id(), reason })
        }
    }
}
