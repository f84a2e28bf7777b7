//! Reads, writes and verifies the files of one backup in a store.

mod packs;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_core::{ClusterId, Entropy, LogIndex};
use cairn_metadata::export::{Base, Entries, MetadataSource, RunPiece, RunRef, SourceError};
use cairn_metadata::restore::RestoreTarget;
use futures::future::BoxFuture;
use minicbor::bytes::ByteArray;
use minicbor::{Decode, Encode};

use crate::catalog::Catalog;
use crate::chain::{Chain, Segment};
use crate::envelope::{BackupKey, Envelope};
use crate::error::BackupError;
use crate::name::{
    BaseName, DataPoint, FileName, OWNER_PREFIX, POINT_PREFIX, PieceName, RunName, SegmentName, Timeline,
};
use crate::owner::Ownership;
use crate::store::{BackupStore, FILE_BYTES_MAX, StoreError};

/// The timeout of a store call for one file, or for one batch of deletions.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

const LIST_TIMEOUT: Duration = Duration::from_secs(600);

const PROBLEMS_MAX: usize = 100;

#[derive(Encode, Decode)]
struct BaseFile {
    #[n(0)]
    base: Base,
    /// Only in an encrypted backup.
    #[n(1)]
    cluster_secret: Option<ByteArray<32>>,
}

/// Cheap to clone.
#[derive(Debug, Clone)]
pub struct Repository {
    store: Arc<dyn BackupStore>,
    envelope: Envelope,
}

/// The result of reading every file of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verification {
    pub files: u64,
    pub bytes: u64,
    pub total_bytes: u64,
    /// Empty if every file is intact, the segments form a chain, and the newest point can be restored.
    pub problems: Vec<String>,
    /// Whether the previous release wrote the base of the newest point, so that this release may be unable to restore that point.
    pub has_outdated_base: bool,
    /// Whether files that the newest point needs are missing.
    is_incomplete: bool,
    /// The files with wrong or unreadable contents, and their sizes.
    damaged: Vec<(FileName, u64)>,
}

impl Verification {
    pub fn first_damaged(&self) -> Option<String> {
        self.damaged.first().map(|(name, _)| name.to_string())
    }

    pub fn has_files_to_replace(&self) -> bool {
        self.is_incomplete || !self.damaged.is_empty()
    }
}

impl Repository {
    /// `key` is set for an external backup. The backup on the cluster's own drives is not encrypted.
    pub fn new(store: Arc<dyn BackupStore>, cluster: ClusterId, key: Option<BackupKey>) -> Self {
        Self { store, envelope: Envelope { cluster, key } }
    }

    /// Opens the backup of whichever cluster has written to the store with this key.
    pub async fn identify(store: Arc<dyn BackupStore>, key: BackupKey) -> Result<Self, BackupError> {
        let mut repository = Self::new(store, ClusterId(0), Some(key));
        let mut failure = BackupError::Empty;
        for name in repository.files("base-").await?.into_keys().rev() {
            let header = within(CALL_TIMEOUT, repository.store.get(&name.to_string())).await?;
            repository.envelope.cluster = Envelope::cluster_of(&header).unwrap_or(ClusterId(0));
            match repository.envelope.decode(&name.to_string(), header) {
                Ok(_) => return Ok(repository),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    pub fn cluster(&self) -> ClusterId {
        self.envelope.cluster
    }

    /// Prepares a location for this cluster and key, and checks that it can be listed, written and read. A location that
    /// holds another backup is refused and left unchanged.
    pub async fn initialize(&self, entropy: &dyn Entropy) -> Result<(), BackupError> {
        self.catalog().await?;
        self.write(FileName::Label, &[], entropy).await
    }

    /// Undoes [`Self::initialize`], even if that call failed.
    pub async fn remove_label(&self) -> Result<(), BackupError> {
        if self.files(crate::LABEL_NAME).await?.is_empty() { Ok(()) } else { self.delete(&[FileName::Label]).await }
    }

    /// Checks that the location can be read, with this key.
    pub async fn probe(&self) -> Result<(), BackupError> {
        self.read(FileName::Label).await.map(drop)
    }

    /// The files whose names begin with `prefix`, and their sizes.
    pub(crate) async fn files(&self, prefix: &'static str) -> Result<BTreeMap<FileName, u64>, BackupError> {
        let listed = within(LIST_TIMEOUT, self.store.list_prefix(prefix)).await?;
        Ok(listed.into_iter().filter_map(|(name, bytes)| Some((FileName::parse(&name)?, bytes))).collect())
    }

    pub async fn ownership(&self) -> Result<Ownership, BackupError> {
        Ok(Ownership::of(self.files(OWNER_PREFIX).await?.keys()))
    }

    /// The restore points with object data, in all timelines.
    pub async fn point_files(&self) -> Result<Vec<DataPoint>, BackupError> {
        Ok(Catalog { files: self.files(POINT_PREFIX).await?, ..Catalog::default() }.point_files().collect())
    }

    /// Deletes the rival files of the newest timeline. A refused copy of the cluster that still runs writes its file again.
    pub async fn dismiss_rivals(&self, ownership: &Ownership) -> Result<(), BackupError> {
        let rivals = ownership.rivals.iter().filter(|rival| ownership.newest().any(|it| it.timeline == rival.timeline));
        let names: Vec<FileName> = rivals.copied().map(FileName::Rival).collect();
        self.delete(&names).await
    }

    /// Lists the backup's files, and reads its label file and its bases.
    pub async fn catalog(&self) -> Result<Catalog, BackupError> {
        self.catalog_without(&BTreeSet::new()).await
    }

    /// The catalog as it would be if these files did not exist.
    pub(crate) async fn catalog_without(&self, absent: &BTreeSet<FileName>) -> Result<Catalog, BackupError> {
        let mut catalog = Catalog { files: self.files("").await?, ..Catalog::default() };
        catalog.files.retain(|name, _| !absent.contains(name));
        let is_read = |name: &FileName| matches!(name, FileName::Label | FileName::Base(_));
        for name in catalog.files.keys().copied().take_while(is_read).collect::<Vec<_>>() {
            let checked = match name {
                FileName::Base(base) => {
                    self.read_base(base).await.inspect_err(|_| catalog.unread_bases.push(name)).and_then(|file| {
                        catalog.secrets.extend(file.cluster_secret.map(|secret| (base, blake3::hash(&*secret))));
                        if file.base.may_be_outdated() {
                            catalog.outdated.insert(base);
                        }
                        catalog.add_base(base, &file.base.runs)
                    })
                }
                _ => self.read(name).await.map(drop),
            };
            match checked {
                Err(error) if error.is_damage() => catalog.problems.push(error.to_string()),
                checked => checked?,
            }
        }
        Ok(catalog)
    }

    /// Selects the files from which `target` is restored. They are verified as they are read.
    pub async fn restore_point(&self, catalog: Catalog, target: RestoreTarget) -> Result<RestorePoint, BackupError> {
        catalog.require_one_history(target)?;
        let name = catalog.select(target)?;
        let (file, segments) = (self.read_base(name).await?, catalog.log_after(&name));
        Ok(RestorePoint {
            repository: self.clone(),
            catalog,
            file,
            segments,
            timeline: name.timeline,
            chain: Mutex::default(),
        })
    }

    /// Reads and authenticates every file, and follows the chain of segments. The backup may be written to meanwhile.
    pub async fn verify(&self, progress: &(dyn Fn(&Verification) + Sync)) -> Result<Verification, BackupError> {
        let catalog = self.catalog().await?;
        let mut result = Verification { total_bytes: catalog.bytes(), ..Verification::default() };
        let (mut chain, mut linked) = (Chain::default(), BTreeSet::new());
        for (name, bytes) in &catalog.files {
            let checked = match *name {
                FileName::Segment(name) => self.read_segment(name).await.and_then(|segment| {
                    linked.extend(segment.link.map(|_| name));
                    chain.add(name, &segment)
                }),
                name => self.read(name).await.map(drop),
            };
            // `Newer` counts as damage too: this release could read the label and the bases, so no other file can have a newer
            // format.
            if let Err(
                BackupError::Damaged { .. } | BackupError::Newer { .. } | BackupError::Store(StoreError::Unreadable(_)),
            ) = checked
            {
                result.damaged.push((*name, *bytes));
            }
            match checked {
                // A file may have become obsolete since the listing. The new listing below shows whether it is needed.
                Ok(()) | Err(BackupError::Store(StoreError::NotFound(_))) => {}
                Err(error @ BackupError::Store(StoreError::Unavailable(_))) => return Err(error),
                Err(error) if result.problems.len() < PROBLEMS_MAX => result.problems.push(error.to_string()),
                Err(_) => {}
            }
            (result.files, result.bytes) = (result.files + 1, result.bytes + bytes);
            progress(&result);
        }
        let catalog = self.catalog().await?;
        let newest = catalog.select(RestoreTarget::Latest);
        result.has_outdated_base = newest.as_ref().is_ok_and(|base| catalog.outdated.contains(base));
        let incomplete = newest.err().map(|error| error.to_string());
        result.is_incomplete = incomplete.is_some();
        let gaps = gaps(&catalog, &linked);
        for problem in catalog.problems.into_iter().chain(incomplete).chain(gaps) {
            if !result.problems.contains(&problem) {
                result.problems.push(problem);
            }
        }
        Ok(result)
    }

    /// Deletes the files that a verification has found damaged, so that the backup job writes them again instead of relying on
    /// them.
    pub async fn delete_damaged(&self, verification: &Verification, entropy: &dyn Entropy) -> Result<(), BackupError> {
        for &(name, bytes) in &verification.damaged {
            if !matches!(name, FileName::Label | FileName::Claim(_) | FileName::Rival(_)) {
                self.confirm_damage(name, bytes, entropy).await?;
                tracing::warn!(%name, "deleting a damaged file of the backup, so that it is replaced");
                self.delete(&[name]).await?;
            }
        }
        Ok(())
    }

    /// Fails unless the stored file itself is damaged, as opposed to the connection. To tell, it reads the file, writes and reads
    /// back a control file of the same size, and reads the file again. Both reads of the file must return the same wrong bytes.
    pub(crate) async fn confirm_damage(
        &self,
        name: FileName,
        bytes: u64,
        entropy: &dyn Entropy,
    ) -> Result<(), BackupError> {
        let text = name.to_string();
        let read = async || match within(CALL_TIMEOUT, self.store.get(&text)).await {
            Err(StoreError::NotFound(_)) => Ok(None),
            // An I/O error does not confirm damage: it may be transient, and the control file may be read from a cache.
            Err(StoreError::Unreadable(reason)) => Err(StoreError::Unavailable(format!(
                "{reason}. If that is permanent, delete the file, so that it is replaced"
            ))),
            file => file.map(Some),
        };
        let before = read().await?;
        // Name the control file after a run that no base has, so that it counts as obsolete if a crash leaves it behind.
        let control = FileName::Piece(PieceName { run: RunName(entropy.next_u64().into()), block: 0, next: None });
        let written = self.write(control, &vec![0; bytes.min(FILE_BYTES_MAX / 2) as usize], entropy).await;
        self.delete(&[control]).await?;
        let is_reliable = match written {
            Err(error) if !error.is_damage() => return Err(error),
            written => written.is_ok() && read().await? == before,
        };
        if is_reliable && before.is_none_or(|file| self.envelope.decode(&text, file).is_err()) {
            return Ok(());
        }
        Err(StoreError::Unavailable(format!("the backup location returns wrong bytes at times, as it did for {name}"))
            .into())
    }

    async fn read(&self, name: FileName) -> Result<Bytes, BackupError> {
        let text = name.to_string();
        let contents = self.envelope.decode(&text, within(CALL_TIMEOUT, self.store.get(&text)).await?);
        match (contents, name) {
            // The label and the bases have confirmed the cluster and the key, so a mismatch in any other file is damage.
            (Err(BackupError::Foreign { .. } | BackupError::WrongKey), name)
                if !matches!(name, FileName::Label | FileName::Base(_)) =>
            {
                Err(BackupError::damaged(name, "its header names another cluster or key"))
            }
            (contents, _) => contents,
        }
    }

    async fn read_base(&self, name: BaseName) -> Result<BaseFile, BackupError> {
        let name = FileName::Base(name);
        minicbor::decode(&self.read(name).await?).map_err(|error| BackupError::damaged(name, error))
    }

    pub(crate) async fn read_segment(&self, segment: SegmentName) -> Result<Segment, BackupError> {
        let name = FileName::Segment(segment);
        let entries: Segment =
            minicbor::decode(&self.read(name).await?).map_err(|error| BackupError::damaged(name, error))?;
        match entries.frames.len() as u64 == segment.last.0 - segment.first.0 + 1 {
            true => Ok(entries),
            false => Err(BackupError::damaged(name, "it has the wrong number of entries")),
        }
    }

    /// Writes a file and reads it back.
    pub(crate) async fn write(
        &self,
        name: FileName,
        contents: &[u8],
        entropy: &dyn Entropy,
    ) -> Result<(), BackupError> {
        let text = name.to_string();
        let file = self.envelope.encode(&text, contents, entropy);
        if file.len() as u64 > FILE_BYTES_MAX {
            return Err(
                StoreError::Unavailable(format!("{name} would have {} bytes, which is too many", file.len())).into()
            );
        }
        within(CALL_TIMEOUT, self.store.put(&text, file.clone())).await?;
        match within(CALL_TIMEOUT, self.store.get(&text)).await? == file {
            true => Ok(()),
            false => Err(BackupError::damaged(name, "it differs from what was just written")),
        }
    }

    /// The secret is included only if the file will be encrypted.
    pub(crate) fn encode_base(&self, base: &Base, cluster_secret: &[u8; 32]) -> Vec<u8> {
        let cluster_secret = self.envelope.key.as_ref().map(|_| (*cluster_secret).into());
        minicbor::to_vec(BaseFile { base: base.clone(), cluster_secret }).expect("encoding to memory cannot fail")
    }

    pub(crate) async fn delete(&self, names: &[FileName]) -> Result<(), BackupError> {
        let names: Vec<String> = names.iter().map(FileName::to_string).collect();
        Ok(within(CALL_TIMEOUT, self.store.delete(&names)).await?)
    }
}

/// Describes each gap in the log after a base. A gap counts only if the segment after it links to a predecessor, which proves
/// that the missing entries were once in the backup.
fn gaps(catalog: &Catalog, linked: &BTreeSet<SegmentName>) -> Vec<String> {
    let after_gap = |base: &BaseName| {
        let next = catalog.next_index(base);
        let segment = catalog.segments(base.timeline).find(|it| it.first > next).filter(|it| linked.contains(it))?;
        Some(format!(
            "the segment before {} is missing, so points from index {} on cannot be restored until the next base. This is \
             reported until they leave the restore window",
            FileName::Segment(segment),
            next.0
        ))
    };
    catalog.bases.keys().filter_map(after_gap).collect()
}

async fn within<T>(timeout: Duration, call: BoxFuture<'_, Result<T, StoreError>>) -> Result<T, StoreError> {
    let timed_out = |_| StoreError::Unavailable(format!("the backup location did not respond within {timeout:?}"));
    tokio::time::timeout(timeout, call).await.map_err(timed_out)?
}

/// A base and the segments after it, as the source of [`cairn_metadata::restore::restore`].
pub struct RestorePoint {
    repository: Repository,
    catalog: Catalog,
    file: BaseFile,
    segments: Vec<SegmentName>,
    timeline: Timeline,
    chain: Mutex<Chain>,
}

cairn_core::opaque_debug!(RestorePoint, repository);

impl RestorePoint {
    pub fn timeline(&self) -> LogIndex {
        self.timeline
    }

    /// The backup's hold: object data that was deleted up to this log index may be gone from the drives. `None` if the timeline
    /// has no claim file.
    pub fn hold(&self) -> Option<LogIndex> {
        self.catalog.ownership().hold(self.timeline)
    }

    /// The first entry after `index` that changes the metadata. A missing or damaged entry counts too, because it might do so.
    pub async fn change_after(&self, index: LogIndex) -> Result<Option<LogIndex>, BackupError> {
        let mut next = LogIndex(index.0 + 1);
        for segment in self.segments.iter().skip_while(|segment| segment.last <= index) {
            let entries = match self.entries_of(*segment, next).await {
                Err(error) if error.is_damage() => return Ok(Some(next)),
                entries => entries?,
            };
            if let Some(offset) = entries.first_change() {
                return Ok(Some(LogIndex(next.0 + offset as u64)));
            }
            next = LogIndex(segment.last.0 + 1);
        }
        Ok(self.catalog.newest_base(self.timeline).is_some_and(|base| base.next > next).then_some(next))
    }

    async fn entries_of(&self, name: SegmentName, from: LogIndex) -> Result<Entries, BackupError> {
        let mut segment = self.repository.read_segment(name).await?;
        self.chain.lock().add(name, &segment)?;
        segment.frames.drain(..from.0.saturating_sub(name.first.0) as usize);
        Ok(segment.into())
    }

    /// The secret with which the access keys in the rows are encrypted. Only an external backup has it.
    pub fn cluster_secret(&self) -> Option<[u8; 32]> {
        self.file.cluster_secret.map(Into::into)
    }
}

impl MetadataSource for RestorePoint {
    fn base(&self) -> &Base {
        &self.file.base
    }

    fn piece(&self, run: RunRef, block: u32) -> BoxFuture<'_, Result<RunPiece, SourceError>> {
        Box::pin(async move {
            let name = self.catalog.piece(RunName::of(&run), block).ok_or("the backup has no such piece of a run")?;
            Ok(RunPiece { bytes: self.repository.read(FileName::Piece(name)).await?, next: name.next })
        })
    }

    fn entries(&self, from: LogIndex) -> BoxFuture<'_, Result<Entries, SourceError>> {
        Box::pin(async move {
            let at = self.segments.partition_point(|segment| segment.last < from);
            let Some(&segment) = self.segments.get(at) else { return Ok(Entries::default()) };
            match self.entries_of(segment, from).await {
                Err(error) if error.is_damage() && from.0 > 0 => {
                    let available = format!("`--to {}` restores what precedes it", from.0 - 1);
                    Err(BackupError::Incomplete { problem: error.to_string(), available }.into())
                }
                entries => Ok(entries?),
            }
        })
    }
}
