//! The token buckets and their sharing between gateways, on a manual clock.

use core::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::clock::ManualClock;
use cairn_core::{BucketId, Clock, NodeId, WallTime};
use cairn_gateway::http::rate_limit::{ClientRateLimiter, IDLE_TIMEOUT, SCOPES_MAX, Throttled};
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::limit::{LimitScope, RateLimit};

const USER: LimitScope = LimitScope::Entity(EntityId(1 << 63));
const BUCKET: LimitScope = LimitScope::Bucket(BucketId(1));
const SECOND: Duration = Duration::from_secs(1);

fn limit(requests: u64, bytes: u64) -> RateLimit {
    RateLimit { requests: NonZeroU64::new(requests), bytes: NonZeroU64::new(bytes) }
}

fn gateways<const N: usize>() -> (Arc<ManualClock>, [Arc<ClientRateLimiter>; N]) {
    let clock = ManualClock::at(WallTime(0));
    let gateways = core::array::from_fn(|_| Arc::new(ClientRateLimiter::new(clock.clone())));
    (clock, gateways)
}

fn admitted(gateway: &Arc<ClientRateLimiter>, limits: &[(LimitScope, RateLimit)], offered: usize) -> usize {
    (0..offered).filter(|_| gateway.admit(limits.to_vec()).is_ok()).count()
}

/// Sends each gateway its `offered` requests every 100 ms for eight seconds, under a shared limit of 120 per second. Returns how
/// many each admitted in the last second.
fn settle<const N: usize>(
    clock: &ManualClock,
    gateways: &[Arc<ClientRateLimiter>; N],
    offered: [usize; N],
) -> [usize; N] {
    let mut counts = [0; N];
    for _ in 0..8 {
        counts = [0; N];
        for _ in 0..10 {
            clock.advance(SECOND / 10);
            (0..N).for_each(|at| counts[at] += admitted(&gateways[at], &[(USER, limit(120, 0))], offered[at]));
        }
        for (from, gateway) in gateways.iter().enumerate() {
            let demand = gateway.rebalance();
            for to in (0..N).filter(|to| *to != from && !demand.is_empty()) {
                gateways[to].record_peer(NodeId(from as u64), Some(demand.clone()));
            }
        }
    }
    counts
}

#[track_caller]
fn assert_near<const N: usize>(counts: [usize; N], expected: [usize; N]) {
    assert!(counts.iter().zip(expected).all(|(count, expected)| count.abs_diff(expected) <= 1), "{counts:?}");
}

#[test]
fn burst_is_one_second_of_requests() {
    let (clock, [gateway]) = gateways();
    let limits = [(USER, limit(4, 0))];
    assert_eq!(admitted(&gateway, &limits, 10), 4);
    assert_eq!(gateway.admit(limits.to_vec()).unwrap_err(), Throttled { scope: USER, retry_after: SECOND / 4 });
    clock.advance(SECOND / 2);
    assert_eq!(admitted(&gateway, &limits, 10), 2);
    clock.advance(5 * SECOND);
    assert_eq!(admitted(&gateway, &limits, 10), 4);
}

#[test]
fn refused_request_takes_no_token_from_its_other_scopes() {
    let (_, [gateway]) = gateways();
    assert_eq!(admitted(&gateway, &[(BUCKET, limit(10, 0)), (USER, limit(1, 0))], 100), 1);
    assert_eq!(admitted(&gateway, &[(BUCKET, limit(10, 0))], 100), 9);
}

#[test]
fn lowered_limit_applies_at_once() {
    let (_, [gateway]) = gateways();
    assert_eq!(admitted(&gateway, &[(USER, limit(1000, 0))], 1), 1);
    assert_eq!(admitted(&gateway, &[(USER, limit(2, 0))], 10), 2);
}

#[test]
fn body_larger_than_the_burst_moves_at_the_byte_rate() {
    let (clock, [gateway]) = gateways();
    let pacer = gateway.admit(vec![(USER, limit(0, 100_000))]).unwrap();
    let (mut left, start) = (1_100_000, clock.elapsed());
    while left > 0 {
        let (length, wait) = pacer.take(left);
        clock.advance(wait);
        left -= length;
    }
    assert!(clock.elapsed().since(start).abs_diff(10 * SECOND) < SECOND / 100);
}

#[test]
fn backlog_of_bytes_refuses_new_requests() {
    let (clock, [gateway]) = gateways();
    let limits = vec![(USER, limit(0, 32_000))];
    let pacer = gateway.admit(limits.clone()).unwrap();
    (0..96).for_each(|_| assert_eq!(pacer.take(usize::MAX).0, 1000));
    assert_eq!(gateway.admit(limits.clone()).unwrap_err().retry_after, 2 * SECOND);
    clock.advance(SECOND);
    gateway.admit(limits).unwrap();
}

#[test]
fn shares_follow_demand() {
    let (clock, gateways) = gateways();
    assert_near(settle(&clock, &gateways, [50, 0, 0]), [120, 0, 0]);
    assert_near(settle(&clock, &gateways, [50, 50, 50]), [40, 40, 40]);
    assert_near(settle(&clock, &gateways, [2, 50, 50]), [20, 50, 50]);
    assert_near(settle(&clock, &gateways, [0, 0, 50]), [0, 0, 120]);
}

#[test]
fn unreachable_peer_keeps_an_equal_share() {
    let (_, [gateway]) = gateways();
    gateway.record_peer(NodeId(1), None);
    assert_eq!(admitted(&gateway, &[(USER, limit(100, 0))], 1000), 50);
}

#[test]
fn idle_gateway_reports_nothing() {
    let (clock, [gateway]) = gateways();
    admitted(&gateway, &[(USER, limit(100, 0))], 7);
    clock.advance(SECOND);
    assert_eq!(gateway.rebalance(), [(USER, [7, 0])]);
    clock.advance(SECOND);
    assert!(gateway.rebalance().is_empty());
}

#[test]
fn scopes_are_bounded_and_idle_ones_make_room() {
    let (clock, [gateway]) = gateways();
    let admit = |id: usize| gateway.admit(vec![(LimitScope::Bucket(BucketId(id as u64)), limit(1, 0))]).is_ok();
    assert_eq!((0..=SCOPES_MAX).filter(|id| admit(*id)).count(), SCOPES_MAX);
    clock.advance(IDLE_TIMEOUT);
    assert!(admit(SCOPES_MAX));
}
