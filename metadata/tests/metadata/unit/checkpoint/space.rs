//! Tests of `checkpoint::space`.

use std::path::Path;

use cairn_core::units::MIB;
use cairn_journal::FileSystem;
use cairn_journal::files::faulty::{FaultPlan, FaultyFs};
use cairn_journal::files::reserve::Reserve;
use cairn_metadata::checkpoint::space::measure;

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
