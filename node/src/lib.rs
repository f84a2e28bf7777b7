//! One running Cairn process. `README.md` describes the modules and their order.

mod admin;
mod alerts;
mod api_error;
mod backup;
pub mod config;
mod control;
pub mod drives;
pub mod environment;
pub mod extract;
pub mod fault_injection;
pub mod faults;
pub mod file_limit;
pub mod imports;
mod inspection;
mod jobs;
mod kms;
mod maintenance;
pub mod memory;
mod memory_monitor;
mod metadata_store;
mod metrics;
mod metrics_history;
pub mod otlp;
pub mod peers;
pub mod process;
pub mod recovery;
pub mod report;
pub mod request_log;
pub mod setup;
pub mod start;
mod status;
mod terminal;
pub mod threads;
mod trail;

pub use admin::minio_routes;
pub use metrics::listener::MetricsSource;
