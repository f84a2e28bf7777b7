//! Speculative execution: a result computed while an entry is being written is reused only for that exact entry.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{NodeId, WallTime};
use cairn_lsm::{LsmOptions, LsmSizes, LsmStore, RunSet};
use cairn_metadata::apply::state::Applied;
use cairn_metadata::apply::{Applier, EntryContent};
use cairn_metadata::raft::format::{AppliedState, ENTRY_HEADER_BYTES, MembershipRecord, Position, begin_entry};
use cairn_metadata::raft::sole_member::SoleMember;
use cairn_metadata::{FlushPolicy, MetadataConfig};
use cairn_state_machine::{Batch, Operation, Outcome, Proposal, Rejection, STATE_MACHINE_VERSION};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use tokio_util::sync::CancellationToken;

use super::world::{bootstrap, write};

fn at(term: u64, index: u64) -> Position {
    Position { term, index }
}

fn entry(position: Position, operation: Operation) -> Bytes {
    let proposals = vec![Proposal { request: None, operations: vec![operation], authors: None }];
    let batch = Batch {
        machine_version: STATE_MACHINE_VERSION,
        time: WallTime(position.index),
        proposals,
        confirmed_time: None,
    };
    let mut entry = begin_entry(256);
    entry[..2].copy_from_slice(&[1, 1]);
    entry[2..10].copy_from_slice(&position.term.to_be_bytes());
    entry[10..].copy_from_slice(&position.index.to_be_bytes());
    entry.extend_from_slice(&batch.encode());
    entry.into()
}

/// An applier that has applied the initial membership entry.
async fn applier() -> Applier {
    let files = FaultyFs::new(1, FaultPlan::default()).shared();
    let entropy = SeededEntropy::new(1);
    let options = LsmOptions { files, entropy, sizes: LsmSizes::default() };
    let rows = LsmStore::open(options, &RunSet::empty(), &[]).unwrap();
    let applied = Applied::new(AppliedState::default(), FlushPolicy::default(), STATE_MACHINE_VERSION);
    let config = MetadataConfig::new(NodeId(1), 1, Vec::new(), 1);
    let mut applier = Applier::new(rows, Arc::new(applied), Arc::new(config));
    applier.apply(at(0, 0), EntryContent::Membership(MembershipRecord::default()), &[]).await.unwrap();
    applier
}

/// Lets other tasks run, including those that yield once.
async fn yield_to_tasks() {
    for _ in 0..4 {
        tokio::task::yield_now().await;
    }
}

async fn apply(applier: &mut Applier, position: Position, entry: &Bytes) -> Outcome {
    let outcomes = applier.apply(position, EntryContent::Batch(&entry[ENTRY_HEADER_BYTES..]), &[]).await.unwrap();
    outcomes[0][0].clone()
}

#[tokio::test]
async fn speculative_result_is_reused_only_for_same_entry() {
    let mut applier = applier().await;
    let speculator = applier.speculator().clone();
    tokio::spawn(speculator.clone().run(SoleMember::default(), CancellationToken::new()));

    speculator.submit(entry(at(1, 1), bootstrap()));
    yield_to_tasks().await;
    // The invalid payload is never decoded, because the result for this position is already known.
    let outcomes = applier.apply(at(1, 1), EntryContent::Batch(b""), &[]).await.unwrap();
    assert_eq!(outcomes, [[Outcome::Done]]);

    // Another leader's entry replaces the speculated one.
    speculator.submit(entry(at(1, 2), bootstrap()));
    yield_to_tasks().await;
    assert_eq!(apply(&mut applier, at(2, 2), &entry(at(2, 2), write("a", 1))).await, Outcome::Done);

    // An entry is not executed speculatively while the entry before it has not been applied.
    speculator.submit(entry(at(2, 4), bootstrap()));
    yield_to_tasks().await;
    assert!(speculator.take(at(2, 4)).is_none());

    // Submitting a later entry does not discard the speculative result for entry 3, which has not been used yet.
    speculator.submit(entry(at(2, 3), bootstrap()));
    yield_to_tasks().await;
    speculator.submit(entry(at(2, 4), write("a", 2)));
    yield_to_tasks().await;
    let outcomes = applier.apply(at(2, 3), EntryContent::Batch(b""), &[]).await.unwrap();
    assert_eq!(outcomes, [[Outcome::Rejected(Rejection::AlreadyBootstrapped)]]);
    assert_eq!(apply(&mut applier, at(2, 4), &entry(at(2, 4), write("a", 2))).await, Outcome::Done);
}

#[tokio::test]
async fn speculation_does_not_change_outcomes_or_hashes() {
    let (mut with, mut without) = (applier().await, applier().await);
    let speculator = with.speculator().clone();
    tokio::spawn(speculator.clone().run(SoleMember::default(), CancellationToken::new()));
    for index in 1..40 {
        let operation = if index == 1 { bootstrap() } else { write(&format!("r{}", index % 5), index) };
        let entry = entry(at(1, index), operation);
        speculator.submit(entry.clone());
        yield_to_tasks().await;
        assert_eq!(apply(&mut with, at(1, index), &entry).await, apply(&mut without, at(1, index), &entry).await);
        assert_eq!(with.applied().effects_hash(), without.applied().effects_hash(), "entry {index}");
    }
}
