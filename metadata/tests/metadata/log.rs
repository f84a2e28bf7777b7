//! Reading the log: every retained entry appears once and in order, with its authors and rejections.

use std::time::Duration;

use cairn_core::{BucketName, LogIndex};
use cairn_metadata::{LogContent, LogEntry, LogReadError, MetadataNode, RetentionPolicy, principal};
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::{Operation, Rejection};

use super::cluster::Cluster;
use super::world::{World, gateway, until, within, write};

async fn read_all(node: &MetadataNode, from: LogIndex) -> Vec<LogEntry> {
    let (mut entries, mut next) = (Vec::new(), from);
    loop {
        let page = node.read_log(next).await.unwrap();
        if page.entries.is_empty() {
            assert_eq!(page.next, LogIndex(page.applied.0 + 1), "a page is empty at the end only");
            return entries;
        }
        next = page.next;
        entries.extend(page.entries);
    }
}

/// Each written register value with its author.
fn writers(entries: &[LogEntry]) -> Vec<(u64, Option<String>)> {
    let mut found = Vec::new();
    for entry in entries {
        let LogContent::Batch(batch) = &entry.content else { continue };
        for proposal in &batch.proposals {
            for (place, operation) in proposal.operations.iter().enumerate() {
                let Operation::PutRootKey { encrypted_secret, .. } = operation else { continue };
                let value = u64::from_be_bytes(encrypted_secret.as_slice().try_into().unwrap());
                found.push((value, proposal.author(place).map(str::to_owned)));
            }
        }
    }
    found
}

fn bucket(name: &str) -> Operation {
    Operation::CreateBucket { name: BucketName::new(name).unwrap(), owner: "o".into(), lock: None, acl: None }
}

#[test]
fn log_records_authors_and_rejections() {
    let mut world = World::new(70);
    let rejected_at = world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let signed = principal::request_scope(async {
            principal::set("AKIAONE", None);
            client.propose(vec![write("a", 1), bucket("one-name")]).await.unwrap();
            client.propose(vec![bucket("one-name"), write("a", 2)]).await.unwrap();
        });
        signed.await;
        client.propose(vec![write("a", 3)]).await.unwrap();
        let entries = read_all(&node, LogIndex(0)).await;
        let indexes: Vec<u64> = entries.iter().map(|entry| entry.index.0).collect();
        assert_eq!(indexes, (0..=node.status().applied_index.0).collect::<Vec<_>>(), "each entry once, in order");
        assert!(matches!(entries[0].content, LogContent::Members(_)));
        let key = Some("AKIAONE".to_owned());
        assert_eq!(writers(&entries), [(1, key.clone()), (2, key), (3, None)]);
        // The initial membership entry has no recorded outcomes.
        let has_some = |entry: &&LogEntry| entry.rejected.as_ref().is_some_and(|rejected| !rejected.is_empty());
        let rejected: Vec<_> = entries.iter().filter(has_some).collect();
        let [rejected] = rejected[..] else { panic!("expected one entry with a rejection: {rejected:?}") };
        let [(0, 0, Rejection::BucketExists { .. })] = rejected.rejected.as_ref().unwrap()[..] else {
            panic!("{:?}", rejected.rejected);
        };
        rejected.index
    });
    world.files.crash();
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let entries = read_all(&node, rejected_at).await;
        assert_eq!(entries[0].rejected.as_ref().unwrap().len(), 1, "replay restores the rejection");
    });
}

#[test]
fn reading_purged_entries_reports_first_index() {
    let mut world = World::new(71);
    world.config.retention = RetentionPolicy { age: Duration::ZERO, bytes: 0 };
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        for value in 0..300 {
            client.propose(vec![write("k", value), write("l", value)]).await.unwrap();
        }
        until(71, &node, "a purge", |status| status.purged_index.0 > 0).await;
        let Err(LogReadError::Purged { first }) = node.read_log(LogIndex(0)).await else {
            panic!("the entry was not purged")
        };
        assert!(first.0 > 1);
        let entries = read_all(&node, first).await;
        assert_eq!(writers(&entries).last(), Some(&(299, None)));
        assert_eq!(node.read_log(LogIndex(u64::MAX)).await.unwrap().entries.len(), 0);
    });
}

#[test]
fn log_reader_is_woken_by_new_entry() {
    let mut world = World::new(72);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let next = LogIndex(client.read().await.unwrap().index().0 + 1);
        let (waiting, started) = (node.wait_applied(next), tokio::time::Instant::now());
        let propose = async {
            tokio::time::sleep(Duration::from_secs(2)).await;
            client.propose(vec![write("a", 1)]).await.unwrap();
        };
        within(72, "the next entry", async { tokio::join!(waiting, propose) }).await;
        assert!(started.elapsed() < Duration::from_millis(2100), "{:?}", started.elapsed());
        assert_eq!(writers(&node.read_log(next).await.unwrap().entries), [(1, None)]);
    });
}

#[test]
fn authors_are_replicated_to_every_member() {
    Cluster::run(73, async |cluster| {
        let client = cluster.bootstrap(3).await;
        let leader = cluster.leader().await;
        let follower = cluster.node((leader + 1) % 3);
        let remote = follower.client(SessionKind::Gateway).await.unwrap();
        let signed = principal::request_scope(async {
            principal::set("AKIATHERE", None);
            remote.propose(vec![write("a", 7)]).await.unwrap();
        });
        signed.await;
        let index = client.read().await.unwrap().index();
        for machine in 0..3 {
            let node = &cluster.node(machine);
            node.wait_applied(index).await;
            let found = writers(&read_all(node, LogIndex(0)).await);
            assert_eq!(found, [(7, Some("AKIATHERE".to_owned()))], "machine {machine}");
        }
    });
}
