//! Tests of `checkpoint::space` and `checkpoint::directories`.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use cairn_core::units::MIB;
use cairn_journal::FileSystem;
use cairn_journal::files::reserve::Reserve;
use cairn_lsm::LsmError;
use cairn_metadata::RunLocations;
use cairn_metadata::checkpoint::directories::Directories;
use cairn_metadata::checkpoint::space::{Demand, Plan, measure};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};

const DEMAND: Demand = Demand { row_bytes: 1000 * MIB, run_bytes: 32 * MIB, copies: 3, is_standalone: true };

fn drives(mib: &[u64]) -> BTreeMap<PathBuf, u64> {
    mib.iter().enumerate().map(|(number, mib)| (number.to_string().into(), mib * MIB)).collect()
}

fn reserve_mib(demand: Demand, capacities: &[u64], failed: usize) -> u64 {
    Plan::default().next(demand, &drives(capacities), capacities.len() + failed).reserve_bytes.unwrap() / MIB
}

#[test]
fn reserves_hold_all_copies_without_any_one_drive() {
    // The rows, the capacities of the drives, and the size of each reserve, in MiB.
    let cases: [(u64, &[u64], u64); 8] = [
        (0, &[9000; 6], 40),
        (8, &[9000], 40 + 12 + 12),
        (1000, &[9000; 4], 232 + 1500),
        (1000, &[9000; 6], 232 + 900),
        (1000, &[9000; 16], 232 + 300),
        (1000, &[8 + 232 + 500, 9000, 9000, 9000, 9000, 9000], 232 + 1000),
        (1000, &[0, 0, 0, 9000, 9000, 9000], 232 + 1500),
        (1000, &[1000; 6], 232 + 1500),
    ];
    for (rows, capacities, expected) in cases {
        let demand = Demand { row_bytes: rows * MIB, copies: capacities.len().min(3), ..DEMAND };
        assert_eq!(reserve_mib(demand, capacities, 0), expected, "{capacities:?}");
    }
}

#[test]
fn reserves_do_not_grow_when_the_first_drive_fails() {
    assert_eq!(reserve_mib(DEMAND, &[9000; 5], 1), reserve_mib(DEMAND, &[9000; 6], 0));
}

#[test]
fn member_of_a_cluster_has_room_for_a_snapshot() {
    assert_eq!(reserve_mib(Demand { is_standalone: false, ..DEMAND }, &[9000; 3], 0), 232 + (2000 - 192) * 3 / 2);
}

#[test]
fn plan_settles_when_nothing_changes() {
    for (small, step, was_full) in (900..1800).flat_map(|mib| [0, 5, 40].map(|step| (mib, step, mib % 2 == 0))) {
        let capacities = drives(&[0, 1, 2, 3, 4, 5].map(|number| small + number * step));
        let before = Plan::default().next(DEMAND, &drives(&[if was_full { 0 } else { 9000 }; 6]), 6);
        assert_eq!(before.is_full, was_full);
        let settled = (0..4).fold(before, |plan, _| plan.next(DEMAND, &capacities, 6));
        assert_eq!(settled.next(DEMAND, &capacities, 6), settled, "{capacities:?}");
    }
}

#[test]
fn runs_go_to_the_emptiest_reserve_that_has_not_failed() {
    let left = drives(&[10, 30, 20]);
    let locations = RunLocations { directories: left.keys().cloned().collect(), copies: 1, former: vec![] };
    let mut directories = Directories::default();
    for (kind, expected) in [(None, "1"), (Some(io::ErrorKind::StorageFull), "1"), (Some(io::ErrorKind::Other), "2")] {
        if let Some(kind) = kind {
            directories.deprioritize(&LsmError::Write { path: "1/run".into(), source: kind.into() });
        }
        assert_eq!(directories.choose(locations.clone(), |path| Some(left[path]), |_| false), [Path::new(expected)]);
    }
}

#[test]
fn oversized_reserve_shrinks_only_when_space_is_tight() {
    for (capacity_mib, expected_mib) in [(113, 44), (300, 44), (1024, 80)] {
        let disk = FaultyFs::new(1, FaultPlan { capacity_bytes: capacity_mib * MIB, ..FaultPlan::default() });
        disk.create_dir_all(Path::new("/drive")).unwrap();
        let reserve = Reserve::load(disk.shared(), Path::new("/drive")).unwrap();
        let size_mib_for = |target_mib: u64| {
            measure(&reserve, target_mib * MIB).unwrap();
            reserve.usage().size_bytes / MIB
        };
        assert_eq!(size_mib_for(80), 80);
        assert_eq!([44, 40, 44, 40].map(size_mib_for), [expected_mib; 4], "on {capacity_mib} MiB");
    }
}
