//! Replaces the wrapped data key of a version, a past row or an upload by compare-and-set.
//!
//! Nothing else in the row changes, so Object Lock does not prevent a rewrap, and history keeps no copy with the old key. The
//! version is named by its id and never as "the newest", so an overwrite cannot receive the data key of the version that it
//! replaced.

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{object, standby, upload};
use crate::operation::{Rewrap, RewrapTarget};
use crate::outcome::{Outcome, Rejection};
use crate::rows::bucket::BucketRow;
use crate::rows::encryption::Encryption;
use crate::rows::history::PastRow;
use crate::rows::object::{ObjectRow, OlderVersionRow, VersionKind};

pub(crate) fn apply(rows: &mut Transaction<'_>, context: &Context<'_>, rewrap: &Rewrap) -> Result<Outcome, Stop> {
    let Rewrap { bucket, key, target, from, to } = rewrap;
    if !to.is_valid() || to.master.is_none() || to.holder != from.holder {
        return Err(malformed("a rewrap must name a master key and keep the encryption mode"));
    }
    let replace = |stored: &mut Option<Encryption>| -> Result<(), Stop> {
        if stored.as_ref() != Some(from) {
            return Err(Rejection::Conflict.into());
        }
        *stored = Some(to.clone());
        Ok(())
    };
    let replace_in = |row: &mut ObjectRow| {
        let VersionKind::Object { attributes, .. } = &mut row.kind else {
            return Err(Rejection::IsDeleteMarker.into());
        };
        replace(&mut attributes.encryption)?;
        object::validate_attributes(attributes)
    };
    match *target {
        RewrapTarget::Version(version) => {
            rows.get::<BucketRow>(bucket)?.ok_or(Rejection::NoSuchBucket)?;
            let mut row = (*object::find(rows, *bucket, key, version)?.ok_or(Rejection::NoSuchVersion)?).clone();
            replace_in(&mut row)?;
            standby::update_tracking(rows, *bucket, |it| [it.changed, it.rewrapped] = [context.index; 2])?;
            if rows.require::<ObjectRow>(&(*bucket, key.clone()))?.version == version {
                rows.put(&(*bucket, key.clone()), row)?;
            } else {
                rows.put(&(*bucket, key.clone(), version), OlderVersionRow(row))?;
            }
        }
        RewrapTarget::Past(id) => {
            let at = (*bucket, key.clone(), id);
            let mut past = (*rows.get::<PastRow>(&at)?.ok_or(Rejection::NoSuchVersion)?).clone();
            replace_in(&mut past.row)?;
            rows.put(&at, past)?;
        }
        RewrapTarget::Upload(id) => {
            let mut row = (*upload::get_open(rows, *bucket, key, id)?).clone();
            replace(&mut row.encryption)?;
            upload::check_completable(&row, id)?;
            rows.put(&(*bucket, key.clone(), id), row)?;
        }
    }
    Ok(Outcome::Done)
}
