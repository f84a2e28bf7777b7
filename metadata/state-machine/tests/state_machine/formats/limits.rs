//! Examples of limits and of the rows that name their writer.

use core::num::NonZeroU64;

use cairn_core::BucketId;
use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::bucket::{Quota, Usage};
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::limit::{LimitRow, LimitScope, RateLimit};
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::rows::upload::UploadRow;

use super::{Examples, key, object, upload, upload_row};

const USER: EntityId = EntityId(1 << 63 | 7);
const BUCKET: BucketId = BucketId(9 << 16);

fn limits() -> LimitRow {
    let rate = RateLimit { requests: NonZeroU64::new(100), bytes: NonZeroU64::new(1 << 20) };
    LimitRow { rate, quota: Quota { bytes: Some(1 << 40), objects: None } }
}

pub(super) fn rows(on: &mut impl Examples) {
    on.row("limit", &USER, limits());
    on.row("usage", &USER, Usage { bytes: 1 << 40, objects: 3 });
    on.row("object_of_user", &(BUCKET, key()), ObjectRow { writer: Some(USER), ..object() });
    on.row("upload_of_user", &(BUCKET, key(), upload()), UploadRow { writer: Some(USER), ..upload_row() });
}

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    vec![
        ("set_limits_of_user", Operation::SetLimits(LimitScope::Entity(USER), limits())),
        ("set_limits_of_bucket", Operation::SetLimits(LimitScope::Bucket(BUCKET), limits())),
    ]
}
