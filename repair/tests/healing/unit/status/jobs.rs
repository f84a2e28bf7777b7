//! Tests of `status::jobs`.

use std::time::Duration;

use cairn_core::MonotonicTime;
use cairn_jobs::repair::RepairJobKind;
use cairn_repair::status::jobs::{Amount, Backlog, RepairJobs};

const MIB: u32 = 1 << 20;

fn at(seconds: u64) -> MonotonicTime {
    MonotonicTime(Duration::from_secs(seconds))
}

#[test]
fn time_left_is_estimated_only_from_recent_progress() {
    let (jobs, mut backlog) = (RepairJobs::default(), Backlog::default());
    backlog.count(RepairJobKind::Drain, Amount::of(100, MIB));
    jobs.set_backlog(&backlog);
    let job_at = |now| jobs.all(at(now)).remove(0);
    assert_eq!((job_at(0).chunks_left, job_at(0).seconds_left), (100, None), "nothing has moved yet");
    jobs.begin(RepairJobKind::Drain, at(10));
    for second in 11..=20 {
        jobs.record_done(RepairJobKind::Drain, Amount::of(2, MIB), at(second));
    }
    let found = job_at(20);
    assert_eq!((found.chunks_done, found.chunks_left), (20, 80));
    assert_eq!((found.bytes_per_second, found.seconds_left), (Some(2 << 20), Some(40)));
    let found = job_at(100);
    assert_eq!((found.bytes_per_second, found.seconds_left), (None, None), "no progress within the window");
    jobs.set_backlog(&Backlog::default());
    assert_eq!(job_at(100).chunks_left, 0);
    jobs.clear();
    assert!(jobs.all(at(100)).is_empty());
}

#[test]
fn percentage_survives_a_scan_and_restarts_with_new_work() {
    let jobs = RepairJobs::default();
    let percent_after = |left, done| {
        jobs.set_backlog(&Backlog([(RepairJobKind::Rebuild, Amount::of(left, MIB))].into()));
        jobs.record_done(RepairJobKind::Rebuild, Amount::of(done, MIB), at(1));
        jobs.all(at(1))[0].percent_done
    };
    assert_eq!([(10, 4), (6, 1), (5, 5), (10, 1)].map(|(left, done)| percent_after(left, done)), [40, 50, 100, 10]);
}

#[test]
fn rate_uses_last_minute_with_bounded_samples() {
    let jobs = RepairJobs::default();
    jobs.begin(RepairJobKind::Rebuild, at(0));
    for second in 1..=600u64 {
        for _ in 0..20 {
            jobs.record_done(RepairJobKind::Rebuild, Amount::of(if second < 500 { 1 } else { 3 }, MIB), at(second));
        }
    }
    let speed = jobs.all(at(600))[0].bytes_per_second.unwrap() >> 20;
    assert!((58..=62).contains(&speed), "{speed}");
    assert!(jobs.lock()[&RepairJobKind::Rebuild].rate.0.len() < 130);
}

#[test]
fn scan_does_not_reset_self_reported_jobs() {
    let jobs = RepairJobs::default();
    jobs.set_remaining(RepairJobKind::Profile, Amount::of(100, MIB), at(0));
    jobs.record_examined(RepairJobKind::Profile, Amount::of(20, MIB), Amount::of(5, MIB), at(10));
    jobs.set_backlog(&Backlog::default());
    let found = jobs.all(at(10)).remove(0);
    assert_eq!((found.chunks_done, found.chunks_left, found.seconds_left), (5, 80, Some(40)));
    assert_eq!(jobs.bytes_per_second(at(10)), None, "examined data does not count toward the move rate");
    jobs.set_remaining(RepairJobKind::Profile, Amount::default(), at(11));
    assert_eq!(jobs.all(at(11))[0].chunks_left, 0);
}

#[test]
fn wait_reason_is_shown_only_while_work_remains() {
    let (jobs, mut backlog) = (RepairJobs::default(), Backlog::default());
    backlog.count(RepairJobKind::Drain, Amount::of(1, MIB));
    jobs.set_backlog(&backlog);
    jobs.set_wait_reason(RepairJobKind::Drain, "no drive has free space".to_owned());
    assert_eq!(jobs.all(at(0))[0].blocked_by.as_deref(), Some("no drive has free space"));
    jobs.record_done(RepairJobKind::Drain, Amount::of(1, MIB), at(1));
    assert_eq!(jobs.all(at(1))[0].blocked_by, None);
}
