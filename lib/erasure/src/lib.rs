//! Erasure coding: the codec, and building, writing and reading stripes.
//!
//! ```text
//! extents -> StripeBuilder -> EncodedStripe -> StripeWriter -> drives -> WrittenStripe (for the metadata)
//! bytes   <- StripeReader  <- StripePlacement (from the metadata)
//!                 ^ any k chunks of k+m, or a local group of k+l+g
//! ```
//!
//! - `stripe_builder`: lays out, encodes and checksums extents; no I/O
//! - `stripe_writer`: stores all chunks durably on distinct drives, replacing drives that fail
//! - `stripe_reader`: verified, degraded and hedged reads; chunk reconstruction for repair
//! - [`codec`]: parity computation and reconstruction; no I/O
//! - `toc`: a stripe's table of contents
//! - `pool`: runs CPU-heavy work off the async threads
//!
//! The caller decides which drives are usable, condemns the chunks that a failed write leaves behind, and reserves
//! memory for a write (the extents' bytes, plus m/k of that for parity).
//!
//! Terms: a **position** is the index of a chunk in its stripe, data first; a **column** is the same byte range in
//! several chunks; a **survivor** is a chunk from which others are decoded; an **attempt** is a name under which a
//! chunk may exist on a drive.

pub mod codec;
mod pool;
mod stripe_builder;
mod stripe_placement;
mod stripe_reader;
mod stripe_walk;
mod stripe_writer;
mod toc;

pub use pool::CodingPool;
pub use stripe_builder::{EncodedStripe, ExtentSpan, StripeBuilder, StripeExtent};
pub use stripe_placement::{ChunkLocation, PositionFault, StripePlacement};
pub use stripe_reader::{ChunkSource, ReadStripeError, ReadTocError, StripeReader};
pub use stripe_walk::{FoundStripe, StripeWalk};
pub use stripe_writer::{Attempt, Stragglers, StripeWriter, Targets, WriteStripeError, WrittenStripe};
pub use toc::{InvalidToc, Origin, TocEntry, read_toc};
