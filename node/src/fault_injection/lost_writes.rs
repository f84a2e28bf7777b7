//! A drive that says it has stored what it has not, as a disk with a broken cache does. Tests have `cairn dev --forgets` make one of a
//! drive, to see what the rest makes of it; nobody else would want that.

use std::ops::Range;
use std::sync::Arc;

use cairn_core::chunk_store::{ChunkStat, DriveHealth, RangeDigest};
use cairn_core::latency::Latencies;
use cairn_core::{ChunkError, ChunkHead, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, DriveId};
use futures::future::{BoxFuture, ready};

use crate::drives::names::Names;
use crate::runtime::Assembly;

/// A drive that keeps what it has, and nothing that comes.
#[derive(Debug)]
struct Forgetful(Arc<dyn ChunkStore>);

/// From now on the drive with this label forgets what comes.
pub fn make(assembly: &Assembly, label: &str) -> anyhow::Result<()> {
    let (drive, _) = Names::read(&assembly.client().read_stale())?.find_drive(label, None)?;
    let drives = assembly.drives();
    drives.insert(Arc::new(Forgetful(drives.get(drive)?)));
    Ok(())
}

impl ChunkStore for Forgetful {
    fn drive(&self) -> DriveId {
        self.0.drive()
    }

    fn put(&self, _: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        Box::pin(ready(Ok(())))
    }

    fn get(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        self.0.get(name, range)
    }

    fn get_once(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        self.0.get_once(name, range)
    }

    fn head(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHead>, ChunkError>> {
        self.0.head(name)
    }

    fn read_back(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHead>, ChunkError>> {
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

    fn writable(&self) -> Result<(), Arc<str>> {
        self.0.writable()
    }

    fn latencies(&self) -> Latencies {
        self.0.latencies()
    }
}
