//! Tests of run transfer between stores.

use crate::harness::*;
use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_lsm::{IncomingRun, LsmError, LsmStore, RunPiece, RunReceiver, RunRef, RunSet};

/// A store with two multi-block runs.
fn sender() -> (Machine, LsmStore) {
    sender_on(Machine::new(1))
}

fn sender_on(mut machine: Machine) -> (Machine, LsmStore) {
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

fn write_pieces(receiving: &RunReceiver, mut incoming: IncomingRun, pieces: &[Bytes]) -> Result<(), LsmError> {
    for piece in pieces {
        incoming.write(piece)?;
    }
    receiving.finish(incoming)
}

fn transfer_all(from: &LsmStore, set: &RunSet, to: &LsmStore, bytes: usize) -> RunReceiver {
    let receiving = to.receiver(&directories());
    let transfer = |name: &RunRef| {
        if !receiving.has_run(name, &directories()) {
            write_pieces(&receiving, receiving.begin(name, &directories()).unwrap(), &pieces(from, name, bytes))
                .unwrap();
        }
        assert!(receiving.has_run(name, &directories()));
    };
    receiving.expect(set, &directories(), &directories()).unwrap();
    set.manifest().into_iter().for_each(&transfer);
    receiving.list(set, &directories()).unwrap().iter().for_each(transfer);
    receiving
}

#[test]
fn pinned_set_with_manifest_is_transferred_after_it_was_compacted_away() {
    let (mut machine, from) = sender_on(Machine::with_runs_of(1, 3000));
    fill(&mut machine, &from, "a", 300);
    from.flush(&directories()).unwrap();
    from.compact(&merge_of(&from, 0, 3), &directories()).unwrap();
    let pinned = from.pin();
    assert!(pinned.set().manifest().is_some());
    settle(&from);
    assert!(from.remove_obsolete_runs(&from.pin(), &directories()).deferred > 0);

    let to = Machine::new(2).open(&RunSet::empty()).unwrap();
    let _receiving = transfer_all(&from, pinned.set(), &to, 9_000);
    to.install(to.open_set(pinned.set(), &directories()).unwrap()).unwrap();
    assert_exact(&machine, &to.view());
    drop(pinned);
    let removed = from.remove_obsolete_runs(&from.pin(), &directories());
    assert!(removed.removed > 0 && removed.deferred == 0, "{removed:?}");
}

#[test]
fn received_runs_are_installed_and_old_views_survive() {
    let (machine, from) = sender();
    let set = run_set(&from);
    for bytes in [1, 9_000, 1 << 30] {
        let mut other = Machine::new(2);
        let to = other.open(&RunSet::empty()).unwrap();
        fill(&mut other, &to, "old", 10);
        let before = to.view();
        assert_eq!(pieces(&from, &from.runs()[0], bytes).len() == 1, bytes > 9_000);
        let receiving = transfer_all(&from, &set, &to, bytes);
        to.install(to.open_set(&set, &directories()).unwrap()).unwrap();
        drop(receiving);
        assert_exact(&machine, &to.view());
        assert_exact(&other, &before);
        assert_eq!(run_set(&to), set);
        // The runs survive a restart.
        let again = LsmStore::open(other.options(), &set, &directories()).unwrap();
        assert_exact(&machine, &again.view());
        assert!(again.under_replicated_runs(3, &directories()).is_empty());
        // Later entries can be applied.
        let next = LogIndex(set.index().0 + 1);
        to.apply(next, &[put("new", "1")]).unwrap();
        assert_eq!(to.view().get(b"new").unwrap().unwrap(), "1");
    }
}

#[test]
fn corrupted_transfer_is_rejected() {
    let (_, from) = sender();
    let name = from.runs()[1];
    let sent = pieces(&from, &name, 5_000);
    assert!(sent.len() > 3, "{} pieces", sent.len());
    let other = Machine::new(3);
    let to = other.open(&RunSet::empty()).unwrap();
    let receiving = to.receiver(&directories());
    let assert_rejected = |pieces: &[Bytes]| {
        let incoming = receiving.begin(&name, &directories()).unwrap();
        let error = write_pieces(&receiving, incoming, pieces).unwrap_err();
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
    let set = run_set(&from);
    assert!(matches!(to.open_set(&set, &directories()), Err(LsmError::RunUnavailable { .. })));
    // Leftover files do not prevent a retry.
    write_pieces(&receiving, receiving.begin(&name, &directories()).unwrap(), &sent).unwrap();
    assert!(receiving.has_run(&name, &directories()));
}

#[test]
fn incoming_runs_are_protected_until_released() {
    let mut machine = Machine::new(1);
    let from = machine.open(&RunSet::empty()).unwrap();
    let [older, set] = ["a", "b"].map(|prefix| {
        fill(&mut machine, &from, prefix, 300);
        from.flush(&directories()).unwrap();
        run_set(&from)
    });
    let other = Machine::new(4);
    let to = other.open(&RunSet::empty()).unwrap();
    let receiving = transfer_all(&from, &set, &to, 9_000);
    let left = || run_files(&other, &directories()[0]).iter().filter(|name| name.starts_with("run-")).count();
    assert_eq!((to.remove_obsolete_runs(&to.pin(), &directories()).removed, left()), (0, 2));
    // List an older snapshot, which needs only one of the two received runs. The other run is then no longer protected.
    receiving.list(&older, &directories()).unwrap();
    assert_eq!((to.remove_obsolete_runs(&to.pin(), &directories()).removed, left()), (3, 1));
    // Received runs stay protected from removal after a restart. An unfinished file does not count as received.
    let unfinished = from.runs()[0];
    receiving.begin(&unfinished, &directories()).unwrap().write(&pieces(&from, &unfinished, 1 << 30)[0]).unwrap();
    drop(receiving);
    let to = other.open(&RunSet::empty()).unwrap();
    let receiving = to.receiver(&directories());
    assert_eq!(receiving.expected_index(), Some(set.index()));
    assert_eq!(to.remove_obsolete_runs(&to.pin(), &directories()).removed, 0);
    assert!(receiving.has_run(&from.runs()[1], &directories()) && !receiving.has_run(&unfinished, &directories()));
    receiving.release(&directories());
    assert_eq!(to.remove_obsolete_runs(&to.pin(), &directories()).removed, 3);
    assert!(run_files(&other, &directories()[0]).is_empty());
}

#[test]
fn missing_run_or_block_is_not_sent() {
    let (_, from) = sender();
    let name = from.runs()[0];
    let blocks = pieces(&from, &name, 1).len() as u32;
    assert!(from.read_piece(name.id, blocks, 1).unwrap().is_none());
    assert!(from.read_piece(name.id, u32::MAX, 1).unwrap().is_none());
    assert!(from.read_piece(cairn_lsm::RunId(4711), 0, 1).unwrap().is_none());
}
