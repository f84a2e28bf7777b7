//! Examples of the rows, operations and outcomes with foreign version ids.

use cairn_core::{BucketId, ClusterId, WallTime};
use cairn_state_machine::batch::RELEASE_0_3_VERSION;
use cairn_state_machine::operation::{Import, ImportPlace, Operation, VersionChoice};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::change::{ChangeRow, VersionSummary};
use cairn_state_machine::rows::foreign_id::{ForeignId, ForeignIdRow, IdPrefix};
use cairn_state_machine::rows::migration::MigrationRow;
use cairn_state_machine::rows::object::{ObjectRow, VersionKind};
use cairn_state_machine::{Conditions, Outcome};

use super::{Examples, history, key, migration, object, version};

const BUCKET: BucketId = BucketId(9 << 16);

fn prefix() -> IdPrefix {
    IdPrefix::new(ClusterId(1), version())
}

pub(crate) fn marker() -> ObjectRow {
    ObjectRow { kind: VersionKind::DeleteMarker, foreign_id: ForeignId::new("3/L4kqtJl+").ok(), ..object() }
}

pub(super) fn rows(on: &mut impl Examples) {
    on.row("bucket_with_id_prefix", &BUCKET, BucketRow { id_prefix: Some(prefix()), ..history::bucket() });
    on.row("migration_keeping_ids", &BUCKET, MigrationRow { keeps_ids: Some(true), ..migration::migration() });
    on.row("object_with_foreign_id", &(BUCKET, key()), marker());
    on.row("foreign_id", &ForeignIdRow::key_of(BUCKET, &key(), &marker()).unwrap(), ForeignIdRow {});
    let change = ChangeRow { subject: VersionSummary::of(&marker()), ..history::change() };
    on.row("change_with_foreign_id", &(BUCKET, version()), change);
}

pub(super) fn import() -> Operation {
    let foreign_id = marker().foreign_id;
    let import =
        Import { migration: version(), place: ImportPlace::Rank(2), null: false, modified: WallTime(5), foreign_id };
    let (version, conditions) = (VersionChoice::Newest, Conditions::default());
    let operation =
        import.of(Operation::DeleteObject { bucket: BUCKET, key: key(), version, conditions, bypass: None });
    assert_eq!(operation.min_version(), RELEASE_0_3_VERSION);
    operation
}

pub(super) fn outcomes() -> [(&'static str, Outcome); 3] {
    let (version, null) = (version(), false);
    let id = || Some(prefix().id_at(version));
    [
        ("put_with_foreign_id", Outcome::Put { version, null, modified: WallTime(5), foreign_id: id() }),
        ("deleted_with_foreign_id", Outcome::Deleted { version: Some(version), null, marker: true, foreign_id: id() }),
        ("updated_with_foreign_id", Outcome::AttributesUpdated { version, null, foreign_id: id() }),
    ]
}
