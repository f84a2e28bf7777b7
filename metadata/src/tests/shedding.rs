//! Load shedding: excess proposals are rejected immediately and have no effect.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::cluster::Cluster;
use super::world::{World, gateway, value_of, within, write};
use crate::ProposeError;

/// The number of proposals that may wait for a slot in the session's window.
const WAITING: usize = 4096;

/// The window plus the waiting proposals.
const TAKEN: usize = 1024 + WAITING;

#[test]
fn excess_proposals_are_rejected_immediately() {
    let mut world = World::new(74);
    world.live(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let began = Instant::now();
        let ask = |n: u64| {
            let client = client.clone();
            async move { (n, client.propose(vec![write(&format!("k{n}"), n)]).await, began.elapsed()) }
        };
        let answers = within(74, "all responses", join_all((0..2 * TAKEN as u64).map(ask))).await;
        let view = client.read().await.unwrap();
        let mut refused = 0;
        for (n, answer, took) in answers {
            match answer {
                Ok(_) => assert_eq!(value_of(&view, &format!("k{n}")), Some(n)),
                Err(ProposeError::Overloaded) => {
                    refused += 1;
                    assert_eq!(value_of(&view, &format!("k{n}")), None, "a rejected proposal has no effect");
                    assert!(took < Duration::from_millis(100), "rejected after {took:?}");
                }
                Err(error) => panic!("{error}"),
            }
        }
        assert!((1..=2 * TAKEN - WAITING).contains(&refused), "{refused} were rejected");
        client.propose(vec![write("after", 1)]).await.unwrap();
    });
}

#[test]
fn overload_without_quorum_fails_within_deadline_and_recovers() {
    Cluster::run(75, async |cluster| {
        let client = cluster.form(3).await;
        let leader = cluster.leader().await;
        let here = cluster.node(leader).client(cairn_state_machine::rows::session::SessionKind::Gateway).await.unwrap();
        cluster.net.part(&[leader]);
        let (deadline, began) = (cluster.node(leader).inner.config.deadline, Instant::now());
        let ask = |n: u64| {
            let here = here.clone();
            async move { here.propose(vec![write("load", n)]).await }
        };
        let answers = join_all((0..2 * TAKEN as u64).map(ask)).await;
        assert!(began.elapsed() < deadline + Duration::from_secs(1), "the last response took {:?}", began.elapsed());
        let count = |is: fn(&ProposeError) -> bool| answers.iter().filter(|a| a.as_ref().is_err_and(is)).count();
        let overloaded = count(|error| matches!(error, ProposeError::Overloaded));
        let unknown = count(|error| matches!(error, ProposeError::Unavailable(_)));
        assert_eq!(overloaded + unknown, answers.len(), "no proposal may succeed");
        assert!(overloaded >= TAKEN && unknown > 0, "{overloaded} were rejected, {unknown} have an unknown outcome");
        cluster.net.part(&[]);
        within(75, "recovery after the partition", async {
            while here.propose(vec![write("after", 1)]).await.is_err() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        })
        .await;
        assert_eq!(value_of(&client.read().await.unwrap(), "after"), Some(1));
    });
}
