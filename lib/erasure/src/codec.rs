//! Encoding and reconstruction, for Reed-Solomon codes and local reconstruction codes. No I/O.
//!
//! The code combines only bytes at the same offset in each chunk, so both directions work on cache-sized columns. The
//! smallest column is [`CHUNK_ALIGNMENT`](cairn_core::stripe::CHUNK_ALIGNMENT) bytes.
//!
//! - [`encode`]: computes Reed-Solomon parity with reed-solomon-simd, and other parity as weighted sums of the data
//! - [`reconstruct`]: computes lost data or parity chunks as weighted sums of others
//! - `decode_matrix`: computes and caches the weights for each erasure pattern
//! - `columns`: a cursor over non-contiguous chunks
//!
//! The parity is part of the on-disk format and must never change. [`Code`](cairn_core::chunk::Code) identifies it, and
//! test vectors pin it.

mod columns;
mod decode_matrix;
mod encode;
mod reconstruct;

pub use encode::{encode, encode_with_visitor};
pub use reconstruct::{Survivor, reconstruct};

#[cfg(test)]
mod tests;
