//! The limit on open files, and the parts of it that clients and drives may use.

use cairn_gateway::frontend;
use rustix::process::{Resource, getrlimit};

/// Each start reserves file descriptors for this many more drives, because a drive added later gets a full share.
const SPARE_DRIVES: usize = 2;

/// The bounds on the number of segments that a drive keeps open. The maximum covers 2 TiB.
const OPEN_SEGMENTS_MIN: usize = 16;
const OPEN_SEGMENTS_MAX: usize = 8192;

fn limit() -> Option<usize> {
    getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok())
}

/// How many segments each drive keeps open. The drives share a quarter of the file descriptors; a segment takes two.
pub fn open_segments_max(drives: usize) -> usize {
    (limit().unwrap_or(usize::MAX) / 4 / 2 / (drives + SPARE_DRIVES)).clamp(OPEN_SEGMENTS_MIN, OPEN_SEGMENTS_MAX)
}

/// How many connections replication and migration may add for distant targets, at most `wanted`.
pub fn target_connections_max(wanted: usize) -> usize {
    limit().map_or(wanted, |limit| wanted.min(limit / 8))
}

pub fn raise_limit() {
    if let Err(error) = cairn_platform::process::raise_file_limit() {
        tracing::warn!(%error, "could not raise the limit on open files");
    }
}

/// The limit on client connections, at most `wanted`. Half of the descriptors are reserved for drives and other nodes:
/// if clients could use them all, opening a file would fail, and no new connection could be accepted to displace an old
/// one. The console's connections count towards the clients' half, but S3 keeps at least half of that.
pub fn connections_max(wanted: usize, has_console: bool) -> usize {
    let console = if has_console { frontend::CONNECTIONS_MAX } else { 0 };
    let allowed = limit().map_or(wanted, |limit| wanted.min(limit / 2 - console.min(limit / 4)));
    if allowed < wanted {
        tracing::warn!(
            allowed,
            wanted,
            "the limit on open files reduces the number of client connections; raise ulimit -n"
        );
    }
    allowed
}
