//! Reads the facts that release 0.2.0 stored only as phrases in messages. An upgrade rewrites no rows, so such a row can still exist.
//! Later rows have a typed field for each fact, and no other module parses Cairn's own messages.

/// Whether a backup's failure says that another copy of the cluster has written to the backup location.
pub fn is_displaced(reason: &str) -> bool {
    reason.starts_with("another copy of this cluster has written to the backup location")
}

/// Whether a migration could not copy a key because of a conflict.
pub fn is_conflict(reason: &str) -> bool {
    reason.ends_with("; resolve it by hand")
}

/// Whether the `source` of a recovery says that the recovery is a drill.
pub fn is_drill(source: &str) -> bool {
    source.starts_with("a drill with ")
}
