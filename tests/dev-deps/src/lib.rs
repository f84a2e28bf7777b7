//! Selects third-party features for tests, and makes criterion an optional dev-dependency. See the README.

#[cfg(feature = "criterion")]
pub use criterion;
