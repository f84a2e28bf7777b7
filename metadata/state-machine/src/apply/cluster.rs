//! Cluster bootstrap, state machine upgrades, and the salt of temporary credentials.

use cairn_core::FailureDomain;
use minicbor::bytes::ByteArray;

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{identity, profile, topology};
use crate::batch::{RELEASE_0_4_VERSION, RELEASE_0_5_VERSION};
use crate::operation::Operation;
use crate::outcome::{Outcome, Rejection};
use crate::rows::cluster::{ClusterRow, CredentialSalt};
use crate::rows::profile::{ProfileId, ProfileRow};
use crate::rows::topology::NodeRow;

pub(crate) fn bootstrap(
    rows: &mut Transaction<'_>,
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
    // From version 14, a voter without chunks can found a cluster.
    let has_domains = context.machine_version >= RELEASE_0_5_VERSION;
    if drives.is_empty() && !has_domains {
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
        default_history: None,
        leader_zone: None,
        site: None,
        upgraded_to_13: None,
        credential_salt: None,
    };
    rows.put(&(), row)?;
    rows.put(
        node,
        NodeRow {
            zone: zone.clone(),
            joined: context.time,
            voter: Some(*voter),
            no_vote_since: None,
            address: None,
            name: None,
        },
    )?;
    rows.put(voter, topology::NO_CHECKPOINT)?;
    topology::add_drives(rows, context, *node, drives)?;
    let domain = has_domains.then_some(FailureDomain::Drive);
    rows.put(&ProfileId::STANDARD, ProfileRow { domain, ..ProfileRow::new("STANDARD", *standard) })?;
    identity::create_default_account(rows, context)?;
    identity::put_root_key(rows, context, access_key, encrypted_secret)
}

/// Sets the state machine version of all later entries. The proposer has checked that every member supports it. If a member does
/// not support it after all, that member stops at this entry, because the entry itself has the new version.
pub(crate) fn upgrade(rows: &mut Transaction<'_>, context: &Context<'_>, to: u8) -> Result<Outcome, Stop> {
    if to > context.machine_version {
        return Err(malformed("the target version is newer than the entry's version"));
    }
    let row = (*rows.require::<ClusterRow>(&())?).clone();
    if row.machine_version < to {
        if row.machine_version < RELEASE_0_5_VERSION && to >= RELEASE_0_5_VERSION {
            profile::infer_domains(rows)?;
        }
        let reaches_13 = row.machine_version < RELEASE_0_4_VERSION && to >= RELEASE_0_4_VERSION;
        let upgraded_to_13 = if reaches_13 { Some(context.version()) } else { row.upgraded_to_13 };
        rows.put(&(), ClusterRow { machine_version: to, upgraded_to_13, ..row })?;
    }
    Ok(Outcome::Done)
}

pub(crate) fn replace_salt(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    random: ByteArray<32>,
) -> Result<Outcome, Stop> {
    let row = (*rows.require::<ClusterRow>(&())?).clone();
    let credential_salt = Some(CredentialSalt { random, since: context.index });
    rows.put(&(), ClusterRow { credential_salt, ..row }).map(|()| Outcome::Done)
}
