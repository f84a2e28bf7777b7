//! Tests of `leader::clock::reading`.

use cairn_metadata::leader::clock::reading::majority_bounds;

#[test]
fn a_minority_of_wrong_clocks_leaves_the_true_time_within_the_bounds() {
    assert_eq!(majority_bounds(&mut [900, 0, 0], 3), Some((0, 0)));
    assert_eq!(majority_bounds(&mut [900, 0], 3), Some((0, 900)), "one voter did not respond");
    assert_eq!(majority_bounds(&mut [0, -900], 3), Some((-900, 0)));
    assert_eq!(majority_bounds(&mut [900], 3), None);
    assert_eq!(majority_bounds(&mut [900, 900, 0, 0], 5), Some((0, 900)));
    assert_eq!(majority_bounds(&mut [900, -900, 0, 0], 5), Some((0, 0)));
}
