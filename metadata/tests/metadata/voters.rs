//! Clusters of three and five voters: serving from any node, failover, partitions and restarts.

use std::time::Duration;

use cairn_metadata::{PeerCall, PeerError, ProposeError, ReadError, StartError, StartMode};
use cairn_state_machine::rows::session::SessionKind;
use futures::FutureExt;
use futures::future::join_all;
use tokio::time::Instant;

use super::cluster::{Cluster, LOSSY, RELIABLE};
use super::world::{value_of, within, write};

#[test]
fn every_node_reads_writes_of_others() {
    Cluster::run(1, async |cluster| {
        cluster.bootstrap(3).await;
        let mut clients = Vec::new();
        for machine in 0..3 {
            clients.push(cluster.node(machine).client(SessionKind::Gateway).await.unwrap());
        }
        for round in 0..10 {
            for (number, client) in clients.iter().enumerate() {
                let value = round * 10 + number as u64;
                client.propose(vec![write("a", value)]).await.unwrap();
                for other in &clients {
                    assert_eq!(value_of(&other.read().await.unwrap(), "a"), Some(value));
                }
            }
        }
        // Voters at the same index have the same rows.
        let index = clients[0].read().await.unwrap().index();
        let hash = async |machine: usize| {
            assert!(cluster.node(machine).inner.has_applied(index).await);
            (cluster.node(machine).status().applied_index, cluster.node(machine).status().effects_hash)
        };
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(hash(0).await, hash(1).await);
        assert_eq!(hash(0).await, hash(2).await);
    });
}

#[test]
fn sole_member_reads_locally_until_another_joins() {
    Cluster::run(5, async |cluster| {
        let client = cluster.bootstrap(1).await;
        client.read().await.unwrap();
        client.propose(vec![write("a", 1)]).await.unwrap();
        let immediate = client.read().now_or_never().expect("a sole member reads without waiting").unwrap();
        assert_eq!(value_of(&immediate, "a"), Some(1));
        let second = cluster.join(&client).await;
        // With a learner, a read must wait too: the learner serves reads, and may already have shown entries that this node has
        // not applied.
        client.read().await.unwrap();
        assert!(client.read().now_or_never().is_none(), "a learner has joined");
        client.promote(cluster.machines[second].member).await.unwrap();
        assert!(client.read().now_or_never().is_none(), "another voter might be the leader");
        // A write through the other voter is visible here.
        let other = cluster.node(second).client(SessionKind::Gateway).await.unwrap();
        other.propose(vec![write("a", 2)]).await.unwrap();
        assert_eq!(value_of(&client.read().await.unwrap(), "a"), Some(2));
    });
}

#[test]
fn follower_batches_forwarded_proposals() {
    Cluster::run(2, async |cluster| {
        cluster.bootstrap(3).await;
        let leader = cluster.leader().await;
        let client = cluster.node((leader + 1) % 3).client(SessionKind::Gateway).await.unwrap();
        let before = cluster.node(leader).status().last_index.0;
        let calls = cluster.net.calls();
        let proposals = (0..500).map(|value| client.propose(vec![write(&format!("k{value}"), value)]));
        for result in join_all(proposals).await {
            result.unwrap();
        }
        let entries = cluster.node(leader).status().last_index.0 - before;
        assert!(entries <= 20, "{entries} entries");
        let calls = cluster.net.calls() - calls;
        assert!(calls <= 400, "{calls} calls");
    });
}

#[test]
fn follower_batches_read_index_requests() {
    Cluster::run(10, async |cluster| {
        cluster.bootstrap(3).await;
        let follower = (cluster.leader().await + 1) % 3;
        let client = cluster.node(follower).client(SessionKind::Gateway).await.unwrap();
        client.propose(vec![write("a", 1)]).await.unwrap();
        let before = cluster.net.calls_of(PeerCall::ReadIndex);
        for view in join_all((0..500).map(|_| client.read())).await {
            assert_eq!(value_of(&view.unwrap(), "a"), Some(1));
        }
        let requests = cluster.net.calls_of(PeerCall::ReadIndex) - before;
        assert!((1..=20).contains(&requests), "{requests} read index requests");
    });
}

#[test]
fn reads_queued_behind_lost_read_index_time_out() {
    Cluster::run(11, async |cluster| {
        cluster.bootstrap(3).await;
        let isolated = (cluster.leader().await + 1) % 3;
        let client = cluster.node(isolated).client(SessionKind::Gateway).await.unwrap();
        let deadline = cluster.node(isolated).inner.config.request_timeout;
        cluster.net.partition(&[isolated]);
        let reads = [Duration::ZERO, deadline / 5, deadline / 2].map(|after| {
            let client = client.clone();
            async move {
                tokio::time::sleep(after).await;
                let begin = Instant::now();
                (client.read().await, begin.elapsed())
            }
        });
        for (response, elapsed) in join_all(reads).await {
            assert!(matches!(response, Err(ReadError::Unavailable(_))), "{response:?}");
            assert!(elapsed <= deadline + Duration::from_millis(100), "{elapsed:?}");
        }
    });
}

#[test]
fn probe_reports_a_diverged_member_that_no_comparison_has_found() {
    Cluster::run(12, async |cluster| {
        cluster.net.empty_comparisons();
        let client = cluster.bootstrap(3).await;
        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        for expected in [vec![], vec![cluster.machines[follower].member]] {
            for value in 0..200 {
                client.propose(vec![write("a", value)]).await.unwrap();
            }
            // The leader probes the members every ten seconds.
            tokio::time::sleep(Duration::from_secs(25)).await;
            assert_eq!(Vec::from_iter(cluster.node(leader).status().diverged), expected);
            cluster.node(follower).inner.applied.corrupt_state_hash();
        }
    });
}

#[test]
fn cluster_survives_leader_failure() {
    for (seed, voters, losses) in [(3, 3, 1), (4, 5, 2)] {
        Cluster::run(seed, async |cluster| {
            cluster.bootstrap(voters).await;
            for value in 0..losses {
                let leader = cluster.leader().await;
                cluster.kill(leader).await;
                let machine = (0..voters).find(|&n| cluster.machines[n].running.is_some()).unwrap();
                let begin = Instant::now();
                let client = cluster.node(machine).client(SessionKind::Gateway).await.unwrap();
                client.propose(vec![write("a", value)]).await.unwrap();
                assert_eq!(value_of(&client.read().await.unwrap(), "a"), Some(value));
                assert!(begin.elapsed() < Duration::from_secs(5), "{:?}", begin.elapsed());
            }
        });
    }
}

#[test]
fn minority_times_out_and_recovers_after_partition() {
    Cluster::run(5, async |cluster| {
        cluster.bootstrap(3).await;
        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        for isolated in [follower, leader] {
            let client = cluster.node(isolated).client(SessionKind::Gateway).await.unwrap();
            client.propose(vec![write("a", 1)]).await.unwrap();
            cluster.net.partition(&[isolated]);
            let begin = Instant::now();
            let (written, read) = futures::future::join(client.propose(vec![write("a", 2)]), client.read()).await;
            assert!(matches!(written, Err(ProposeError::Unavailable(_))), "{written:?}");
            assert!(matches!(read, Err(ReadError::Unavailable(_))), "{read:?}");
            assert!(begin.elapsed() <= Duration::from_secs(6), "{:?}", begin.elapsed());
            // The majority continues.
            let other = cluster.node((leader + 2) % 3).client(SessionKind::Gateway).await.unwrap();
            other.propose(vec![write("b", 3)]).await.unwrap();
            cluster.net.partition(&[]);
            let seen = within(5, "recovery after the partition", async {
                loop {
                    if let Ok(view) = client.read().await {
                        return value_of(&view, "b");
                    }
                }
            })
            .await;
            assert_eq!(seen, Some(3));
            client.propose(vec![write("a", 4)]).await.unwrap();
        }
    });
}

#[test]
fn cluster_survives_total_power_failure() {
    Cluster::run(6, async |cluster| {
        let client = cluster.bootstrap(3).await;
        client.propose(vec![write("a", 1)]).await.unwrap();
        drop(client);
        for machine in 0..3 {
            cluster.kill(machine).await;
        }
        for machine in [2, 0] {
            cluster.start(machine).await.unwrap();
        }
        // Two of three are enough.
        within(6, "a start", cluster.node(0).ready()).await.unwrap();
        let client = cluster.node(0).client(SessionKind::Gateway).await.unwrap();
        assert_eq!(value_of(&client.read().await.unwrap(), "a"), Some(1));
        let node = cluster.start(1).await.unwrap();
        within(6, "the third", node.ready()).await.unwrap();
        let status = node.status();
        assert_eq!(status.members.iter().filter(|member| member.is_voter).count(), 3);
    });
}

#[test]
fn request_has_one_effect_despite_message_loss() {
    Cluster::run(7, async |cluster| {
        cluster.bootstrap(3).await;
        let leader = cluster.leader().await;
        let client = cluster.node((leader + 1) % 3).client(SessionKind::Gateway).await.unwrap();
        cluster.net.set_faults(LOSSY);
        let mut unknown = 0;
        for n in 0..60 {
            let name = cairn_core::BucketName::new(format!("bucket-{n}")).unwrap();
            let create =
                cairn_state_machine::Operation::CreateBucket { name, owner: "root".into(), lock: None, acl: None };
            // A second execution would be rejected with `BucketExists`.
            match client.propose(vec![create]).await {
                Ok(outcomes) => {
                    assert!(matches!(outcomes[..], [cairn_state_machine::Outcome::BucketCreated(_)]), "{outcomes:?}");
                }
                Err(ProposeError::Unavailable(_)) => unknown += 1,
                Err(error) => panic!("{error}"),
            }
        }
        assert!(unknown < 30, "{unknown} of 60 are unknown");
        cluster.net.set_faults(RELIABLE);
    });
}

#[test]
fn voter_with_lost_log_must_rejoin_under_new_id() {
    Cluster::run(8, async |cluster| {
        cluster.bootstrap(3).await;
        let client = cluster.node(0).client(SessionKind::Gateway).await.unwrap();
        client.propose(vec![write("a", 1)]).await.unwrap();
        cluster.kill(2).await;
        cluster.wipe(2);
        let old = cluster.machines[2].member;
        assert!(matches!(cluster.start(2).await, Err(StartError::Log(_))), "the log detects the loss");
        // The node also detects the loss when the log's own check is disabled.
        assert!(cluster.start_with_lost_log(2).await);
        // Wipe again, because the failed start has written an epoch under the old id.
        cluster.wipe(2);
        cluster.rejoin(&client, 2).await;
        let new = cluster.machines[2].member;
        assert!(new > old);
        client.promote(new).await.unwrap();
        // The promotion can commit without the new voter. Read through that voter to be sure that it has applied the change.
        let client = cluster.node(2).client(SessionKind::Gateway).await.unwrap();
        drop(client.read().await.unwrap());
        let members = cluster.node(2).status().members;
        assert_eq!(members.iter().filter(|member| member.is_voter).count(), 3);
        assert!(members.iter().all(|member| member.member != old), "{members:?}");
        // The new voter counts toward the quorum, so another node may fail.
        cluster.kill(1).await;
        client.propose(vec![write("a", 2)]).await.unwrap();
    });
}

#[test]
fn node_without_log_does_not_vote_and_invalid_calls_are_rejected() {
    Cluster::run(9, async |cluster| {
        let client = cluster.bootstrap(1).await;
        let machine = cluster.add_machine();
        cluster.machines[machine].member = 55;
        cluster.machines[machine].start_mode = StartMode::Join;
        let learner = cluster.start(machine).await.unwrap();
        let send = |node: cairn_metadata::MetadataNode, call, body: bytes::Bytes| async move {
            node.handle_rpc(call, body).await
        };
        // A vote request for member 55: version, header length, [55, [9, 1, false], null, false].
        let vote_request =
            |to: u8| bytes::Bytes::from(vec![1, 0, 0, 0, 9, 0x84, 0x18, to, 0x83, 9, 1, 0xf4, 0xf6, 0xf4]);
        for call in [PeerCall::Vote, PeerCall::PreVote] {
            let response = send(learner.clone(), call, vote_request(55)).await;
            assert!(matches!(&response, Err(PeerError::Rejected(why)) if why.contains("no log")), "{response:?}");
            let response = send(learner.clone(), call, vote_request(56)).await;
            assert!(
                matches!(&response, Err(PeerError::Rejected(why)) if why.contains("is for member 56")),
                "{response:?}"
            );
        }
        for call in PeerCall::ALL {
            for body in [&[][..], &[0], &[2, 0, 0, 0, 0], &[1, 255, 255, 255, 255], &[1; 40]] {
                let response = send(cluster.node(0), call, bytes::Bytes::copy_from_slice(body)).await;
                assert!(matches!(response, Err(PeerError::Rejected(_))), "{call:?} {body:?} {response:?}");
            }
        }
        client.propose(vec![write("a", 1)]).await.unwrap();
    });
}
