//! Replaces the wrapped data key of a version or an upload by compare-and-set.
//!
//! Nothing else in the row changes, so Object Lock does not prevent it. The target is named by its id and never as "the newest
//! version", so an overwrite cannot receive the data key of the version that it replaced.

use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{object, upload};
use crate::operation::{Rewrap, RewrapTarget, VersionChoice};
use crate::outcome::{Outcome, Rejection};
use crate::rows::encryption::Encryption;
use crate::source::RowSource;

pub(crate) fn apply<S: RowSource + ?Sized>(rows: &mut Transaction<'_, S>, rewrap: &Rewrap) -> Result<Outcome, Stop> {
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
    match *target {
        RewrapTarget::Version(version) => {
            let version = (*bucket, key, VersionChoice::Exactly(version));
            object::update_attributes(rows, version, |attributes, _| replace(&mut attributes.encryption))?;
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
