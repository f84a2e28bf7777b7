//! Builds a stripe from extents: layout, erasure coding and checksums. No I/O.
//!
//! ```text
//! push extents ---> | extents | zeros | table of contents |      split into k chunks
//!                   | chunk 0 | chunk 1 | ... | chunk k-1 | ---> parity ---> one header of block checksums per chunk
//! ```
//!
//! Data chunks are slices of the extents' own buffers. A chunk is copied only if it would consist of many small slices.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use cairn_core::chunk::{ChunkHeader, ChunkName, ChunkRecord, HeaderBuilder};
use cairn_core::stripe::StripeShape;
use cairn_core::units::{EXTENT_BYTES_MAX, STRIPE_EXTENTS_MAX};
use cairn_core::{BucketId, ExtentId, Geometry, ObjectKey, StripeId, VersionId, WallTime, WriteId};

use crate::codec::encode_with_visitor;
use crate::pool::CodingPool;
use crate::toc::{Origin, TRAILER_BYTES, TocEntry, TocWriter};

/// A chunk whose average slice is shorter than this is copied into one buffer: SIMD code loses more time at the
/// boundaries than the copy costs.
const SLICE_BYTES_MIN: usize = 16 * 1024;

/// A stripe with several extents is padded so that each chunk is a whole number of blocks, if that adds at most 1/16 to its
/// length. Block-sized extents then stay block-aligned, and reading one verifies no extra block.
const PADDING_DIVISOR: u64 = 16;

/// Stripes up to this size are built on the calling thread, in at most half a millisecond. On busy cores, handing the work to
/// another thread takes just as long, and would delay a whole batch of small objects.
const INLINE_BUILD_BYTES_MAX: usize = 512 * 1024;

#[derive(Debug, Clone)]
pub struct StripeExtent {
    pub id: ExtentId,
    pub bucket: BucketId,
    pub key: ObjectKey,
    /// `None` for a first write, whose version is assigned at commit.
    pub version: Option<VersionId>,
    /// The part number, in a multipart upload.
    pub part: Option<u16>,
    /// The extent's offset in the object or part.
    pub object_offset: u64,
    pub origin: Option<Origin>,
    pub data: Vec<Bytes>,
}

impl StripeExtent {
    pub fn length(&self) -> u64 {
        self.data.iter().map(|part| part.len() as u64).sum()
    }
}

#[derive(Debug)]
pub struct StripeBuilder {
    id: StripeId,
    geometry: Geometry,
    block_bytes: u32,
    written: WallTime,
    extents: Vec<ExtentSpan>,
    parts: Vec<Bytes>,
    used: u64,
    toc: TocWriter,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExtentSpan {
    pub id: ExtentId,
    pub offset: u64,
    pub length: u64,
}

/// An encoded and checksummed stripe, ready to be written. Cheap to clone.
#[derive(Debug, Clone)]
pub struct EncodedStripe {
    pub id: StripeId,
    pub shape: StripeShape,
    /// In position order. All use the stripe's id as their write id.
    pub chunks: Vec<ChunkRecord>,
    /// In the order in which they were pushed.
    pub extents: Vec<ExtentSpan>,
}

impl StripeBuilder {
    /// `block_bytes` is one of the sizes in [`cairn_core::stripe`]. `written` is only recorded in the chunk headers.
    pub fn new(id: StripeId, geometry: Geometry, block_bytes: u32, written: WallTime) -> Self {
        let (extents, parts, toc) = (Vec::new(), Vec::new(), TocWriter::default());
        Self { id, geometry, block_bytes, written, extents, parts, used: 0, toc }
    }

    /// Whether the extent fits. Any extent fits an empty stripe.
    pub fn can_fit(&self, extent: &StripeExtent) -> bool {
        let toc = (self.toc.bytes() + TocEntry::bytes_max(&extent.key)) as u64;
        self.extents.len() < STRIPE_EXTENTS_MAX && self.shape_for(self.used + extent.length() + toc).is_some()
    }

    pub fn len(&self) -> usize {
        self.extents.len()
    }

    pub fn is_empty(&self) -> bool {
        self.extents.is_empty()
    }

    pub fn extent_bytes(&self) -> u64 {
        self.used
    }

    /// Adds an extent. It must [fit](Self::can_fit), and its length must be between 1 and `EXTENT_BYTES_MAX`.
    pub fn push(&mut self, extent: StripeExtent) {
        assert!(self.can_fit(&extent), "the caller checked that the extent fits");
        let length = extent.length();
        assert!((1..=EXTENT_BYTES_MAX).contains(&length), "an extent of {length} bytes");
        let StripeExtent { id, bucket, key, version, part, object_offset, origin, data } = extent;
        let offset = self.used;
        self.toc.push(&TocEntry { extent: id, bucket, key, version, part, object_offset, offset, length, origin });
        self.parts.extend(data.into_iter().filter(|part| !part.is_empty()));
        self.used += length;
        self.extents.push(ExtentSpan { id, offset, length });
    }

    /// Lays out, encodes and checksums the stripe. Takes about a millisecond per four MiB; see [`Self::build_on`].
    pub fn build(mut self) -> EncodedStripe {
        assert!(!self.is_empty(), "a stripe holds at least one extent");
        let shape = self.shape_for(self.used + self.toc.bytes() as u64).expect("every extent was checked to fit");
        let zeros = shape.data_bytes() - self.used - self.toc.bytes() as u64;
        let mut tail = Vec::with_capacity(zeros as usize + self.toc.bytes());
        tail.resize(zeros as usize, 0);
        self.toc.finish(self.id, &mut tail);
        assert!(tail.len() >= TRAILER_BYTES, "a table of contents has a trailer");
        self.parts.push(Bytes::from(tail));

        let mut bodies = split_into_chunks(self.parts, shape);
        let name = |position: usize| ChunkName { stripe: self.id, position: position as u8, write: self.id.0 };
        let mut headers: Vec<HeaderBuilder> =
            (0..shape.geometry.positions()).map(|at| HeaderBuilder::new(name(at), shape)).collect();
        let hash = &mut |position: usize, bytes: &[u8]| headers[position].update(bytes);
        bodies.extend(encode_with_visitor(shape.geometry, shape.chunk_bytes as usize, &bodies, hash));
        let record =
            |(header, body): (HeaderBuilder, _)| ChunkRecord { header: Arc::new(header.finish(self.written)), body };
        let chunks = headers.into_iter().zip(bodies).map(record).collect();
        EncodedStripe { id: self.id, shape, chunks, extents: self.extents }
    }

    /// Like [`Self::build`], but uses the pool for large stripes.
    pub async fn build_on(self, pool: &CodingPool) -> EncodedStripe {
        match self.used as usize {
            ..=INLINE_BUILD_BYTES_MAX => self.build(),
            bytes => pool.run(bytes, move || self.build()).await,
        }
    }

    fn shape_for(&self, data_bytes: u64) -> Option<StripeShape> {
        let whole_blocks = data_bytes.next_multiple_of(u64::from(self.block_bytes) * self.geometry.k() as u64);
        let is_shared = self.extents.len() > 1;
        if is_shared && whole_blocks - data_bytes <= data_bytes / PADDING_DIVISOR {
            let shape = StripeShape::for_data(whole_blocks, self.geometry, self.block_bytes);
            if shape.is_some() {
                return shape;
            }
        }
        StripeShape::for_data(data_bytes, self.geometry, self.block_bytes)
    }
}

impl EncodedStripe {
    /// Returns a copy of a chunk with another write id. Every block checksum covers the write id (invariant 5), so the data is
    /// hashed again.
    pub fn chunk_for_attempt(&self, position: u8, write: WriteId) -> ChunkRecord {
        let chunk = &self.chunks[position as usize];
        if chunk.header.name().write == write {
            return chunk.clone();
        }
        let name = ChunkName { stripe: self.id, position, write };
        let header = &chunk.header;
        let header =
            ChunkHeader::compute(name, header.geometry(), header.block_bytes(), header.written_at(), &chunk.body);
        ChunkRecord { header: Arc::new(header), body: chunk.body.clone() }
    }
}

/// Splits the data into k chunks without copying large slices.
fn split_into_chunks(parts: Vec<Bytes>, shape: StripeShape) -> Vec<Vec<Bytes>> {
    let chunk_bytes = shape.chunk_bytes as usize;
    let mut parts = parts.into_iter();
    let mut rest = Bytes::new();
    let bodies: Vec<Vec<Bytes>> = (0..shape.geometry.k())
        .map(|_| {
            let mut body = Vec::new();
            let mut wanted = chunk_bytes;
            while wanted > 0 {
                if rest.is_empty() {
                    rest = parts.next().expect("the padding fills the data chunks");
                }
                let piece = rest.split_to(wanted.min(rest.len()));
                wanted -= piece.len();
                body.push(piece);
            }
            coalesce(body, chunk_bytes)
        })
        .collect();
    assert!(rest.is_empty() && parts.next().is_none(), "the padding does not exceed the data chunks");
    bodies
}

fn coalesce(body: Vec<Bytes>, chunk_bytes: usize) -> Vec<Bytes> {
    if body.len() == 1 || chunk_bytes / body.len() >= SLICE_BYTES_MIN {
        return body;
    }
    let mut whole = BytesMut::with_capacity(chunk_bytes);
    for piece in &body {
        whole.extend_from_slice(piece);
    }
    vec![whole.freeze()]
}

#[cfg(test)]
mod tests;
