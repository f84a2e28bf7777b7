//! Simulated power loss. The tasks of a powered-off node keep running until they notice, so these wrappers prevent them
//! from reaching the disks or the network.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use cairn_cluster::Network;
use cairn_cluster::network::{Acceptor, BoxStream};
use cairn_journal::FileSystem;
use cairn_journal::files::{DelayPoint, DirEntry, File, FileIdentity, SimulatedDelay, Space};
use cairn_test_support::faulty_fs::FaultyFs;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use super::disks::Disks;
use super::latency::Latency;

#[derive(Debug, Clone, Default)]
pub struct Power(CancellationToken);

impl Power {
    pub fn cut(&self) {
        self.0.cancel();
    }

    pub async fn wait_until_off(&self) {
        self.0.cancelled().await;
    }

    pub fn is_off(&self) -> bool {
        self.0.is_cancelled()
    }

    fn check(&self) -> io::Result<()> {
        if self.is_off() { Err(io::Error::other("this machine has no power")) } else { Ok(()) }
    }
}

/// A filesystem that fails once power is cut. Open files are invalidated by the disk's own crash simulation.
#[derive(Debug)]
pub struct PoweredFiles {
    pub files: FaultyFs,
    pub disks: Disks,
    /// The latency of the first disk.
    pub latency: Latency,
    pub power: Power,
}

impl PoweredFiles {
    fn at(&self, path: &Path) -> io::Result<FaultyFs> {
        self.power.check()?;
        Ok(self.disks.disk_for(path).unwrap_or_else(|| self.files.clone()))
    }
}

impl FileSystem for PoweredFiles {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.at(path)?.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.at(path)?.open(path)
    }

    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.at(path)?.open_read_only(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.at(path)?.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.at(path)?.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.at(from)?.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.at(path)?.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.at(path)?.sync_dir(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.at(path)?.space(path)
    }

    fn open_dir(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        let files = self.at(path)?.directory(path)?;
        Ok(Arc::new(Self { files, disks: Disks::default(), latency: self.latency.clone(), power: self.power.clone() }))
    }

    fn identity(&self, path: &Path) -> io::Result<FileIdentity> {
        self.at(path)?.identity(path)
    }

    fn simulated_delay(&self, path: &Path, point: DelayPoint) -> Option<SimulatedDelay> {
        if point == DelayPoint::AfterCalls || self.power.is_off() || self.disks.disk_for(path).is_some() {
            None
        } else {
            self.latency.delay(&self.power)
        }
    }
}

/// A network endpoint that fails once power is cut. Open streams are broken by the network's own crash simulation.
#[derive(Debug)]
pub struct PoweredNetwork {
    pub network: Arc<dyn Network>,
    pub power: Power,
}

impl Network for PoweredNetwork {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        async move {
            let connecting = self.network.connect(to);
            let stream = tokio::select! {
                biased;
                () = self.power.wait_until_off() => None,
                stream = connecting => Some(stream?),
            };
            self.power.check()?;
            Ok(stream.expect("connect completes unless power is cut"))
        }
        .boxed()
    }

    fn listen(&self, at: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Acceptor>>> {
        async move {
            self.power.check()?;
            self.network.listen(at).await
        }
        .boxed()
    }
}
