//! Runs identity operations: authorizes them in one view of the metadata, and commits their changes atomically.
//!
//! ```text
//! Directory::run -> view -> refresh the principal -> operations on an Access -> guard + changes -> propose
//!                    ^------------------ the caller or an entity that was read has changed -----------+
//! ```
//! Each method of [`Access`] that takes a name authorizes its own IAM action before it reveals whether the entity exists.

mod entities;
pub mod keys;
pub mod policies;

use std::sync::Arc;

use cairn_core::{Clock, Entropy, WallTime};
use cairn_iam::condition_keys::KeyValues;
use cairn_iam::entity::{self, Stored};
use cairn_iam::matching::CostMeter;
use cairn_iam::session::{CredentialSecret, Subject};
use cairn_iam::{Denial, Principal, Reason, Request, SecretCipher};
use cairn_metadata::{Client, View};
use cairn_state_machine::operation::IdentityChange;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::identity::{EntityId, EntityKind};
use cairn_state_machine::rows::standby::SWITCH_DELAY;
use cairn_state_machine::{Operation, Outcome, Rejection};

pub use self::entities::Page;
use crate::error::{IdentityError, Result};
use crate::sso::ProviderCipher;

/// The most attempts at one request. An attempt is repeated if a concurrent change has made its reads stale.
const ATTEMPTS_MAX: usize = 64;

/// The action with which a caller obtains the cluster secret and the metadata.
const ENABLE_BACKUP: &str = "cairn:EnableExternalBackup";

/// The identity services of one node.
#[derive(Debug)]
pub struct Directory {
    pub(crate) client: Client,
    pub(crate) secrets: SecretCipher,
    pub(crate) credentials: CredentialSecret,
    pub(crate) providers: ProviderCipher,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    /// Receives the cost of parsing and evaluating policies.
    pub(crate) meter: CostMeter,
    /// Receives the action and the resource of each permission check.
    observer: fn(&str, &str),
}

/// An authenticated caller, with the condition keys of its connection, such as `aws:SourceIp`.
#[derive(Debug, Clone)]
pub struct Caller {
    pub principal: Principal,
    pub context: KeyValues,
}

impl Caller {
    /// Authorizes a `cairn:` action. The cluster belongs to the default account, so the principals of other accounts are denied.
    pub fn authorize_cluster(&self, action: &str) -> Result<(), Box<Denial>> {
        let request = Request { action, resource: "*", account: EntityId::DEFAULT_ACCOUNT, context: &self.context };
        if action == ENABLE_BACKUP && self.principal.has_restricted_key() {
            let rule = "a backup has all access keys, so a restricted key cannot configure one";
            return Err(Denial::new(&self.principal, &request, Reason::Rule(rule)));
        }
        self.principal.authorize(&request).map_err(|mut denial| {
            if self.principal.account() != Some(EntityId::DEFAULT_ACCOUNT) {
                // This reason depends on no policy, so it reveals nothing about the default account.
                denial.reason = Reason::Rule("only the default account can administer the cluster");
                denial.disclose = true;
            }
            denial
        })
    }

    /// The account whose audit trail the caller may read. For the default account, that includes the records of all others.
    pub fn authorize_trail(&self) -> Result<EntityId, Box<Denial>> {
        let account = self.principal.account().unwrap_or(EntityId::DEFAULT_ACCOUNT);
        self.principal.authorize(&Request {
            action: "cairn:ReadLog",
            resource: "*",
            account,
            context: &self.context,
        })?;
        Ok(account)
    }

    pub fn authorize_bucket(&self, action: &str, bucket: &BucketRow) -> Result<(), Box<Denial>> {
        self.principal.authorize_bucket(action, bucket, &self.context)
    }

    pub fn is_history_administrator(&self) -> bool {
        self.principal.is_history_administrator(&self.context)
    }
}

/// One attempt at a request: a view, the caller according to that view, and the changes so far.
#[derive(Debug)]
pub struct Access<'d> {
    pub(crate) directory: &'d Directory,
    view: View,
    caller: Caller,
    /// The account in which names are looked up.
    account: EntityId,
    now: WallTime,
    /// The entities that must not change before the changes are applied.
    read: Vec<EntityId>,
    changes: Vec<IdentityChange>,
}

impl Directory {
    pub fn new(
        client: Client,
        cluster_secret: &[u8; 32],
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        meter: CostMeter,
    ) -> Self {
        Self {
            client,
            secrets: SecretCipher::new(cluster_secret),
            credentials: CredentialSecret::new(cluster_secret),
            providers: ProviderCipher::new(cluster_secret),
            clock,
            entropy,
            meter,
            observer: |_, _| {},
        }
    }

    /// Passes the action and the resource of each permission check to `observer`, so that they can be logged with the request.
    pub fn with_observer(self, observer: fn(&str, &str)) -> Self {
        Self { observer, ..self }
    }

    /// Calls `operations` and commits the changes that it made, if any. If the rows that it read have changed in the meantime,
    /// the commit is rejected and `operations` is called again.
    pub async fn run<T: Send>(
        &self,
        caller: &Caller,
        mut operations: impl FnMut(&mut Access<'_>) -> Result<T> + Send,
    ) -> Result<T> {
        let mut result = None;
        self.run_erased(caller, &mut |access| operations(access).map(|value| result = Some(value))).await?;
        Ok(result.expect("a successful attempt stores its result"))
    }

    async fn run_erased(
        &self,
        caller: &Caller,
        operations: &mut (dyn FnMut(&mut Access<'_>) -> Result<()> + Send),
    ) -> Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            let view = self.client.read().await?;
            let principal = caller.principal.refresh((&view, view.index()))?;
            let account = principal.account().unwrap_or(EntityId::DEFAULT_ACCOUNT);
            let (caller, now) = (Caller { principal, context: caller.context.clone() }, self.clock.wall());
            let mut access =
                Access { directory: self, view, caller, account, now, read: Vec::new(), changes: Vec::new() };
            operations(&mut access)?;
            let Some(operation) = access.into_operation()? else { return Ok(()) };
            match self.client.propose(vec![operation]).await?.pop().expect("each operation has one outcome") {
                Outcome::Rejected(Rejection::AuthorizationChanged | Rejection::Conflict) => {}
                Outcome::Rejected(Rejection::SwitchingSites) => {
                    tokio::time::sleep(SWITCH_DELAY).await;
                    return Err(IdentityError::SwitchingSites);
                }
                Outcome::Rejected(rejection) => return Err(rejection.into()),
                _ => return Ok(()),
            }
        }
        Err(IdentityError::Busy)
    }
}

impl Access<'_> {
    fn into_operation(self) -> Result<Option<Operation>> {
        if self.changes.is_empty() {
            return Ok(None);
        }
        let mut guard = self.caller.principal.guard(self.view.index());
        guard.entities.extend(self.read);
        let operation = guard.protect(Operation::Identity(self.changes));
        if !cairn_metadata::trail::has_complete_record(&self.view, &operation) {
            let message =
                "the request has too many changes for one record of the audit trail; send them in several requests";
            return Err(IdentityError::LimitExceeded(message.to_owned()));
        }
        Ok(Some(operation))
    }

    /// Authorizes and validates `operations`, and discards their changes.
    pub fn dry_run<T>(&mut self, operations: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let earlier = self.changes.len();
        let result = operations(self);
        self.changes.truncate(earlier);
        result
    }

    /// The rows, without the changes of this request. Reads through this view bypass authorization.
    pub fn view(&self) -> &View {
        &self.view
    }

    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    pub fn principal(&self) -> &Principal {
        &self.caller.principal
    }

    /// The account in which names are looked up: the caller's own, unless [`Self::use_account`] was called.
    pub fn account(&self) -> EntityId {
        self.account
    }

    pub fn now(&self) -> WallTime {
        self.now
    }

    /// Switches to the account with this name or id. In an account other than its own, the caller needs `cairn:GetAccount` to
    /// read and `cairn:ManageAccount` to change anything.
    pub fn use_account(&mut self, name: &str) -> Result<Stored> {
        let found = match name.parse() {
            Ok(id) => entity::get(&self.view, id)?.filter(|found| found.kind() == EntityKind::Account),
            Err(_) => entity::find(&self.view, self.account, EntityKind::Account, name)?,
        };
        if found.as_ref().is_none_or(|found| Some(found.id) != self.principal().account()) {
            self.caller.authorize_cluster("cairn:GetAccount")?;
        }
        let found = found.ok_or_else(|| IdentityError::NotFound(format!("account {name}")))?;
        self.account = found.id;
        Ok(found)
    }

    /// Authorizes an `iam:` action on a resource of the current account, or a `cairn:` action. `keys` are further condition keys.
    pub fn authorize(&self, action: &str, resource: &str, keys: KeyValues) -> Result<()> {
        (self.directory.observer)(action, resource);
        let is_read = ["Get", "List", "Simulate"]
            .iter()
            .any(|verb| action.split(':').nth(1).is_some_and(|name| name.starts_with(verb)));
        // As in AWS, deny sessions from GetSessionToken. They could otherwise create a permanent key for their owner.
        if self.principal().session().is_some_and(|session| session.subject == Subject::KeyOwner) {
            return Err(self.deny(action, resource, "credentials from GetSessionToken cannot manage identities"));
        }
        // Nearly every change of an identity can lead to a wider key, so deny them all instead of telling them apart.
        if !is_read && self.principal().has_restricted_key() {
            return Err(self.deny(action, resource, "a restricted key cannot manage identities"));
        }
        if action.starts_with("cairn:") {
            return Ok(self.caller.authorize_cluster(action)?);
        }
        if self.principal().account() != Some(self.account) {
            return Ok(self.caller.authorize_cluster(if is_read {
                "cairn:GetAccount"
            } else {
                "cairn:ManageAccount"
            })?);
        }
        let context = self.context_with(keys);
        Ok(self.principal().authorize(&Request { action, resource, account: self.account, context: &context })?)
    }

    pub(crate) fn context_with(&self, mut keys: KeyValues) -> KeyValues {
        keys.0.extend(self.caller.context.0.iter().cloned());
        keys
    }

    /// A denial that no policy can override.
    pub(crate) fn deny(&self, action: &str, resource: &str, rule: &'static str) -> IdentityError {
        let (caller, action, resource) = (self.principal().arn().into(), action.into(), resource.into());
        Box::new(Denial { caller, action, resource, reason: Reason::Rule(rule), disclose: true, advice: None }).into()
    }
}
