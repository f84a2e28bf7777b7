//! `cairn`: the command line, and the only place where the roles are wired together.
//!
//! ```text
//! cli -> dev    -> dev/directories (a plan) -> assembly (drives, log, rows, gateway, repair) -> admin (status)
//!     -> server -> server/directories --------> the same; alone (serves until it is told to end)
//!     -> node   -> node/config ---------------> assembly/member, ties (other nodes)
//!     -> ask    -> a running server's admin API -> show
//! ```
//!
//! - [`cli`]: what can be typed; [`config_file`]: what stands in a file instead
//! - [`dev`]: the one-process server: directories, printing, signals
//! - [`server`]: one machine, for production; [`alone`]: what both have in common; [`doctor`]: what makes it less safe than it looks
//! - [`node`]: one member of a cluster, by its file; [`again`]: when a process begins again by itself
//! - [`assembly`]: the roles of one process, started in order and stopped in reverse; [`ties`]: what ties it to other nodes
//! - [`admin`]: what a running server answers to `cairn status` and others; [`status`]: the answer itself
//! - [`ask`]: asking a running server; [`show`]: what a person sees; [`say`]: what is said on standard output
//! - [`audit`]: whether the ledger balances; [`raft`]: the members of the log
//! - [`log`]: the log for people, who asked for what; [`history`]: how much of it is kept; [`calendar`]: how moments are written
//! - [`metrics`]: what Prometheus is told; [`log_lines`]: what is logged to standard error
//! - [`drain`]: taking drives out of use; [`repair`]: orders to repair; [`rebalance`]: where data would be written today
//! - [`profile`]: what storage classes ask for; [`zone`]: what fails together
//! - [`secret`]: by what nodes know each other; [`progress`]: how far a command is
//! - [`bucket`]: what buckets hold; [`unreadable`]: which objects cannot be read; [`placement`]: where the bytes of one are
//! - [`names`]: nodes by address and drives by path
//! - [`on_site`]: what only the node can do or say that has a drive
//! - [`bench`]: a load on any S3 server, which the crate `cairn-bench` makes
//! - [`credentials`]: the root key; [`key_files`]: where and how keys are stored; [`tls`]: the certificate
//! - [`descriptors`]: the limit on open files

pub mod admin;
pub mod again;
pub mod alone;
pub mod ask;
pub mod assembly;
pub mod audit;
pub mod bench;
pub mod bucket;
pub mod calendar;
pub mod cli;
pub mod config_file;
pub mod credentials;
pub mod descriptors;
pub mod dev;
pub mod doctor;
pub mod drain;
pub mod history;
pub mod key_files;
pub mod log;
pub mod log_lines;
pub mod master_keys;
pub mod metrics;
pub mod names;
pub mod node;
pub mod on_site;
pub mod placement;
pub mod profile;
pub mod progress;
pub mod raft;
pub mod rebalance;
pub mod repair;
pub mod say;
pub mod secret;
pub mod server;
pub mod show;
pub mod status;
pub mod ties;
pub mod tls;
pub mod unreadable;
pub mod zone;
