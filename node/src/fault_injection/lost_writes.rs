//! A drive that acknowledges writes without storing them, like a disk with a faulty cache. Tests enable it with `cairn
//! dev --lose-writes-on`.

use cairn_core::Drives;
use cairn_core::fault::Fault;
use cairn_metadata::Client;
use std::ops::Range;
use std::sync::Arc;

use cairn_core::chunk_store::{ChunkStat, DriveHealth, RangeDigest};
use cairn_core::latency::Latencies;
use cairn_core::{ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, DriveId};
use futures::future::{BoxFuture, ready};

use crate::drives::names::Names;

/// Serves existing chunks and discards new ones.
#[derive(Debug)]
struct LosesWrites(Arc<dyn ChunkStore>);

/// Makes the drive with this label lose all further writes.
pub fn inject(client: &Client, drives: &Drives, label: &str) -> anyhow::Result<()> {
    let (drive, _) = Names::read(&client.read_stale())?.find_drive(label, None)?;
    drives.insert(Arc::new(LosesWrites(drives.get(drive)?)));
    Ok(())
}

impl ChunkStore for LosesWrites {
    fn drive(&self) -> DriveId {
        self.0.drive()
    }

    fn put(&self, _: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        Box::pin(ready(Ok(())))
    }

    fn get(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        self.0.get(name, range)
    }

    fn is_cached(&self, name: ChunkName, range: Range<u32>) -> bool {
        self.0.is_cached(name, range)
    }

    fn get_uncached(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        self.0.get_uncached(name, range)
    }

    fn header(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        self.0.header(name)
    }

    fn read_back(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        self.0.read_back(name)
    }

    fn delete(&self, name: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>> {
        self.0.delete(name)
    }

    fn list(&self, after: Option<ChunkName>, limit: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>> {
        self.0.list(after, limit)
    }

    fn digest(
        &self,
        after: Option<ChunkName>,
        until: Option<ChunkName>,
    ) -> BoxFuture<'_, Result<RangeDigest, ChunkError>> {
        self.0.digest(after, until)
    }

    fn health(&self) -> DriveHealth {
        self.0.health()
    }

    fn writable(&self) -> Result<(), Fault> {
        self.0.writable()
    }

    fn latencies(&self) -> Latencies {
        self.0.latencies()
    }
}
