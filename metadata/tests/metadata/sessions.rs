//! Session renewal, expiry and replacement, and the watermarks that sessions publish.

use std::time::Duration;

use cairn_core::{LogIndex, NodeId, SessionId};
use cairn_metadata::client::view::RowsAt;
use cairn_metadata::{MetadataNode, ProposeError};
use cairn_state_machine::rows::session::{Lease, LeaseRow, SessionKind, SessionRow};
use cairn_state_machine::{Operation, Outcome, Row};

use super::world::{NODE, World, gateway, within, write};

fn session(node: &MetadataNode, id: SessionId) -> Option<SessionRow> {
    SessionRow::get(&RowsAt(node.inner.rows.view()), &id).unwrap()
}

#[test]
fn idle_session_is_renewed_with_few_entries() {
    let mut world = World::new(20);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let before = node.status().last_index.0;
        tokio::time::sleep(Duration::from_secs(100)).await;
        let row = session(&node, client.session()).expect("the session is alive");
        assert!(row.renewed > row.registered);
        let entries = node.status().last_index.0 - before;
        assert!((8..=11).contains(&entries), "{entries} entries in 100 idle seconds");
        client.clone().close().await;
        assert_eq!(session(&node, client.session()), None);
    });
}

#[test]
fn dropping_last_client_clone_ends_session() {
    let mut world = World::new(21);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let id = client.session();
        drop(client.clone());
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(session(&node, id).is_some());
        drop(client);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(session(&node, id).is_none());
    });
}

#[test]
fn tickets_and_views_hold_back_watermarks() {
    let mut world = World::new(22);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let first = client.begin_write();
        let second = client.begin_write();
        let third = first.next_id();
        assert_eq!((first.id().counter, second.id().counter, third.counter), (1, 2, 3));
        assert_eq!(third.session, client.session());
        let view = client.read().await.unwrap();
        let clone = view.clone();
        client.propose(vec![write("a", 1)]).await.unwrap();
        let row = async || {
            tokio::time::sleep(Duration::from_secs(12)).await;
            session(&node, client.session()).unwrap()
        };
        assert_eq!((row().await.write_watermark, row().await.read_watermark), (1, view.index()));
        drop((first, view));
        assert_eq!((row().await.write_watermark, row().await.read_watermark), (2, clone.index()));
        let held = clone.index();
        drop((second, clone));
        let free = row().await;
        assert_eq!(free.write_watermark, 4);
        assert!(free.read_watermark > held);
        let view = client.read_stale();
        assert!(view.index() >= free.read_watermark);
    });
}

#[test]
fn client_replaces_ended_session() {
    let mut world = World::new(23);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let id = client.session();
        let renewed = session(&node, id).unwrap().renewed;
        let end = Operation::EndSession { id, last_renewal: Some(renewed) };
        assert_eq!(node.inner.proposer.without_session(&[end]).await.unwrap().outcomes, [Outcome::Done]);
        let write = || vec![write("a", 1)];
        assert_eq!(client.propose(write()).await, Err(ProposeError::SessionEnded(id)));
        assert_ne!(client.session(), id);
        assert_eq!(client.propose(write()).await.unwrap(), [Outcome::Done]);
        let other = client.session();
        assert!(session(&node, other).is_some());
        client.close().await;
        assert!(session(&node, other).is_none(), "closing ends the replacement session");
    });
}

#[test]
fn only_unrenewed_session_expires() {
    let mut world = World::new(24);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let silent = SessionId(0xDEAD);
        node.inner.add_own_session(silent);
        let register = Operation::RegisterSession { id: silent, kind: SessionKind::Repair, node: NODE };
        node.inner.proposer.without_session(&[register]).await.unwrap();
        let term = node.inner.config.sessions.timeout;
        tokio::time::sleep(term - Duration::from_secs(1)).await;
        assert!(session(&node, silent).is_some(), "the session has not timed out yet");
        tokio::time::sleep(term / 2).await;
        assert!(session(&node, silent).is_none());
        assert!(session(&node, client.session()).is_some());
    });
}

#[test]
fn restart_ends_sessions_of_previous_process() {
    let mut world = World::new(25);
    let old = world.run_and_crash(async |world| {
        let node = world.start().await.unwrap();
        let client = node.client(SessionKind::Repair).await.unwrap();
        let take = Operation::TakeLease { lease: Lease::Repair, session: client.session() };
        assert_eq!(client.propose(vec![take]).await.unwrap(), [Outcome::Done]);
        client.session()
    });
    world.run(async |world| {
        let node = within(25, "a start", world.start()).await.unwrap();
        assert_eq!(session(&node, old), None);
        assert_eq!(LeaseRow::get(&RowsAt(node.inner.rows.view()), &Lease::Repair).unwrap(), None);
        let client = node.client(SessionKind::Repair).await.unwrap();
        let take = Operation::TakeLease { lease: Lease::Repair, session: client.session() };
        assert_eq!(client.propose(vec![take]).await.unwrap(), [Outcome::Done]);
    });
}

#[test]
fn session_for_unknown_node_is_rejected() {
    let mut world = World::new(26);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let register = Operation::RegisterSession { id: SessionId(1), kind: SessionKind::Gateway, node: NodeId(0xBAD) };
        let response = node.inner.proposer.without_session(&[register]).await.unwrap();
        assert!(matches!(response.outcomes[..], [Outcome::Rejected(_)]));
        assert!(response.index > LogIndex(0));
    });
}
