//! Authorizes a caller on a bucket in one view, resolves moments in that view, and commits guarded operations.

use std::sync::Arc;

use cairn_admin_api::api::history::ResolvedMoment;
use cairn_admin_api::{ApiError, ErrorCode};
use cairn_core::{BucketId, BucketName, Clock, WallTime};
use cairn_gateway::{BulkAccess, GatewayError};
use cairn_iam::policy::S3_ARN_PREFIX;
use cairn_iam::{Denial, Request, history as action};
use cairn_identity::{Caller, IdentityError};
use cairn_metadata::query::{self, Moment, MomentError};
use cairn_metadata::{Client, View};
use cairn_state_machine::operation::{Guard, HistoryChange};
use cairn_state_machine::row::prefix_end;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::change::{ChangeRow, end_of};
use cairn_state_machine::rows::history::{SnapshotRow, bucket_prefix};
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::{Cursor, Operation, Outcome, Rejection, Row, Table};

use super::retention;
use crate::api_error::{AdminError, Result, conflict, invalid, not_found, unavailable};

/// The limit on attempts to commit a change while the caller's permissions or the settings keep changing concurrently.
const ATTEMPTS_MAX: usize = 8;

#[derive(Clone)]
pub struct Deps {
    pub client: Client,
    pub clock: Arc<dyn Clock>,
}

/// A view of the metadata, and the caller with the permissions that it has in that view.
pub struct Scope {
    pub view: View,
    pub caller: Caller,
    pub now: WallTime,
}

impl Deps {
    pub async fn open(&self, caller: &Caller) -> Result<Scope> {
        let view = self.client.read().await?;
        let principal = caller.principal.refresh((&view, view.index())).map_err(IdentityError::from)?;
        Ok(Scope { view, caller: Caller { principal, context: caller.context.clone() }, now: self.clock.wall() })
    }

    /// Commits the operations that `decide` returns, and fails if one is rejected. `decide` must authorize them, and also return
    /// the bucket whose permissions it checked, if any. `name` is the bucket's name for error messages.
    pub async fn commit(
        &self,
        caller: &Caller,
        name: &str,
        mut decide: impl FnMut(&Scope) -> Result<(Option<BucketId>, Vec<Operation>)>,
    ) -> Result<Vec<Outcome>> {
        for _ in 0..ATTEMPTS_MAX {
            let scope = self.open(caller).await?;
            let (id, operations) = decide(&scope)?;
            if operations.is_empty() {
                return Ok(Vec::new());
            }
            for operation in &operations {
                if let Some(rejection) = retention::refusal(&scope, operation)? {
                    return Err(explain(&rejection, name));
                }
            }
            // A guard cannot name a deleted bucket, so omit the bucket in that case.
            let is_live = id.map(|id| BucketRow::get(&scope.view, &id)).transpose()?.flatten().is_some();
            let guard = Guard { bucket: id.filter(|_| is_live), ..scope.caller.principal.guard(scope.view.index()) };
            drop(scope);
            let outcomes = self.client.propose(operations.into_iter().map(|it| guard.clone().protect(it)).collect());
            let outcomes = outcomes.await?;
            match outcomes.iter().find(|outcome| matches!(outcome, Outcome::Rejected(_))) {
                Some(Outcome::Rejected(Rejection::AuthorizationChanged | Rejection::Conflict)) => {}
                Some(Outcome::Rejected(rejection)) => return Err(explain(rejection, name)),
                _ => return Ok(outcomes),
            }
        }
        Err(unavailable("the bucket or the caller's permissions keep changing; try again"))
    }

    /// Like [`Self::commit`], for one change.
    pub async fn change(
        &self,
        caller: &Caller,
        name: &str,
        decide: impl Fn(&Scope) -> Result<(BucketId, HistoryChange)>,
    ) -> Result<Outcome> {
        let decide = |scope: &Scope| decide(scope).map(|(id, change)| (Some(id), vec![Operation::History(id, change)]));
        Ok(self.commit(caller, name, decide).await?.pop().expect("each operation has one outcome"))
    }
}

pub fn no_history(name: &str) -> AdminError {
    conflict(format_args!("history is off; enable it with `cairn bucket history {name} --window 7d`"))
}

pub fn explain(rejection: &Rejection, name: &str) -> AdminError {
    let error = |code, advice: &str| AdminError(ApiError::new(code, format_args!("{rejection}{advice}")));
    match rejection {
        Rejection::NoHistory => no_history(name),
        Rejection::NameTaken => conflict(format_args!("bucket {name} already has a snapshot of this name")),
        // Do not use the rejection's own message, which would reveal the bucket's owner.
        Rejection::BucketExists { .. } => conflict("a bucket of this name exists; choose another name"),
        Rejection::Malformed { reason } => invalid(reason),
        Rejection::NoSuchBucket | Rejection::Unknown { .. } => not_found(rejection),
        Rejection::AdministratorRequired { .. } => {
            error(ErrorCode::AccessDenied, "; it requires cairn:OverrideHistory in the default account")
        }
        Rejection::HistoryExpired { .. } => error(ErrorCode::HistoryExpired, ""),
        Rejection::InsufficientCapacity => error(ErrorCode::InsufficientStorage, ""),
        Rejection::HistoryInUse => error(ErrorCode::Conflict, &format!("; see `cairn snapshot ls {name}`")),
        Rejection::JobRunning | Rejection::BucketFilling => {
            error(ErrorCode::Conflict, &format!("; run `cairn bucket job {name}` with --wait or --cancel"))
        }
        _ => error(ErrorCode::Conflict, ""),
    }
}

fn denied(denial: Box<Denial>) -> AdminError {
    IdentityError::Denied(denial).into()
}

impl Scope {
    pub fn is_administrator(&self) -> bool {
        self.caller.is_history_administrator()
    }

    /// The user whose quota counts what the caller stores.
    pub fn user(&self) -> Option<EntityId> {
        self.caller.principal.key().map(|key| key.owner).filter(|owner| !owner.is_account())
    }

    pub fn authorize_cluster(&self, action: &str) -> Result<()> {
        self.caller.authorize_cluster(action).map_err(denied)
    }

    pub fn authorize(&self, action: &str, row: &BucketRow) -> Result<()> {
        cairn_gateway::note_identity_action(action, &format!("{S3_ARN_PREFIX}{}", row.name));
        self.caller.authorize_bucket(action, row).map_err(denied)
    }

    /// Authorizes an action as if the caller's account had a bucket of this name.
    pub fn authorize_name(&self, action: &str, name: &BucketName) -> Result<()> {
        let (Caller { principal, context }, resource) = (&self.caller, &format!("{S3_ARN_PREFIX}{name}"));
        cairn_gateway::note_identity_action(action, resource);
        let account = principal.account().unwrap_or(EntityId::DEFAULT_ACCOUNT);
        principal.authorize(&Request { action, resource, account, context }).map_err(denied)
    }

    /// The bucket of this name, if the caller may perform the action on it.
    pub fn bucket(&self, action: &str, name: &str) -> Result<(BucketId, BucketRow)> {
        let name = BucketName::new(name).map_err(invalid)?;
        let Some((id, row)) = query::bucket_by_name(&self.view, &name)? else {
            self.authorize_name(action, &name)?;
            return Err(not_found(format_args!(
                "there is no bucket {name}; `cairn bucket undelete` lists deleted ones"
            )));
        };
        self.authorize(action, &row).map(|()| (id, row))
    }

    /// The bucket of this name, if the caller may list its history below `prefix`. The bucket policy applies, as in a listing.
    pub fn listable_bucket(&self, name: &str, prefix: &str) -> Result<(BucketId, BucketRow)> {
        let (id, row) = self.bucket(action::READ_HISTORY, name)?;
        self.authorize_listing(&row, prefix).map(|()| (id, row))
    }

    /// As for a listing through an alias: `s3:ListBucket` must be allowed, and `s3:ListBucketVersions` must not be denied.
    pub fn authorize_listing(&self, row: &BucketRow, prefix: &str) -> Result<()> {
        self.authorize_prefix(row, prefix, &[("s3:ListBucket", true), ("s3:ListBucketVersions", false)])
    }

    /// Refuses to show the keys of unfinished uploads if a policy denies listing them.
    pub fn authorize_listing_uploads(&self, row: &BucketRow, prefix: &str) -> Result<()> {
        self.authorize_prefix(row, prefix, &[("s3:ListBucketMultipartUploads", false)])
    }

    /// Each action comes with whether it must be allowed, or must merely not be denied.
    fn authorize_prefix(&self, row: &BucketRow, prefix: &str, actions: &[(&str, bool)]) -> Result<()> {
        let principal = &self.caller.principal;
        let resource = &format!("{S3_ARN_PREFIX}{}", row.name);
        let mut context = self.caller.context.clone();
        context.add("s3:prefix", prefix);
        for (action, needs_allow) in actions.iter().copied() {
            let verdict =
                cairn_gateway::explain(&self.view, principal, (action, resource), &context).map_err(unavailable)?;
            if verdict.is_explicit_deny() || (needs_allow && !verdict.allowed) {
                let account = row.owner.parse().unwrap_or(EntityId::DEFAULT_ACCOUNT);
                let request = Request { action, resource, account, context: &context };
                return Err(denied(Denial::new(principal, &request, verdict.reason)));
            }
        }
        Ok(())
    }

    /// Refuses a fork or a rewind if it would read or write objects in a way that a policy denies to the caller.
    pub fn authorize_bulk(&self, access: BulkAccess<'_>, id: BucketId, row: &BucketRow) -> Result<()> {
        access.check(&self.view, &self.caller, id, row).map_err(|error| match error {
            GatewayError::Denied(denial) => denied(denial),
            error => unavailable(error),
        })
    }

    pub fn resolve(&self, (id, row): (BucketId, &BucketRow), text: &str) -> Result<ResolvedMoment> {
        let moment: Moment = text.parse().map_err(invalid)?;
        let index = query::resolve_moment((&self.view, self.view.index()), id, &moment, self.now);
        let index = index.map_err(|error| match error {
            MomentError::NoHistory => no_history(row.name.as_str()),
            MomentError::Expired { .. } | MomentError::Lost(_) => {
                AdminError(ApiError::new(ErrorCode::HistoryExpired, error))
            }
            MomentError::Future { .. } | MomentError::Uncertain { .. } => invalid(error),
            MomentError::Migrating { .. } => conflict(error),
            MomentError::NoSuchSnapshot(_) => not_found(format_args!("{error}; see `cairn snapshot ls {}`", row.name)),
            MomentError::Rows(error) => error.into(),
        })?;
        if let Moment::Time(time) = moment {
            return Ok(ResolvedMoment { index: index.0, time_ms: time.as_millis() });
        }
        // Find a time at which the bucket was in the state at `index`: just before the next change, or the creation of a snapshot
        // at `index` if that is earlier. If the next change has expired, such a snapshot must exist.
        let mut time = self.now;
        let pinned = SnapshotRow::lookup_key(&(id, index, String::new()));
        if let Some((key, value)) = Cursor::new(&self.view, Table::Snapshot, &pinned).advance()? {
            time = SnapshotRow::decode(&key, &value)?.created.displayed();
        }
        let (from, end) = (ChangeRow::key_after(id, end_of(index)), prefix_end(&bucket_prefix(Table::Change, id)));
        if let Some((key, value)) = Cursor::over(&self.view, &from, end).advance()? {
            time = time.min(WallTime(ChangeRow::decode(&key, &value)?.time.displayed().0.saturating_sub(1)));
        }
        Ok(ResolvedMoment { index: index.0, time_ms: time.as_millis() })
    }
}
