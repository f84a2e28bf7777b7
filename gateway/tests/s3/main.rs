//! S3 integration tests over HTTP: a real gateway on a loopback port, a real metadata voter, and in-memory drives with
//! fault injection.
#![allow(clippy::unwrap_used, reason = "tests panic on unexpected results")]

mod access_keys;
mod aliases;
mod authorization;
mod authorization_model;
mod authorization_races;
mod authorization_scope;
mod batching;
mod buckets;
mod change_feed;
mod commit;
mod compression;
mod console_logins;
mod copy_object;
mod cors;
mod encrypted_digests;
mod encryption;
mod foreign_ids;
mod indirect_access;
mod lifecycle;
mod limits;
mod memory;
mod multipart;
mod notifications;
mod object_keys;
mod object_lock;
mod objects;
mod post_object;
mod read_ahead;
mod reads;
mod rename;
mod replication;
mod requests;
mod shared_locks;
mod signature_scope;
mod signatures;
mod size_boundaries;
mod support;
mod tables;
mod tagging;
mod unit;
mod unsupported_configurations;
mod versioning;
mod websites;
