//! Tests of `stream::queue`.

use cairn_core::{DriveId, SessionId, StripeId, StripeShape, WriteId};
use cairn_repair::scan::PAGE;
use cairn_repair::stream::queue::{QUEUE_LENGTH_MAX, Situation, WorkQueue};
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};
use cairn_state_machine::{MapRows, Row};

/// Drives 0 to 2 are lost. The stripes are 4+3, and the last ones are the most urgent.
#[test]
fn work_starts_on_the_first_page_and_each_margin_takes_one_sweep() {
    let drives = |range: std::ops::Range<u64>| range.map(DriveId).collect();
    let situation = Situation { lost: drives(0..3), usable: drives(3..12), tolerance: 3, ..Situation::default() };
    let shape = StripeShape { geometry: "4+3".parse().unwrap(), chunk_bytes: 64, block_bytes: 4096 };
    let row = |write, margin: u64| {
        let positions = (margin..margin + 7).map(|drive| PlacedChunk { drive: DriveId(drive), write }).collect();
        StripeRow { shape, positions, profile: None }.encode()
    };
    let (mut rows, stripes) = (MapRows::default(), 30 * PAGE as u64 - 1);
    let margin_of = |counter: u64| 2 - u64::from(counter >= 20 * PAGE as u64) - u64::from(counter >= stripes - 100);
    for write in (0..stripes).map(|counter| WriteId { session: SessionId(1), counter }) {
        rows.0.insert(StripeRow::key(&StripeId(write)), row(write, margin_of(write.counter)));
    }
    let (mut queue, mut pages, mut order) = (WorkQueue::sweeping(&situation), 0, Vec::new());
    while !queue.is_finished() {
        if queue.needs_page() {
            queue.read_page(&rows, &situation).unwrap();
            pages += 1;
        }
        assert!(queue.queued.len() <= QUEUE_LENGTH_MAX + 2 * PAGE);
        // Complete only one stripe for each page that is read, as if the workers were slower than the scan of the rows.
        if let Some(stripe) = queue.first() {
            queue.remove_first();
            order.push(margin_of(stripe.0.counter));
            rows.0.insert(StripeRow::key(&stripe), row(stripe.0, 3));
        }
        assert!(!order.is_empty(), "the first page has work");
    }
    assert_eq!((order.len() as u64, pages), (stripes, 3 * 30));
    // The most urgent stripes were done first, except for the few others that kept the workers busy until the scan had found
    // them.
    let last = |margin| order.iter().rposition(|found| *found == margin).unwrap();
    assert!(last(0) < 100 + 30 && last(1) < 10 * PAGE + 2 * 30, "{} {}", last(0), last(1));
}
