//! Tests that local reconstruction codes decode exactly the losses that [`Geometry::is_decodable`] accepts.

use reed_solomon_simd::engine::GfElement;

use super::*;
use crate::codec::decode_matrix::{Field, generator_matrix};

/// Visits every set of 1 to `most` positions.
fn each_pattern(geometry: Geometry, most: usize, lost: &mut Vec<u8>, visit: &mut dyn FnMut(&[u8])) {
    for position in lost.last().map_or(0, |last| last + 1)..geometry.positions() as u8 {
        lost.push(position);
        visit(lost);
        if lost.len() < most {
            each_pattern(geometry, most, lost, visit);
        }
        lost.pop();
    }
}

#[test]
fn every_pattern_of_up_to_four_losses_agrees_with_the_predicate() {
    let (geometry, bytes) = ("12+2+2".parse::<Geometry>().unwrap(), 128);
    let mut all = data(87, 12, bytes);
    all.extend(encode(geometry, bytes, &all));
    let (matrix, mut decoded, mut patterns) = (generator_matrix(geometry), [0; 4], [0; 4]);
    each_pattern(geometry, 4, &mut Vec::new(), &mut |lost| {
        let left: Vec<u8> = (0..16).filter(|position| !lost.contains(position)).collect();
        let sources = geometry.sources(lost, &left);
        assert_eq!(sources.is_some(), geometry.is_decodable(lost.iter().copied()), "{lost:?}");
        patterns[lost.len() - 1] += 1;
        let Some(sources) = sources else {
            let rows: Vec<&[GfElement]> = left.iter().map(|&at| &matrix[usize::from(at)][..]).collect();
            let is_determined = |at: &u8| Field::new().solve(&rows, &matrix[usize::from(*at)]).is_some();
            return assert!(!lost.iter().all(is_determined), "{lost:?} could be decoded");
        };
        let survivor = |position: u8| Survivor { position, body: all[usize::from(position)].clone() };
        let survivors: Vec<Survivor> = sources.into_iter().map(survivor).collect();
        for (&position, rebuilt) in lost.iter().zip(reconstruct(geometry, &survivors, lost, bytes)) {
            assert_eq!(rebuilt, whole(&all[usize::from(position)]), "{position} of {lost:?}");
        }
        decoded[lost.len() - 1] += 1;
    });
    assert_eq!((patterns, decoded), ([16, 120, 560, 1820], [16, 120, 560, 1568]), "86 % of four losses");
}

/// A set of lost chunks is decodable if their columns of the parity-check matrix are independent. A chunk that is the only loss
/// in its local group does not affect that, so the test skips sets that have one. Of the other sets, `is_decodable` accepts none
/// with more than 2g losses.
#[test]
fn every_allowed_geometry_is_maximally_recoverable() {
    let shapes = (0..=32).flat_map(|k| (0..=32).flat_map(move |l| (0..=32).map(move |g| Geometry::lrc(k, l, g))));
    for geometry in shapes.flatten() {
        let (k, l, matrix) = (geometry.k(), geometry.local_groups(), generator_matrix(geometry));
        let column = |at: usize| -> Vec<GfElement> {
            (k..matrix.len()).map(|parity| if at < k { matrix[parity][at] } else { (at == parity).into() }).collect()
        };
        let columns: Vec<_> = (0..matrix.len()).map(column).collect();
        each_pattern(geometry, 2 * (geometry.parity() - l), &mut Vec::new(), &mut |lost| {
            let mut in_group = [0; 4];
            lost.iter().filter_map(|&at| geometry.group_of(at)).for_each(|group| in_group[usize::from(group)] += 1);
            if !in_group.contains(&1) && geometry.is_decodable(lost.iter().copied()) {
                let columns: Vec<&[GfElement]> = lost.iter().map(|&at| &columns[usize::from(at)][..]).collect();
                // Check only the last column: the others form a smaller loss pattern, which has been checked too.
                let (last, others) = columns.split_last().unwrap();
                assert_eq!(Field::new().solve(others, last), None, "{geometry} without {lost:?}");
            }
        });
    }
}

/// The hashes follow from the formula in `docs/formats/stripe.md`. If this test fails, existing data can no longer be decoded.
#[test]
fn parity_matches_known_vectors() {
    let bytes = 64 * 1024 + 192;
    let hashes = ["12+2+2", "16+4+3"].map(|text| {
        let geometry: Geometry = text.parse().unwrap();
        let pieces: Vec<_> =
            data(2026, geometry.k(), bytes).iter().map(|chunk| in_pieces(&chunk[0], &[10_000])).collect();
        blake3::hash(&encode(geometry, bytes, &pieces).concat().concat()).to_hex()[..32].to_owned()
    });
    assert_eq!(hashes, ["a9f1f2dd04141826ec3d0e8df357ddf3", "c9f7d86f60965f97d22bb398883c2ebc"]);
}
