//! Reads and writes the packs and the restore points of an external backup, and renews the locks on its files.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::units::{KIB, MIB};
use cairn_core::{WallTime, WriteId};
use cairn_state_machine::rows::pack::PackFile;
use tokio_util::task::AbortOnDropHandle;

use super::{CALL_TIMEOUT, LIST_TIMEOUT, Repository, within};
use crate::error::BackupError;
use crate::name::{DataPoint, FileName, pack_name};
use crate::pack::{self, BLOCK_BYTES, PackCodec, PackToc};
use crate::store::{ExternalStore, ListedPack, StoreError};

/// A slower transfer times out.
const BYTES_PER_SECOND_MIN: u64 = 32 * KIB;

/// A verification reads a pack in steps of this size, which bounds its memory.
const VERIFY_BYTES: u64 = 4 * MIB;

fn transfer_timeout(bytes: u64) -> Duration {
    CALL_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)
}

impl Repository {
    fn external(&self) -> Result<&dyn ExternalStore, StoreError> {
        self.store
            .as_external()
            .ok_or_else(|| StoreError::Unavailable("only an external backup holds object data".to_owned()))
    }

    pub fn pack_codec(&self) -> Result<PackCodec, BackupError> {
        Ok(PackCodec { cluster: self.envelope.cluster, key: self.envelope.key.clone().ok_or(BackupError::WrongKey)? })
    }

    pub async fn write_pack(&self, file: &PackFile, bytes: Bytes) -> Result<(), BackupError> {
        // Upload in a separate task, so that the request checksums of several packs are computed in parallel.
        let (store, name, timeout) = (self.store.clone(), pack_name(file), transfer_timeout(file.bytes.into()));
        let upload =
            AbortOnDropHandle::new(tokio::spawn(async move { within(timeout, store.put(&name, bytes)).await }));
        Ok(upload.await.map_err(|error| StoreError::Unavailable(error.to_string()))??)
    }

    /// Reads and authenticates a range of the contents, with one request.
    pub async fn read_pack(&self, file: &PackFile, range: Range<u64>) -> Result<Bytes, BackupError> {
        let stored = pack::stored_range(file, &range)?;
        let timeout = transfer_timeout(stored.end - stored.start);
        let stored = within(timeout, self.external()?.get_range(&pack_name(file), stored)).await?;
        self.pack_codec()?.decrypt(file, &range, stored)
    }

    pub async fn read_toc(&self, file: &PackFile) -> Result<PackToc, BackupError> {
        let end = pack::content_bytes(file);
        let start = end.saturating_sub(4 * KIB) / BLOCK_BYTES * BLOCK_BYTES;
        let tail = self.read_pack(file, start..end).await?;
        let range = pack::toc_range(file, &tail)?;
        let bytes = match range.start.checked_sub(start) {
            Some(skipped) => tail.slice(skipped as usize..(range.end - start) as usize),
            None => self.read_pack(file, range.clone()).await?,
        };
        pack::decode_toc(file, &bytes, range.start)
    }

    /// Reads and authenticates a whole pack.
    pub async fn verify_pack(&self, file: &PackFile) -> Result<PackToc, BackupError> {
        let toc = self.read_toc(file).await?;
        let end = toc.entries.last().map_or(0, |last| last.offset + last.length);
        for start in (0..end).step_by(VERIFY_BYTES as usize) {
            self.read_pack(file, start..end.min(start + VERIFY_BYTES)).await?;
        }
        Ok(toc)
    }

    /// See [`ExternalStore::list_packs`].
    pub async fn list_packs(&self, after: Option<WriteId>) -> Result<Vec<ListedPack>, BackupError> {
        let after = after.map(|id| pack_name(&PackFile { id, salt: [0xFF; 16], bytes: 0 }));
        let mut packs = within(LIST_TIMEOUT, self.external()?.list_packs(after.as_deref())).await?;
        packs.sort_by_key(|pack| pack.file);
        if packs.first().is_some_and(|first| Some(pack_name(&first.file)) <= after) {
            return Err(
                StoreError::Unavailable("the backup location does not list its files in order".to_owned()).into()
            );
        }
        Ok(packs)
    }

    /// Whether the location has all of these packs, which are in the order of their ids.
    pub(crate) async fn has_packs(&self, files: &[PackFile]) -> Result<bool, BackupError> {
        let mut listed: Vec<ListedPack> = Vec::new();
        for file in files {
            if listed.binary_search_by_key(file, |pack| pack.file).is_err() {
                // The pack is not in the listing so far. Try to read it before reporting it as missing, because the listings of
                // some servers lag.
                match self.read_toc(file).await {
                    Err(error) if error.is_damage() => return Ok(false),
                    read => drop(read?),
                }
                listed = self.list_packs(Some(file.id)).await?;
            }
        }
        Ok(true)
    }

    pub async fn delete_packs(&self, files: &[PackFile]) -> Result<(), BackupError> {
        let names: Vec<String> = files.iter().map(pack_name).collect();
        Ok(within(CALL_TIMEOUT, self.store.delete(&names)).await?)
    }

    /// Reads a point's file, which lists the packs that the point needs but that have no row yet at its log index.
    pub async fn read_point(&self, point: DataPoint) -> Result<Vec<PackFile>, BackupError> {
        let name = FileName::Point(point);
        minicbor::decode(&self.read(name).await?).map_err(|error| BackupError::damaged(name, error))
    }

    pub(crate) async fn age(&self, name: FileName) -> Result<Option<Duration>, BackupError> {
        Ok(within(CALL_TIMEOUT, self.external()?.age(&name.to_string())).await?)
    }

    /// The time by the clock of the location.
    pub async fn time(&self) -> Result<WallTime, BackupError> {
        Ok(within(CALL_TIMEOUT, self.external()?.time()).await?)
    }

    /// The names of the files other than packs that a restore may need.
    pub async fn lockable_files(&self) -> Result<Vec<String>, BackupError> {
        let names = self.files("").await?.into_keys();
        Ok(names
            .filter(|name| !matches!(name, FileName::Claim(_) | FileName::Rival(_)))
            .map(|name| name.to_string())
            .collect())
    }

    /// Renews the lock on a file if it ends before `until`. A missing or empty file is ignored: no restore can use it.
    pub async fn renew_lock(&self, name: &str, until: WallTime) -> Result<(), BackupError> {
        match within(CALL_TIMEOUT, self.external()?.renew_lock(name, until)).await {
            Err(StoreError::NotFound(_) | StoreError::Unreadable(_)) => Ok(()),
            renewed => Ok(renewed?),
        }
    }
}
