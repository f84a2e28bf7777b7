//! Nodes and targets are killed at random while a client writes. Every event must arrive, in order (invariant 26).

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use cairn_harness::webhook::Reply;
use cairn_harness::{Cluster, Seed};
use rand::seq::{IndexedRandom, SliceRandom};

use super::brokers::Nats;
use super::{Behavior, Receiver, add_target, configure, first_arrivals, keys, rule};
use crate::{CAIRN, eventually, long};

#[tokio::test]
async fn every_event_arrives_in_order_while_nodes_and_targets_are_killed() {
    let Some(mut nats) = Nats::start().await else { return };
    let mut generator = Seed::take("notification crashes").generator();
    let (home, receiver) = (tempfile::tempdir().unwrap(), Receiver::start());
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    let s3 = cluster.s3(&cluster.nodes()[0]);
    add_target(&s3, receiver.target("hook")).await.ok();
    add_target(&s3, nats.target("nats")).await.ok();
    s3.make_bucket("photos").await.ok();
    configure(&s3, "photos", &(rule("hook", "") + &rule("nats", ""))).await.ok();

    let clients = RefCell::new(cluster.nodes().iter().map(|node| cluster.s3(node)).collect::<Vec<_>>());
    let (acknowledged, is_done) = (Cell::new(0), Cell::new(false));
    // Retry each key until its PUT is acknowledged, so that every key has at least one event.
    let write = async {
        while !is_done.get() {
            for number in 0..3 {
                let s3 = clients.borrow()[number].clone();
                let is_written = s3.put("photos", &acknowledged.get().to_string(), Bytes::new()).await.is_success();
                acknowledged.set(acknowledged.get() + usize::from(is_written));
            }
            tokio::time::sleep(std::time::Duration::from_millis(30)).await;
        }
    };
    let some_writes = async || {
        let goal = acknowledged.get() + 5;
        eventually("writes succeed", async || (acknowledged.get() >= goal).then_some(())).await;
    };
    let kill = async {
        let faults = [Behavior::LoseResponse, Behavior::Fail(Reply::Raw(b"")), Behavior::Accept];
        for _ in 0..if long() { 8 } else { 1 } {
            // Kill each node once, so that the node that delivers the events is certain to be killed.
            let mut nodes = cluster.nodes();
            nodes.shuffle(&mut generator);
            for node in nodes {
                receiver.set(*faults.choose(&mut generator).unwrap());
                if *[true, false].choose(&mut generator).unwrap() {
                    nats.kill();
                }
                some_writes().await;
                cluster.kill(&node);
                let restarted = cluster.restart_all_async(std::slice::from_ref(&node)).await.remove(0);
                clients.borrow_mut()[node.number - 1] = cluster.s3(&restarted);
                receiver.set(Behavior::Accept);
                nats.restart(&[]).await;
            }
            receiver.until(&(acknowledged.get() - 1).to_string()).await;
        }
        is_done.set(true);
    };
    tokio::join!(write, kill);

    let written: Vec<_> = (0..acknowledged.get()).map(|number| number.to_string()).collect();
    let last = written.last().unwrap();
    for records in [receiver.until(last).await, first_arrivals(nats.until(last).await)] {
        // Ignore extra events: a write with an unknown outcome can be applied late.
        let mut seen = std::collections::BTreeSet::new();
        let arrived: Vec<_> = keys(&records).into_iter().filter(|key| seen.insert(*key)).take(written.len()).collect();
        assert_eq!(arrived, written);
    }
}
