//! Selects third-party features for tests, makes criterion an optional dev-dependency, and runs stress tests. See the README.

pub mod stress;

#[cfg(feature = "criterion")]
pub use criterion;
