//! Tests of `scan::relay`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use cairn_core::{ChunkName, LogIndex, SessionId, StripeId, WriteId};
use cairn_repair::scan::damage::{DamageRecord, DamageSet};
use cairn_repair::scan::relay::{self, DamagedChunk};
use tokio::time::{sleep, timeout};

#[tokio::test(start_paused = true)]
async fn each_finding_is_relayed_as_new_until_it_is_received() {
    let write = WriteId { session: SessionId(1), counter: 1 };
    let chunk = ChunkName { stripe: StripeId(write), position: 0, write };
    let (damage, attempts) = (DamageSet::default(), RefCell::new(Vec::new()));
    let (is_reachable, is_referenced, finds_meanwhile) = (Cell::new(true), Cell::new(true), Cell::new(false));
    let member = Cell::new(1);
    let send = |batch: Vec<DamagedChunk>| {
        attempts.borrow_mut().extend(batch.iter().map(|(.., index)| *index > LogIndex(0)));
        if finds_meanwhile.take() {
            damage.request_survey(chunk);
        }
        let referenced = if is_referenced.get() { batch } else { Vec::new() };
        std::future::ready(is_reachable.get().then_some((member.get(), referenced)).ok_or("unreachable"))
    };
    // Returns for each report in that time whether it was marked as new.
    let reports_within = async |seconds| {
        sleep(Duration::from_secs(seconds)).await;
        attempts.take()
    };
    let steps = async {
        damage.record((chunk.stripe, chunk.position), DamageRecord { write, index: LogIndex(0) });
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
        never = relay::run(&damage, send) => match never {},
        () = steps => {}
    }

    // The node restarts within the process, before a finding is received.
    is_reachable.set(false);
    damage.record((chunk.stripe, chunk.position), DamageRecord { write, index: LogIndex(0) });
    for _ in 0..2 {
        assert!(timeout(Duration::from_secs(3), relay::run(&damage, send)).await.is_err());
        assert_eq!(attempts.take(), [true]);
    }
}

#[tokio::test(start_paused = true)]
async fn failing_batch_and_changing_members_starve_no_chunk() {
    let (damage, received, calls) = (DamageSet::default(), RefCell::new(BTreeSet::new()), Cell::new(0));
    for counter in 0..2000 {
        let write = WriteId { session: SessionId(1), counter };
        damage.record((StripeId(write), 0), DamageRecord { write, index: LogIndex(0) });
    }
    let first = damage.snapshot().into_keys().next().unwrap().stripe;
    let send = |batch: Vec<DamagedChunk>| {
        if batch[0].0 == first {
            return std::future::ready(Err("a row is unreadable"));
        }
        received.borrow_mut().extend(batch.iter().map(|(stripe, ..)| *stripe));
        std::future::ready(Ok((calls.replace(calls.get() + 1), batch)))
    };
    assert!(timeout(Duration::from_secs(30), relay::run(&damage, send)).await.is_err());
    assert_eq!(received.take().len(), 2000 - relay::RELAY_CHUNKS_MAX);
}
