//! Examples of what state machine version 13 can newly store.

use cairn_core::request::PrincipalName;
use cairn_state_machine::batch::{Author, RELEASE_0_4_VERSION};
use cairn_state_machine::operation::{
    HistoryChange, IdentityChange, KeyRestore, Received, RestoreSource, StandbyChange,
};
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::change::ChangeRow;
use cairn_state_machine::rows::config::BucketConfig;
use cairn_state_machine::rows::history::{HistoryRow, SnapshotRow};
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::role::{RoleState, SiteRole};
use cairn_state_machine::rows::standby::{Fence, RolledBack, SyncReport, Tracking};
use cairn_state_machine::rows::trail::{
    Note, SecurityEventsRow, Topic, TrailIndexRow, TrailLedgerRow, TrailRow, TrailStartRow,
};
use cairn_state_machine::rows::website::WebsiteHostRow;

use super::*;

const BUCKET: BucketId = BucketId(5);
const HOST: &str = "www.example.org";
const ACCOUNT: EntityId = EntityId(111_122_223_333);
const POSITION: VersionId = VersionId { index: LogIndex(9), ordinal: 1 };

pub(crate) fn record() -> TrailRow {
    let (operation, text, bucket) = ("SetQuota".into(), "set a quota".into(), Some((BUCKET, "photos".into())));
    let (origin_key, role) = (Some("AKIA".into()), Some("role/session".into()));
    TrailRow {
        time: WallTime(7).into(),
        note: Note {
            account: ACCOUNT,
            operation,
            text,
            keep_days: 365,
            is_security_event: true,
            bucket,
            topic: Topic::Buckets,
        },
        access_key: Some("ASIA".into()),
        principal: Some(PrincipalName { user: "ada".into(), account: ACCOUNT.0, origin_key, role }),
        source: Some([10, 0, 0, 7].into()),
        dropped: None,
    }
}

pub(super) fn batch() -> Batch {
    let TrailRow { note, access_key: key, principal, .. } = record();
    let source = Some("2001:db8::7".parse().unwrap());
    let authors = Some(vec![Author { first: 0, key, principal, source, note: Some(Box::new(note)) }]);
    let proposal = Proposal { request: None, operations: vec![Operation::DeleteBucket { id: BUCKET }], authors };
    Batch { machine_version: RELEASE_0_4_VERSION, time: WallTime(7), proposals: vec![proposal], confirmed_time: None }
}

pub(super) fn rows(on: &mut impl Examples) {
    on.row("trail", &POSITION, record());
    on.row("trail_gap", &POSITION, TrailRow { dropped: Some(3), ..record() });
    on.row("trail_index", &(record().note.share(), POSITION), TrailIndexRow);
    on.row(
        "trail_ledger",
        &record().note.share(),
        TrailLedgerRow { bytes: 200, start: POSITION, gap_reported: Some(WallTime(8)) },
    );
    on.row("trail_start", &(), TrailStartRow { start: POSITION });
    on.row("security_events", &(), SecurityEventsRow { count: 2, latest: vec![record()] });
    let change = ChangeRow { principal: record().principal, ..history::change() };
    on.row("change_with_principal", &(BUCKET, POSITION), change);
    let key = AccessKeyRow {
        encrypted_secret: vec![9].into(),
        owner: EntityId(1 << 63),
        created: WallTime(1),
        generation: LogIndex(2),
        changed: LogIndex(3),
        active: true,
        expires: None,
        last_used: None,
        retired: false,
        is_site_key: None,
        policy: Some("{}".into()),
    };
    on.row("restricted_access_key", &"AKIA".to_owned(), key);
    let snapshot = SnapshotRow { created: WallTime(7).into(), protected: true, payers: None, lifetime: Some(604_800) };
    on.row("snapshot_with_lifetime", &(BUCKET, LogIndex(9), "before-rewind-9".into()), snapshot);
    on.row("change_with_term", &(BUCKET, POSITION), ChangeRow { term: Some(2), ..history::change() });
    on.row("bucket_owner_only", &BUCKET, BucketRow { is_owner_only: Some(true), ..history::bucket() });
    let tracking =
        Tracking { removed_early_until: Some(WallTime(2)), missed_events: Some(LogIndex(9)), ..Tracking::default() };
    let history = HistoryRow { tracking: Some(tracking), ..HistoryRow::new(POSITION, WallTime(1)) };
    on.row("history_with_early_removal", &BUCKET, history);
    on.row("website_host", &HOST.to_owned(), WebsiteHostRow { bucket: BUCKET });
}

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    let add_key = IdentityChange::AddKey {
        id: "AKIA".into(),
        owner: EntityId(1 << 63),
        encrypted_secret: vec![9].into(),
        expires: None,
        created: WallTime(1),
        policy: Some("{}".into()),
    };
    let fence = Fence { state: RoleState { role: SiteRole::Standby, term: 1 }, token: 3 };
    let report = SyncReport {
        permissions_synced: Some(WallTime(2)),
        rolled_back: Some(RolledBack::Other),
        ..SyncReport::new(WallTime(1), false, None)
    };
    let two_primaries = SyncReport { has_two_primaries: Some(true), ..SyncReport::new(WallTime(1), false, None) };
    let restore = |source, replaces| {
        let key = ObjectKey::new("a").unwrap();
        Operation::History(
            BUCKET,
            HistoryChange::RestoreKey(KeyRestore { key, source, replaces, administrator: false }),
        )
    };
    vec![
        ("restore_key_from_history", restore(RestoreSource::History(LogIndex(8)), None)),
        ("restore_key_from_version", restore(RestoreSource::Version(POSITION), Some(POSITION))),
        (
            "receive_permissions",
            Operation::Receive(fence, Received::Permissions(BUCKET, vec![BucketConfig::Policy("{}".into())])),
        ),
        ("receive_event_gap", Operation::Receive(fence, Received::MissedEvents(BUCKET))),
        ("standby_report_rollback", Operation::Standby(Box::new(StandbyChange::Report(report)))),
        ("standby_report_two_primaries", Operation::Standby(Box::new(StandbyChange::Report(two_primaries)))),
        ("add_restricted_key", add_key.into()),
        ("replace_credential_salt", Operation::ReplaceCredentialSalt([7; 32].into())),
        ("record_request", Operation::RecordRequest("ClearDrive".into(), "requested a reset".into())),
        ("add_website_host", Operation::AddWebsiteHost(HOST.into(), BUCKET)),
        ("remove_website_host", Operation::RemoveWebsiteHost(HOST.into())),
    ]
}

#[test]
fn nothing_new_is_proposed_before_version_13() {
    for (name, operation) in operations() {
        assert_eq!(operation.min_version(), RELEASE_0_4_VERSION, "{name}");
    }
}
