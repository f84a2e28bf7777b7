//! Compares the forecast of whether re-encoding has enough space with what successive plans achieve.

use cairn_core::{DriveId, Geometry};
use cairn_repair::plan::Plan;
use cairn_repair::plan::space::{DriveHeadroom, DriveOutlook, Reencoding, Shortage, forecast, limit};

const STRIPES: u64 = 10;
const STRIPE_BYTES: u64 = 12;
const MARGIN_BYTES: u64 = 48;

/// Plans, executes and collects garbage until nothing moves, and returns whether all stripes have moved. Each stripe uses the
/// first drives of the list.
fn finishes(from: Geometry, to: Geometry, mut drives: Vec<DriveHeadroom>) -> bool {
    let mut stripe = super::reshape(1, 0, 1, STRIPE_BYTES);
    stripe.to = to;
    stripe.row.shape.geometry = from;
    stripe.row.positions.truncate(from.positions());
    let mut left = vec![stripe; STRIPES as usize];
    loop {
        let mut plan = Plan { reshapes: left, ..Plan::default() };
        left = limit(&mut plan, &drives);
        let moved_bytes = plan.reshapes.len() as u64 * STRIPE_BYTES;
        if moved_bytes == 0 {
            return left.is_empty();
        }
        drives.iter_mut().for_each(|drive| drive.available_bytes -= moved_bytes / to.k() as u64);
        drives[..from.positions()].iter_mut().for_each(|drive| drive.available_bytes += moved_bytes / from.k() as u64);
    }
}

#[test]
fn forecast_agrees_with_repair() {
    for change in [["1+0", "1+1"], ["1+0", "2+1"], ["1+1", "2+1"], ["2+1", "2+2"]] {
        let [from, to]: [Geometry; 2] = change.map(|text| text.parse().unwrap());
        let data_bytes = STRIPES * STRIPE_BYTES;
        let work = Reencoding { to, data_bytes, stripe_bytes_max: STRIPE_BYTES, has_parity: from.tolerance() > 0 };
        let sizes = || (0..200).step_by(6);
        for (old_free, new_free) in sizes().flat_map(|old| sizes().map(move |new| (old, new))) {
            let outlook = |number: usize| {
                let is_old = number < from.positions();
                let headroom = DriveHeadroom {
                    drive: DriveId(number as u64),
                    available_bytes: if is_old { old_free } else { new_free },
                    margin_bytes: MARGIN_BYTES,
                    garbage_bytes: 0,
                    room_bytes: 0,
                };
                DriveOutlook {
                    headroom,
                    replaced_bytes: if is_old { data_bytes / from.k() as u64 } else { 0 },
                    drives: 1,
                }
            };
            let drives: Vec<DriveOutlook> = (0..to.positions()).map(outlook).collect();
            assert_eq!(
                forecast(&work, &drives).is_ok(),
                finishes(from, to, drives.iter().map(|drive| drive.headroom).collect()),
                "{from} to {to}, with {old_free} free on the old drives and {new_free} on the new ones"
            );
        }
    }
}

#[test]
fn mirror_goes_around_a_small_or_full_drive_only_if_two_others_have_space() {
    let work = Reencoding {
        to: Geometry::standard_for(2),
        data_bytes: 100,
        stripe_bytes_max: STRIPE_BYTES,
        has_parity: false,
    };
    let drive = |number, available_bytes, replaced_bytes| {
        let headroom = DriveHeadroom {
            drive: DriveId(number),
            available_bytes,
            margin_bytes: MARGIN_BYTES,
            garbage_bytes: 0,
            room_bytes: 0,
        };
        DriveOutlook { headroom, replaced_bytes, drives: 1 }
    };
    assert_eq!(forecast(&work, &[drive(0, 1000, 100), drive(1, 99, 0)]), Err(Shortage::Capacity));
    assert_eq!(forecast(&work, &[drive(0, 0, 100), drive(1, 200, 0)]), Err(Shortage::FullDrive(DriveId(0))));
    assert_eq!(forecast(&work, &[drive(0, 0, 100), drive(1, 200, 0), drive(2, 200, 0)]), Ok(()));
}
