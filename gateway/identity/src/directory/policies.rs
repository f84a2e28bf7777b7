//! Inline policies, managed policies with their versions, and attachments.

use cairn_iam::builtin;
use cairn_iam::condition_keys::KeyValues;
use cairn_iam::entity::{self, Arn, Stored};
use cairn_iam::policy::{Policy, PolicyKind};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::identity::{Detail, EntityKind, ManagedPolicy, PolicyVersion};

use super::Access;
use super::entities::action;
use crate::error::{IdentityError, Result, invalid};
use crate::names;

pub const POLICY_VERSIONS_MAX: usize = 5;

/// The total size of the inline policies of one user, group or role.
pub const INLINE_BYTES_MAX: usize = 32 * 1024;

/// Names a managed or built-in policy.
#[derive(Debug, Clone, Copy)]
pub enum PolicyRef<'a> {
    Arn(&'a str),
    /// The built-in policy of this name if there is one, and otherwise the current account's policy of this name.
    Name(&'a str),
}

impl Access<'_> {
    pub fn parse_policy(&self, document: &str, kind: PolicyKind<'_>) -> Result<Policy> {
        let policy = Policy::parse(document, kind, self.account, self.directory.meter)?;
        policy.check_version(ClusterRow::version(self.view())?)?;
        Ok(policy)
    }

    /// Resolves a reference to its ARN, and to the policy if that exists. Does not check authorization.
    pub(crate) fn resolve_policy(&mut self, policy: PolicyRef<'_>) -> Result<(String, Option<Stored>)> {
        let arn = match policy {
            PolicyRef::Arn(text) => Arn::parse(text, self.account).filter(|arn| arn.kind == EntityKind::Policy),
            PolicyRef::Name(name) => {
                let account = builtin::find(name).is_none().then_some(self.account);
                Some(Arn { account, kind: EntityKind::Policy, path: "/", name })
            }
        };
        let arn =
            arn.ok_or_else(|| invalid("invalid policy ARN; an example is arn:aws:iam::aws:policy/AmazonS3FullAccess"))?;
        names::entity_name(EntityKind::Policy, arn.name)?;
        let found = match arn.account {
            None => arn.resolve(&self.view)?,
            Some(account) if account == self.account => self.lookup(EntityKind::Policy, arn.name)?,
            Some(_) => None,
        };
        let found = found.filter(|found| matches!(policy, PolicyRef::Name(_)) || found.path == arn.path);
        Ok((found.as_ref().map_or_else(|| arn.to_string(), Stored::arn), found))
    }

    /// Authorizes `action` on a managed or built-in policy, and returns the policy.
    pub fn open_policy(&mut self, policy: PolicyRef<'_>, action: &str) -> Result<(Stored, ManagedPolicy)> {
        let ((arn, found), mut keys) = (self.resolve_policy(policy)?, KeyValues::default());
        keys.add_resource_tags(found.as_ref().map_or(&[], |found| &found.tags));
        self.authorize(action, &arn, keys)?;
        let found = found.ok_or_else(|| IdentityError::NotFound(format!("policy {arn}")))?;
        let Detail::Policy(managed) = found.detail.clone() else { unreachable!("it was looked up as a policy") };
        Ok((found, managed))
    }

    pub fn builtin_policies(&self) -> Result<Vec<Stored>> {
        Ok(builtin::ids().map(|id| entity::require(&self.view, id)).collect::<Result<_, _>>()?)
    }

    fn change_policy<T>(
        &mut self,
        policy: PolicyRef<'_>,
        action: &str,
        change: impl FnOnce(&mut ManagedPolicy) -> Result<T>,
    ) -> Result<T> {
        let (mut stored, mut managed) = self.open_policy(policy, action)?;
        if stored.id.is_builtin() {
            return Err(self.deny(action, &stored.arn(), "a built-in policy cannot be changed"));
        }
        let result = change(&mut managed)?;
        stored.row.entity.detail = Detail::Policy(managed);
        self.save(&stored).map(|()| result)
    }

    pub fn create_policy_version(
        &mut self,
        policy: PolicyRef<'_>,
        document: &str,
        default: bool,
    ) -> Result<PolicyVersion> {
        let (parsed, created) = (self.parse_policy(document, PolicyKind::Identity), self.now);
        self.change_policy(policy, "iam:CreatePolicyVersion", |managed| {
            parsed?;
            if managed.versions.len() >= POLICY_VERSIONS_MAX {
                let message = format!("a policy has at most {POLICY_VERSIONS_MAX} versions; delete one first");
                return Err(IdentityError::LimitExceeded(message));
            }
            managed.last_version += 1;
            let version = PolicyVersion { number: managed.last_version, document: document.to_owned(), created };
            managed.versions.push(version.clone());
            if default {
                managed.default_version = version.number;
            }
            Ok(version)
        })
    }

    pub fn set_default_policy_version(&mut self, policy: PolicyRef<'_>, number: u32) -> Result<()> {
        self.change_policy(policy, "iam:SetDefaultPolicyVersion", |managed| {
            managed.default_version = managed.version(number).ok_or_else(|| no_version(number))?.number;
            Ok(())
        })
    }

    pub fn delete_policy_version(&mut self, policy: PolicyRef<'_>, number: u32) -> Result<()> {
        self.change_policy(policy, "iam:DeletePolicyVersion", |managed| {
            if managed.version(number).ok_or_else(|| no_version(number))?.number == managed.default_version {
                return Err(IdentityError::InUse("the default version of a policy cannot be deleted".to_owned()));
            }
            managed.versions.retain(|version| version.number != number);
            Ok(())
        })
    }

    /// Attaches a policy to a user, group or role, or detaches it. Attaching it again has no effect.
    pub fn set_attachment(
        &mut self,
        kind: EntityKind,
        name: &str,
        policy: PolicyRef<'_>,
        attached: bool,
    ) -> Result<()> {
        let (arn, policy) = self.resolve_policy(policy)?;
        let action = action(if attached { "Attach" } else { "Detach" }, kind, "Policy");
        let mut holder =
            self.open_with(kind, name, &action, KeyValues(vec![("iam:PolicyARN".to_owned(), arn.clone())]))?;
        let id = policy.ok_or_else(|| IdentityError::NotFound(format!("policy {arn}")))?.id;
        match (attached, holder.attached_policies.contains(&id)) {
            (true, true) => return Ok(()),
            (true, false) => holder.row.entity.attached_policies.push(id),
            (false, true) => holder.row.entity.attached_policies.retain(|other| *other != id),
            (false, false) => return Err(IdentityError::NotFound(format!("an attachment of {arn} to {kind} {name}"))),
        }
        self.save(&holder)
    }

    /// Adds an inline policy to a user, group or role, or replaces the one with this name.
    pub fn put_inline_policy(&mut self, kind: EntityKind, name: &str, policy_name: &str, document: &str) -> Result<()> {
        names::name("policy", policy_name, 128)?;
        let mut holder = self.open(kind, name, &action("Put", kind, "Policy"))?;
        self.parse_policy(document, PolicyKind::Identity)?;
        let policies = &mut holder.row.entity.inline_policies;
        policies.retain(|(other, _)| !other.eq_ignore_ascii_case(policy_name));
        policies.push((policy_name.to_owned(), document.to_owned()));
        policies.sort();
        if policies.iter().map(|(name, document)| name.len() + document.len()).sum::<usize>() > INLINE_BYTES_MAX {
            return Err(IdentityError::LimitExceeded(format!(
                "the inline policies of a {kind} have at most {INLINE_BYTES_MAX} bytes"
            )));
        }
        self.save(&holder)
    }

    /// Returns the user, group or role, and the position of the policy in its `inline_policies`. `verb` is `Get` or `Delete`.
    fn open_inline_policy(
        &mut self,
        kind: EntityKind,
        name: &str,
        policy_name: &str,
        verb: &str,
    ) -> Result<(Stored, usize)> {
        names::name("policy", policy_name, 128)?;
        let holder = self.open(kind, name, &action(verb, kind, "Policy"))?;
        let at = holder.inline_policies.iter().position(|(other, _)| other.eq_ignore_ascii_case(policy_name));
        Ok((
            holder,
            at.ok_or_else(|| IdentityError::NotFound(format!("inline policy {policy_name} of {kind} {name}")))?,
        ))
    }

    /// Returns the name and the document of an inline policy.
    pub fn get_inline_policy(&mut self, kind: EntityKind, name: &str, policy_name: &str) -> Result<(String, String)> {
        self.open_inline_policy(kind, name, policy_name, "Get")
            .map(|(mut holder, at)| holder.row.entity.inline_policies.remove(at))
    }

    pub fn delete_inline_policy(&mut self, kind: EntityKind, name: &str, policy_name: &str) -> Result<()> {
        let (mut holder, at) = self.open_inline_policy(kind, name, policy_name, "Delete")?;
        holder.row.entity.inline_policies.remove(at);
        self.save(&holder)
    }
}

fn no_version(number: u32) -> IdentityError {
    IdentityError::NotFound(format!("policy version v{number}"))
}
