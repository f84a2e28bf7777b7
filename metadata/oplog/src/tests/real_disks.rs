//! Tests on real directories, with I/O threads.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_core::{DriveId, NodeId};
use cairn_journal::WriterMode;
use cairn_journal::files::real::RealFs;

use super::fixture::{entries, identity, read_all};
use crate::{LogDrive, LogIdentity, OpLog, OpLogError, Options, Reconfiguration, Recovered, RecoveryRejection};

async fn open(root: &Path, drives: &[u64], initialized: bool) -> Result<(OpLog, Recovered), OpLogError> {
    let files = RealFs::shared();
    let drives =
        drives.iter().map(|id| LogDrive { id: DriveId(*id), dir: root.join(format!("d{id}")), files: files.clone() });
    let mut options = Options::new(SystemClock::start());
    options.copies_wanted = 3;
    options.initialized = initialized;
    options.segment_bytes = 1 << 20;
    let owner = LogIdentity { node: NodeId(9), ..identity() };
    OpLog::open(drives.collect(), owner, options, SystemEntropy::shared(), WriterMode::Thread).await
}

fn tree(root: &Path) -> Vec<(String, Vec<u8>)> {
    let mut found = Vec::new();
    let mut dirs = vec![root.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                dirs.push(path);
            } else {
                found.push((path.display().to_string(), std::fs::read(&path).unwrap()));
            }
        }
    }
    found.sort();
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_appends_survive_restart_without_two_drives() {
    let root = tempfile::tempdir().unwrap();
    let six = [1, 2, 3, 4, 5, 6];
    let (log, _) = open(root.path(), &six, false).await.unwrap();
    let mut completions = Vec::new();
    for index in 0..500_u64 {
        let bytes = Bytes::from(vec![index as u8; 1000 + index as usize]);
        completions
            .push(log.append(vec![crate::LogRecord::Append { first_index: index, entries: vec![bytes] }]).unwrap());
        if index % 7 == 0 {
            tokio::task::yield_now().await;
        }
    }
    for completion in completions {
        completion.await.unwrap();
    }
    log.close().await.unwrap();
    drop(log);
    for unavailable in 0..5 {
        let available: Vec<u64> =
            six.iter().copied().filter(|id| ![unavailable + 1, unavailable + 2].contains(id)).collect();
        let (log, mut recovered) = open(root.path(), &available, true).await.unwrap();
        assert_eq!(read_all(&mut recovered).await.len(), 500);
        let entries = log.read(0..500, usize::MAX).await.unwrap();
        assert!(entries.iter().enumerate().all(|(index, entry)| entry.len() == 1000 + index));
        log.close().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_recovery_modifies_nothing() {
    let root = tempfile::tempdir().unwrap();
    let (log, _) = open(root.path(), &[1, 2, 3, 4, 5, 6], false).await.unwrap();
    log.append(vec![entries(0, &["a"])]).unwrap().await.unwrap();
    log.close().await.unwrap();
    drop(log);
    let before = tree(root.path());
    let error = open(root.path(), &[1, 2, 3], true).await.unwrap_err();
    assert!(
        matches!(error, OpLogError::Rejected { rejection: RecoveryRejection::TooManyMissing { .. }, .. }),
        "{error}"
    );
    assert_eq!(before, tree(root.path()));
}

/// Counts this process's open files below `dir`.
fn open_files(dir: &Path) -> usize {
    let links =
        std::fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    links.filter(|link| link.starts_with(dir)).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_drive_is_closed_after_rereplication() {
    let root = tempfile::tempdir().unwrap();
    let (log, _) = open(root.path(), &[1, 2, 3, 4], false).await.unwrap();
    for index in 0..50 {
        log.append(vec![entries(index, &["before"])]).unwrap().await.unwrap();
    }
    let gone = BTreeSet::from([DriveId(1)]);
    log.release_drives(&gone).await;
    assert!(open_files(&root.path().join("d1")) > 0, "a member of the drive set stays open");
    let change = Reconfiguration { available: Vec::new(), leaving: gone.clone(), copies_wanted: 3 };
    log.reconfigure(change).await.unwrap().unwrap();
    log.release_drives(&gone).await;
    let closed = async {
        while open_files(&root.path().join("d1")) > 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), closed).await.expect("all files on the drive are closed");
    std::fs::remove_dir_all(root.path().join("d1")).unwrap();
    log.append(vec![entries(50, &["behind"])]).unwrap().await.unwrap();
    assert_eq!(log.read(0..51, usize::MAX).await.unwrap().len(), 51);
    log.close().await.unwrap();
    drop(log);
    let (_, mut recovered) = open(root.path(), &[2, 3, 4], true).await.unwrap();
    assert_eq!(read_all(&mut recovered).await.len(), 51);
}
