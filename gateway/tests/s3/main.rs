//! The gateway over HTTP, as clients see it: a real server on a loopback port, a real metadata voter, drives in memory
//! that fail on demand.
#![allow(clippy::unwrap_used, reason = "a test stops where it is surprised")]

mod access_keys;
mod authority;
mod authorization_races;
mod authorization_scope;
mod boundaries;
mod buckets;
mod configurations;
mod copies;
mod cors;
mod crowds;
mod encrypted_digests;
mod encryption;
mod forms;
mod keys;
mod lifecycle;
mod limits;
mod locks;
mod memory;
mod multipart;
mod objects;
mod reading;
mod requests;
mod signatures;
mod support;
mod tagging;
mod upgrades;
mod versions;
mod websites;
