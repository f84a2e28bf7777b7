//! A drive that hangs without returning errors does not block repair.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::chunk_store::{ChunkStat, DriveHealth};
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::{ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, DriveId};
use cairn_state_machine::rows::topology::DriveState::{Active, Lost};
use cairn_test_support::memory_drives::DriveFault;
use futures::FutureExt;
use futures::future::{BoxFuture, pending};

use crate::cluster::{TestCluster, run};

/// A hung drive: its id, whether it reports that it is writable, and a store that still lists its chunks, if any.
#[derive(Debug)]
struct Hanging(DriveId, Result<(), &'static str>, Option<Arc<dyn ChunkStore>>);

impl ChunkStore for Hanging {
    fn drive(&self) -> DriveId {
        self.0
    }

    fn put(&self, _: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        pending().boxed()
    }

    fn get(&self, _: ChunkName, _: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        pending().boxed()
    }

    fn header(&self, _: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        pending().boxed()
    }

    fn read_back(&self, _: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        pending().boxed()
    }

    fn delete(&self, _: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>> {
        pending().boxed()
    }

    fn list(&self, after: Option<ChunkName>, limit: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>> {
        self.2.as_ref().map_or_else(|| pending().boxed(), |index| index.list(after, limit))
    }

    fn health(&self) -> DriveHealth {
        DriveHealth {
            writable: self.1.map_err(|message| Fault::new(FaultKind::Failed, message)),
            chunks: 0,
            live_bytes: 0,
            allocated_bytes: 0,
            available_bytes: 0,
            total_bytes: 0,
            errors: 0,
        }
    }
}

#[test]
fn hanging_drive_does_not_block_passes() {
    run(async |cluster| {
        cluster.fill().await;
        let healthy = cluster.drives.drives.remove(DriveId(3)).unwrap();
        cluster.drives.drives.insert(Arc::new(Hanging(DriveId(3), Err("suspect"), None)));
        let daemon = cluster.daemon().await;
        let found = cluster.until(&daemon, "a scan without the drive", |_, found| found.drives_unlisted == 1).await;
        assert_eq!((found.stripes, found.positions_unreachable, found.positions_missing), (15, 15, 0));
        let passes = daemon.status.progress().passes;
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(daemon.status.progress().passes >= passes + 3, "{:?}", daemon.status.progress());
        // A chunk lost on another drive is rebuilt on that same drive despite the hang.
        let (id, row) = cluster.rows().pop_first().unwrap();
        let at = row.positions.iter().position(|placed| placed.drive != DriveId(3)).unwrap();
        assert!(cluster.drives.drive(row.positions[at].drive).lose(row.chunk(id, at as u8).unwrap()));
        cluster.drives.drives.remove(DriveId(3));
        cluster
            .until(&daemon, "a rebuilt chunk", |cluster, found| {
                found.positions_missing == 0 && cluster.rows()[&id] != row
            })
            .await;
        // By now the drive is declared lost, and it still hangs. The probe that checks whether it has recovered must time out
        // too.
        cluster.drives.drives.insert(Arc::new(Hanging(DriveId(3), Err("suspect"), None)));
        assert_eq!(cluster.state(3), Lost);
        cluster.drives.drive(DriveId(3)).set_fault(DriveFault::Unavailable);
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.state(3), Lost);
        cluster.drives.drive(DriveId(3)).set_fault(None);
        cluster.drives.drives.insert(healthy);
        cluster
            .until(&daemon, "full redundancy", |cluster, found| {
                found.stripes_degraded == 0 && cluster.state(3) == Active
            })
            .await;
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn dead_drives_that_list_their_chunks_from_memory_count_as_unreachable() {
    run(async |cluster| {
        cluster.fill().await;
        let daemon = cluster.daemon().await;
        cluster.until(&daemon, "the first scan", |_, found| found.stripes == 15).await;
        // Fail more drives than a stripe tolerates, so that none of them is declared lost.
        for drive in (1..=3).map(DriveId) {
            let index = cluster.drives.drives.remove(drive);
            cluster.drives.drives.insert(Arc::new(Hanging(drive, Err("I/O error"), index)));
        }
        cluster.until(&daemon, "unreadable stripes", |_, found| found.stripes_unreachable == 15).await;
        assert_eq!(cluster.state(1), Active);
        daemon.daemon.stop().await;
    });
}

#[test]
fn read_only_drive_is_rebuilt_and_stays_lost_until_it_accepts_writes() {
    run(async |cluster| {
        cluster.add_nodes(1).await;
        cluster.fill().await;
        let daemon = cluster.daemon().await;
        cluster.set_fault(&[3], Some(DriveFault::ReadOnly));
        let is_rebuilt = |cluster: &TestCluster| {
            cluster.rows().values().flat_map(|row| &row.positions).all(|placed| placed.drive != DriveId(3))
        };
        cluster.until(&daemon, "rebuilt", |cluster, _| is_rebuilt(cluster)).await;
        assert_eq!(cluster.state(3), Active, "the evacuation does not wait for the grace period");
        cluster.until(&daemon, "the drive is lost", |cluster, _| cluster.state(3) == Lost).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.state(3), Lost);
        cluster.set_fault(&[3], None);
        cluster.until(&daemon, "the drive is active again", |cluster, _| cluster.state(3) == Active).await;
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn hanging_drive_that_reports_no_problem_is_lost() {
    run(async |cluster| {
        cluster.add_nodes(1).await;
        cluster.fill().await;
        cluster.drives.drives.insert(Arc::new(Hanging(DriveId(3), Ok(()), None)));
        let daemon = cluster.daemon().await;
        cluster
            .until(&daemon, "rebuilt", |cluster, found| found.stripes_degraded == 0 && cluster.state(3) == Lost)
            .await;
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn failed_disk_on_live_node_is_rebuilt_and_later_reactivated() {
    run(async |cluster| {
        cluster.add_nodes(1).await;
        cluster.fill().await;
        let daemon = cluster.daemon().await;
        cluster.until(&daemon, "the first scan", |_, found| found.stripes_degraded == 0).await;
        let dead = cluster.rows().pop_first().unwrap().1.positions[0].drive;
        let healthy = cluster.drives.drives.remove(dead).unwrap();
        cluster.drives.drives.insert(Arc::new(Hanging(dead, Err("suspect"), None)));
        // A short outage causes no change.
        tokio::time::sleep(Duration::from_secs(8)).await;
        assert_eq!(cluster.state(dead.0), Active);
        cluster
            .until(&daemon, "rebuilt", |cluster, found| found.stripes_degraded == 0 && cluster.state(dead.0) == Lost)
            .await;
        cluster.read_all().await;
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!(cluster.state(dead.0), Lost, "a live node alone does not reactivate the drive");
        cluster.drives.drives.insert(healthy);
        cluster
            .until(&daemon, "the drive is active again", |cluster, found| {
                found.stripes_degraded == 0 && cluster.state(dead.0) == Active
            })
            .await;
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}
