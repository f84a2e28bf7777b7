//! Tests of `recovery::assembler`.

use cairn_repair::recovery::assembler::{Assembled, Assembler, Fragment, TRACKED_MAX};

fn fragment(offset: u64, is_last: bool) -> Fragment<u64> {
    Fragment { offset, length: 10, is_last, payload: offset }
}

#[test]
fn write_is_complete_once_it_has_no_gap_and_a_last_fragment() {
    let mut assembler = Assembler::default();
    for (write, offset, is_last) in [(1, 20, true), (1, 0, false), (1, 0, false), (2, 0, false), (3, 10, true)] {
        assert_eq!(assembler.add(write, fragment(offset, is_last)), Assembled::Nothing);
    }
    assert_eq!(assembler.add(1, fragment(10, false)), Assembled::Complete(vec![0, 10, 20]));
    assert_eq!(assembler.add(1, fragment(10, false)), Assembled::Nothing, "a copy of a complete write");
    assert!(!assembler.is_approximate());
    assert!(assembler.into_incomplete().eq([0, 10]));
}

#[test]
fn full_assembler_accepts_only_whole_writes_and_those_that_have_begun() {
    let mut assembler = Assembler::default();
    for write in 0..TRACKED_MAX {
        assembler.add(write, fragment(0, false));
    }
    assert_eq!(assembler.add(TRACKED_MAX, fragment(0, false)), Assembled::Overflow(0));
    assert_eq!(assembler.add(TRACKED_MAX + 1, fragment(0, true)), Assembled::Complete(vec![0]));
    assert_eq!(assembler.add(7, fragment(10, true)), Assembled::Complete(vec![0, 10]));
    assert!(assembler.is_approximate());
}
