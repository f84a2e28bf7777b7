//! May these drives start, and how? These pure functions answer that for a real process and for the simulator.
//!
//! ```text
//! standalone   open the log -+-> without_log: copy it, exclude drives, or fail
//!                            +-> with_log -> without_quorum, if too few drives are present -> drives::plan
//! member       generation -> open the log -+-> without_log: ask for a new member id, or fail
//!                                          +-> with_log: rejoin, halt or catch up
//! ```
//!
//! Each step has its own function and its own result, because the facts for one step exist only after the step before it, and some
//! cost a scan of all stripes. `docs/design/start.md` has the table that the tests check.

pub(super) mod drives;
pub(super) mod member;
pub(super) mod standalone;
#[cfg(test)]
mod tests;
