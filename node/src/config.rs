//! Settings, key files and the state directory.

pub mod access_log;
pub mod address;
pub mod backup;
pub mod cluster_file;
pub mod cluster_secret;
pub mod console;
pub mod credentials;
pub mod join_token;
pub mod key_files;
pub mod log_retention;
pub mod master_keys;
pub mod node;
pub mod node_tls;
pub mod otlp;
pub mod peer_secrets;
pub mod peers_file;
pub mod permissions;
pub mod ranges;
pub mod secret;
pub mod settings;
pub mod sources;
pub mod state_dir;
pub mod tls;
pub mod trusted_proxy;
pub mod vault;
