//! Elections happen promptly and only when needed, and a deposed leader serves no stale reads.

use std::time::Duration;

use cairn_metadata::{Client, RaftRole, ReadError};
use cairn_state_machine::rows::session::SessionKind;
use futures::future::{join, join_all};
use tokio::time::Instant;

use super::cluster::{Cluster, NetworkFaults, RELIABLE};
use super::world::{value_of, within, write};

async fn leader_and_term(cluster: &Cluster) -> (usize, u64) {
    let leader = cluster.leader().await;
    (leader, cluster.node(leader).status().term)
}

async fn write_until_committed(cluster: &Cluster, client: &Client, register: &str, value: u64) {
    within(cluster.seed, "a write", async { while client.propose(vec![write(register, value)]).await.is_err() {} })
        .await;
}

#[test]
fn new_leader_is_elected_within_three_seconds() {
    for seed in 60..68 {
        Cluster::run(seed, async |cluster| {
            let voters = if seed % 2 == 0 { 3 } else { 5 };
            cluster.bootstrap(voters).await;
            // Let the initial elections finish.
            tokio::time::sleep(Duration::from_secs(5)).await;
            for _ in 0..voters / 2 {
                let leader = cluster.leader().await;
                let begin = Instant::now();
                cluster.kill(leader).await;
                cluster.leader().await;
                assert!(begin.elapsed() < Duration::from_secs(3), "seed {seed}: {:?}", begin.elapsed());
            }
        });
    }
}

#[test]
fn leader_is_stable_on_slow_busy_network() {
    Cluster::run(70, async |cluster| {
        cluster.bootstrap(3).await;
        let before = leader_and_term(cluster).await;
        cluster.net.set_faults(NetworkFaults { loss_per_mille: 30, delay_max: Duration::from_millis(100) });
        let mut clients = Vec::new();
        for machine in 0..3 {
            clients.push(cluster.node(machine).client(SessionKind::Gateway).await.unwrap());
        }
        let until = Instant::now() + Duration::from_secs(60);
        let busy = (0..24).map(|number: usize| {
            let client = clients[number % clients.len()].clone();
            async move {
                let mut value = 0;
                while Instant::now() < until {
                    value += 1;
                    // Some proposals time out because of message loss.
                    drop(client.propose(vec![write(&format!("{number}"), value)]).await);
                }
                value
            }
        });
        let written: u64 = join_all(busy).await.into_iter().sum();
        assert!(written > 1000, "only {written} writes");
        cluster.net.set_faults(RELIABLE);
        assert_eq!(leader_and_term(cluster).await, before);
    });
}

#[test]
fn rejoining_follower_does_not_depose_leader() {
    Cluster::run(71, async |cluster| {
        cluster.bootstrap(5).await;
        let before = leader_and_term(cluster).await;
        let isolated = (before.0 + 1) % 5;
        cluster.net.partition(&[isolated]);
        tokio::time::sleep(Duration::from_secs(60)).await;
        let status = cluster.node(before.0).status();
        let silence = status.member_contact_ages[&cluster.machines[isolated].member];
        assert!(silence > Duration::from_secs(50), "{silence:?}");
        cluster.net.partition(&[]);
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(leader_and_term(cluster).await, before);
        let status = cluster.node(before.0).status();
        assert_eq!(status.role(), RaftRole::Leader);
        assert_eq!(status.member_contact_ages.len(), 4);
        assert!(
            status.member_contact_ages.values().all(|silence| *silence < Duration::from_secs(1)),
            "{:?}",
            status.member_contact_ages
        );
        assert_eq!(status.lag(cluster.machines[isolated].member), Some(0));
        let status = cluster.node(isolated).status();
        assert_eq!(status.role(), RaftRole::Voter);
        assert!(status.leader_contact_age.unwrap() < Duration::from_secs(1), "{:?}", status.leader_contact_age);
    });
}

#[test]
fn sessions_survive_two_minutes_without_quorum() {
    Cluster::run(81, async |cluster| {
        cluster.bootstrap(3).await;
        let mut clients = Vec::new();
        for machine in 0..3 {
            clients.push(cluster.node(machine).client(SessionKind::Gateway).await.unwrap());
        }
        let before: Vec<_> = clients.iter().map(Client::session).collect();
        let previous = leader_and_term(cluster).await;
        cluster.net.set_faults(NetworkFaults { loss_per_mille: 1000, ..RELIABLE });
        tokio::time::sleep(Duration::from_secs(120)).await;
        assert_eq!(
            cluster.node(previous.0).status().role(),
            RaftRole::Leader,
            "an isolated leader learns of no newer term"
        );
        cluster.net.set_faults(RELIABLE);
        for client in &clients {
            write_until_committed(cluster, client, "a", 1).await;
        }
        tokio::time::sleep(Duration::from_secs(90)).await;
        let after: Vec<_> = clients.iter().map(Client::session).collect();
        assert_eq!(before, after, "the sessions were renewed after the outage");
    });
}

#[test]
fn deposed_leader_serves_no_stale_reads() {
    for seed in 72..80 {
        Cluster::run(seed, async |cluster| {
            cluster.bootstrap(3).await;
            let old = cluster.leader().await;
            let remote = cluster.node(old).client(SessionKind::Gateway).await.unwrap();
            let other = cluster.node((old + 1) % 3).client(SessionKind::Gateway).await.unwrap();
            remote.propose(vec![write("a", 1)]).await.unwrap();
            cluster.net.partition(&[old]);
            write_until_committed(cluster, &other, "a", 2).await;
            // The old leader's rows are stale. It cannot confirm its leadership, so it must refuse a linearizable read.
            assert_eq!(value_of(&remote.read_stale(), "a"), Some(1));
            let response = remote.read().await;
            assert!(matches!(response, Err(ReadError::Unavailable(_))), "seed {seed}: {response:?}");
            // Reads that start before the partition heals and complete afterwards.
            let reads = (0..40).map(|n| {
                let remote = remote.clone();
                async move {
                    tokio::time::sleep(Duration::from_millis(25 * n)).await;
                    remote.read().await
                }
            });
            let heal = async {
                tokio::time::sleep(Duration::from_millis(300 + seed * 3)).await;
                cluster.net.partition(&[]);
            };
            let (reads, ()) = join(join_all(reads), heal).await;
            let seen: Vec<_> = reads.into_iter().filter_map(Result::ok).map(|view| value_of(&view, "a")).collect();
            assert!(!seen.is_empty(), "seed {seed}: no read succeeded");
            assert!(seen.iter().all(|value| *value == Some(2)), "seed {seed}: {seen:?}");
        });
    }
}
