//! Tests of `status::health`.

mod walk;

use cairn_core::{DriveId, SessionId, StripeId, StripeShape, WallTime, WriteId};
use cairn_repair::status::health::{CHUNKS_MAX, Health, Unavailable};
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};

pub(crate) fn stripe(counter: u64, drives: [u64; 4]) -> (StripeId, StripeRow) {
    let write = WriteId { session: SessionId(1), counter };
    let shape = StripeShape { geometry: "2+2".parse().unwrap(), chunk_bytes: 64, block_bytes: 4096 };
    let positions = drives.iter().map(|&drive| PlacedChunk { drive: DriveId(drive), write }).collect();
    (StripeId(write), StripeRow { shape, positions, profile: None })
}

#[test]
fn stripe_health_follows_from_unavailable_chunks() {
    let (id, row) = stripe(1, [1, 2, 3, 4]);
    let mut unavailable = Unavailable::default();
    assert!(unavailable.is_empty() && unavailable.oldest().is_none());
    assert_eq!(unavailable.health(id, &row), Health::Intact);
    unavailable.add_unresponsive_drive(DriveId(1), WallTime(50));
    unavailable.add_unresponsive_drive(DriveId(9), WallTime(40));
    assert_eq!(unavailable.health(id, &row), Health::Degraded(1));
    unavailable.add_lost_drive(DriveId(2), WallTime(30));
    assert_eq!(unavailable.health(id, &row), Health::Degraded(0));
    unavailable.add_missing_chunk(row.chunk(id, 2).unwrap(), WallTime(60));
    assert_eq!(unavailable.health(id, &row), Health::Unreachable, "one of the three may return");
    unavailable.add_missing_chunk(row.chunk(id, 3).unwrap(), WallTime(60));
    assert_eq!(unavailable.health(id, &row), Health::Lost);
    assert_eq!(unavailable.oldest(), Some(WallTime(30)));
    // Rebuilding a position gives it a new chunk, so the record of the missing chunk no longer applies.
    let mut moved = row.clone();
    moved.positions[3] = PlacedChunk { drive: DriveId(5), write: WriteId { session: SessionId(1), counter: 7 } };
    assert_eq!(unavailable.health(id, &moved), Health::Unreachable);
}

#[test]
fn health_of_local_reconstruction_code_depends_on_the_pattern() {
    let health = |missing: &[u8], unreachable: &[u8]| Health::of("12+2+2".parse().unwrap(), missing, unreachable);
    assert_eq!([health(&[0], &[1]), health(&[0], &[6])], [Health::Degraded(1), Health::Degraded(2)]);
    assert_eq!([health(&[0, 1], &[6, 7]), health(&[0, 1], &[2, 3])], [Health::Degraded(0), Health::Unreachable]);
    assert_eq!(health(&[0, 1, 14, 15], &[]), Health::Lost);
}

#[test]
fn first_seen_time_carries_over_between_scans() {
    let (id, row) = stripe(1, [1, 2, 3, 4]);
    let chunk = row.chunk(id, 0).unwrap();
    let mut first = Unavailable::default();
    first.add_unresponsive_drive(DriveId(7), WallTime(10));
    first.add_missing_chunk(chunk, WallTime(20));
    let mut second = Unavailable::default();
    second.add_missing_chunk(chunk, WallTime(90));
    second.add_unresponsive_drive(DriveId(8), WallTime(90));
    second.carry_over(&first);
    assert_eq!(second.oldest(), Some(WallTime(20)), "drive 7 is back");
    let mut third = Unavailable::default();
    third.add_unresponsive_drive(DriveId(8), WallTime(99));
    third.carry_over(&second);
    assert_eq!(third.oldest(), Some(WallTime(90)));
}

#[test]
fn health_is_ordered_and_chunks_are_bounded() {
    use Health::{Degraded, Intact, Lost, Unreachable};
    for pair in [Intact, Degraded(9), Degraded(1), Degraded(0), Unreachable, Lost].windows(2) {
        assert_eq!((pair[0].worse(pair[1]), pair[1].worse(pair[0])), (pair[1], pair[1]));
    }
    let mut unavailable = Unavailable::default();
    for counter in 0..=CHUNKS_MAX as u64 {
        assert!(!unavailable.is_truncated());
        let (id, row) = stripe(counter, [1, 2, 3, 4]);
        unavailable.add_missing_chunk(row.chunk(id, 0).unwrap(), WallTime(0));
    }
    assert!(unavailable.is_truncated() && unavailable.chunks.len() == CHUNKS_MAX);
}
