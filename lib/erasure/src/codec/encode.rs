//! Computes parity chunks from data chunks.

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_core::stripe::CHUNK_ALIGNMENT;
use cairn_core::{Buffer, Buffers, Geometry};
use reed_solomon_simd::ReedSolomonEncoder;

use super::columns::Cursor;
use super::decode_matrix::decode_row;
use super::reconstruct::{self, decode_column};

/// k+m columns of this size fit in a core's L2 cache.
const COLUMN_BYTES: usize = 64 * 1024;

/// The maximum number of pooled encoders. More than one per core would never be in use at once.
const ENCODERS_MAX: usize = 16;

/// Encoders are reused because allocating their work space causes page faults. They carry no state between calls.
static ENCODERS: Mutex<Vec<ReedSolomonEncoder>> = Mutex::new(Vec::new());

/// Computes the parity of k data chunks of `chunk_bytes` each, which must be a multiple of the chunk alignment.
///
/// With k = 1, each parity chunk shares the data chunk's buffers.
pub fn encode(geometry: Geometry, chunk_bytes: usize, data: &[Vec<Bytes>]) -> Vec<Vec<Bytes>> {
    encode_with_visitor(geometry, chunk_bytes, data, &mut |_, _| {})
}

/// Receives a position and the next bytes of its chunk.
type Visitor<'a> = &'a mut dyn FnMut(usize, &[u8]);

/// Like [`encode`], and passes all bytes of all k+m chunks to a visitor while they are in the CPU cache.
pub fn encode_with_visitor(
    geometry: Geometry,
    chunk_bytes: usize,
    data: &[Vec<Bytes>],
    visit: Visitor<'_>,
) -> Vec<Vec<Bytes>> {
    assert_eq!(data.len(), geometry.k(), "as many data chunks as the geometry has");
    assert!(chunk_bytes > 0 && chunk_bytes.is_multiple_of(CHUNK_ALIGNMENT as usize), "chunks of {chunk_bytes} bytes");
    for chunk in data {
        assert_eq!(chunk.iter().map(Bytes::len).sum::<usize>(), chunk_bytes, "all chunks have the same length");
    }
    let parity = match (geometry.k(), geometry.parity()) {
        (_, 0) => Vec::new(),
        (1, copies) => vec![data[0].clone(); copies],
        _ if geometry.local_groups() > 0 => return weighted_sums(geometry, chunk_bytes, data, visit),
        _ => return transform(geometry, chunk_bytes, data, visit),
    };
    for (position, chunk) in data.iter().chain(&parity).enumerate() {
        chunk.iter().for_each(|part| visit(position, part));
    }
    parity
}

fn transform(geometry: Geometry, chunk_bytes: usize, data: &[Vec<Bytes>], visit: Visitor<'_>) -> Vec<Vec<Bytes>> {
    const SHARDS: &str = "every geometry is within the code's bounds, and every column is a multiple of 64 bytes";
    let (k, m) = (geometry.k(), geometry.parity());
    let mut encoder = match pop() {
        Some(encoder) => encoder,
        None => ReedSolomonEncoder::new(k, m, COLUMN_BYTES).expect(SHARDS),
    };
    let mut cursors: Vec<Cursor<'_>> = data.iter().map(|chunk| Cursor::new(chunk)).collect();
    let mut parity: Vec<Buffer> = (0..m).map(|_| Buffers::shared().take(chunk_bytes)).collect();
    let mut scratch = Vec::new();
    let mut at = 0;
    while at < chunk_bytes {
        let bytes = COLUMN_BYTES.min(chunk_bytes - at);
        encoder.reset(k, m, bytes).expect(SHARDS);
        for (position, cursor) in cursors.iter_mut().enumerate() {
            let column = cursor.column(bytes, &mut scratch);
            encoder.add_original_shard(column).expect(SHARDS);
            visit(position, column);
        }
        let coded = encoder.encode().expect("all data columns were added");
        for ((chunk, column), position) in parity.iter_mut().zip(coded.recovery_iter()).zip(k..) {
            visit(position, column);
            chunk.push(column);
        }
        at += bytes;
    }
    push(encoder);
    parity.into_iter().map(|chunk| vec![chunk.into_bytes()]).collect()
}

/// Computes each parity chunk as if it were lost and the data chunks were its survivors.
fn weighted_sums(geometry: Geometry, chunk_bytes: usize, data: &[Vec<Bytes>], visit: Visitor<'_>) -> Vec<Vec<Bytes>> {
    let (k, positions) = (geometry.k(), (0..geometry.positions() as u8).collect::<Vec<_>>());
    let rows: Vec<_> = positions[k..].iter().map(|&position| decode_row(geometry, &positions[..k], position)).collect();
    let mut cursors: Vec<_> = data.iter().map(|chunk| Some(Cursor::new(chunk))).collect();
    let mut parity: Vec<Buffer> = rows.iter().map(|_| Buffers::shared().take(chunk_bytes)).collect();
    let mut scratch = Vec::with_capacity(reconstruct::COLUMN_BYTES);
    for at in (0..chunk_bytes).step_by(reconstruct::COLUMN_BYTES) {
        let bytes = reconstruct::COLUMN_BYTES.min(chunk_bytes - at);
        for ((row, chunk), position) in rows.iter().zip(&mut parity).zip(k..) {
            scratch.clear();
            decode_column(row, &cursors, bytes, &mut scratch);
            visit(position, &scratch);
            chunk.push(&scratch);
        }
        for (position, cursor) in cursors.iter_mut().flatten().enumerate() {
            visit(position, cursor.column(bytes, &mut scratch));
        }
    }
    parity.into_iter().map(|chunk| vec![chunk.into_bytes()]).collect()
}

fn pop() -> Option<ReedSolomonEncoder> {
    ENCODERS.lock().pop()
}

fn push(encoder: ReedSolomonEncoder) {
    let mut encoders = ENCODERS.lock();
    if encoders.len() < ENCODERS_MAX {
        encoders.push(encoder);
    }
}
