//! Reconstructs data or parity chunks from others.

use std::sync::LazyLock;

use bytes::Bytes;
use cairn_core::Geometry;
use cairn_core::stripe::CHUNK_ALIGNMENT;
use reed_solomon_simd::engine::{DefaultEngine, Engine};

use super::columns::Cursor;
use super::decode_matrix::{DecodeRow, decode_row};

/// A sum of this size stays in the L1 cache while the survivors are streamed through.
pub(super) const COLUMN_BYTES: usize = 16 * 1024;

const UNIT_BYTES: usize = CHUNK_ALIGNMENT as usize;

/// The SIMD engine. Building its tables takes a few milliseconds.
static ENGINE: LazyLock<DefaultEngine> = LazyLock::new(DefaultEngine::new);

/// An available chunk, or a range of it.
#[derive(Debug, Clone)]
pub struct Survivor {
    pub position: u8,
    pub body: Vec<Bytes>,
}

/// Reconstructs the wanted positions from survivors of `bytes` each, chosen by [`Geometry::sources`].
///
/// The survivors may be any aligned range of their chunks; the result is then the same range of the wanted chunks.
pub fn reconstruct(geometry: Geometry, survivors: &[Survivor], wanted: &[u8], bytes: usize) -> Vec<Bytes> {
    assert!(bytes.is_multiple_of(UNIT_BYTES), "length is aligned");
    for survivor in survivors {
        assert!((survivor.position as usize) < geometry.positions(), "survivors are positions of the stripe");
        assert_eq!(survivor.body.iter().map(Bytes::len).sum::<usize>(), bytes, "survivors have equal length");
    }
    let mut positions: Vec<u8> = survivors.iter().map(|survivor| survivor.position).collect();
    positions.sort_unstable();
    assert!(positions.windows(2).all(|pair| pair[0] < pair[1]), "survivors are distinct");
    for position in wanted {
        assert!((*position as usize) < geometry.positions(), "wanted positions are within the geometry");
        assert!(!positions.contains(position), "wanted positions are not survivors");
    }
    if geometry.k() == 1 {
        return vec![contiguous(&survivors[0].body); wanted.len()];
    }
    let rows: Vec<_> = wanted.iter().map(|&position| decode_row(geometry, &positions, position)).collect();
    let mut by_position = vec![None; geometry.positions()];
    for survivor in survivors {
        by_position[survivor.position as usize] = Some(Cursor::new(&survivor.body));
    }
    // The buffers start empty and are filled column by column. Zeroing them first would write every byte twice.
    let mut decoded: Vec<Vec<u8>> = wanted.iter().map(|_| Vec::with_capacity(bytes)).collect();
    let mut at = 0;
    while at < bytes {
        let column = COLUMN_BYTES.min(bytes - at);
        for (row, out) in rows.iter().zip(&mut decoded) {
            decode_column(row, &by_position, column, out);
        }
        for cursor in by_position.iter_mut().flatten() {
            cursor.skip(column);
        }
        at += column;
    }
    decoded.into_iter().map(Bytes::from).collect()
}

/// Appends the next column of one lost chunk to `out` without advancing the cursors.
pub(super) fn decode_column(row: &DecodeRow, survivors: &[Option<Cursor<'_>>], bytes: usize, out: &mut Vec<u8>) {
    let begin = out.len();
    for (number, &(position, log)) in row.steps.iter().enumerate() {
        let mut survivor = survivors[position as usize].clone().expect("a decode row refers only to survivors");
        if number == 0 {
            survivor.append_to(out, bytes);
        } else {
            survivor.add_to(&mut out[begin..]);
        }
        if log != 0 {
            let (units, rest) = out[begin..].as_chunks_mut::<UNIT_BYTES>();
            assert!(rest.is_empty(), "the column length must be a multiple of the unit size");
            ENGINE.mul(units, log);
        }
    }
}

/// Concatenates the parts, copying only if there are several.
fn contiguous(body: &[Bytes]) -> Bytes {
    match body {
        [contiguous] => contiguous.clone(),
        parts => parts.concat().into(),
    }
}
