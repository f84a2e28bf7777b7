//! Tests of `raft::volatile`.

use bytes::Bytes;
use cairn_metadata::raft::volatile::{VolatileEntries, append, end, read_from};
use cairn_oplog::LogRecord;

#[test]
fn volatile_entries_follow_log_and_truncation_is_rejected() {
    let volatile = VolatileEntries::default();
    assert_eq!((read_from(&volatile, 3, 9), end(&volatile)), ((9, vec![]), None));
    let entry = Bytes::from_static(b"empty");
    append(&volatile, vec![LogRecord::Append { first_index: 7, entries: vec![entry.clone()] }]).unwrap();
    assert_eq!(read_from(&volatile, 3, 8), (7, vec![]));
    assert_eq!(read_from(&volatile, 7, 8), (8, vec![entry]));
    assert_eq!(end(&volatile), Some(8));
    assert!(append(&volatile, vec![LogRecord::Truncate { from_index: 3 }]).is_err());
}
