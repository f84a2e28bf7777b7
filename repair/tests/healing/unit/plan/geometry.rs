//! Tests of which stripes change their geometry, and when.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use DriveState::{Active, Draining, Lost, Removed};
use cairn_core::{DriveId, Geometry, LogIndex, NodeId, SessionId, StripeShape, WallTime, WriteId};
use cairn_placement::Layout;
use cairn_repair::RepairConfig;
use cairn_repair::plan::geometry::{GeometryPolicy, ReshapeTarget, StripeAction};
use cairn_repair::plan::spread::{FreeSpace, Spreader};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use cairn_state_machine::{MapRows, Row};

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

/// A second profile, which is 2+2.
const NARROW: ProfileId = ProfileId(1);

/// Drives numbered from 0, each with its state and the time in seconds at which it entered it.
fn policy(standard: &str, drives: &[(DriveState, u64)], now: u64) -> GeometryPolicy {
    policy_with(standard, drives, now, |_| true)
}

fn policy_with(
    standard: &str,
    drives: &[(DriveState, u64)],
    now: u64,
    accepts_writes: impl Fn(DriveId) -> bool,
) -> GeometryPolicy {
    let row = |&(state, changed): &(DriveState, u64)| DriveRow {
        node: NodeId(1),
        weight: 1,
        state,
        since: LogIndex(1),
        changed: WallTime(changed * 1000),
        label: String::new(),
        class: None,
    };
    let drives: BTreeMap<DriveId, DriveRow> = (0..).map(DriveId).zip(drives.iter().map(row)).collect();
    let mut rows = MapRows::default();
    rows.0.extend(drives.iter().map(|(drive, row)| (DriveRow::key(drive), row.encode())));
    for (id, class, geometry) in [(ProfileId::STANDARD, "STANDARD", standard), (NARROW, "NARROW", "2+2")] {
        rows.0.insert(ProfileRow::key(&id), ProfileRow::new(class, geometry.parse().unwrap()).encode());
    }
    let room = drives.keys().map(|&drive| (drive, FreeSpace { room_bytes: u64::MAX, spare_bytes: u64::MAX })).collect();
    GeometryPolicy::new(
        Spreader::new(Arc::new(Layout::read(&rows).unwrap()), room),
        &drives,
        accepts_writes,
        WallTime(now * 1000),
        &RepairConfig::default(),
    )
}

fn stripe(geometry: &str) -> StripeRow {
    stripe_on(geometry, &(0..32).collect::<Vec<_>>())
}

fn stripe_on(geometry: &str, drives: &[u64]) -> StripeRow {
    let geometry: Geometry = geometry.parse().unwrap();
    let write = WriteId { session: SessionId(1), counter: 1 };
    let positions = drives.iter().map(|&drive| PlacedChunk { drive: DriveId(drive), write });
    StripeRow {
        shape: StripeShape { geometry, chunk_bytes: 64, block_bytes: 4096 },
        positions: positions.take(geometry.positions()).collect(),
        profile: None,
    }
}

fn after(seconds: u64, rebuild: bool) -> StripeAction {
    StripeAction::Deferred { after: Duration::from_secs(seconds), rebuild }
}

fn to(geometry: &str) -> StripeAction {
    StripeAction::Reshape(ReshapeTarget::on_all_drives(geometry.parse().unwrap()))
}

#[test]
fn stripes_narrow_after_an_hour_if_critical_and_otherwise_a_day() {
    let two = [(Active, 0), (Active, 0), (Active, 0), (Active, 0), (Lost, 100), (Lost, 700)];
    assert_eq!(policy("4+2", &two, 100 + HOUR - 1).decide(&stripe("4+2"), &[4, 5], &[]), after(1, false));
    assert_eq!(
        policy("4+2", &two, 100 + HOUR).decide(&stripe("4+2"), &[4, 5], &[]),
        to("2+2"),
        "drives have been too few since the first one left"
    );
    assert_eq!(
        policy("4+2", &two, 100 + HOUR).decide(&stripe("3+2"), &[4], &[]),
        after(700 + DAY - 100 - HOUR, false),
        "a stripe that needs five drives counts from the second loss"
    );
    let one = [(Active, 0), (Active, 0), (Active, 0), (Active, 0), (Active, 0), (Lost, 100)];
    assert_eq!(policy("4+2", &one, 100 + HOUR).decide(&stripe("4+2"), &[5], &[]), after(DAY - HOUR, false));
    assert_eq!(policy("4+2", &one, 100 + DAY).decide(&stripe("4+2"), &[5], &[]), to("3+2"));
    // One of the five active drives has no chunk of this stripe, so one of its two missing positions is rebuilt there while
    // re-encoding waits.
    let holes = stripe_on("4+2", &[0, 1, 2, 3, 5, 9]);
    assert_eq!(policy("4+2", &one, 100).decide(&holes, &[4, 5], &[]), after(HOUR, true));
}

#[test]
fn degraded_stripe_with_less_parity_than_its_profile_does_not_wait() {
    let drives = [(Active, 0), (Active, 0), (Active, 0), (Active, 0), (Lost, 100)];
    assert_eq!(policy("2+2", &drives, 100).decide(&stripe("4+1"), &[4], &[]), to("2+2"));
}

#[test]
fn rebuild_is_preferred_when_drives_are_free() {
    let seven = [(Active, 0), (Active, 0), (Active, 0), (Active, 0), (Active, 0), (Lost, 0), (Active, 0)];
    assert_eq!(policy("4+2", &seven, DAY).decide(&stripe("4+2"), &[5], &[]), StripeAction::Rebuild);
    // A corrupt position can be rebuilt on its own drive.
    let six = [(Active, 0); 6];
    assert_eq!(policy("4+2", &six, DAY).decide(&stripe("4+2"), &[0, 5], &[]), StripeAction::Rebuild);
    let draining = [(Draining, 0), (Active, 0), (Active, 0), (Active, 0), (Lost, 0)];
    assert_eq!(
        policy("2+2", &draining, DAY).decide(&stripe_on("2+2", &[0, 1, 2, 4]), &[3], &[]),
        StripeAction::Rebuild
    );
}

#[test]
fn unresponsive_drives_cause_no_reshape() {
    let six = [(Active, 0); 6];
    let four = |drive: DriveId| drive.0 < 4;
    let suspected = policy_with("4+2", &six, DAY, four);
    assert_eq!(suspected.decide(&stripe("4+2"), &[], &[0, 1]), StripeAction::Keep);
    assert_eq!(suspected.decide(&stripe("4+2"), &[], &[0, 1, 2]), StripeAction::Keep);
    assert_eq!(suspected.decide(&stripe("2+2"), &[], &[]), StripeAction::Keep, "written while they were unreachable");
    assert_eq!(
        suspected.decide(&stripe("4+2"), &[0, 1, 2], &[]),
        StripeAction::Keep,
        "too few chunks remain to decode"
    );
    assert_eq!(
        suspected.decide(&stripe("4+2"), &[4], &[0]),
        StripeAction::NeedsDrive { rebuild: false },
        "the log still counts six drives"
    );
}

#[test]
fn stripes_widen_after_drives_are_stable() {
    let back = [(Active, 0), (Active, 0), (Active, 0), (Active, 0), (Active, 500), (Active, 600)];
    assert_eq!(policy("4+2", &back, 600).decide(&stripe("2+2"), &[], &[]), after(DAY, false));
    assert_eq!(policy("4+2", &back, 600 + DAY).decide(&stripe("2+2"), &[], &[]), to("4+2"));
    assert_eq!(policy("4+2", &back, 600 + DAY).decide(&stripe("4+2"), &[], &[]), StripeAction::Keep);
    // A seventh drive that was just added does not restart the delay.
    let more = [back.as_slice(), &[(Active, 600 + DAY)]].concat();
    assert_eq!(policy("4+2", &more, 600 + DAY).decide(&stripe("2+2"), &[], &[]), to("4+2"));
    // With one of the two lost drives back, the stripe gains one data chunk.
    let one = [(Active, 0), (Active, 0), (Active, 0), (Active, 0), (Active, 500), (Lost, 400)];
    assert_eq!(policy("4+2", &one, 500 + DAY).decide(&stripe("2+2"), &[], &[]), to("3+2"));
    assert_eq!(policy("4+2", &one, 500 + DAY).decide(&stripe("3+2"), &[], &[]), StripeAction::Keep);
    // The sixth drive is active but full.
    let full = policy_with("4+2", &back, 600 + DAY, |drive| drive.0 < 5);
    assert_eq!(full.decide(&stripe("2+2"), &[], &[]), to("3+2"));
    assert_eq!(
        full.decide(&stripe("3+2"), &[], &[]),
        StripeAction::Keep,
        "an unwritable drive does not allow widening"
    );
}

#[test]
fn parity_is_never_reduced() {
    let two = [(Active, 0), (Active, 0), (Lost, 0), (Removed, 0), (Lost, 0), (Lost, 0)];
    assert_eq!(policy("4+2", &two, DAY).decide(&stripe("1+2"), &[2], &[]), StripeAction::NeedsDrive { rebuild: false });
    // This stripe was written under an earlier profile with a larger m. It waits for a drive instead of losing parity.
    let three = [(Active, 0), (Active, 0), (Active, 0), (Lost, 0), (Lost, 0)];
    let older = stripe("2+3");
    assert_eq!(policy("2+1", &three, DAY).decide(&older, &[3, 4], &[]), StripeAction::NeedsDrive { rebuild: false });
    assert!(!policy("4+2", &two, DAY).is_reshaped(&stripe("4+2")));
    assert!(policy("4+2", &two, DAY).is_reshaped(&stripe("1+2")));
    assert!(!policy("4+2", &two, DAY).is_reshaped(&stripe("4+1")), "that is less redundancy than the profile's");
}

#[test]
fn clock_moving_back_only_delays_reshape() {
    let two = [(Active, 0), (Active, 0), (Active, 0), (Active, 0), (Lost, 5000), (Lost, 5000)];
    assert_eq!(policy("4+2", &two, 10).decide(&stripe("4+2"), &[4, 5], &[]), after(HOUR, false));
}

#[test]
fn stripe_is_evaluated_against_its_own_profile() {
    let six = [(Active, 0); 6];
    let narrow_policy = policy("4+2", &six, DAY);
    let mut row = stripe("2+2");
    assert_eq!(narrow_policy.decide(&row, &[], &[]), to("4+2"), "the STANDARD profile");
    row.profile = Some(NARROW);
    assert_eq!(narrow_policy.decide(&row, &[], &[]), StripeAction::Keep);
    assert!(!narrow_policy.is_reshaped(&row) && narrow_policy.is_reshaped(&stripe("2+2")));
}

#[test]
fn action_for_an_lrc_stripe_depends_on_which_chunks_are_missing() {
    let (row, spare) = (stripe("12+2+2"), policy("12+2+2", &[(Active, 0); 20], DAY));
    assert_eq!(spare.decide(&row, &[0, 1], &[6, 7]), StripeAction::Rebuild);
    assert_eq!(spare.decide(&row, &[0, 1], &[2, 14]), StripeAction::Keep);
    assert_eq!(spare.decide(&stripe("3+3"), &[], &[]), to("12+2+2"));
    assert_eq!(spare.decide(&stripe("8+4"), &[], &[]), StripeAction::Keep, "the tolerance would drop");
    let short = policy("12+2+2", &[vec![(Active, 0); 15], vec![(Lost, 0)]].concat(), DAY);
    assert_eq!(short.decide(&row, &[15], &[]), to("10+2+2"));
}
