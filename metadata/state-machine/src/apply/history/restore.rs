//! Gives a key an earlier object back, without losing the one that it has now.

use cairn_core::BucketId;

use super::job::check_idle;
use super::{check_configured, check_not_disposed, newest_at, readable_or_now};
use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed, unknown};
use crate::apply::{bucket, capacity, migration, object};
use crate::operation::{KeyRestore, RestoreSource};
use crate::outcome::{Outcome, Rejection};
use crate::rows::bucket::Versioning;
use crate::rows::history::HistoryRow;
use crate::rows::object::ObjectRow;

pub(super) fn restore_key(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    restore: &KeyRestore,
) -> Result<Outcome, Stop> {
    let (key, administrator) = (&restore.key, restore.administrator);
    let versioning = bucket::usable(rows, bucket)?.versioning;
    check_idle(rows, bucket)?;
    // As in a rewind, an administrator may have to undo an attack that has filled the drives.
    if !administrator {
        capacity::admit_row(rows)?;
    }
    let current = rows.get::<ObjectRow>(&(bucket, key.clone()))?.filter(|row| row.object().is_some());
    if current.as_ref().map(|row| row.revision()) != restore.replaces {
        return Err(Rejection::Conflict.into());
    }
    let settings = rows.get::<HistoryRow>(&bucket)?.and_then(|history| history.settings);
    let keeps_everything = match versioning {
        Versioning::Enabled => true,
        // A write then replaces the null version, even if that is not the current one.
        Versioning::Suspended => false,
        // History that is not guaranteed can be discarded at once.
        Versioning::Off => current.is_none() || settings.is_some_and(|settings| settings.guaranteed > 0),
    };
    if !keeps_everything {
        return Err(malformed("the bucket would not keep the object that is replaced"));
    }
    let wanted = match restore.source {
        RestoreSource::History(index) => {
            check_configured(rows, bucket, administrator)?;
            readable_or_now(rows, context, bucket, Some(index))?;
            migration::check_outside(rows, bucket, index)?;
            newest_at(rows, (bucket, index), key)?
        }
        RestoreSource::Version(version) => object::find(rows, bucket, key, version)?.map(|row| (*row).clone()),
    };
    let wanted = wanted.filter(|row| row.object().is_some()).ok_or_else(|| unknown("earlier object"))?;
    if current.is_some_and(|current| current.version == wanted.version) {
        return Err(malformed("the key already has this version"));
    }
    if !administrator {
        check_not_disposed(rows, (bucket, key), &wanted)?;
    }
    object::revert(rows, context, (bucket, key), Some(&wanted), administrator)?;
    Ok(Outcome::Done)
}
