//! Test harness for real Cairn processes.
//!
//! - [`server`]: one server process on a free loopback port
//! - [`cluster`]: a cluster started by `cairn dev --processes N`
//! - `testbed`: named machines as the documentation uses them; [`guide`]: runs the commands of a guide on them
//! - [`s3`]: an S3 client that never retries and distinguishes failures from unknown outcomes
//! - [`clients`]: aws-cli and boto3
//! - [`minio`]: a MinIO server
//! - [`trail`]: assertions on the audit trail
//! - [`webhook`]: a receiver of notifications
//! - [`disks`]: small real filesystems for out-of-space tests
//! - [`object_mix`]: objects of every kind, for disaster recovery tests
//! - [`measure`]: helpers for benchmarks
//! - [`history`]: the linearizability checker
//! - [`seed`]: reproducible seeds for randomized tests

pub mod clients;
pub mod cluster;
pub mod disks;
pub mod guide;
pub mod history;
mod long;
pub mod measure;
pub mod minio;
pub mod object_mix;
pub mod s3;
pub mod seed;
pub mod server;
mod skip;
mod testbed;
pub mod trail;
pub mod webhook;

pub use cluster::Cluster;
pub use guide::Guide;
pub use history::History;
pub use long::{long, long_or_selected};
pub use minio::Minio;
pub use s3::{Response, S3};
pub use seed::Seed;
pub use server::Server;
pub use skip::skip;
pub use testbed::Testbed;
