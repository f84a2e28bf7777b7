//! Tests of `scan::sender`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use cairn_core::{ChunkName, SessionId, StripeId, WriteId};
use cairn_repair::scan::damage::{DamageReport, DamageSet, ReportKind};
use cairn_repair::scan::sender::{MEMBER_BATCH_MAX, send_to_member};
use tokio::time::{sleep, timeout};

#[tokio::test(start_paused = true)]
async fn each_finding_is_relayed_as_new_until_it_is_received() {
    let write = WriteId { session: SessionId(1), counter: 1 };
    let chunk = ChunkName { stripe: StripeId(write), position: 0, write };
    let (damage, attempts) = (DamageSet::default(), RefCell::new(Vec::new()));
    let (is_reachable, is_referenced, finds_meanwhile) = (Cell::new(true), Cell::new(true), Cell::new(false));
    let member = Cell::new(1);
    let send = |batch: Vec<DamageReport>| {
        attempts.borrow_mut().extend(batch.iter().map(|report| report.kind != ReportKind::Repeated));
        if finds_meanwhile.take() {
            damage.request_survey(chunk);
        }
        let referenced = if is_referenced.get() { vec![batch[0].chunk] } else { Vec::new() };
        std::future::ready(is_reachable.get().then_some((member.get(), referenced)).ok_or("unreachable"))
    };
    // Returns for each report in that time whether it was marked as new.
    let reports_within = async |seconds| {
        sleep(Duration::from_secs(seconds)).await;
        attempts.take()
    };
    let steps = async {
        damage.record(DamageReport::new(chunk, None));
        assert_eq!(reports_within(70).await, [true, false], "a repetition must not make the member read the disk");

        finds_meanwhile.set(true);
        damage.request_survey(chunk);
        assert_eq!(reports_within(10).await, [true, true], "the first report may predate the second finding");

        is_reachable.set(false);
        damage.request_survey(chunk);
        let failed = reports_within(60).await;
        assert!(failed.len() > 1 && !failed.contains(&false), "{failed:?}");
        is_reachable.set(true);
        assert_eq!(reports_within(10).await, [true]);

        member.set(2);
        assert_eq!(reports_within(120).await, [false, true], "the first member may not have forwarded the finding");

        is_referenced.set(false);
        assert_eq!(reports_within(200).await, [false]);
        assert!(damage.is_empty());
    };
    tokio::select! {
        never = send_to_member(&damage, send) => match never {},
        () = steps => {}
    }

    // The node restarts within the process, before a finding is received.
    is_reachable.set(false);
    damage.record(DamageReport::new(chunk, None));
    for _ in 0..2 {
        assert!(timeout(Duration::from_secs(3), send_to_member(&damage, send)).await.is_err());
        assert_eq!(attempts.take(), [true]);
    }
}

#[tokio::test(start_paused = true)]
async fn failing_batch_and_changing_members_starve_no_chunk() {
    let (damage, received, calls) = (DamageSet::default(), RefCell::new(BTreeSet::new()), Cell::new(0));
    for counter in 0..2000 {
        let write = WriteId { session: SessionId(1), counter };
        damage.record(DamageReport::new(ChunkName { stripe: StripeId(write), position: 0, write }, None));
    }
    let first = damage.snapshot().into_keys().next().unwrap().stripe;
    let send = |batch: Vec<DamageReport>| {
        if batch[0].chunk.stripe == first {
            return std::future::ready(Err("a row is unreadable"));
        }
        received.borrow_mut().extend(batch.iter().map(|report| report.chunk.stripe));
        std::future::ready(Ok((calls.replace(calls.get() + 1), batch.iter().map(|report| report.chunk).collect())))
    };
    assert!(timeout(Duration::from_secs(30), send_to_member(&damage, send)).await.is_err());
    assert_eq!(received.take().len(), 2000 - MEMBER_BATCH_MAX);
}
