//! Extracts one object: reads its extents, decrypts them, and gives the file its name.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_admin_api::format::timestamp;
use cairn_core::units::MIB;
use cairn_core::{DataKey, WallTime};
use cairn_erasure::CodingPool;
use cairn_metadata::query::LocatedRange;
use cairn_objects::encryption::KeyManager;
use cairn_objects::encryption::digests::DigestView;
use cairn_objects::{ObjectError, decode_stored, locate};
use cairn_state_machine::RowError;
use cairn_state_machine::rows::encryption::KeyHolder;
use cairn_state_machine::rows::object::{Attributes, Content};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;
use tokio::sync::Semaphore;

use super::Request;
use super::names::{self, Variant};
use super::objects::{Bucket, Object, Rows};
use super::source::Source;
use super::tree::{PartialFile, Placed, Tree};
use crate::environment::Environment;

/// The object data that is being read or written at once. Decoding and decrypting it can take three times as much.
const BYTES_IN_FLIGHT: u32 = 48 * MIB as u32;

const CONCURRENT_EXTENTS: usize = 4;

pub struct Writer {
    pub rows: Rows,
    pub tree: Tree,
    source: Source,
    keys: KeyManager,
    pool: CodingPool,
    memory: Semaphore,
    all_versions: bool,
    writes_metadata: bool,
    /// The size of the objects, or of their parts, that need no more work.
    bytes_done: AtomicU64,
    bytes_read: AtomicU64,
}

#[derive(Debug)]
pub enum Outcome {
    /// `other_path` is set if the path had to differ from the key.
    File {
        is_new: bool,
        other_path: Option<String>,
    },
    /// An empty object that only marks a folder.
    Folder,
    Skipped(String),
}

#[derive(Debug)]
pub enum Failure {
    /// Only this object cannot be extracted, for this reason.
    Object(String),
    /// The other objects would fail too.
    Fatal(anyhow::Error),
}

impl From<RowError> for Failure {
    fn from(error: RowError) -> Self {
        match error {
            RowError::Corrupt { .. } => Self::Object(error.to_string()),
            error => Self::Fatal(error.into()),
        }
    }
}

impl From<ObjectError> for Failure {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::NoMasterKey { name } => Self::Object(format!(
                "it is encrypted with the master key {name:?}, which was not given, or has other contents; use --master-keys or --config"
            )),
            error => Self::Object(error.to_string()),
        }
    }
}

fn write_failed(error: io::Error) -> Failure {
    Failure::Fatal(anyhow::Error::from(error).context("cannot write to the output directory"))
}

/// An error that the name or the size of one file can cause concerns only that file.
fn file_failed(error: io::Error) -> Failure {
    use io::ErrorKind::*;
    match error.kind() {
        NotADirectory | InvalidFilename | InvalidInput | NotFound | PermissionDenied | FileTooLarge
        | CrossesDevices | TooManyLinks => Failure::Object(format!("its file cannot be created: {error}")),
        _ if error.raw_os_error() == Some(rustix::io::Errno::ILSEQ.raw_os_error()) => {
            Failure::Object(format!("its file cannot be created: {error}"))
        }
        _ => write_failed(error),
    }
}

impl Writer {
    pub fn new(env: &Environment, source: Source, rows: Rows, tree: Tree, request: &Request) -> Self {
        Self {
            rows,
            tree,
            source,
            keys: KeyManager::new(request.master_keys.clone(), env.entropy.clone()),
            pool: env.coding_pool(),
            memory: Semaphore::new(BYTES_IN_FLIGHT as usize),
            all_versions: request.all_versions,
            writes_metadata: request.writes_metadata,
            bytes_done: AtomicU64::new(0),
            bytes_read: AtomicU64::new(0),
        }
    }

    pub fn bytes_done(&self) -> u64 {
        self.bytes_done.load(Ordering::Relaxed)
    }

    pub fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed)
    }

    /// `object` must not be a delete marker.
    pub async fn write(self: Arc<Self>, bucket: Bucket, object: Object) -> anyhow::Result<(Object, Outcome)> {
        let written = AtomicU64::new(0);
        let outcome = match self.try_write(&bucket, &object, &written).await {
            Ok(outcome) => outcome,
            Err(Failure::Object(reason)) => Outcome::Skipped(reason),
            Err(Failure::Fatal(error)) => return Err(error),
        };
        self.bytes_done.fetch_add(object.bytes().unwrap_or_default() - written.into_inner(), Ordering::Relaxed);
        Ok((object, outcome))
    }

    async fn try_write(
        self: &Arc<Self>,
        bucket: &Bucket,
        object: &Object,
        written: &AtomicU64,
    ) -> Result<Outcome, Failure> {
        let (attributes, content) = object.row.object().expect("delete markers are not extracted");
        let (name, key, modified) = (bucket.name.as_str(), object.key.as_str(), object.row.modified.displayed());
        if let Some(folder) = key.strip_suffix('/').filter(|_| attributes.size == 0) {
            let path = names::folder_path(name, folder);
            self.on_tree(move |tree| tree.create_folder(&path)).await?;
            return Ok(Outcome::Folder);
        }
        let variant = if !object.is_current {
            Variant::Older(modified, object.row.version)
        } else if self.rows.is_folder(bucket.id, &object.key, self.all_versions)? {
            Variant::BesideFolder
        } else {
            Variant::Current
        };
        let path = names::file_path(name, key, variant);
        // The names of older versions always differ from their keys, so they are not reported.
        let other_path = Some(path.join("/")).filter(|path| object.is_current && *path != format!("{name}/{key}"));
        let (size, checked) = (attributes.size, path.clone());
        let is_present = self.on_tree(move |tree| Ok(tree.has(&checked, size, modified))).await?;
        let mut is_new = false;
        if is_present && !self.writes_metadata {
            return Ok(Outcome::File { is_new, other_path });
        }
        let cipher = self.data_key(attributes).await?;
        if !is_present {
            let partial = Arc::new(self.on_tree(Tree::begin_file).await?);
            self.copy(content, size, cipher.as_ref(), &partial, written).await?;
            is_new = self.finish(partial, path, modified).await?;
        }
        if self.writes_metadata {
            let text = describe(bucket, object, attributes, cipher.as_ref());
            let partial = Arc::new(self.on_tree(Tree::begin_file).await?);
            self.write_at(&partial, vec![text.into()], 0).await?;
            self.finish(partial, names::metadata_path(name, key, variant), modified).await?;
        }
        Ok(Outcome::File { is_new, other_path })
    }

    async fn data_key(&self, attributes: &Attributes) -> Result<Option<DataKey>, Failure> {
        let encryption = attributes.encryption.as_ref();
        if encryption.is_some_and(|encryption| encryption.holder == KeyHolder::Customer) {
            return Err(Failure::Object(
                "it is encrypted with a customer's key (SSE-C), which only a server accepts".to_owned(),
            ));
        }
        Ok(self.keys.unwrap_key(encryption, None).await?)
    }

    async fn copy(
        self: &Arc<Self>,
        content: &Content,
        size: u64,
        cipher: Option<&DataKey>,
        partial: &Arc<PartialFile>,
        written: &AtomicU64,
    ) -> Result<(), Failure> {
        let mut offset = 0;
        while offset < size {
            let locations = locate(&*self.rows.source, content, offset..size)?;
            offset += locations.iter().map(|location| u64::from(location.length)).sum::<u64>();
            let copies = Vec::from_iter(locations.iter().map(|it| self.copy_location(it, cipher, partial, written)));
            stream::iter(copies).buffer_unordered(CONCURRENT_EXTENTS).try_collect::<()>().await?;
        }
        Ok(())
    }

    async fn copy_location(
        self: &Arc<Self>,
        location: &LocatedRange,
        cipher: Option<&DataKey>,
        partial: &Arc<PartialFile>,
        written: &AtomicU64,
    ) -> Result<(), Failure> {
        let (offset, length) = (location.object_offset, u64::from(location.length));
        let _memory = self.memory.acquire_many(location.length.min(BYTES_IN_FLIGHT)).await;
        let stored = self.source.read(&self.rows, location).await?;
        self.bytes_read.fetch_add(stored.iter().map(|part| part.len() as u64).sum(), Ordering::Relaxed);
        let parts = decode_stored(&self.pool, cipher, location, &(offset..offset + length), stored).await?;
        assert_eq!(
            parts.iter().map(|part| part.len() as u64).sum::<u64>(),
            length,
            "a read returns the requested bytes"
        );
        self.write_at(partial, parts, offset).await?;
        written.fetch_add(length, Ordering::Relaxed);
        self.bytes_done.fetch_add(length, Ordering::Relaxed);
        Ok(())
    }

    async fn write_at(
        self: &Arc<Self>,
        partial: &Arc<PartialFile>,
        parts: Vec<Bytes>,
        mut offset: u64,
    ) -> Result<(), Failure> {
        let partial = Arc::clone(partial);
        self.on_tree(move |_| {
            for part in parts {
                partial.file.write_all_at(&part, offset)?;
                offset += part.len() as u64;
            }
            Ok(())
        })
        .await
    }

    /// Returns false if the same file was already there.
    async fn finish(
        self: &Arc<Self>,
        partial: Arc<PartialFile>,
        path: Vec<String>,
        modified: WallTime,
    ) -> Result<bool, Failure> {
        let shown = path.join("/");
        let place = move |tree: &Tree| {
            partial.file.set_modified(modified.to_system())?;
            partial.file.sync_all()?;
            tree.place(&partial, &path)
        };
        match self.on_tree(place).await? {
            Placed::Written => Ok(true),
            Placed::Present => Ok(false),
            Placed::Occupied => Err(Failure::Object(format!(
                "{shown:?} exists with other content; extract this object to another directory"
            ))),
        }
    }

    async fn on_tree<T: Send + 'static>(
        self: &Arc<Self>,
        call: impl FnOnce(&Tree) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let writer = Arc::clone(self);
        let result = tokio::task::spawn_blocking(move || call(&writer.tree)).await;
        result.map_err(|error| Failure::Fatal(error.into()))?.map_err(file_failed)
    }
}

/// The JSON document that `--metadata` writes beside a file.
fn describe(bucket: &Bucket, object: &Object, attributes: &Attributes, cipher: Option<&DataKey>) -> String {
    let stored = &attributes.headers;
    let headers = [
        ("content-type", &stored.content_type),
        ("content-encoding", &stored.content_encoding),
        ("content-disposition", &stored.content_disposition),
        ("content-language", &stored.content_language),
        ("cache-control", &stored.cache_control),
        ("expires", &stored.expires),
        ("x-amz-website-redirect-location", &stored.website_redirect),
    ];
    let document = json!({
        "bucket": bucket.name.as_str(),
        "key": object.key.as_str(),
        "version_id": object.row.id(),
        "modified": timestamp(object.row.modified.displayed()),
        "bytes": attributes.size,
        "etag": DigestView::new(attributes.encryption.as_ref(), cipher).etag(attributes.etag).to_string(),
        "headers": BTreeMap::from_iter(headers.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?)))),
        "metadata": BTreeMap::from_iter(attributes.metadata.iter().cloned()),
        "tags": BTreeMap::from_iter(attributes.tags.iter().flatten().cloned()),
    });
    format!("{document:#}\n")
}
