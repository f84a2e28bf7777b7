//! Tests of `lease`.

use cairn_core::{LogIndex, NodeId, SessionId};
use cairn_repair::lease::{Leader, leader};
use cairn_state_machine::rows::session::{Lease, LeaseRow, SessionKind, SessionRow};
use cairn_state_machine::{MapRows, Row};

#[test]
fn lease_is_valid_only_while_its_session_exists() {
    let (mut rows, session) = (MapRows::default(), SessionId(7));
    assert_eq!(leader(&rows).unwrap(), None);
    let lease = LeaseRow { holder: session, since: LogIndex(3) };
    rows.apply([(LeaseRow::key(&Lease::Repair), Some(lease.encode()))]);
    assert_eq!(leader(&rows).unwrap(), None, "a lease without a session has no holder");
    let row = SessionRow {
        kind: SessionKind::Repair,
        node: NodeId(4),
        registered: LogIndex(2),
        renewed: LogIndex(2),
        write_watermark: 0,
        read_watermark: LogIndex(2),
        completed_below: 0,
    };
    rows.apply([(SessionRow::key(&session), Some(row.encode()))]);
    assert_eq!(leader(&rows).unwrap(), Some(Leader { session, node: NodeId(4), since: LogIndex(3) }));
}
