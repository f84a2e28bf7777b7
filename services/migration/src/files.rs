//! MinIO's drives or a plain directory tree as a source (`docs/design/events.md#taking-over-minios-drives`). The reader blocks, so it runs on a bounded number of threads.

use core::fmt::Debug;
use core::ops::Range;
use std::sync::Arc;

use cairn_core::{BucketId, WallTime};
use cairn_metadata::Client;
use cairn_minio_drives::{Drives, Encryption, Error, Key, Reader, Version};
use cairn_objects::encryption::keys::WrappingKey;
use cairn_objects::encryption::{CustomerKey, EncryptionMode};
use cairn_s3_client::{Bandwidth, ErrorKind, Listed, ObjectHead, ObjectRef, S3Error};
use cairn_state_machine::Row;
use cairn_state_machine::rows::migration::MigrationSettings;
use cairn_state_machine::rows::takeover::{PruneRow, UsageDigests};
use futures::{StreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use tokio::sync::Semaphore;

use crate::object::{SourceBody, SourceObject};

/// Enough threads to keep the disks of one machine busy. A hung disk blocks at most this many.
const THREADS_MAX: usize = 16;

/// The maximum number of attempts to read a key. A read is repeated if a batch was pruned meanwhile.
const ATTEMPTS_MAX: usize = 5;

/// Opens the directories that the address of a target names, if this node may read them. It is called for each use, and may block.
pub trait OpenDrives: Debug + Send + Sync {
    fn open(&self, address: &str) -> Result<Arc<Drives>, Error>;
}

/// Access to all migration targets that consist of files. Clones share their threads.
#[derive(Debug, Clone)]
pub struct Files {
    drives: Arc<dyn OpenDrives>,
    threads: Arc<Semaphore>,
}

impl Files {
    pub fn new(drives: Arc<dyn OpenDrives>) -> Self {
        Self { drives, threads: Arc::new(Semaphore::new(THREADS_MAX)) }
    }

    pub fn bucket(&self, address: &str, name: &str) -> FileBucket {
        FileBucket {
            files: self.clone(),
            address: address.into(),
            name: name.into(),
            bandwidth: Bandwidth::default(),
            destination: None,
        }
    }

    pub async fn run<T: Send + 'static>(
        &self,
        address: &str,
        work: impl FnOnce(&Arc<Drives>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, S3Error> {
        let (drives, address) = (self.drives.clone(), address.to_owned());
        // A failure to open the source affects every key, so report it as `Unavailable` whatever its cause.
        self.block(move || work(&drives.open(&address).map_err(|error| Error::Unavailable(error.to_string()))?)).await
    }

    async fn block<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, S3Error> {
        let thread = self.threads.clone().acquire_owned().await.expect("the semaphore is never closed");
        let task = tokio::task::spawn_blocking(move || {
            let _thread = thread;
            work()
        });
        task.await.map_err(|error| S3Error::new(ErrorKind::Transient, error))?.map_err(classify)
    }
}

fn classify(error: Error) -> S3Error {
    let (kind, code) = match error {
        Error::NoSuchBucket(_) => (ErrorKind::Configuration, "NoSuchBucket"),
        Error::Unavailable(_) => (ErrorKind::Transient, ""),
        Error::Unreadable(_) => (ErrorKind::Permanent, ""),
        Error::Changed => (ErrorKind::Changed, ""),
    };
    let mut classified = S3Error::new(kind, error);
    classified.code = code.to_owned();
    classified
}

#[derive(Debug, Clone)]
pub struct FileBucket {
    files: Files,
    address: Arc<str>,
    pub(crate) name: Arc<str>,
    bandwidth: Bandwidth,
    /// The migration's destination bucket. Keys that its [`PruneRow`] lists as being deleted count as absent from the source.
    pub(crate) destination: Option<(Client, BucketId)>,
}

impl FileBucket {
    pub(crate) fn with_bandwidth(self, bandwidth: Bandwidth) -> Self {
        Self { bandwidth, ..self }
    }

    /// `work` also gets the name of the bucket.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<Drives>, &str) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, S3Error> {
        let name = self.name.clone();
        self.files.run(&self.address, move |drives| work(drives, &name)).await
    }

    pub async fn usage_digests(&self) -> Result<UsageDigests, S3Error> {
        self.run(|drives, _| drives.usage_digests().map(UsageDigests)).await
    }

    /// Fails unless this is the path from which the migration copied. A target that now names another path may hold only a backup
    /// of those files.
    pub fn require_source_of(&self, settings: &MigrationSettings) -> Result<(), S3Error> {
        let copied = settings.files.as_ref().map_or("", |files| &files.address);
        if *copied == *self.address {
            return Ok(());
        }
        Err(S3Error::new(
            ErrorKind::Configuration,
            format_args!("the bucket was copied from {copied}, but the target is now {}", self.address),
        ))
    }

    /// A blocking call. Returns `None` for a key that is being pruned, whose remaining files could look damaged or outdated.
    pub(crate) fn read_key(&self, drives: &Drives, key: &str) -> Result<Option<Key>, Error> {
        let pruning = || match &self.destination {
            Some((client, bucket)) => {
                PruneRow::get(&client.read_stale(), bucket).map_err(|error| Error::Unavailable(error.to_string()))
            }
            None => Ok(None),
        };
        for _ in 0..ATTEMPTS_MAX {
            let before = pruning()?;
            if before.iter().flat_map(|row| &row.progress.pending).any(|pending| pending.as_str() == key) {
                return Ok(None);
            }
            let found = drives.key(&self.name, key);
            if pruning()?.map(|row| row.step) == before.map(|row| row.step) {
                return found.map(Some);
            }
        }
        Err(Error::Unavailable("the source is being pruned".to_owned()))
    }

    pub(crate) async fn versions(&self, key: &str, all_versions: bool) -> Result<Vec<Listed>, S3Error> {
        let (bucket, name) = (self.clone(), key.to_owned());
        let found = self.run(move |drives, _| bucket.read_key(drives, &name)).await?;
        Ok(found.map(|found| listed(key, &found.versions, all_versions)).unwrap_or_default())
    }

    pub(crate) async fn version(&self, object: ObjectRef<'_>) -> Result<Version, S3Error> {
        Ok(self.open(object, 0..0).await?.0)
    }

    pub(crate) async fn get(
        &self,
        object: ObjectRef<'_>,
        range: Range<u64>,
    ) -> Result<(SourceObject, SourceBody), S3Error> {
        let (version, body) = self.open(object, range).await?;
        Ok((describe(&version)?, body))
    }

    /// Reads the first block too, so that damage there is reported before a response begins.
    async fn open(&self, object: ObjectRef<'_>, range: Range<u64>) -> Result<(Version, SourceBody), S3Error> {
        let bucket = self.clone();
        let key = object.key.to_owned();
        let id = object.version.map(str::to_owned);
        let etag = object.etag.map(str::to_owned);
        let wanted = range.clone();
        let opened = self.run(move |drives, _| {
            let mut versions = bucket.read_key(drives, &key)?.into_iter().flat_map(|key| key.versions);
            let found = versions.find(|version| id.as_ref().is_none_or(|id| id == version_id(version)));
            let Some(version) = found.filter(|version| !version.is_delete_marker) else { return Ok(None) };
            if let Some(reason) = version.unreadable {
                return Err(Error::Unreadable(reason));
            }
            if etag.is_some_and(|etag| etag != version.etag) || wanted.end > version.size {
                return Err(Error::Changed);
            }
            let mut reader = (!wanted.is_empty()).then(|| drives.read(&version, wanted)).transpose()?;
            let first = reader.as_mut().and_then(Iterator::next).transpose()?;
            Ok(Some((version, first, reader)))
        });
        let (version, first, reader) =
            opened.await?.ok_or_else(|| S3Error::new(ErrorKind::NotFound, "no such object"))?;
        let first_bytes = first.as_ref().map_or(0, |bytes| bytes.len() as u64);
        self.bandwidth.acquire(first_bytes).await;
        let rest = reader.filter(|_| range.start + first_bytes < range.end).map(|reader| self.body(reader));
        Ok((version, stream::iter(first.map(Ok)).chain(stream::iter(rest).flatten()).boxed()))
    }

    fn body(&self, reader: Reader) -> SourceBody {
        let next = |(bucket, mut reader): (Self, Reader)| async move {
            let read = bucket.files.block(move || Ok(reader.next().transpose()?.map(|bytes| (bytes, reader))));
            let Some((bytes, reader)) = read.await? else { return Ok(None) };
            bucket.bandwidth.acquire(bytes.len() as u64).await;
            Ok(Some((bytes, (bucket, reader))))
        };
        stream::try_unfold((self.clone(), reader), next).boxed()
    }
}

pub(crate) fn version_id(version: &Version) -> &str {
    version.id.as_deref().unwrap_or("null")
}

/// What an S3 listing of all versions, or of the current ones, would show.
pub(crate) fn listed(key: &str, versions: &[Version], all_versions: bool) -> Vec<Listed> {
    let all = versions.iter().enumerate().map(|(rank, version)| Listed {
        key: key.to_owned(),
        version: all_versions.then(|| version_id(version).to_owned()),
        is_latest: rank == 0,
        is_delete_marker: version.is_delete_marker,
        size: version.size,
        etag: version.etag.clone(),
        modified: WallTime(version.modified_ms),
        class: None,
    });
    if all_versions { all.collect() } else { all.take(1).filter(|newest| !newest.is_delete_marker).collect() }
}

/// Describes a version as a HEAD would. The metadata is parsed from HTTP headers, so that it gets the same meaning as in a copy
/// from a running MinIO.
fn describe(version: &Version) -> Result<SourceObject, S3Error> {
    let mut headers = HeaderMap::new();
    // The parser requires these two. Their values are replaced below.
    headers.insert(header::ETAG, HeaderValue::from_static(""));
    headers.insert(header::LAST_MODIFIED, HeaderValue::from_static("Thu, 01 Jan 1970 00:00:00 GMT"));
    for (name, value) in &version.headers {
        let header = HeaderName::from_bytes(name.as_bytes()).ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
        if header.is_none_or(|(name, value)| headers.try_insert(name, value).is_err()) {
            return Err(S3Error::new(ErrorKind::Permanent, format_args!("the object's header {name:?} is not valid")));
        }
    }
    let head = ObjectHead {
        etag: version.etag.clone(),
        modified: WallTime(version.modified_ms),
        version: version.id.clone(),
        tag_count: Some(version.tags.len().try_into().unwrap_or(u32::MAX)),
        ..ObjectHead::parse(headers, Some(version.size))?
    };
    let encryption = match &version.encryption {
        None => None,
        Some(Encryption::Server) => Some(EncryptionMode::Server),
        Some(Encryption::Kms(name)) => Some(EncryptionMode::Named(Some(name.clone()))),
        // The MD5 of the key stays empty, because only responses to clients need it.
        Some(Encryption::Customer(Some(key))) => Some(EncryptionMode::Customer(CustomerKey {
            wrapping: WrappingKey::from_customer_key(key),
            md5: String::new(),
        })),
        Some(Encryption::Customer(None)) => {
            return Err(S3Error::new(ErrorKind::Permanent, "its SSE-C key is not known"));
        }
    };
    Ok(SourceObject { head, encryption, is_etag_md5: version.is_etag_md5 })
}
