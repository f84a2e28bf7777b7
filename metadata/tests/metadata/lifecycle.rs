//! Bootstrap, proposals, reads, shutdown and restart of a single node.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::BucketName;
use cairn_metadata::client::session::Session;
use cairn_metadata::{NodeFailure, ProposeError, ReadError, StartError, View, query};
use cairn_state_machine::rows::bucket::Versioning;
use cairn_state_machine::{Operation, Outcome, Rejection};

use super::world::{World, gateway, until, value_of, within, write};

#[test]
fn acknowledged_write_is_readable_immediately_and_after_restart() {
    let mut world = World::new(1);
    let hash = world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        for value in 0..20 {
            assert_eq!(client.propose(vec![write("a", value), write("b", value)]).await.unwrap().len(), 2);
            let view = client.read().await.unwrap();
            assert_eq!((value_of(&view, "a"), value_of(&view, "b")), (Some(value), Some(value)));
        }
        let old = client.read_stale();
        client.propose(vec![write("a", 99)]).await.unwrap();
        assert_eq!(value_of(&old, "a"), Some(19), "a view is immutable");
        drop(old);
        client.close().await;
        let status = node.status();
        node.close().await.unwrap();
        (status.applied_index, status.effects_hash)
    });
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let status = node.status();
        assert!(status.applied_index > hash.0);
        assert_eq!(status.failure.map(|failure| failure.to_string()), None);
        let client = gateway(&node).await;
        let view = client.read().await.unwrap();
        assert_eq!((value_of(&view, "a"), value_of(&view, "b")), (Some(99), Some(19)));
    });
}

#[test]
fn view_sees_buckets_at_its_index() {
    let mut world = World::new(9);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let name = BucketName::new("bucket").unwrap();
        let find = |view: &View| query::bucket_by_name(view, &name).unwrap().map(|(id, row)| (id, row.versioning));
        let before = client.read().await.unwrap();
        assert_eq!(find(&before), None);
        let create = Operation::CreateBucket { name: name.clone(), owner: "root".into(), lock: None, acl: None };
        client.propose(vec![create]).await.unwrap();
        let created = client.read().await.unwrap();
        let (id, _) = find(&created).unwrap();
        client.propose(vec![Operation::SetVersioning { id, versioning: Versioning::Enabled }]).await.unwrap();
        let now = client.read().await.unwrap();
        for _ in 0..2 {
            assert_eq!(find(&now), Some((id, Versioning::Enabled)));
            assert_eq!(find(&created), Some((id, Versioning::Off)));
            assert_eq!(find(&before), None);
        }
    });
}

#[test]
fn log_is_deterministic() {
    let run = |seed| {
        let mut world = World::new(seed);
        world.run(async |world| {
            let node = world.start().await.unwrap();
            let client = gateway(&node).await;
            let writers = (0..8).map(|writer: u64| {
                let client = client.clone();
                async move {
                    for value in 0..40 {
                        client.propose(vec![write(&format!("w{writer}"), value)]).await.unwrap();
                    }
                }
            });
            futures::future::join_all(writers).await;
            client.close().await;
            until(seed, &node, "a run", |status| status.run_index.0 > 0).await;
            let status = node.status();
            node.close().await.unwrap();
            (status.applied_index, status.run_index, status.effects_hash, status.log.groups)
        })
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7).2, run(8).2, "the rows contain random session ids");
}

#[test]
fn commits_and_reads_wait_for_no_timer() {
    let mut world = World::new(2);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let begin = tokio::time::Instant::now();
        for value in 0..50 {
            client.propose(vec![write("a", value)]).await.unwrap();
        }
        // Simulated time advances only through timers. The only one on this path is openraft's 1 µs acknowledgement
        // batching, which tokio rounds up to 1 ms.
        assert!(begin.elapsed() <= Duration::from_millis(50), "{:?}", begin.elapsed());
        let begin = tokio::time::Instant::now();
        for _ in 0..50 {
            client.read().await.unwrap();
        }
        assert_eq!(begin.elapsed(), Duration::ZERO);
    });
}

#[test]
fn reads_are_linearizable() {
    let mut world = World::new(3);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let acknowledged = Arc::new(std::sync::atomic::AtomicU64::new(0));
        let writer = async {
            for value in 1..300 {
                client.propose(vec![write("x", value)]).await.unwrap();
                acknowledged.store(value, std::sync::atomic::Ordering::SeqCst);
            }
        };
        let readers = (0..5).map(|_| {
            let (client, acknowledged) = (client.clone(), acknowledged.clone());
            async move {
                let mut last = 0;
                while last < 299 {
                    let before = acknowledged.load(std::sync::atomic::Ordering::SeqCst);
                    let seen = value_of(&client.read().await.unwrap(), "x").unwrap_or(0);
                    assert!(seen >= before && seen >= last, "{seen} after {before} and {last}");
                    last = seen;
                    tokio::time::sleep(Duration::from_micros(300)).await;
                }
            }
        });
        within(3, "readers", futures::future::join(writer, futures::future::join_all(readers))).await;
    });
}

#[test]
fn duplicate_request_has_one_effect() {
    let mut world = World::new(4);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let name = BucketName::new("once").unwrap();
        let create = [Operation::CreateBucket { name, owner: "root".into(), lock: None, acl: None }];
        let proposer = &node.inner.proposer;
        let session: Arc<Session> = client.current();
        let number = session.window().begin().await.unwrap();
        let first = proposer.as_request(&session, number, &create).await.unwrap();
        let again = proposer.as_request(&session, number, &create).await.unwrap();
        assert!(matches!(first.outcomes[..], [Outcome::BucketCreated(_)]));
        assert_eq!(first.outcomes, again.outcomes);
        assert!(again.index > first.index);
        session.window().end(number);
        let other = client.propose(create.to_vec()).await.unwrap();
        assert!(matches!(other[..], [Outcome::Rejected(Rejection::BucketExists { .. })]));
    });
}

#[test]
fn bootstrap_is_idempotent_and_rejects_other_cluster() {
    let mut world = World::new(5);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        node.bootstrap(super::world::bootstrap()).await.unwrap();
        let Operation::Bootstrap { node: id, zone, drives, standard, access_key, encrypted_secret, voter, .. } =
            super::world::bootstrap()
        else {
            unreachable!()
        };
        let cluster = cairn_core::ClusterId(8);
        let other =
            Operation::Bootstrap { cluster, node: id, zone, drives, standard, access_key, encrypted_secret, voter };
        assert_eq!(node.bootstrap(other).await, Err(ProposeError::Rejected(Rejection::AlreadyBootstrapped)));
    });
}

#[test]
fn entry_of_newer_version_stops_node_and_prevents_restart() {
    let mut world = World::new(6);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        client.propose(vec![write("a", 1)]).await.unwrap();
        let mut entry = cairn_metadata::raft::format::begin_entry(16);
        entry.extend_from_slice(&[0x83, 0x18, 99, 0, 0x80]);
        node.inner.raft.write(entry.into(), Box::new(|_| panic!("it cannot be applied"))).await;
        let failure = within(6, "the entry", node.failed()).await;
        assert!(matches!(failure, NodeFailure::Entry { .. }), "{failure}");
        assert!(failure.to_string().contains("99"), "{failure}");
        let result = client.propose(vec![write("a", 2)]).await;
        assert!(matches!(result, Err(ProposeError::Unavailable(_))), "{result:?}");
        assert!(matches!(client.read().await, Err(ReadError::Unavailable(_))));
        assert!(node.status().failure.is_some());
        drop(client);
        let closed = within(6, "closing the failed node", node.close()).await;
        assert!(matches!(closed, Err(NodeFailure::Entry { .. })), "{closed:?}");
    });
    world.run(async |world| {
        let error = world.start().await.expect_err("it must not start");
        assert!(matches!(error, StartError::Stopped(NodeFailure::Entry { .. })), "{error}");
    });
}

#[test]
fn oversized_proposal_and_closed_node_return_errors() {
    let mut world = World::new(9);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let many = (0..5000).map(|n| write("a", n)).collect();
        assert!(matches!(client.propose(many).await, Err(ProposeError::TooLarge { operations: 5000, .. })));
        assert_eq!(client.propose(Vec::new()).await, Ok(Vec::new()));
        let other = client.clone();
        node.close().await.unwrap();
        assert_eq!(other.propose(vec![write("a", 1)]).await, Err(ProposeError::Closed));
        assert!(matches!(other.read().await, Err(ReadError::Closed)));
    });
}

#[test]
fn concurrent_proposals_are_batched() {
    let mut world = World::new(10);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let before = node.status().last_index;
        let requests = (0..1500).map(|n| {
            let client = client.clone();
            async move { client.propose(vec![write(&format!("r{}", n % 7), n)]).await.unwrap() }
        });
        within(10, "more proposals than the window holds", futures::future::join_all(requests)).await;
        let entries = node.status().last_index.0 - before.0;
        assert!(entries < 30, "{entries} entries");
    });
}

/// With one of two log copies missing, the node serves all acknowledged data read-only. It accepts writes again after a
/// restart with both.
#[test]
fn read_only_log_serves_reads_and_rejects_writes() {
    let mut world = World::new(9);
    world.drives = 2;
    world.run_and_crash(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        for value in 0..40 {
            client.propose(vec![write("a", value)]).await.unwrap();
        }
    });
    world.drives = 1;
    let error = world.run(async |world| world.start().await.map(drop).unwrap_err());
    assert!(matches!(error, StartError::ReadOnly { .. }), "read-only mode must be enabled explicitly: {error}");
    world.config.allow_read_only = true;
    for incarnation in 0..2 {
        world.run_and_crash(async |world| {
            let node = world.start().await.unwrap();
            let read_only = node.read_only().expect("it is read-only").clone();
            assert_eq!((read_only.copies, read_only.missing.len()), (2, 1));
            let client = gateway(&node).await;
            let view = client.read().await.unwrap();
            assert_eq!(value_of(&view, "a"), Some(39), "start {incarnation}");
            let error = client.propose(vec![write("a", 99)]).await.unwrap_err();
            assert_eq!(error, ProposeError::ReadOnly(read_only));
            assert!(node.read_log(node.status().applied_index).await.is_ok());
            if incarnation == 0 {
                client.close().await;
                node.close().await.unwrap();
            }
        });
    }
    world.drives = 2;
    world.run(async |world| {
        let node = world.start().await.unwrap();
        assert!(node.read_only().is_none());
        let client = gateway(&node).await;
        assert_eq!(value_of(&client.read().await.unwrap(), "a"), Some(39));
        client.propose(vec![write("a", 40)]).await.unwrap();
    });
}
