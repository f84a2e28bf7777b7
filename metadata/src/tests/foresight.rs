//! Speculative execution: a result computed while an entry is being written is reused only for that exact entry.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{NodeId, WallTime};
use cairn_journal::files::faulty::{FaultPlan, FaultyFiles};
use cairn_lsm::{MemoryOverlays, Rows, RowsOptions, RunSet};
use cairn_state_machine::{Batch, FUNCTION_VERSION, Operation, Outcome, Proposal, Refusal};
use tokio_util::sync::CancellationToken;

use super::world::{form, write};
use crate::applied::Applied;
use crate::applier::{Applier, Content};
use crate::raft::{Alone, AppliedState, ENTRY_HEAD_BYTES, KeptMembership, Position, begin_entry};
use crate::{CutPolicy, NodeConfig};

fn at(term: u64, index: u64) -> Position {
    Position { term, index }
}

/// Encodes a log entry.
fn entry(position: Position, operation: Operation) -> Bytes {
    let proposals = vec![Proposal { request: None, operations: vec![operation], authors: None }];
    let batch = Batch { function: FUNCTION_VERSION, time: WallTime(position.index), proposals, sure: None };
    let mut entry = begin_entry(256);
    entry[..2].copy_from_slice(&[1, 1]);
    entry[2..10].copy_from_slice(&position.term.to_be_bytes());
    entry[10..].copy_from_slice(&position.index.to_be_bytes());
    entry.extend_from_slice(&batch.encode());
    entry.into()
}

/// An applier that has applied the initial membership entry.
fn applier() -> Applier {
    let files = FaultyFiles::new(1, FaultPlan::default()).shared();
    let (overlays, entropy) = (Arc::new(MemoryOverlays), SeededEntropy::new(1));
    let options = RowsOptions { files, overlays, entropy, cache_bytes: 1 << 20 };
    let rows = Rows::open(options, &RunSet::empty(), &[]).unwrap();
    let applied = Applied::new(AppliedState::default(), CutPolicy::default(), FUNCTION_VERSION);
    let config = NodeConfig::new(NodeId(1), 1, Vec::new(), 1);
    let mut applier = Applier::new(rows, Arc::new(applied), Arc::new(config));
    applier.apply(at(0, 0), Content::Membership(KeptMembership::default())).unwrap();
    applier
}

/// Lets other tasks run, including those that yield once.
async fn turns() {
    for _ in 0..4 {
        tokio::task::yield_now().await;
    }
}

fn apply(applier: &mut Applier, position: Position, entry: &Bytes) -> Outcome {
    let outcomes = applier.apply(position, Content::Batch(&entry[ENTRY_HEAD_BYTES..])).unwrap();
    outcomes[0][0].clone()
}

#[tokio::test]
async fn speculative_result_is_reused_only_for_same_entry() {
    let mut applier = applier();
    let foresight = applier.foresight().clone();
    tokio::spawn(foresight.clone().run(Alone::default(), CancellationToken::new()));

    foresight.write(entry(at(1, 1), form()));
    turns().await;
    // The invalid payload is never decoded, because the result for this position is already known.
    let outcomes = applier.apply(at(1, 1), Content::Batch(b"")).unwrap();
    assert_eq!(outcomes, [[Outcome::Done]]);

    // Another leader's entry replaces the speculated one.
    foresight.write(entry(at(1, 2), form()));
    turns().await;
    assert_eq!(apply(&mut applier, at(2, 2), &entry(at(2, 2), write("a", 1))), Outcome::Done);

    // The preceding entry has not been applied yet.
    foresight.write(entry(at(2, 4), form()));
    turns().await;
    assert!(foresight.take(at(2, 4)).is_none());

    // A pending result is not discarded for a later entry.
    foresight.write(entry(at(2, 3), form()));
    turns().await;
    foresight.write(entry(at(2, 4), write("a", 2)));
    turns().await;
    let outcomes = applier.apply(at(2, 3), Content::Batch(b"")).unwrap();
    assert_eq!(outcomes, [[Outcome::Refused(Refusal::AlreadyFormed)]]);
    assert_eq!(apply(&mut applier, at(2, 4), &entry(at(2, 4), write("a", 2))), Outcome::Done);
}

#[tokio::test]
async fn speculation_does_not_change_outcomes_or_hashes() {
    let (mut with, mut without) = (applier(), applier());
    let foresight = with.foresight().clone();
    tokio::spawn(foresight.clone().run(Alone::default(), CancellationToken::new()));
    for index in 1..40 {
        let operation = if index == 1 { form() } else { write(&format!("r{}", index % 5), index) };
        let entry = entry(at(1, index), operation);
        foresight.write(entry.clone());
        turns().await;
        assert_eq!(apply(&mut with, at(1, index), &entry), apply(&mut without, at(1, index), &entry));
        assert_eq!(with.applied().effects_hash(), without.applied().effects_hash(), "entry {index}");
    }
}
