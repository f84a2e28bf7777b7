//! Tests of run transfer between stores.

use crate::harness::*;
use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_lsm::{IncomingRun, LsmError, LsmStore, RunPiece, RunReceiver, RunRef, RunSet};

/// A store with two multi-block runs.
fn sender() -> (Machine, LsmStore) {
    let mut machine = Machine::new(1);
    let rows = machine.open(&RunSet::empty()).unwrap();
    for prefix in ["a", "b"] {
        fill(&mut machine, &rows, prefix, 300);
        machine.apply(&rows, vec![tombstone("a000007")]);
        rows.flush(&directories()).unwrap().unwrap();
    }
    (machine, rows)
}

fn pieces(rows: &LsmStore, name: &RunRef, bytes: usize) -> Vec<Bytes> {
    let mut all = Vec::new();
    let mut next = Some(0);
    while let Some(block) = next {
        let piece: RunPiece = rows.read_piece(name.id, block, bytes).unwrap().unwrap();
        next = piece.next;
        all.push(piece.bytes);
    }
    all
}

fn write_pieces(incoming: IncomingRun, pieces: &[Bytes]) -> Result<(), LsmError> {
    let mut incoming = incoming;
    for piece in pieces {
        incoming.write(piece)?;
    }
    incoming.finish()
}

fn transfer_all(from: &LsmStore, to: &LsmStore, bytes: usize) -> RunReceiver {
    let set = from.run_set();
    let receiving = to.receive(set.runs(), None);
    for name in set.runs() {
        let incoming = receiving.begin(name, &directories()).unwrap();
        write_pieces(incoming, &pieces(from, name, bytes)).unwrap();
        assert!(receiving.has_run(name, &directories()));
    }
    receiving
}

#[test]
fn received_runs_are_installed_and_old_views_survive() {
    let (machine, from) = sender();
    let set = from.run_set();
    for bytes in [1, 9_000, 1 << 30] {
        let mut other = Machine::new(2);
        let to = other.open(&RunSet::empty()).unwrap();
        fill(&mut other, &to, "old", 10);
        let before = to.view();
        assert_eq!(pieces(&from, &set.runs()[0], bytes).len() == 1, bytes > 9_000);
        let receiving = transfer_all(&from, &to, bytes);
        to.install(to.open_set(&set, &directories()).unwrap()).unwrap();
        drop(receiving);
        assert_exact(&machine, &to.view());
        assert_exact(&other, &before);
        assert_eq!(to.run_set(), set);
        // The runs survive a restart.
        let again = LsmStore::open(other.options(), &set, &directories()).unwrap();
        assert_exact(&machine, &again.view());
        assert!(again.under_replicated_runs(3).is_empty());
        // Later entries can be applied.
        let next = LogIndex(set.index().0 + 1);
        to.apply(next, &[put("new", "1")]).unwrap();
        assert_eq!(to.view().get(b"new").unwrap().unwrap(), "1");
    }
}

#[test]
fn corrupted_transfer_is_rejected() {
    let (_, from) = sender();
    let name = from.run_set().runs()[1];
    let sent = pieces(&from, &name, 5_000);
    assert!(sent.len() > 3, "{} pieces", sent.len());
    let other = Machine::new(3);
    let to = other.open(&RunSet::empty()).unwrap();
    let receiving = to.receive(&[name], None);
    let assert_rejected = |pieces: &[Bytes]| {
        let incoming = receiving.begin(&name, &directories()).unwrap();
        let error = write_pieces(incoming, pieces).unwrap_err();
        assert!(matches!(error, LsmError::ReadBack(_)), "{error}");
    };
    let absent = || assert!(!receiving.has_run(&name, &directories()));
    for number in 0..sent.len() {
        let mut changed = sent.clone();
        let mut bytes = changed[number].to_vec();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        changed[number] = bytes.into();
        assert_rejected(&changed);
        absent();
        let mut short = sent.clone();
        short.remove(number);
        assert_rejected(&short);
        absent();
        let mut long = sent.clone();
        long.insert(number, sent[number].clone());
        assert_rejected(&long);
    }
    assert_rejected(&sent[1..]);
    let set = RunSet::new(name.index, vec![name]).unwrap();
    assert!(matches!(to.open_set(&set, &directories()), Err(LsmError::RunUnavailable { .. })));
    // Leftover files do not prevent a retry.
    write_pieces(receiving.begin(&name, &directories()).unwrap(), &sent).unwrap();
    assert!(receiving.has_run(&name, &directories()));
}

#[test]
fn incoming_runs_are_protected_until_released() {
    let (_, from) = sender();
    let set = from.run_set();
    let other = Machine::new(4);
    let to = other.open(&RunSet::empty()).unwrap();
    let receiving = transfer_all(&from, &to, 9_000);
    let left = || run_files(&other, &directories()[0]).len();
    assert_eq!((to.remove_obsolete_runs(&RunSet::empty(), &directories()).removed, left()), (0, 2));
    // The next snapshot still includes one of the runs.
    let receiving = to.receive(&set.runs()[..1], Some(receiving));
    assert_eq!((to.remove_obsolete_runs(&RunSet::empty(), &directories()).removed, left()), (3, 1));
    drop(receiving);
    assert_eq!((to.remove_obsolete_runs(&RunSet::empty(), &directories()).removed, left()), (3, 0));
}

#[test]
fn missing_run_or_block_is_not_sent() {
    let (_, from) = sender();
    let name = from.run_set().runs()[0];
    let blocks = pieces(&from, &name, 1).len() as u32;
    assert!(from.read_piece(name.id, blocks, 1).unwrap().is_none());
    assert!(from.read_piece(name.id, u32::MAX, 1).unwrap().is_none());
    assert!(from.read_piece(cairn_lsm::RunId(4711), 0, 1).unwrap().is_none());
}
