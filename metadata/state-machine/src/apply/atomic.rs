//! Atomic groups: several operations of a proposal share one undo log, and are committed or rolled back together.

use std::collections::BTreeMap;

use crate::apply::context::Context;
use crate::apply::history::usage::{self, Totals};
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{apply_operation, capacity, clock, dispatch, guard, limit, look_ahead, quota};
use crate::operation::{Atomic, GROUP_MEMBERS_MAX, Operation};
use crate::outcome::{Outcome, Rejection};
use crate::rows::bucket::{BucketRow, Usage};
use crate::rows::commit_token::{CommitToken, CommitTokenKey, CommitTokenRow};
use crate::rows::identity::EntityId;
use crate::rows::limit::LimitScope;
use crate::source::RowError;

/// The most rows that removing one idempotency token touches: its own, and the ledgers of the account and user charged for it.
const TOKEN_ROWS_MAX: usize = 3;
const TOKEN_BYTES_MAX: usize = 16 * 1024;

/// Applies the group at the context's position, and appends the outcomes of the `Atomic` operation and of its members.
pub(crate) fn apply(
    rows: &mut Transaction<'_>,
    context: &mut Context<'_>,
    atomic: &Atomic,
    outcomes: &mut Vec<Outcome>,
) -> Result<(), RowError> {
    let (start, operations) = (context.position, &context.proposal.operations);
    let members = &operations[start + 1..operations.len().min(start + 1 + usize::from(atomic.members))];
    rows.begin();
    context.group = Some(context.version().ordinal);
    let result = guard::check(rows, context, &operations[start])
        .and_then(|_| validate(atomic, members))
        .and_then(|()| run(rows, context, atomic, members));
    context.group = None;
    let rejection = match result {
        Ok(all) => {
            rows.commit();
            outcomes.extend(all);
            return Ok(());
        }
        Err(Stop::Rejected(rejection)) => rejection,
        Err(Stop::Rows(error)) => {
            rows.defer_if_busy(error)?;
            members.iter().for_each(|member| look_ahead::request_rows(rows.base(), member));
            Rejection::TooLarge
        }
    };
    rows.roll_back();
    let culprit = context.position.checked_sub(start + 1);
    let of_group =
        culprit.map_or_else(|| rejection.clone(), |member| Rejection::MemberRejected { member: member as u64 });
    outcomes.push(Outcome::Rejected(of_group));
    for (number, member) in members.iter().enumerate() {
        context.position = start + 1 + number;
        outcomes.push(match member {
            // A `FinalizeStripe` among the members makes the group invalid. Apply it on its own anyway, so that its stripe does
            // not stay open.
            Operation::FinalizeStripe { .. } => apply_operation(rows, context, member)?,
            _ if culprit == Some(number) => Outcome::Rejected(rejection.clone()),
            _ => {
                context.record_rejection(member.unguarded());
                Outcome::Rejected(Rejection::DependencyRejected)
            }
        });
    }
    Ok(())
}

fn validate(atomic: &Atomic, members: &[Operation]) -> Result<(), Stop> {
    if members.len() != usize::from(atomic.members) || !(1..=GROUP_MEMBERS_MAX).contains(&members.len()) {
        return Err(malformed("an atomic group has 1 to 200 members, all in its proposal"));
    }
    let is_valid = |member: &Operation| match member.unguarded() {
        Operation::PutObject { bucket, .. }
        | Operation::CompleteUpload { bucket, .. }
        | Operation::DeleteObject { bucket, .. }
        | Operation::SetObjectTags { bucket, .. }
        | Operation::CheckObject(bucket, ..) => *bucket == atomic.bucket,
        _ => false,
    };
    if members.iter().all(is_valid) {
        Ok(())
    } else {
        Err(malformed("a member is no object operation in the group's bucket"))
    }
}

/// On failure, the context's position is that of the operation that failed.
fn run(
    rows: &mut Transaction<'_>,
    context: &mut Context<'_>,
    &Atomic { bucket, token, .. }: &Atomic,
    members: &[Operation],
) -> Result<Vec<Outcome>, Stop> {
    let row = rows.get::<BucketRow>(&bucket)?.ok_or(Rejection::NoSuchBucket)?;
    let (start, hour) = (context.position, CommitTokenRow::hour(context.time));
    if let Some(CommitToken { id, request }) = token {
        let clock = clock::read(rows)?;
        for hour in CommitTokenRow::recent_hours(&clock, context.time, context.lock_time) {
            let Some(first) = rows.get::<CommitTokenRow>(&(hour, id))? else { continue };
            if first.request != request || first.outcomes.len() != members.len() {
                return Err(Rejection::TokenReused.into());
            }
            return Ok([&[Outcome::Committed { index: first.index, repeated: true }], &first.outcomes[..]].concat());
        }
        capacity::admit_row(rows)?;
    }
    let usage = quota::usage(rows, bucket)?;
    let mut payers = BTreeMap::<EntityId, Usage>::new();
    let mut totals = Totals::default();
    let mut user = None;
    let mut outcomes = vec![Outcome::Committed { index: context.index, repeated: false }];
    for member in members {
        context.position += 1;
        rows.begin();
        let operation = guard::check(rows, context, member)?;
        for payer in [row.charged_account(), context.writer].into_iter().flatten() {
            payers.entry(payer).or_insert(limit::usage(rows, payer)?);
        }
        totals.include(rows, usage::payers(row.charged_account(), context.writer))?;
        user = user.or(context.writer);
        outcomes.push(dispatch(rows, context, operation)?);
    }
    context.position = start;
    rows.begin();
    // Check quotas only if the group has a put. A group of deletes must succeed in a full bucket, even if its delete markers add
    // usage.
    if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Put { .. })) {
        quota::check(LimitScope::Bucket(bucket), row.quota, usage, quota::usage(rows, bucket)?)?;
        for (payer, before) in payers {
            let after = limit::usage(rows, payer)?;
            limit::check(rows, payer, before, after)?;
        }
        totals.check(rows)?;
    }
    if let Some(CommitToken { id, request }) = token {
        let payers = usage::payers(row.charged_account(), user);
        let token = CommitTokenRow { request, index: context.index, outcomes: outcomes[1..].to_vec(), payers };
        if !token.outcomes.iter().all(|outcome| matches!(outcome, Outcome::Deleted { version: Some(_), .. })) {
            usage::admit(rows, payers)?;
        }
        usage::charge(rows, payers, token.bytes())?;
        rows.put(&(hour, id), token)?;
    }
    Ok(outcomes)
}

/// Removes the given idempotency tokens if they have expired, as far as the operation's budget allows.
pub(crate) fn expire_tokens(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    keys: &[CommitTokenKey],
) -> Result<Outcome, Stop> {
    let clock = clock::read(rows)?;
    for key in keys.iter().filter(|key| CommitTokenRow::is_expired(key, &clock, context.lock_time)) {
        if !rows.has_budget(TOKEN_ROWS_MAX, TOKEN_BYTES_MAX) {
            return Ok(Outcome::Unfinished);
        }
        let Some(token) = rows.get::<CommitTokenRow>(key)? else { continue };
        usage::refund(rows, token.payers, token.bytes())?;
        rows.remove::<CommitTokenRow>(key)?;
    }
    Ok(Outcome::Done)
}
