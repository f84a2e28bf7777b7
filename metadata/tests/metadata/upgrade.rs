//! Rolling upgrades: nodes are upgraded one by one under load, and the upgrade can be finalized once all support it.

use std::time::Duration;

use cairn_core::LogIndex;
use cairn_metadata::{Client, LogContent, MetadataNode, NodeFailure, PeerCall, ProposeError, StartError, UpgradeError};
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::{Operation, STATE_MACHINE_VERSION};

use super::cluster::Cluster;
use super::world::{until, value_of, within, write};

const OLD: u8 = STATE_MACHINE_VERSION - 1;

async fn versions(node: &MetadataNode, from: LogIndex) -> Vec<u8> {
    let (mut found, mut next) = (Vec::new(), from);
    loop {
        let page = node.read_log(next).await.unwrap();
        if page.entries.is_empty() {
            return found;
        }
        next = page.next;
        found.extend(page.entries.iter().filter_map(|entry| match &entry.content {
            LogContent::Batch(batch) => Some(batch.machine_version),
            _ => None,
        }));
    }
}

async fn write_until_committed(cluster: &Cluster, client: &Client, value: u64) {
    within(cluster.seed, "a write", async { while client.propose(vec![write("a", value)]).await.is_err() {} }).await;
}

/// A proposal that requires the new version.
fn newer() -> Vec<Operation> {
    vec![Operation::UpgradeStateMachine { to: STATE_MACHINE_VERSION }, write("b", 1)]
}

async fn upgrade(cluster: &mut Cluster, machine: usize) -> MetadataNode {
    cluster.kill(machine).await;
    cluster.machines[machine].machine_version = STATE_MACHINE_VERSION;
    let node = cluster.start(machine).await.unwrap();
    within(cluster.seed, "a start", node.ready()).await.unwrap();
    node
}

async fn finalize(cluster: &Cluster, client: &Client) {
    within(cluster.seed, "the finalization", async {
        while client.finalize_upgrade(STATE_MACHINE_VERSION).await.is_err() {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    })
    .await;
}

#[test]
fn rolling_upgrade_succeeds_during_writes() {
    Cluster::run(98, async |cluster| {
        cluster.machine_version = OLD;
        cluster.bootstrap(3).await;
        for machine in 0..3 {
            let other = cluster.node((machine + 1) % 3).client(SessionKind::Gateway).await.unwrap();
            write_until_committed(cluster, &other, 10 + machine as u64).await;
            let response = other.propose(newer()).await;
            assert_eq!(
                response,
                Err(ProposeError::UnsupportedVersion { required: STATE_MACHINE_VERSION }),
                "{machine} are upgraded"
            );
            let refused = other.finalize_upgrade(STATE_MACHINE_VERSION).await;
            assert!(matches!(refused, Err(UpgradeError::NotSupported { .. })), "{refused:?}");
            let node = cluster.node(cluster.leader().await);
            assert!(versions(&node, LogIndex(0)).await.iter().all(|version| *version == OLD));
            let node = upgrade(cluster, machine).await;
            let client = node.client(SessionKind::Gateway).await.unwrap();
            write_until_committed(cluster, &client, 20 + machine as u64).await;
            assert_eq!(value_of(&client.read().await.unwrap(), "a"), Some(20 + machine as u64));
        }
        let client = cluster.node(0).client(SessionKind::Gateway).await.unwrap();
        // The version does not rise by itself.
        tokio::time::sleep(Duration::from_secs(60)).await;
        write_until_committed(cluster, &client, 30).await;
        assert!(versions(&cluster.node(0), LogIndex(0)).await.iter().all(|version| *version == OLD));
        finalize(cluster, &client).await;
        client.propose(newer()).await.unwrap();
        let found = versions(&cluster.node(0), LogIndex(0)).await;
        let first = found.iter().position(|version| *version == STATE_MACHINE_VERSION).unwrap();
        assert!(found[..first].iter().all(|version| *version == OLD));
        assert!(found[first..].iter().all(|version| *version == STATE_MACHINE_VERSION), "the version never decreases");
        // All nodes have the same rows after entries of both versions.
        let index = client.read().await.unwrap().index();
        for machine in 0..3 {
            until(98, &cluster.node(machine), "the rows", |status| status.applied_index >= index).await;
        }
        let hashes: Vec<_> = (0..3).map(|machine| cluster.node(machine).status()).collect();
        assert!(
            hashes.iter().all(|status| status.effects_hash == hashes[0].effects_hash
                || status.applied_index != hashes[0].applied_index)
        );
        // A downgraded node stops with an explanation, and the others continue.
        cluster.kill(2).await;
        cluster.machines[2].machine_version = OLD;
        let too_new = |cause: &NodeFailure| cause.to_string().contains(&format!("up to {OLD}"));
        match cluster.start(2).await {
            Err(StartError::Stopped(cause)) => assert!(too_new(&cause), "{cause}"),
            Err(error) => panic!("{error}"),
            Ok(node) => {
                let cause = within(98, "the node to stop", node.failed()).await;
                assert!(too_new(&cause), "{cause}");
            }
        }
        write_until_committed(cluster, &client, 99).await;
        upgrade(cluster, 2).await;
        let remote = cluster.node(2).client(SessionKind::Gateway).await.unwrap();
        assert_eq!(value_of(&remote.read().await.unwrap(), "a"), Some(99));
    });
}

#[test]
fn newer_operation_is_not_forwarded_to_a_leader_that_cannot_decode_it() {
    Cluster::run(97, async |cluster| {
        cluster.machine_version = OLD;
        cluster.bootstrap(3).await;
        let follower = (cluster.leader().await + 1) % 3;
        let client = upgrade(cluster, follower).await.client(SessionKind::Gateway).await.unwrap();
        assert_ne!(cluster.leader().await, follower);
        let refusal = ProposeError::UnsupportedVersion { required: STATE_MACHINE_VERSION };
        // Bypass the client's check of the version, to show that the leader refuses the proposal too.
        assert_eq!(client.node().proposer.without_session(&newer()).await, Err(refusal.clone()));
        cluster.net.decline(PeerCall::Propose);
        assert_eq!(client.propose(newer()).await, Err(refusal));
    });
}

#[test]
fn unavailable_member_blocks_upgrade_until_removed() {
    Cluster::run(99, async |cluster| {
        cluster.machine_version = OLD;
        let client = cluster.bootstrap(3).await;
        cluster.join(&client).await;
        drop(client);
        cluster.kill(3).await;
        for machine in 0..3 {
            upgrade(cluster, machine).await;
        }
        let client = cluster.node(1).client(SessionKind::Gateway).await.unwrap();
        write_until_committed(cluster, &client, 1).await;
        let refused = client.finalize_upgrade(STATE_MACHINE_VERSION).await;
        assert!(matches!(refused, Err(UpgradeError::NotSupported { .. })), "{refused:?}");
        assert!(versions(&cluster.node(1), LogIndex(0)).await.iter().all(|version| *version == OLD));
        client.remove_member(cluster.machines[3].member).await.unwrap();
        finalize(cluster, &client).await;
    });
}
