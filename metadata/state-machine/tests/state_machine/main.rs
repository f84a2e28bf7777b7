//! Tests of the state machine: its operations, its checkers and its frozen formats.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod apply;
mod audit;
mod check;
mod formats;
mod garbage_collection;
mod roles;
mod unit;
