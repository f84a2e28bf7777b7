//! The watchdog on simulated disks whose calls block.

use std::collections::BTreeSet;
use std::thread;

use cairn_core::lock::RwLock;
use cairn_core::{ClusterId, DriveId, EpochId, NodeId, WallTime};
use cairn_oplog::{GroupNumber, LogIdentity, LogState, VoterId};
use cairn_storage_node::{DirError, DriveDir, Formation};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};

use super::*;

const INTERVAL: Duration = Duration::from_millis(20);

struct Machine {
    watchdog: Arc<Watchdog>,
    dirs: Vec<DriveDir>,
    /// The first `hanging` drives of [`machine`] hang while this is locked for writing.
    gate: Arc<RwLock<()>>,
}

fn machine(drives: u8, hanging: usize) -> Machine {
    let disks = FaultyFs::new(1, FaultPlan::default());
    let watchdog = Watchdog::new(disks.shared(), INTERVAL);
    let log = LogIdentity { cluster: ClusterId(1), node: NodeId(2), voter: VoterId(3) };
    let ids: BTreeSet<DriveId> = (1..=drives.into()).map(DriveId).collect();
    let format = |drive: &DriveId| {
        let identity = DriveIdentity {
            cluster: log.cluster,
            node: log.node,
            drive: *drive,
            state: Formation::Formed,
            created: WallTime(1),
            slot: None,
            class: DriveClass::Data,
        };
        DriveDir::format(watchdog.filesystem(), format!("/{drive}").as_ref(), identity).unwrap()
    };
    let dirs: Vec<DriveDir> = ids.iter().map(format).collect();
    watchdog.set_starting(false);
    watchdog.set_witness(Some(WitnessRecord {
        log,
        epoch: EpochId(1),
        drives: ids,
        copies: drives / 2 + 1,
        acknowledged: GroupNumber(1),
        limit: Some(GroupNumber(2)),
        state: LogState::Open,
    }));
    let gate = Arc::new(RwLock::default());
    let passing = gate.clone();
    let paths: Vec<PathBuf> = dirs[..hanging].iter().map(|dir| dir.path().to_owned()).collect();
    disks.before_each(move |_, path| {
        if paths.iter().any(|dir| path.starts_with(dir)) {
            drop(passing.read());
        }
    });
    Machine { watchdog, dirs, gate }
}

#[test]
fn abandoned_drive_is_not_opened_again_until_its_call_has_returned() {
    for (drives, hanging) in [(2, 1), (4, 2)] {
        let Machine { watchdog, mut dirs, gate } = machine(drives, hanging);
        let dir = dirs.remove(0);
        let path = dir.path().to_owned();
        let file = dir.files().create(&path.join("file")).unwrap();
        let lock = watchdog.files.open(&path.join("lock")).unwrap();
        let hung = gate.write();
        assert_eq!(file.sync_data().unwrap_err().kind(), io::ErrorKind::TimedOut);
        drop(dir);
        assert!(!lock.try_lock().unwrap());
        assert!(matches!(DriveDir::open(watchdog.filesystem(), &path), Err(DirError::Io { .. })));

        assert!(!watchdog.take_recovery());
        drop(hung);
        let started = Instant::now();
        while DriveDir::open(watchdog.filesystem(), &path).is_err() {
            assert!(started.elapsed() < Duration::from_secs(60), "the drive can be opened again");
            thread::yield_now();
        }
        assert!(watchdog.take_recovery());
        assert!(file.truncate(1).is_err(), "a file from before stays unusable");
    }
}

#[test]
fn call_keeps_waiting_if_a_failover_is_impossible_or_unnecessary() {
    for (drives, hanging) in [(2, 2), (4, 3), (4, 1)] {
        let Machine { dirs, gate, .. } = machine(drives, hanging);
        let file = dirs[0].files().create(&dirs[0].path().join("file")).unwrap();
        let hung = gate.write();
        let call = thread::spawn(move || file.sync_data());
        // Keep the sync blocked for three times the period after which the watchdog reports a hang.
        thread::sleep(3 * CHECKS * INTERVAL);
        drop(hung);
        call.join().unwrap().unwrap();
    }
}
