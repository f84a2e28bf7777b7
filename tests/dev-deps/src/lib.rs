//! Selects third-party features for tests, makes criterion an optional dev-dependency, and runs stress tests. See the README.

pub mod stress;

#[cfg(feature = "criterion")]
pub use criterion;

// The allocator of the benchmarks. `cargo measure` selects the server's, and `cargo lint` avoids compiling it.
#[cfg(not(feature = "jemalloc"))]
pub use std::alloc::System as Allocator;
#[cfg(feature = "jemalloc")]
pub use tikv_jemallocator::Jemalloc as Allocator;
