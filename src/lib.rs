//! The `cairn` command line. Server logic is in `cairn-node`, and the admin API client is in `cairn-admin-api`.
//!
//! - [`commands`]: one module per command, with its arguments, its API calls and its rendering
//! - `connection`: finds the endpoints and credentials that a command uses
//! - `output`: tables, progress bars and confirmation prompts
//! - [`dev`]: `cairn dev`, a local cluster for development

pub mod commands;
mod connection;
pub mod dev;
mod logging;
mod output;
