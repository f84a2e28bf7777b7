//! The metadata schema: one module per kind of row.

pub mod access_key;
pub mod acl;
pub mod bucket;
pub mod cluster;
pub mod config;
pub mod cors;
pub mod encryption;
pub mod extent;
pub mod garbage;
pub mod inline;
pub mod lifecycle;
pub mod lock;
pub mod manifest;
pub mod object;
pub mod owner;
pub mod profile;
pub mod quarantine;
pub mod repair;
pub mod session;
pub mod spent;
pub mod stripe;
pub mod topology;
pub mod upload;
pub mod website;
