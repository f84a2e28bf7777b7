//! The limit on open files, and the part of it that clients may use.

use cairn_gateway::frontend;
use rustix::process::{Resource, getrlimit};

pub fn raise_limit() {
    if let Err(error) = cairn_platform::process::raise_file_limit() {
        tracing::warn!(%error, "could not raise the limit on open files");
    }
}

/// The limit on client connections, at most `wanted`. Half of the descriptors are reserved for drives and other nodes:
/// if clients could use them all, opening a file would fail, and no new connection could be accepted to displace an old
/// one. The console's connections count towards the clients' half, but S3 keeps at least half of that.
pub fn connections_max(wanted: usize, has_console: bool) -> usize {
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
    let console = if has_console { frontend::CONNECTIONS_MAX } else { 0 };
    let allowed = limit.map_or(wanted, |limit| wanted.min(limit / 2 - console.min(limit / 4)));
    if allowed < wanted {
        tracing::warn!(
            allowed,
            wanted,
            "the limit on open files reduces the number of client connections; raise ulimit -n"
        );
    }
    allowed
}
