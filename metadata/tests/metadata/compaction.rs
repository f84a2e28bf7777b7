//! Compactions that keep failing must not stop flushes, garbage collection or log purging.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use cairn_core::LogIndex;
use cairn_lsm::RunId;
use cairn_lsm::run::format::{HEADER_BYTES, Header};
use cairn_lsm::run_set::LEVELS_MAX;
use cairn_metadata::{Client, MetadataNode, ProposeError, RetentionPolicy};
use cairn_state_machine::due_until;
use cairn_test_support::faulty_fs::FileOperation as Disk;

use super::world::{DRIVES, World, dir, gateway, until, value_of, write};

/// Fails the sync of every compaction output that `fails` selects, until `stop_faults` is called.
fn fail_compactions(world: &World, fails: fn(&Header) -> bool) {
    let files = world.files.clone();
    // Tell compactions from flushes by their headers: the first run that starts at a log index is a flush, and a later run with
    // the same start and another end is a compaction.
    let flushed = Mutex::new(BTreeMap::new());
    world.files.before_each(move |operation, path| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if operation != Disk::Sync || RunId::from_file_name(name).is_none() {
            return;
        }
        let mut bytes = [0; HEADER_BYTES];
        files.shared().open(path).unwrap().read_exact_at(&mut bytes, 0).unwrap();
        let header = Header::decode(&bytes).unwrap();
        if *flushed.lock().unwrap().entry(header.after).or_insert(header.index) != header.index && fails(&header) {
            files.fail_next(Disk::Sync, name);
        }
    });
}

/// Writes enough new rows to make a flush due.
async fn fill_memtable(client: &Client, round: u64) {
    client.propose((0..64).map(|n| write(&format!("{round:04}-{n:0120}"), round)).collect()).await.unwrap();
    client.propose(vec![write("last", round)]).await.unwrap();
}

async fn flush_rounds(node: &MetadataNode, client: &Client, rounds: std::ops::Range<u64>) {
    for round in rounds {
        let before = node.status().run_index;
        fill_memtable(client, round).await;
        until(round, node, "a flush", |status| status.run_index > before).await;
        tokio::time::sleep(Duration::from_secs(15)).await;
    }
}

fn run_files(world: &World) -> usize {
    (0..DRIVES).map(|drive| world.files.shared().list(&dir(drive).join("runs")).unwrap().len()).sum()
}

#[test]
fn failing_full_compactions_do_not_stop_flushes_collection_or_purging() {
    let mut world = World::new(60);
    world.config.retention = RetentionPolicy { age: Duration::ZERO, bytes: 0 };
    fail_compactions(&world, |header| header.after == LogIndex(0));
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        flush_rounds(&node, &client, 0..99).await;
        let before = node.status().applied_index;
        flush_rounds(&node, &client, 99..100).await;
        let status = node.status();
        assert!(status.purged_index > before, "the log is purged");
        assert!(due_until(&client.read().await.unwrap()).unwrap() > before, "garbage becomes due");
        assert!(status.rows.levels < LEVELS_MAX / 2, "smaller compactions keep the levels few: {}", status.rows.levels);
        assert_eq!(run_files(world), 3 * status.rows.runs, "failed attempts leave no files");
        assert!(status.maintenance.compaction_error.is_some() && status.maintenance.compactions > 1);
        assert_eq!(status.maintenance.flushes, 0);

        world.files.stop_faults();
        until(60, &node, "a full compaction", |status| status.rows.levels == 1).await;
        assert_eq!(node.status().maintenance.compaction_error, None);
        assert_eq!(value_of(&client.read().await.unwrap(), "last"), Some(99));
    });
}

/// Starts a node whose compactions all fail, and writes until a flush fails because the run set is full.
async fn start_with_full_run_set(world: &mut World) -> (MetadataNode, Client) {
    fail_compactions(world, |_| true);
    let node = world.start().await.unwrap();
    let client = gateway(&node).await;
    for round in 0..LEVELS_MAX as u64 + 2 {
        fill_memtable(&client, round).await;
        tokio::time::sleep(Duration::from_secs(15)).await;
    }
    let status = node.status();
    assert_eq!(status.rows.levels, LEVELS_MAX);
    assert!(status.run_error.is_some());
    (node, client)
}

async fn assert_recovers(node: &MetadataNode, client: &Client) {
    let written = node.status().run_index;
    until(61, node, "a flush", |status| status.run_index > written && status.rows.levels < 12).await;
    assert_eq!(node.status().run_error, None);
    assert_eq!(value_of(&client.read().await.unwrap(), "last"), Some(LEVELS_MAX as u64 + 1));
}

#[test]
fn full_run_set_recovers_when_compactions_work_again() {
    World::new(61).run(async |world| {
        let (node, client) = start_with_full_run_set(world).await;
        world.files.stop_faults();
        assert_recovers(&node, &client).await;
    });
}

#[test]
fn full_run_set_recovers_after_restart() {
    let mut world = World::new(62);
    world.run_and_crash(async |world| drop(start_with_full_run_set(world).await));
    world.files.stop_faults();
    world.run_and_crash(async |world| {
        let node = world.start().await.unwrap();
        assert_recovers(&node, &gateway(&node).await).await;
    });
    world.run(async |world| {
        let node = world.start().await.unwrap();
        assert!(node.status().rows.levels < 12, "the compacted run set was checkpointed");
    });
}

#[test]
fn writes_are_delayed_and_then_refused_while_flushes_fail() {
    let mut world = World::new(63);
    world.sizes.memtable_bytes = world.config.flush.memtable_bytes;
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let files = world.files.clone();
        world.files.before_each(move |operation, path| {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if operation == Disk::Sync && RunId::from_file_name(name).is_some() {
                files.fail_next(Disk::Sync, name);
            }
        });
        let mut times = Vec::new();
        for round in 0.. {
            let started = tokio::time::Instant::now();
            match client.propose((0..16).map(|n| write(&format!("{round:04}-{n:0120}"), round)).collect()).await {
                Ok(_) => times.push(started.elapsed()),
                Err(ProposeError::Overloaded) => break,
                Err(error) => panic!("{error}"),
            }
            let rows = node.status().rows;
            assert!(rows.memtable_bytes + rows.frozen_bytes < 17 * world.sizes.memtable_bytes, "{rows:?}");
        }
        assert!(
            times[0] < Duration::from_millis(10) && times[times.len() - 1] >= Duration::from_millis(500),
            "{times:?}"
        );

        // The session survives, because its renewals are not refused.
        tokio::time::sleep(Duration::from_secs(120)).await;
        world.files.stop_faults();
        until(63, &node, "flushes", |status| status.rows.memtable_bytes + status.rows.frozen_bytes < 8 << 10).await;
        client.propose(vec![write("last", 1)]).await.unwrap();
    });
}
