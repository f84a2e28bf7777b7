//! Tests that failing drives are replaced and that every attempt is accounted for.

use cairn_core::stripe::SMALL_BLOCK_BYTES;
use cairn_core::{BucketId, ExtentId, Geometry, ObjectKey, WallTime};

use super::*;
use crate::stripe_builder::{StripeBuilder, StripeExtent};
use crate::stripe_reader::StripeReader;
use cairn_test_support::memory_drives::{DriveFault, FaultLog, MemoryDrives, seeded_bytes};

fn encoded(memory: &MemoryDrives, geometry: &str, length: usize) -> EncodedStripe {
    let write = memory.next_write_id();
    let geometry: Geometry = geometry.parse().unwrap();
    let mut builder = StripeBuilder::new(StripeId(write), geometry, SMALL_BLOCK_BYTES, WallTime(0));
    builder.push(StripeExtent {
        id: ExtentId { write, ordinal: 0 },
        bucket: BucketId(1),
        key: ObjectKey::new("k").unwrap(),
        version: None,
        part: None,
        object_offset: 0,
        origin: None,
        data: vec![seeded_bytes(length as u64, length)],
    });
    builder.build()
}

fn writer(memory: &MemoryDrives) -> StripeWriter {
    StripeWriter::new(memory.drives.clone(), CodingPool::inline())
}

async fn write(memory: &MemoryDrives, encoded: &EncodedStripe) -> Result<WrittenStripe, WriteStripeError> {
    let targets = Targets { ring: &memory.ring, domain: cairn_core::FailureDomain::Drive, usable: &|_| true };
    writer(memory).write(encoded, targets, &mut || memory.next_write_id()).await
}

/// Checks that every stored chunk is either part of the stripe or a reported orphan.
fn assert_all_chunks_accounted_for(memory: &MemoryDrives, written: &WrittenStripe) {
    let mut named: BTreeSet<Attempt> = written.orphans.iter().copied().collect();
    for (place, position) in written.places.positions.iter().zip(0..) {
        let chunk = written.places.chunk(position);
        assert!(named.insert(Attempt { drive: place.drive, chunk }), "an orphan is not part of the stripe");
        assert!(memory.drive(place.drive).names().contains(&chunk), "every placed chunk exists");
    }
    for drive in &memory.each {
        for chunk in drive.names() {
            assert!(named.contains(&Attempt { drive: drive.drive(), chunk }), "{chunk} is not accounted for");
        }
    }
}

async fn check_readable(memory: &MemoryDrives, written: &WrittenStripe, length: usize) {
    let faults = Arc::new(FaultLog::default());
    let reader = StripeReader::new(memory.drives.clone(), CodingPool::inline(), faults.clone());
    let bytes = reader.read(&written.places, 0..length as u64).await.unwrap().concat();
    assert!(bytes == seeded_bytes(length as u64, length));
    assert!(faults.take().is_empty());
}

#[tokio::test]
async fn chunks_go_to_drives_chosen_by_ring() {
    let memory = MemoryDrives::new(9);
    let encoded_stripe = encoded(&memory, "4+2", 50_000);
    let written = write(&memory, &encoded_stripe).await.unwrap();
    let drives: Vec<DriveId> = written.places.positions.iter().map(|place| place.drive).collect();
    assert_eq!(drives, memory.ring.place(encoded_stripe.id, encoded_stripe.shape.geometry, &|_| true).unwrap());
    assert!(written.places.positions.iter().all(|place| place.write == encoded_stripe.id.0));
    assert!(written.orphans.is_empty() && written.faults.is_empty());
    assert_all_chunks_accounted_for(&memory, &written);
    check_readable(&memory, &written, 50_000).await;
}

#[tokio::test]
async fn failed_drives_are_replaced_with_new_write_ids() {
    use DriveFault::{Busy, Full, LosesReplies, ReadOnly, Unavailable};
    for fault in [Unavailable, LosesReplies, Full, ReadOnly, Busy] {
        let memory = MemoryDrives::new(8);
        let encoded_stripe = encoded(&memory, "4+2", 70_000);
        let chosen = memory.ring.place(encoded_stripe.id, encoded_stripe.shape.geometry, &|_| true).unwrap();
        memory.drive(chosen[1]).set_fault(fault);
        memory.drive(chosen[5]).set_fault(fault);
        let written = write(&memory, &encoded_stripe).await.unwrap();
        let places = &written.places.positions;
        let drives: BTreeSet<DriveId> = places.iter().map(|place| place.drive).collect();
        assert_eq!(drives.len(), 6, "{fault:?}: distinct drives");
        assert!(!drives.contains(&chosen[1]) && !drives.contains(&chosen[5]), "{fault:?}");
        for (position, place) in places.iter().enumerate() {
            assert_eq!(
                place.write != encoded_stripe.id.0,
                position == 1 || position == 5,
                "{fault:?}: a name for each attempt"
            );
        }
        assert_eq!((written.orphans.len(), written.faults.len()), (2, 2), "{fault:?}");
        memory.drive(chosen[1]).set_fault(None);
        memory.drive(chosen[5]).set_fault(None);
        assert_all_chunks_accounted_for(&memory, &written);
        check_readable(&memory, &written, 70_000).await;
    }
}

#[tokio::test]
async fn disconnected_drive_leaves_no_orphan() {
    let memory = MemoryDrives::new(4);
    let encoded_stripe = encoded(&memory, "2+1", 1_000);
    let chosen = memory.ring.place(encoded_stripe.id, encoded_stripe.shape.geometry, &|_| true).unwrap();
    memory.drives.remove(chosen[0]);
    let written = write(&memory, &encoded_stripe).await.unwrap();
    assert_eq!((written.orphans.len(), written.faults.len()), (0, 1));
    check_readable(&memory, &written, 1_000).await;
}

#[tokio::test]
async fn too_few_drives_error_lists_attempts() {
    let memory = MemoryDrives::new(7);
    let encoded_stripe = encoded(&memory, "4+2", 30_000);
    memory.each[0].set_fault(DriveFault::Full);
    memory.each[1].set_fault(DriveFault::LosesReplies);
    let error = write(&memory, &encoded_stripe).await.unwrap_err();
    let text = error.to_string();
    let WriteStripeError::TooFewDrives { wanted, usable, attempts, faults, .. } = error;
    assert_eq!((wanted, usable, faults.len()), (6, 5, 2));
    assert!(text.contains("full"), "the message includes the causes: {text}");
    memory.each[1].set_fault(None);
    for drive in &memory.each {
        for chunk in drive.names() {
            assert!(attempts.contains(&Attempt { drive: drive.drive(), chunk }), "{chunk} is not accounted for");
        }
    }
    // A narrower stripe can be written.
    let geometry = encoded_stripe.shape.geometry.narrowed_to(usable).unwrap();
    assert_eq!(geometry.to_string(), "3+2");
    let smaller = self::encoded(&memory, "3+2", 30_000);
    let written = write(&memory, &smaller).await.unwrap();
    check_readable(&memory, &written, 30_000).await;
}

#[tokio::test]
async fn only_usable_drives_are_written_to() {
    let memory = MemoryDrives::new(5);
    let encoded_stripe = encoded(&memory, "2+1", 100);
    let avoid = memory.ring.place(encoded_stripe.id, encoded_stripe.shape.geometry, &|_| true).unwrap()[2];
    let writer = writer(&memory);
    let targets =
        Targets { ring: &memory.ring, domain: cairn_core::FailureDomain::Drive, usable: &|drive| drive != avoid };
    let written = writer.write(&encoded_stripe, targets, &mut || memory.next_write_id()).await.unwrap();
    assert!(memory.drive(avoid).names().is_empty());
    assert!(written.orphans.is_empty() && written.faults.is_empty());
    let targets =
        Targets { ring: &memory.ring, domain: cairn_core::FailureDomain::Drive, usable: &|drive| drive.0 < 3 };
    let error = writer.write(&encoded_stripe, targets, &mut || memory.next_write_id()).await.unwrap_err();
    assert!(matches!(error, WriteStripeError::TooFewDrives { wanted: 3, usable: 2, .. }));
}

/// Writes while the first `hanging` drives hang. Returns the result, the duration and those drives.
async fn write_with_hanging_drives(
    memory: &MemoryDrives,
    writer: &StripeWriter,
    geometry: &str,
    hanging: usize,
) -> (Result<WrittenStripe, WriteStripeError>, Duration, BTreeSet<DriveId>) {
    let encoded_stripe = encoded(memory, geometry, 30_000);
    let chosen = memory.ring.place(encoded_stripe.id, encoded_stripe.shape.geometry, &|_| true).unwrap();
    let hanging: BTreeSet<DriveId> = chosen.into_iter().take(hanging).collect();
    hanging.iter().for_each(|drive| memory.drive(*drive).set_fault(DriveFault::Holding));
    let (targets, started) =
        (Targets { ring: &memory.ring, domain: cairn_core::FailureDomain::Drive, usable: &|_| true }, Instant::now());
    let written = timeout_at(
        started + 2 * PUT_TIMEOUT_MAX,
        writer.write(&encoded_stripe, targets, &mut || memory.next_write_id()),
    )
    .await;
    (written.expect("the write times out"), started.elapsed(), hanging)
}

#[tokio::test(start_paused = true)]
async fn hanging_drives_are_avoided_until_response_and_cooldown() {
    let memory = MemoryDrives::new(8);
    let writer = writer(&memory);
    let (written, elapsed, hanging) = write_with_hanging_drives(&memory, &writer, "4+2", 2).await;
    let written = written.unwrap();
    assert_eq!(elapsed, PUT_TIMEOUT_MIN);
    assert!(written.places.positions.iter().all(|place| !hanging.contains(&place.drive)));
    check_readable(&memory, &written, 30_000).await;

    tokio::time::sleep(100 * stragglers::COOLDOWN).await;
    assert_eq!(writer.stragglers().pending(), hanging, "the drives stay pending until they respond");
    let (slow, broken) = (*hanging.first().unwrap(), *hanging.last().unwrap());
    memory.drive(slow).set_fault(None);
    memory.drive(broken).set_fault(DriveFault::ReadOnly);
    tokio::time::sleep(stragglers::COOLDOWN / 2).await;
    assert_eq!(writer.stragglers().pending(), BTreeSet::new());
    assert_eq!(writer.stragglers().pending_or_cooling_down(), BTreeSet::from([slow]));
    assert_eq!(memory.drive(slow).names().len(), 1, "the abandoned put completed");
    assert_all_chunks_accounted_for(&memory, &written);
    tokio::time::sleep(stragglers::COOLDOWN).await;
    assert_eq!(writer.stragglers().pending_or_cooling_down(), BTreeSet::new());
}

#[tokio::test(start_paused = true)]
async fn long_timeout_applies_only_to_irreplaceable_drives() {
    for (drives, geometry, hanging, expected) in [
        (6, "4+2", 1, PUT_TIMEOUT_MIN),
        (3, "2+1", 1, PUT_TIMEOUT_MIN),
        (2, "1+1", 1, PUT_TIMEOUT_MAX),
        (4, "2+2", 2, PUT_TIMEOUT_MAX),
        (6, "4+2", 6, PUT_TIMEOUT_MAX),
    ] {
        let memory = MemoryDrives::new(drives);
        let (written, elapsed, _) = write_with_hanging_drives(&memory, &writer(&memory), geometry, hanging).await;
        let WriteStripeError::TooFewDrives { usable, .. } = written.unwrap_err();
        assert_eq!((elapsed, usable + hanging), (expected, memory.each.len()), "{hanging} of {geometry}");
    }
}

#[tokio::test(start_paused = true)]
async fn uniformly_slow_drives_are_not_abandoned() {
    let memory = MemoryDrives::new(6);
    let one_by_one = async {
        for drive in &memory.each {
            tokio::time::sleep(2 * PUT_TIMEOUT_MIN).await;
            drive.set_fault(None);
        }
    };
    let writer = writer(&memory);
    let ((written, _, _), ()) = tokio::join!(write_with_hanging_drives(&memory, &writer, "4+2", 6), one_by_one);
    assert!(written.unwrap().faults.is_empty());
}

#[test]
fn write_future_is_send() {
    fn assert_send<T: Send>(_: &T) {}
    let memory = MemoryDrives::new(3);
    let encoded_stripe = encoded(&memory, "2+1", 100);
    let (writer, usable) = (writer(&memory), |_| true);
    let targets = Targets { ring: &memory.ring, domain: cairn_core::FailureDomain::Drive, usable: &usable };
    let mut fresh = || memory.next_write_id();
    assert_send(&writer.write(&encoded_stripe, targets, &mut fresh));
}

#[tokio::test(start_paused = true)]
async fn single_chunk_write_times_out() {
    let memory = MemoryDrives::new(3);
    let (writer, drive) = (writer(&memory), DriveId(1));
    let chunk = encoded(&memory, "2+1", 30_000).chunk_for_attempt(0, memory.next_write_id());
    memory.drive(drive).set_fault(DriveFault::Holding);
    let written = timeout(2 * PUT_TIMEOUT_MAX, writer.write_one(drive, chunk)).await;
    assert!(matches!(written, Ok(Err(ChunkError::Unavailable(..)))), "{written:?}");
    assert_eq!(writer.stragglers().pending(), BTreeSet::from([drive]));
    memory.drive(drive).set_fault(None);
    tokio::time::sleep(PUT_TIMEOUT_MIN).await;
    assert_eq!(writer.stragglers().pending(), BTreeSet::new());
}
