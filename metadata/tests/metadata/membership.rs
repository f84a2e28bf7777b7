//! Membership changes and leadership transfer under concurrent writes.

use std::time::Duration;

use cairn_core::LogIndex;
use cairn_metadata::MembershipError;
use cairn_metadata::client::view::RowsAt;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::rows::topology::{NodeRow, VoterRow};
use cairn_state_machine::{Operation, Outcome, Row};

use super::cluster::{Cluster, node_id};
use super::world::{value_of, within, write};

#[test]
fn learner_serves_clients() {
    Cluster::run(20, async |cluster| {
        let client = cluster.bootstrap(3).await;
        let learner = cluster.join(&client).await;
        let node = cluster.node(learner);
        let remote = node.client(SessionKind::Gateway).await.unwrap();
        remote.propose(vec![write("a", 1)]).await.unwrap();
        assert_eq!(value_of(&client.read().await.unwrap(), "a"), Some(1));
        client.propose(vec![write("a", 2)]).await.unwrap();
        assert_eq!(value_of(&remote.read().await.unwrap(), "a"), Some(2));
        let status = node.status();
        let local = status.members.iter().find(|member| member.member == status.voter).unwrap();
        assert!(!local.is_voter);
        assert_eq!(local.node, node_id(learner));
        // A learner does not count toward the quorum.
        let leader = cluster.leader().await;
        for machine in (0..3).filter(|&machine| machine != leader) {
            cluster.kill(machine).await;
        }
        assert!(remote.propose(vec![write("a", 3)]).await.is_err());
    });
}

#[test]
fn voter_can_be_demoted_and_promoted_again() {
    Cluster::run(26, async |cluster| {
        let client = cluster.bootstrap(3).await;
        let fourth = cluster.join(&client).await;
        let member = cluster.machines[fourth].member;
        let remote = cluster.node(fourth).client(SessionKind::Gateway).await.unwrap();
        for round in 0..3 {
            client.promote(member).await.unwrap();
            client.demote(member).await.unwrap();
            client.demote(member).await.unwrap();
            remote.propose(vec![write("a", round)]).await.unwrap();
            assert_eq!(value_of(&remote.read().await.unwrap(), "a"), Some(round));
            let members = cluster.node(cluster.leader().await).status().members;
            assert_eq!(members.iter().filter(|status| status.is_voter).count(), 3);
            assert!(members.iter().any(|status| status.member == member && !status.is_voter));
        }
        assert!(
            matches!(client.demote(member + 1).await, Err(MembershipError::Rejected(_))),
            "the member id is unknown"
        );
    });
}

#[test]
fn follower_changes_membership_during_writes() {
    Cluster::run(21, async |cluster| {
        let client = cluster.bootstrap(3).await;
        let writer = {
            let client = client.clone();
            async move {
                let mut value = 0;
                while value < 200 {
                    value += 1;
                    client.propose(vec![write("w", value)]).await.unwrap();
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
        };
        let change = async {
            let follower = cluster.node(1).client(SessionKind::Gateway).await.unwrap();
            let fourth = cluster.join(&follower).await;
            let member = cluster.machines[fourth].member;
            follower.promote(member).await.unwrap();
            follower.promote(member).await.unwrap();
            let removed = cluster.machines[2].member;
            follower.remove_member(removed).await.unwrap();
            follower.remove_member(removed).await.unwrap();
            let index = follower.read().await.unwrap().index();
            assert!(cluster.node(fourth).inner.has_applied(index).await);
            let status = cluster.node(fourth).status();
            let voters: Vec<_> = status.members.iter().map(|member| (member.member, member.is_voter)).collect();
            assert_eq!(voters, [(1, true), (cluster.machines[1].member, true), (member, true)]);
            let rows = RowsAt(cluster.node(fourth).inner.rows.view());
            assert_eq!(NodeRow::get(&rows, &node_id(2)).unwrap().unwrap().voter, None);
            assert_eq!(NodeRow::get(&rows, &node_id(fourth)).unwrap().unwrap().voter, Some(member));
            assert_eq!(VoterRow::get(&rows, &removed).unwrap(), None);
        };
        within(21, "changes", futures::future::join(writer, change)).await;
    });
}

#[test]
fn leadership_transfers_on_request_and_on_removal() {
    Cluster::run(22, async |cluster| {
        cluster.bootstrap(3).await;
        let old = cluster.leader().await;
        let successor = (old + 1) % 3;
        let member = cluster.machines[successor].member;
        within(22, "a handover", async {
            while cluster.node(old).status().leader != Some(member) {
                cluster.node(cluster.leader().await).start_leadership_transfer(member).await.unwrap();
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
        })
        .await;
        let client = cluster.node(old).client(SessionKind::Gateway).await.unwrap();
        client.remove_member(member).await.unwrap();
        client.propose(vec![write("a", 1)]).await.unwrap();
        assert!(cluster.node(old).status().leader != Some(member));
    });
}

#[test]
fn recorded_member_is_removed_only_if_raft_lacks_it() {
    Cluster::run(24, async |cluster| {
        let client = cluster.bootstrap(1).await;
        let machine = cluster.join(&client).await;
        let learner = cluster.machines[machine].member;
        // Simulate an interrupted removal, which leaves a row without a Raft member.
        let added = client.propose_one(Operation::AddMember { node: node_id(machine) }).await.unwrap();
        let Outcome::MemberAdded { member } = added else { panic!("{added:?}") };
        for (member, is_removed) in [(1, false), (learner, false), (member, true)] {
            assert_eq!(client.finish_removal(member).await.unwrap(), is_removed);
            assert_eq!(VoterRow::get(&client.read().await.unwrap(), &member).unwrap().is_none(), is_removed);
        }
    });
}

#[test]
fn invalid_membership_changes_are_rejected() {
    Cluster::run(23, async |cluster| {
        let client = cluster.bootstrap(1).await;
        let assert_rejected = |result: Result<(), MembershipError>| {
            assert!(matches!(result, Err(MembershipError::Rejected(_))), "{result:?}")
        };
        assert_rejected(client.remove_member(1).await);
        assert_rejected(client.promote(4711).await);
        assert_rejected(client.admit(node_id(9)).await.map(|_| ()));
        // An unreachable learner cannot catch up, so it is not promoted.
        let machine = cluster.join(&client).await;
        let member = cluster.machines[machine].member;
        cluster.kill(machine).await;
        client.propose(vec![write("a", 1)]).await.unwrap();
        assert_rejected(client.promote(member).await);
        client.propose(vec![write("a", 2)]).await.unwrap();
    });
}

#[test]
fn garbage_waits_for_majority_checkpoints() {
    Cluster::run(24, async |cluster| {
        let client = cluster.bootstrap(3).await;
        let due = || cairn_state_machine::due_until(&RowsAt(cluster.node(0).inner.rows.view())).unwrap();
        for value in 0..400 {
            client.propose(vec![write(&format!("k{value}"), value)]).await.unwrap();
        }
        within(24, "checkpoints of a majority", async {
            while due() <= LogIndex(100) {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        })
        .await;
        let reports: Vec<_> = (0..3)
            .map(|machine| cluster.machines[machine].member)
            .map(|member| {
                VoterRow::get(&RowsAt(cluster.node(0).inner.rows.view()), &member).unwrap().unwrap().checkpoint_index
            })
            .collect();
        assert!(reports.iter().filter(|index| **index > LogIndex(100)).count() >= 2, "{reports:?}");
    });
}
