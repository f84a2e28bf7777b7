//! S3 integration tests over HTTP: a real gateway on a loopback port, a real metadata voter, and in-memory drives with
//! fault injection.
#![allow(clippy::unwrap_used, reason = "tests panic on unexpected results")]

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
mod versions;
mod websites;
