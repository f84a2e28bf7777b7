//! Changes the versions of a key during a standby's round. The caller has checked their Object Locks. Usage is counted, but
//! quotas are not enforced.

use cairn_core::{BucketId, ObjectKey};

use super::{ObjectUpdate, validate_attributes};
use crate::Rejection;
use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::operation::{SentVersion, VersionChoice};
use crate::rows::bucket::{BucketRow, Versioning};
use crate::rows::change::Event;
use crate::rows::object::{Attributes, ObjectRow, VersionKind};

fn open<'k>(rows: &mut Transaction<'_>, (bucket, key): (BucketId, &'k ObjectKey)) -> Result<ObjectUpdate<'k>, Stop> {
    let row = rows.require::<BucketRow>(&bucket)?;
    let object = ObjectUpdate::of(rows, (bucket, &row), key)?;
    // The primary sends the bucket's versioning setting only at the end of the round, so derive one from the ledger. Here it only
    // decides whether to look for older versions.
    let versioning =
        if object.ledger.versions == object.ledger.objects { Versioning::Off } else { Versioning::Enabled };
    Ok(ObjectUpdate { versioning, ..object })
}

/// Adds a version that the primary has sent, after removing `replaced`. The caller must have taken a reference to its content.
pub(crate) fn put(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    name: (BucketId, &ObjectKey),
    replaced: Option<&ObjectRow>,
    version: &SentVersion,
) -> Result<(), Stop> {
    version.attributes().map(validate_attributes).transpose()?;
    let mut object = open(rows, name)?;
    if let Some(replaced) = replaced {
        object.remove(rows, context, replaced, None)?;
        object.newest = rows.get_at(&object.newest_key)?;
    }
    if version.id.is_none() && object.choose(VersionChoice::Null).is_some() {
        return Err(malformed("the key has a null version already"));
    }
    let (event, kind) = match version.object.as_deref().cloned() {
        Some((attributes, content)) => (Event::Put, VersionKind::Object { attributes, content }),
        None => (Event::DeleteMarker, VersionKind::DeleteMarker),
    };
    let row = ObjectRow {
        version: context.version(),
        null: version.id.is_none(),
        modified: version.modified.into(),
        kind,
        older_null: None,
        writer: version.writer,
        since: None,
        origin: None,
        foreign_id: version.id.clone(),
    };
    let added = object.add_on_top(rows, context, row)?;
    object.close(rows, context, event, added)
}

pub(crate) fn amend(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    name: (BucketId, &ObjectKey),
    before: &ObjectRow,
    version: &SentVersion,
) -> Result<(), Stop> {
    let mut row = before.clone();
    let (VersionKind::Object { attributes, .. }, Some(wanted)) = (&mut row.kind, version.attributes()) else {
        return Err(Rejection::IsDeleteMarker.into());
    };
    let event = if attributes.lock == wanted.lock { Event::Tags } else { Event::Retention };
    let Attributes { tags, acl, lock, encryption, .. } = wanted.clone();
    *attributes = Attributes { tags, acl, lock, encryption, ..attributes.clone() };
    validate_attributes(attributes)?;
    let mut object = open(rows, name)?;
    let subject = object.amend(rows, context, before, row)?;
    object.close(rows, context, event, subject)
}

pub(crate) fn remove(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    name: (BucketId, &ObjectKey),
    row: &ObjectRow,
) -> Result<(), Stop> {
    let mut object = open(rows, name)?;
    let removed = object.remove(rows, context, row, None)?;
    object.close(rows, context, Event::Delete, removed)
}
