//! Node failures: requests take effect at most once, voters recover from their own disks, and requests without a quorum
//! time out.

use std::time::Duration;

use cairn_core::BucketName;
use cairn_metadata::{MembershipError, ProposeError, ReadError};
use cairn_state_machine::rows::bucket::BucketNameRow;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::{Operation, Outcome, Row};
use futures::future::{join, join_all};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::cluster::{Cluster, node_id};
use super::world::{value_of, within, write};

#[test]
fn requests_apply_at_most_once_when_leader_is_killed() {
    let (mut known, mut unknown) = (0, 0);
    for seed in 80..92 {
        Cluster::run(seed, async |cluster| {
            cluster.bootstrap(3).await;
            let leader = cluster.leader().await;
            let client = cluster.node((leader + 1) % 3).client(SessionKind::Gateway).await.unwrap();
            let mut random = StdRng::seed_from_u64(seed);
            let name = |n: u64| BucketName::new(format!("bucket-{n}")).unwrap();
            let delays: Vec<u64> = (0..60).map(|_| random.random_range(0..40)).collect();
            let requests = delays.iter().zip(0..).map(|(delay, n)| {
                let client = client.clone();
                async move {
                    tokio::time::sleep(Duration::from_millis(*delay)).await;
                    // A second execution would be rejected with `BucketExists`.
                    client
                        .propose(vec![Operation::CreateBucket {
                            name: name(n),
                            owner: "root".into(),
                            lock: None,
                            acl: None,
                        }])
                        .await
                }
            });
            let moment = random.random_range(0..40);
            let kill = async {
                tokio::time::sleep(Duration::from_millis(moment)).await;
                cluster.kill(leader).await;
            };
            let (responses, ()) = join(join_all(requests), kill).await;
            let view = client.read().await.unwrap();
            for (response, n) in responses.iter().zip(0..) {
                let row = BucketNameRow::get(&view, &name(n)).unwrap();
                match response.as_deref() {
                    Ok([Outcome::BucketCreated(id)]) => {
                        known += 1;
                        assert_eq!(row.map(|row| row.id), Some(*id), "seed {seed}: {n}");
                    }
                    Ok(other) => panic!("seed {seed}: {n}: {other:?}"),
                    Err(ProposeError::Unavailable(_)) => unknown += 1,
                    Err(error) => panic!("seed {seed}: {n}: {error}"),
                }
            }
        });
    }
    // A new leader is normally elected well before the requests time out.
    assert!(unknown * 20 < known, "{unknown} of {} are unknown", known + unknown);
}

#[test]
fn every_voter_recovers_from_its_disk_during_writes() {
    Cluster::run(92, async |cluster| {
        cluster.bootstrap(3).await;
        let mut value = 0;
        for machine in [0, 1, 2, 0] {
            let client = cluster.node((machine + 1) % 3).client(SessionKind::Gateway).await.unwrap();
            let member = cluster.machines[machine].member;
            cluster.kill(machine).await;
            for _ in 0..50 {
                value += 1;
                client.propose(vec![write("a", value)]).await.unwrap();
            }
            let node = cluster.start(machine).await.unwrap();
            within(92, "a start", node.ready()).await.unwrap();
            assert_eq!(node.status().voter, member);
            let remote = node.client(SessionKind::Gateway).await.unwrap();
            assert_eq!(value_of(&remote.read().await.unwrap(), "a"), Some(value));
        }
        let status = cluster.node(1).status();
        assert_eq!(status.members.iter().filter(|member| member.is_voter).count(), 3);
    });
}

#[test]
fn requests_without_quorum_time_out() {
    Cluster::run(93, async |cluster| {
        cluster.bootstrap(3).await;
        let last = (cluster.leader().await + 1) % 3;
        let node = cluster.node(last);
        let client = node.client(SessionKind::Gateway).await.unwrap();
        let member = cluster.machines[last].member;
        for machine in (0..3).filter(|&machine| machine != last) {
            cluster.kill(machine).await;
        }
        let begin = Instant::now();
        let requests = join_all((0..100).map(|n| client.propose(vec![write("a", n)])));
        let others = join(node.client(SessionKind::Gateway), join(client.admit(node_id(last)), client.promote(member)));
        let (written, (read, (begun, (added, promoted)))) = join(requests, join(client.read(), others)).await;
        assert!(begin.elapsed() <= Duration::from_secs(6), "{:?}", begin.elapsed());
        let unavailable = |error: &ProposeError| matches!(error, ProposeError::Unavailable(_));
        assert!(written.iter().all(|result| result.as_ref().is_err_and(unavailable)), "{written:?}");
        assert!(matches!(read, Err(ReadError::Unavailable(_))), "{read:?}");
        assert!(begun.as_ref().is_err_and(unavailable), "{begun:?}");
        let late = |error: &MembershipError| matches!(error, MembershipError::Propose(ProposeError::Unavailable(_)));
        assert!(added.as_ref().is_err_and(late), "{added:?}");
        assert!(promoted.as_ref().is_err_and(late), "{promoted:?}");
    });
}

#[test]
fn leader_without_quorum_can_be_closed() {
    Cluster::run(94, async |cluster| {
        cluster.bootstrap(3).await;
        let leader = cluster.leader().await;
        let node = cluster.node(leader);
        let client = node.client(SessionKind::Gateway).await.unwrap();
        cluster.net.partition(&[leader]);
        let requests = [1, 2].map(|value| {
            let client = client.clone();
            tokio::spawn(async move {
                // The second proposal queues behind the first.
                tokio::time::sleep(Duration::from_millis(10 * value)).await;
                client.propose(vec![write("a", value)]).await
            })
        });
        tokio::time::sleep(Duration::from_millis(100)).await;
        let (deadline, begin) = (node.inner.config.request_timeout, Instant::now());
        within(94, "closing", node.close()).await.unwrap();
        assert!(begin.elapsed() < 2 * deadline, "{:?}", begin.elapsed());
        for one in requests {
            let response = one.await.unwrap();
            assert!(matches!(response, Err(ProposeError::Unavailable(_))), "{response:?}");
        }
    });
}

#[test]
fn restart_applies_committed_entries_without_leader() {
    Cluster::run(95, async |cluster| {
        let client = cluster.bootstrap(3).await;
        let leader = cluster.leader().await;
        let follower = if leader == 1 { 2 } else { 1 };
        for value in 0..40 {
            client.propose(vec![write("a", value)]).await.unwrap();
        }
        let last = cluster.node(follower).status().last_index.0;
        cluster.kill(follower).await;
        cluster.net.partition(&[follower]);
        let status = cluster.start(follower).await.unwrap().status();
        assert!(status.run_index.0 + 30 < last, "the entries must be replayed from the log: {status:?}");
        // The commit index is stored only with later entries, so the restarted follower does not know that its last few entries
        // are committed.
        assert!(status.applied_index.0 + 10 >= last, "{last} was the last: {status:?}");
    });
}
