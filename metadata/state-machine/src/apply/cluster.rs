//! Cluster bootstrap, state machine upgrades and access keys.

use minicbor::bytes::ByteVec;

use crate::apply::context::Context;
use crate::apply::topology;
use crate::apply::transaction::{Stop, Transaction, malformed, unknown};
use crate::operation::{OPERATION_ROWS_MAX, Operation};
use crate::outcome::{Outcome, Rejection};
use crate::row::Table;
use crate::rows::access_key::{ACCESS_KEY_ID_BYTES_MAX, AccessKeyRow, ENCRYPTED_SECRET_BYTES_MAX};
use crate::rows::cluster::ClusterRow;
use crate::rows::profile::{ProfileId, ProfileRow};
use crate::rows::topology::NodeRow;
use crate::source::RowSource;

pub(crate) fn bootstrap<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    context: &Context<'_>,
    operation: &Operation,
) -> Result<Outcome, Stop> {
    let Operation::Bootstrap { cluster, node, zone, drives, standard, access_key, encrypted_secret, voter } = operation
    else {
        unreachable!("dispatched only for Bootstrap");
    };
    if rows.get::<ClusterRow>(&())?.is_some() {
        return Err(Rejection::AlreadyBootstrapped.into());
    }
    if drives.is_empty() {
        return Err(malformed("a cluster needs at least one drive"));
    }
    if zone.len() > topology::NAME_BYTES_MAX {
        return Err(malformed("the zone name is too long"));
    }
    let row = ClusterRow {
        id: *cluster,
        machine_version: context.machine_version,
        bootstrapped: context.time,
        buckets_created: 0,
        full: None,
    };
    rows.put(&(), row)?;
    rows.put(
        node,
        NodeRow { zone: zone.clone(), joined: context.time, voter: Some(*voter), no_vote_since: None, address: None },
    )?;
    rows.put(voter, topology::NO_CHECKPOINT)?;
    topology::add_drives(rows, context, *node, drives)?;
    rows.put(&ProfileId::STANDARD, ProfileRow { class: "STANDARD".into(), geometry: *standard })?;
    put_access_key(rows, context, access_key, encrypted_secret, true)
}

/// Sets the version of all later entries. The proposer has checked that every member supports it. A member that does
/// not stops at this entry, which already has the new version.
pub(crate) fn upgrade<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    context: &Context<'_>,
    to: u8,
) -> Result<Outcome, Stop> {
    if to > context.machine_version {
        return Err(malformed("the target version is newer than the entry's version"));
    }
    let row = (*rows.require::<ClusterRow>(&())?).clone();
    if row.machine_version < to {
        rows.put(&(), ClusterRow { machine_version: to, ..row })?;
    }
    Ok(Outcome::Done)
}

pub(crate) fn put_access_key<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    context: &Context<'_>,
    id: &str,
    encrypted_secret: &ByteVec,
    root: bool,
) -> Result<Outcome, Stop> {
    if id.is_empty() || id.len() > ACCESS_KEY_ID_BYTES_MAX {
        return Err(malformed("the access key id is empty or too long"));
    }
    if encrypted_secret.is_empty() || encrypted_secret.len() > ENCRYPTED_SECRET_BYTES_MAX {
        return Err(malformed("the encrypted secret is empty or too long"));
    }
    let id = id.to_owned();
    let before = rows.get::<AccessKeyRow>(&id)?;
    let replaced = before
        .as_ref()
        .and_then(|row| if row.encrypted_secret == *encrypted_secret { row.replaced } else { Some(context.index) });
    let (root, created) = before.map_or((root, context.time), |row| (row.root, row.created));
    rows.put(&id, AccessKeyRow { encrypted_secret: encrypted_secret.clone(), root, created, replaced })?;
    Ok(Outcome::Done)
}

pub(crate) fn remove_access_key<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    id: &str,
) -> Result<Outcome, Stop> {
    let id = id.to_owned();
    let row = rows.get::<AccessKeyRow>(&id)?.ok_or_else(|| unknown("access key"))?;
    if row.root {
        // If there are too many keys to read them all, the operation is rejected as too large.
        let all = rows.first::<AccessKeyRow>(&[Table::AccessKey as u8], OPERATION_ROWS_MAX)?;
        if all.iter().filter(|(_, row)| row.root).count() < 2 {
            return Err(malformed("the last root access key cannot be removed"));
        }
    }
    rows.remove::<AccessKeyRow>(&id)?;
    Ok(Outcome::Done)
}
