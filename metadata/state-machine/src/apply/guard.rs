//! Checks that an authorization decision is still valid when its operation is applied (invariant 15).

use crate::apply::context::Context;
use crate::apply::object;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::batch::RELEASE_0_4_VERSION;
use crate::operation::{Guard, Operation};
use crate::outcome::Rejection;
use crate::rows::access_key::AccessKeyRow;
use crate::rows::bucket::BucketRow;
use crate::rows::cluster::ClusterRow;
use crate::rows::identity::EntityRow;

/// Checks the operation's guard, if it has one, records its writer in `context`, and returns the operation to apply.
pub(crate) fn check<'o>(
    rows: &mut Transaction<'_>,
    context: &mut Context<'_>,
    operation: &'o Operation,
) -> Result<&'o Operation, Stop> {
    context.writer = None;
    let Operation::Guarded(guard, inner) = operation else { return Ok(operation) };
    if holds(rows, context, guard)? { Ok(inner) } else { Err(Rejection::AuthorizationChanged.into()) }
}

fn holds(rows: &mut Transaction<'_>, context: &mut Context<'_>, guard: &Guard) -> Result<bool, Stop> {
    if let Some(access_key) = &guard.access_key {
        let Some(key) = rows.get::<AccessKeyRow>(access_key)?.filter(|key| key.changed <= guard.decided_at) else {
            return Ok(false);
        };
        context.writer = Some(key.owner).filter(|owner| !owner.is_account());
    }
    // A new salt ends all temporary credentials. Their guards name an account, like those of users, whose requests are retried.
    if context.machine_version >= RELEASE_0_4_VERSION && !guard.entities.is_empty() {
        let salt = rows.get::<ClusterRow>(&())?.and_then(|cluster| cluster.credential_salt);
        if salt.is_some_and(|salt| salt.since > guard.decided_at) {
            return Ok(false);
        }
    }
    for id in &guard.entities {
        if rows.get::<EntityRow>(id)?.is_none_or(|entity| entity.changed > guard.decided_at) {
            return Ok(false);
        }
    }
    let Some(bucket) = guard.bucket else {
        return if guard.object.is_some() { Err(malformed("an object guard without a bucket")) } else { Ok(true) };
    };
    let row = rows.get::<BucketRow>(&bucket)?.ok_or(Rejection::NoSuchBucket)?;
    if row.access_changed.is_some_and(|changed| changed > guard.decided_at) {
        return Ok(false);
    }
    let Some(expected) = &guard.object else { return Ok(true) };
    Ok(expected.matches(object::select(rows, bucket, &expected.key, expected.version)?.as_deref()))
}
