//! Tests of `checkpoint::space`.

use std::path::Path;

use cairn_core::units::MIB;
use cairn_journal::FileSystem;
use cairn_journal::files::faulty::{FaultPlan, FaultyFs};
use cairn_journal::files::reserve::Reserve;
use cairn_metadata::checkpoint::space::{measure, reserve_bytes};

#[test]
fn reserves_hold_all_copies_without_any_one_drive() {
    // The rows, the capacities of the drives, and the size of each reserve, in MiB.
    let cases: [(u64, &[u64], u64); 8] = [
        (0, &[9000; 6], 40),
        (8, &[9000], 40 + 12 + 12),
        (1000, &[9000; 4], 232 + 1500),
        (1000, &[9000; 6], 232 + 900),
        (1000, &[9000; 16], 232 + 300),
        (1000, &[232 + 500, 9000, 9000, 9000, 9000, 9000], 232 + 1000),
        (1000, &[0, 0, 0, 9000, 9000, 9000], 232 + 1500),
        (1000, &[1000; 6], 232 + 1500),
    ];
    for (rows, capacities, expected) in cases {
        let bytes: Vec<u64> = capacities.iter().map(|mib| mib * MIB).collect();
        assert_eq!(reserve_bytes(rows * MIB, 32 * MIB, bytes.len().min(3), &bytes) / MIB, expected, "{capacities:?}");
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
