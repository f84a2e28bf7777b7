//! One request to a handler, and the listings that the handlers share.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::share::FairSemaphore;
use cairn_core::task::run_long;
use cairn_iam::entity::Stored;
use cairn_identity::{Access, Caller, Directory};
use cairn_state_machine::rows::identity::EntityKind;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::admin::identity::{Attempt, refuse};
use crate::api_error::{Result, conflict, invalid};
use crate::status::StatusService;

/// The most users, groups or policies that one request may name.
const NAMES_MAX: usize = 100;

/// The most entities that a listing reads at a time.
const PAGE_MAX: usize = 100;

/// MinIO's admin API has no pagination, so a listing larger than this fails.
pub(super) const LISTING_BYTES_MAX: usize = 4 << 20;

/// The most members of a group, or attachments of a policy, that are listed.
const REFERRERS_MAX: usize = 10_000;

pub(super) struct Call {
    pub directory: Arc<Directory>,
    pub status: Arc<StatusService>,
    /// Bounds the threads and the memory of [`Self::scan`] on this node.
    pub scans: FairSemaphore,
    pub caller: Caller,
    pub query: Vec<(String, String)>,
    /// Already decrypted.
    pub body: Bytes,
}

impl Call {
    pub fn optional(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, value)| key == name && !value.is_empty()).map(|(_, value)| value.as_str())
    }

    pub fn required(&self, name: &str) -> Result<&str> {
        self.optional(name).ok_or_else(|| invalid(format_args!("the parameter {name} is missing")))
    }

    pub fn repeated(&self, name: &str) -> Result<Vec<&str>> {
        let values: Vec<_> = self.query.iter().filter(|(key, _)| key == name).map(|(_, value)| &**value).collect();
        check_count(values.len()).map(|()| values)
    }

    pub fn json<T: DeserializeOwned>(&self) -> Result<T> {
        // Report only the column, because the parser's message can quote a secret.
        serde_json::from_slice(&self.body)
            .map_err(|error| invalid(format_args!("invalid JSON body at column {}", error.column())))
    }

    pub async fn run<T: Send>(&self, operations: impl FnMut(&mut Access<'_>) -> Attempt<T> + Send) -> Result<T> {
        Ok(self.directory.run(&self.caller, operations).await?)
    }

    /// Like [`Self::run`], for a read of so many entities that it can take seconds.
    pub async fn scan<T: Send>(&self, mut read: impl FnMut(&mut Access<'_>) -> Attempt<T> + Send) -> Result<T> {
        let _turn = self.scans.acquire(self.caller.principal.share(), 1).await;
        self.run(|access| run_long(|| read(access))).await
    }

    /// Describes every entity of one kind, by name. Policies include the built-in ones.
    pub async fn list(
        &self,
        kind: EntityKind,
        describe: impl Fn(&mut Access<'_>, &Stored) -> Attempt<Value> + Sync,
    ) -> Result<Map<String, Value>> {
        // Read all pages in one scan. If requests waited between pages, each would hold a partial list outside the memory
        // budgets.
        let read = self.scan(|access| {
            let mut all = Map::new();
            let mut bytes = 0;
            let mut after = None::<String>;
            loop {
                let mut page = access.list(kind, "/", after.as_deref(), PAGE_MAX)?;
                if kind == EntityKind::Policy && after.is_none() {
                    page.entities.extend(access.builtin_policies()?);
                }
                for entity in &page.entities {
                    let value = describe(access, entity)?;
                    bytes += 64 + entity.name.len() + value.to_string().len();
                    if bytes > LISTING_BYTES_MAX {
                        return Ok(None);
                    }
                    all.insert(entity.name.clone(), value);
                }
                after = page.next;
                if after.is_none() {
                    return Ok(Some(all));
                }
            }
        });
        read.await?
            .ok_or_else(|| conflict(format_args!("the list is too long for one response; use `cairn {kind} ls`")))
    }
}

pub(super) fn check_count(names: usize) -> Result<()> {
    if names > NAMES_MAX { Err(invalid(format_args!("a request has at most {NAMES_MAX} names"))) } else { Ok(()) }
}

/// The names of the users and groups that are members of `target` (a group) or have it attached (a policy). The caller has opened
/// `target`.
pub(super) fn referrers(access: &Access<'_>, target: &Stored) -> Attempt<(Vec<String>, Vec<String>)> {
    let (mut users, mut groups, mut count, mut after) = (Vec::new(), Vec::new(), 0, None::<String>);
    while count < REFERRERS_MAX {
        let page = access.referrers(target, after.as_deref(), REFERRERS_MAX)?;
        count += page.entities.len();
        for stored in page.entities {
            match stored.kind() {
                EntityKind::User => users.push(stored.row.entity.name),
                EntityKind::Group => groups.push(stored.row.entity.name),
                _ => {}
            }
        }
        after = page.next;
        if after.is_none() {
            users.sort();
            groups.sort();
            return Ok((users, groups));
        }
    }
    refuse(format!(
        "{} {} is used by too many identities for one response; use the IAM API",
        target.kind(),
        target.name
    ))
}
