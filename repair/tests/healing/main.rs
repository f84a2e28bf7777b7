//! Integration tests of the repair daemon on a real metadata node, with in-memory drives that fail and return. Lost
//! data is rebuilt or re-encoded, returning drives are reused, and every object stays readable throughout.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod backup;
mod cluster;
mod compaction;
mod corruption;
mod downloads;
mod draining;
mod fairness;
mod full_nodes;
mod gc;
mod hanging;
mod history;
mod idle;
mod jobs;
mod lease;
mod lifecycle;
mod local_groups;
mod moving;
mod network;
mod offsite;
mod passes;
mod races;
mod rebalancing;
mod recovery;
mod reshaping;
mod rewriting;
mod settings;
mod streaming;
mod tiers;
mod unit;
