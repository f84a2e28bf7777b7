//! The backup or the drives that an extraction reads.
//!
//! Both have a backup of the metadata: the drives keep one in their stripes, which a scan finds as for `cairn recover --scan`. They
//! differ in where the data of an extent is.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::format::{counted, timestamp};
use cairn_backup::store::{Location, ScannedDrives, StoreError};
use cairn_backup::{BackupError, Catalog, DataPoint, Repository, RestorePoint, pack_name};
use cairn_core::lock::Mutex;
use cairn_core::{ClusterId, Drives, ExtentId, LogIndex, NodeId};
use cairn_erasure::{FoundStripe, StripeReader};
use cairn_jobs::error_chain;
use cairn_metadata::MetadataConfig;
use cairn_metadata::export::{Base, Entries, MetadataSource, RunPiece, RunRef, SourceError, may_change_objects};
use cairn_metadata::query::{LocatedPlace, LocatedRange};
use cairn_metadata::restore::{self, RestoreProgress, RestoreTarget, next_generation};
use cairn_oplog::{LogDrive, Tail, search_tail};
use cairn_placement::placement_of;
use cairn_repair::FaultQueue;
use cairn_state_machine::rows::backup::BackupOptions;
use cairn_state_machine::rows::pack::PackFile;
use cairn_storage_node::{DirError, DriveClass, DriveDir};
use futures::future::BoxFuture;
use tokio::sync::OnceCell;

use super::objects::{Bucket, Rows};
use super::read_only::ReadOnlyFs;
use super::writer::Failure;
use super::{Reporter, Request};
use crate::backup::ExternalSettings;
use crate::drives::layout::LogLocation;
use crate::drives::local::drive_options;
use crate::drives::opening::open_all;
use crate::environment::Environment;

/// The pauses between the attempts to read from a location that does not respond.
const RETRY_DELAYS: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(3), Duration::from_secs(9)];

/// If a backup's log continues for longer than this after its last restore point, the upload of data is behind or switched off.
const POINT_DELAY_MAX: Duration = Duration::from_secs(180);

#[derive(Debug)]
pub enum Origin {
    Backup(ExternalSettings),
    Drives(Vec<PathBuf>),
}

impl Origin {
    /// The real paths of the directories that are read.
    fn dirs(&self) -> anyhow::Result<Vec<PathBuf>> {
        let dirs = match self {
            Self::Backup(settings) => match settings.parse(BackupOptions::default())?.0 {
                // The packs may be behind a link to another disk.
                Location::Directory(dir) => vec![dir.join("packs"), dir],
                Location::S3(_) => Vec::new(),
            },
            Self::Drives(dirs) => dirs.clone(),
        };
        // A directory that cannot be resolved is reported when the source is opened.
        Ok(dirs.iter().filter_map(|dir| dir.canonicalize().ok()).collect())
    }

    /// Refuses to write a bucket to a directory that is the source, or contains it. `output` must exist.
    pub(super) fn require_beside(&self, output: &Path, buckets: &[Bucket]) -> anyhow::Result<()> {
        let output = output.canonicalize()?;
        for dir in self.dirs()? {
            if let Some(Bucket { name, .. }) = buckets.iter().find(|it| dir.starts_with(output.join(it.name.as_str())))
            {
                anyhow::bail!(
                    "the files of bucket {name} could be written into {}, which must not change; choose another output directory",
                    dir.display()
                );
            }
        }
        Ok(())
    }

    /// Refuses an output directory that is inside the source.
    pub(super) fn require_outside(&self, output: &Path) -> anyhow::Result<()> {
        let output = std::path::absolute(output)?;
        let existing = output.ancestors().filter_map(|ancestor| Some((ancestor, ancestor.canonicalize().ok()?))).next();
        let Some((ancestor, real)) = existing else { return Ok(()) };
        let is_plain = output.strip_prefix(ancestor)?.components().all(|it| it != std::path::Component::ParentDir);
        anyhow::ensure!(is_plain, "{} has `..` after a directory that does not exist", output.display());
        match self.dirs()?.iter().find(|dir| real.starts_with(dir)) {
            Some(dir) => {
                anyhow::bail!("the output would be inside {}, which must not change; choose another", dir.display())
            }
            None => Ok(()),
        }
    }
}

pub struct Source {
    repository: Repository,
    catalog: Catalog,
    data: Data,
    /// The files of the backup that have failed all retries of one read.
    failing_files: Mutex<BTreeSet<String>>,
}

/// The pack and the offset of each extent.
type Copies = BTreeMap<ExtentId, (PackFile, u32)>;

enum Data {
    Packs {
        location: String,
        /// The extents that the rows still have queued for upload. They are in the packs that the restore point lists.
        queued: OnceCell<Copies>,
    },
    Stripes {
        drives: Arc<Drives>,
        reader: StripeReader,
        scanned: Arc<ScannedDrives>,
        unusable: Vec<String>,
        /// The metadata drives too. They stay locked.
        dirs: Vec<Arc<DriveDir>>,
    },
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.data {
            Data::Packs { location, .. } => write!(f, "the backup at {location}"),
            Data::Stripes { drives, .. } => f.write_str(&counted(drives.ids().len(), "drive")),
        }
    }
}

impl Source {
    pub async fn open(env: &Environment, origin: &Origin, reporter: &dyn Reporter) -> anyhow::Result<Self> {
        let env = Environment { files: Arc::new(ReadOnlyFs(env.files.clone())), ..env.clone() };
        match origin {
            Origin::Backup(settings) => {
                reporter.activity("reading the list of the backup's files");
                let (location, key) = settings.parse(BackupOptions::default())?;
                let repository = Repository::identify(location.open(&env.backup_context())?, key).await;
                let repository = repository.map_err(|error| match error {
                    BackupError::Empty => anyhow::anyhow!("{error} at {location}"),
                    error => error.into(),
                })?;
                let data = Data::Packs { location: location.to_string(), queued: OnceCell::new() };
                Ok(Self { catalog: repository.catalog().await?, repository, data, failing_files: Mutex::default() })
            }
            Origin::Drives(paths) => Box::pin(Self::scan(&env, paths, reporter)).await,
        }
    }

    async fn scan(env: &Environment, paths: &[PathBuf], reporter: &dyn Reporter) -> anyhow::Result<Self> {
        reporter.activity("opening the drives");
        let (all_dirs, mut unusable) = lock_drives(env, paths)?;
        let dirs: Vec<_> = all_dirs.iter().filter(|dir| dir.identity().class == DriveClass::Data).cloned().collect();
        let Some(cluster) = dirs.first().map(|dir| dir.identity().cluster) else {
            anyhow::bail!("none of the directories is a data drive that can be read. {}", unusable.join("; "));
        };
        let drives = Drives::new([]);
        for (dir, drive) in dirs.iter().zip(open_all(env, &dirs, &drive_options(env, dirs.len())).await) {
            match drive {
                Ok(drive) => drives.insert(drive),
                Err(error) => unusable.push(format!("{}: {}", dir.path().display(), error_chain(&error))),
            }
        }
        let reader = StripeReader::new(drives.clone(), env.coding_pool(), Arc::new(FaultQueue::default()));
        let progress =
            |stripes| reporter.activity(&format!("looking for the metadata: {}", counted(stripes, "stripe")));
        let scanned = Arc::new(ScannedDrives::scan(&drives, reader.clone().uncached(), &progress).await?);
        unusable.extend(scanned.failed.values().map(ToString::to_string));
        let repository = Repository::new(scanned.clone(), cluster, None);
        let catalog = repository.catalog().await?;
        anyhow::ensure!(
            !catalog.ranges().is_empty(),
            "no complete copy of the metadata can be read from {}. Add more drives of the same server or cluster: at 4+2, four of six \
             are needed. If the server has crashed in its first ten seconds, or `cairn backup disable` has switched off the backup on \
             the drives, only a server can read them{}",
            counted(drives.ids().len(), "drive"),
            unusable.iter().map(|reason| format!("\n  {reason}")).collect::<String>()
        );
        let data = Data::Stripes { drives, reader, scanned, unusable, dirs: all_dirs };
        Ok(Self { repository, catalog, data, failing_files: Mutex::default() })
    }

    pub fn cluster(&self) -> ClusterId {
        self.repository.cluster()
    }

    fn catalog_of(&self, timeline: Option<LogIndex>) -> Result<Catalog, BackupError> {
        timeline.map_or_else(|| Ok(self.catalog.clone()), |timeline| self.catalog.choose(timeline))
    }

    /// The arguments of [`Self::restore`] for a target. A backup has all object data only at its restore points.
    pub fn choose(
        &self,
        timeline: Option<LogIndex>,
        target: RestoreTarget,
    ) -> Result<(Option<LogIndex>, RestoreTarget), BackupError> {
        let Data::Packs { .. } = self.data else { return Ok((timeline, target)) };
        let catalog = self.catalog_of(timeline)?;
        // An index can name an incomplete point, or the end of the log.
        if let Ok(point) = catalog.select_point(target, true)
            && target == RestoreTarget::Index(point.index)
        {
            return Ok((Some(point.timeline), target));
        }
        // Without a complete point, use an incomplete one. The objects that it lacks are listed as skipped.
        let point =
            catalog.select_point(target, false).or_else(|error| catalog.select_point(target, true).or(Err(error)))?;
        Ok((Some(point.timeline), RestoreTarget::Index(point.index)))
    }

    /// Rebuilds the rows in `dir`.
    pub async fn restore(
        &self,
        env: &Environment,
        timeline: Option<LogIndex>,
        target: RestoreTarget,
        dir: &Path,
        progress: &(dyn Fn(RestoreProgress) + Sync),
    ) -> anyhow::Result<Rows> {
        let point = self.repository.restore_point(self.catalog_of(timeline)?, target).await?;
        let source = CountedSource { point, bytes: AtomicU64::new(0) };
        // No node ever starts from these rows, so their node and generation only have to be valid.
        let generation = next_generation(self.catalog.highest_index(), env.clock.wall());
        let mut config = MetadataConfig::new(NodeId(1), generation.0, vec![dir.to_owned()], 1);
        let options = cairn_lsm::LsmOptions {
            files: env.files.clone(),
            entropy: env.entropy.clone(),
            sizes: env.memory.lsm_sizes(),
        };
        config.flush.memtable_bytes = options.sizes.memtable_bytes;
        let restored = Box::pin(restore::restore(&source, target, config, options, progress)).await?;
        Ok(Rows::new(restored, source.point.timeline(), source.bytes.into_inner()))
    }

    pub fn warnings(&self, rows: &Rows, request: &Request) -> Vec<String> {
        let mut warnings = self.catalog.problems.clone();
        match &self.data {
            Data::Packs { .. } => {
                let strict = self.catalog_of(request.timeline).and_then(|it| it.select_point(request.target, false));
                if let (Err(BackupError::Incomplete { problem, .. }), None) = (strict, rows.history_time()) {
                    warnings.push(format!("{problem}, so this is the best that it has"));
                }
                let range = self.catalog.ranges().into_iter().rfind(|range| range.timeline == rows.timeline);
                if let Some(end) = range.map(|range| range.last)
                    && wants_later_state(rows, request)
                    && self.catalog.points().iter().all(|point| point.index <= rows.point.index)
                    && end.time.to_system() > rows.point.time.to_system() + POINT_DELAY_MAX
                {
                    warnings.push(format!(
                        "the backup has metadata until {}, but not all object data for that time; `--to {}` extracts what it has",
                        timestamp(end.time),
                        end.index.0
                    ));
                }
            }
            Data::Stripes { unusable, .. } => {
                warnings.extend(unusable.iter().map(|reason| format!("a drive is not used: {reason}")));
            }
        }
        warnings
    }

    /// A warning unless the drives show that `rows` are the last state of their server.
    ///
    /// The copy of the metadata on the drives can be far behind their log, even after a clean stop: it cannot be written on a full or
    /// failing disk, or without a quorum.
    pub async fn later_changes(
        &self,
        env: &Environment,
        rows: &Rows,
        request: &Request,
    ) -> anyhow::Result<Option<String>> {
        let Data::Stripes { scanned, dirs, unusable, .. } = &self.data else { return Ok(None) };
        // If the copy continues, the request has chosen an earlier state.
        let range = self.catalog.ranges().into_iter().rfind(|range| range.timeline == rows.timeline);
        let is_end_of_copy = range.is_none_or(|range| range.last.index <= rows.point.index);
        if !wants_later_state(rows, request) || !is_end_of_copy {
            return Ok(None);
        }
        let time = timestamp(rows.point.time);
        if scanned.misses_files_after(rows.point.time) {
            return Ok(Some(format!(
                "the server ran well after {time}, but these drives do not suffice for its later state; add more drives"
            )));
        }
        let logs: Vec<LogDrive> = dirs.iter().map(|dir| LogLocation::of(dir).log_drive()).collect();
        let (clock, entropy, index) = (env.clock.clone(), env.entropy.clone(), rows.point.index.0);
        let search = move |log| search_tail(log, clock.clone(), &entropy, index, |entry| may_change_objects(entry));
        let tails: Vec<Tail> = tokio::task::spawn_blocking(move || logs.into_iter().map(search).collect()).await?;
        let finding = if tails.contains(&Tail::Found) {
            format!("the operation log on the drives has changes after {time}")
        } else if !unusable.is_empty() || tails.contains(&Tail::Unreadable) {
            format!("a drive that cannot be read may have changes after {time}")
        } else if tails.contains(&Tail::NotFound) {
            return Ok(None);
        } else {
            format!(
                "there may be changes after {time}, because these drives lack the operation log; add any metadata drives"
            )
        };
        Ok(Some(format!(
            "{finding}. Only a server can read later changes, so do not erase the drives: start a server on them, or on copies of them"
        )))
    }

    /// Reads and verifies the stored bytes of a whole location.
    pub async fn read(&self, rows: &Rows, location: &LocatedRange) -> Result<Vec<Bytes>, Failure> {
        let range = location.object_offset..location.object_offset + u64::from(location.length);
        let in_place = location.in_place(&range);
        match (&location.place, &self.data) {
            (LocatedPlace::Inline(bytes), _) => Ok(vec![bytes.slice(in_place.start as usize..in_place.end as usize)]),
            (_, Data::Packs { queued, .. }) => {
                let (file, offset) = match location.copy {
                    Some(position) => (position.row(&*rows.source)?.file, position.offset),
                    None => {
                        let copies = queued.get_or_try_init(|| self.read_queued_copies(rows)).await?;
                        let missing = || Failure::Object("the backup does not have its data".to_owned());
                        *copies.get(&location.extent).ok_or_else(missing)?
                    }
                };
                let (stored, in_pack) = (location.stored(&range), |at| u64::from(offset) + u64::from(at));
                let read = || self.repository.read_pack(&file, in_pack(stored.start)..in_pack(stored.end));
                Ok(vec![self.with_retries(pack_name(&file), read).await?])
            }
            (LocatedPlace::Remote, Data::Stripes { .. }) => {
                Err(Failure::Object("it is in a remote storage class; extract it from the backup".to_owned()))
            }
            (LocatedPlace::Stripe { id, row, offset }, Data::Stripes { drives, reader, .. }) => {
                let range = offset + in_place.start..offset + in_place.end;
                let mut read = reader.read(&placement_of(*id, row), range.clone()).await;
                // Repair may have moved chunks after the rows were backed up.
                if read.is_err()
                    && let Some(found) = FoundStripe::find(drives, *id).await
                    && let Some(placement) = found.placement(drives).await
                {
                    read = reader.read(&placement, range).await;
                }
                read.map_err(|error| Failure::Object(format!("its data cannot be read: {error}")))
            }
        }
    }

    async fn read_queued_copies(&self, rows: &Rows) -> Result<Copies, Failure> {
        let is_restored = |point: &DataPoint| point.timeline == rows.timeline && point.index == rows.point.index;
        let mut copies = Copies::new();
        let Some(point) = self.catalog.points().into_iter().find(is_restored) else { return Ok(copies) };
        let files = self.with_retries("the restore point".to_owned(), || self.repository.read_point(point)).await;
        for file in unless_damaged(files)?.unwrap_or_default() {
            let toc = unless_damaged(self.with_retries(pack_name(&file), || self.repository.read_toc(&file)).await)?;
            let entries = toc.into_iter().flat_map(|toc| toc.entries);
            copies.extend(entries.map(|entry| (entry.extent, (file, entry.offset as u32))));
        }
        Ok(copies)
    }

    /// An I/O error can concern one file, for example because of a bad sector, or the whole location. Only the latter is fatal.
    async fn with_retries<T, F>(&self, file: String, read: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, BackupError>>,
    {
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            let error = match read().await {
                Ok(value) => return Ok(value),
                Err(error @ BackupError::Store(StoreError::Unavailable(_))) => error,
                Err(error) => return Err(Failure::Object(error.to_string())),
            };
            let delay = delays.next();
            // A pack can have thousands of objects, so do not wait again for each.
            let is_final = delay.is_none() || self.failing_files.lock().contains(&file);
            if is_final && self.repository.probe().await.is_ok() {
                let reason = format!("the backup file {file} cannot be read: {error}");
                self.failing_files.lock().insert(file);
                return Err(Failure::Object(reason));
            }
            match delay {
                Some(delay) => tokio::time::sleep(delay).await,
                None => return Err(Failure::Fatal(anyhow::Error::from(error).context(format!("cannot read {file}")))),
            }
        }
    }
}

fn wants_later_state(rows: &Rows, request: &Request) -> bool {
    match request.target {
        RestoreTarget::Latest => true,
        RestoreTarget::Time(time) => time > rows.time(),
        RestoreTarget::Index(_) => false,
    }
}

/// The extents of a damaged file are reported as missing, each with its object.
fn unless_damaged<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(Failure::Object(_)) => Ok(None),
        result => result.map(Some),
    }
}

/// Locks the drives among `paths`, so that no server starts on them meanwhile. Also returns why the others cannot be used.
fn lock_drives(env: &Environment, paths: &[PathBuf]) -> anyhow::Result<(Vec<Arc<DriveDir>>, Vec<String>)> {
    let (mut dirs, mut unusable) = (Vec::<Arc<DriveDir>>::new(), Vec::new());
    let mut seen = BTreeSet::new();
    for path in paths {
        // The same directory can be given by two paths.
        if path.metadata().is_ok_and(|found| !seen.insert((found.dev(), found.ino()))) {
            continue;
        }
        let dir = match DriveDir::open(env.files.clone(), path) {
            Ok(dir) => dir,
            Err(error @ DirError::Locked(_)) => {
                anyhow::bail!("{error}. Stop its server first, or read the objects from the server or from its backup")
            }
            Err(DirError::Missing(_)) => anyhow::bail!(
                "{} does not exist. Leave out a drive that is lost, and give BUCKET/PATH before --drives",
                path.display()
            ),
            Err(DirError::Io { source, .. }) if source.kind() == io::ErrorKind::PermissionDenied => {
                anyhow::bail!("{}: {source}. Run this command as root, or as the user of the server", path.display())
            }
            Err(DirError::Foreign { .. }) => {
                unusable.push(format!(
                    "{} has no drive.json; give each drive's own directory, or a backup with --from",
                    path.display()
                ));
                continue;
            }
            Err(error) => {
                unusable.push(error_chain(&error));
                continue;
            }
        };
        let identity = dir.identity();
        if let Some(other) = dirs.iter().find(|other| other.identity().cluster != identity.cluster) {
            anyhow::bail!("{} and {} belong to different clusters", other.path().display(), path.display());
        }
        if let Some(other) = dirs.iter().find(|other| other.identity().drive == identity.drive) {
            anyhow::bail!(
                "{} and {} are copies of one drive; give only the newer",
                other.path().display(),
                path.display()
            );
        }
        dirs.push(Arc::new(dir));
    }
    Ok((dirs, unusable))
}

/// Counts the bytes that a restore reads.
struct CountedSource {
    point: RestorePoint,
    bytes: AtomicU64,
}

impl MetadataSource for CountedSource {
    fn base(&self) -> &Base {
        self.point.base()
    }

    fn piece(&self, run: RunRef, block: u32) -> BoxFuture<'_, Result<RunPiece, SourceError>> {
        Box::pin(async move {
            let piece = self.point.piece(run, block).await?;
            self.bytes.fetch_add(piece.bytes.len() as u64, Ordering::Relaxed);
            Ok(piece)
        })
    }

    fn entries(&self, from: LogIndex) -> BoxFuture<'_, Result<Entries, SourceError>> {
        Box::pin(async move {
            let entries = self.point.entries(from).await?;
            self.bytes.fetch_add(entries.frames.iter().map(|frame| frame.len() as u64).sum(), Ordering::Relaxed);
            Ok(entries)
        })
    }
}
