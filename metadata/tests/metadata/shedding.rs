//! Load shedding: excess proposals are rejected immediately and have no effect.

use std::time::Duration;

use cairn_metadata::ProposeError;
use futures::future::join_all;
use tokio::time::Instant;

use super::cluster::Cluster;
use super::world::{World, gateway, value_of, within, write};

/// The number of proposals that may wait while the session already has the maximum number in flight.
const WAITING: usize = 4096;

/// The 1,024 proposals that a session may have in flight, plus the waiting ones.
const CAPACITY: usize = 1024 + WAITING;

#[test]
fn excess_proposals_are_rejected_immediately() {
    let mut world = World::new(74);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let started = Instant::now();
        let propose = |n: u64| {
            let client = client.clone();
            async move { (n, client.propose(vec![write(&format!("k{n}"), n)]).await, started.elapsed()) }
        };
        let responses = within(74, "all responses", join_all((0..2 * CAPACITY as u64).map(propose))).await;
        let view = client.read().await.unwrap();
        let mut rejected = 0;
        for (n, response, elapsed) in responses {
            match response {
                Ok(_) => assert_eq!(value_of(&view, &format!("k{n}")), Some(n)),
                Err(ProposeError::Overloaded) => {
                    rejected += 1;
                    assert_eq!(value_of(&view, &format!("k{n}")), None, "a rejected proposal has no effect");
                    assert!(elapsed < Duration::from_millis(100), "rejected after {elapsed:?}");
                }
                Err(error) => panic!("{error}"),
            }
        }
        assert!((1..=2 * CAPACITY - WAITING).contains(&rejected), "{rejected} were rejected");
        client.propose(vec![write("after", 1)]).await.unwrap();
    });
}

#[test]
fn overload_without_quorum_fails_within_deadline_and_recovers() {
    Cluster::run(75, async |cluster| {
        let client = cluster.bootstrap(3).await;
        let leader = cluster.leader().await;
        let local =
            cluster.node(leader).client(cairn_state_machine::rows::session::SessionKind::Gateway).await.unwrap();
        cluster.net.partition(&[leader]);
        let (deadline, started) = (cluster.node(leader).inner.config.request_timeout, Instant::now());
        let propose = |n: u64| {
            let local = local.clone();
            async move { local.propose(vec![write("load", n)]).await }
        };
        let responses = join_all((0..2 * CAPACITY as u64).map(propose)).await;
        assert!(
            started.elapsed() < deadline + Duration::from_secs(1),
            "the last response took {:?}",
            started.elapsed()
        );
        let count = |is: fn(&ProposeError) -> bool| responses.iter().filter(|a| a.as_ref().is_err_and(is)).count();
        let overloaded = count(|error| matches!(error, ProposeError::Overloaded));
        let unknown = count(|error| matches!(error, ProposeError::Unavailable(_)));
        assert_eq!(overloaded + unknown, responses.len(), "no proposal may succeed");
        assert!(overloaded >= CAPACITY && unknown > 0, "{overloaded} were rejected, {unknown} have an unknown outcome");
        cluster.net.partition(&[]);
        within(75, "recovery after the partition", async {
            while local.propose(vec![write("after", 1)]).await.is_err() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        })
        .await;
        assert_eq!(value_of(&client.read().await.unwrap(), "after"), Some(1));
    });
}
