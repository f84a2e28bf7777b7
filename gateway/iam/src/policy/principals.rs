//! The `Principal` element of bucket policies and trust policies.

use cairn_state_machine::rows::identity::{EntityId, EntityKind};
use serde_json::Value;

use crate::entity::Arn;
use crate::policy::{PolicyError, malformed, strings};
use crate::principal::{Principal, PrincipalKind};

/// Whom a policy is evaluated for.
#[derive(Debug, Clone, Copy)]
pub enum Caller<'a> {
    /// The holder of an identity policy, whose statements name no principal.
    Holder,
    Principal(&'a Principal),
    /// A user of the identity provider with this ARN, who is assuming a role.
    Federated(&'a str),
    /// A service, such as `logging.s3.amazonaws.com`.
    Service(&'a str),
}

/// How specifically a statement names the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grant {
    /// It names the caller's account, which must pass the permission on with an identity policy.
    Account,
    /// It names the user, the role or everyone.
    Direct,
    /// It names the role session.
    Session,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Named {
    Everyone,
    Account(EntityId),
    /// The ARN of a user, a role or a session.
    Arn(String),
    /// The ARN of an identity provider.
    Provider(String),
    Service(String),
}

pub(super) fn parse(value: &Value, account: EntityId) -> Result<Vec<Named>, PolicyError> {
    let kinds = match value {
        Value::String(text) if text == "*" => return Ok(vec![Named::Everyone]),
        Value::Object(kinds) if !kinds.is_empty() => kinds,
        _ => return Err(malformed(r#"must be "*" or an object such as {"AWS": "arn:aws:iam::ACCOUNT:user/NAME"}"#)),
    };
    let mut principals = Vec::new();
    for (kind, value) in kinds {
        let invalid = |text: &str| malformed(format!("{text} is not a valid principal"));
        let named = strings(value, |text| parse_one(kind, text, account).ok_or_else(|| invalid(text)));
        principals.extend(named.map_err(|error| error.at(kind))?);
    }
    Ok(principals)
}

fn parse_one(kind: &str, text: &str, own_account: EntityId) -> Option<Named> {
    match (kind, text) {
        ("AWS", "*") => return Some(Named::Everyone),
        _ if text.contains(['*', '?']) || text.contains("${") => return None,
        ("Service", name) => return name.ends_with(".amazonaws.com").then(|| Named::Service(name.to_owned())),
        ("AWS" | "CanonicalUser", id) if !id.starts_with("arn:") => return id.parse().ok().map(Named::Account),
        _ => {}
    }
    if let ("AWS", Some(rest)) = (kind, text.strip_prefix("arn:aws:sts::")) {
        let (account, session) = rest.split_once(':')?;
        let account = if account.is_empty() { own_account } else { account.parse().ok()? };
        let valid = session.starts_with("assumed-role/") || session.starts_with("federated-user/");
        return valid.then(|| Named::Arn(format!("arn:aws:sts::{account}:{session}")));
    }
    let arn = Arn::parse(text, own_account)?;
    match (kind, arn.kind) {
        ("AWS", EntityKind::Account) => arn.account.map(Named::Account),
        ("AWS", EntityKind::User | EntityKind::Role) => Some(Named::Arn(arn.to_string())),
        ("Federated", EntityKind::Provider) => Some(Named::Provider(arn.to_string())),
        _ => None,
    }
}

impl Named {
    pub fn grant(&self, caller: Caller<'_>) -> Option<Grant> {
        match (self, caller) {
            (Self::Everyone, Caller::Principal(_)) => Some(Grant::Direct),
            // `"*"` must deny a service or a federated user, but not allow them. `Grant::Account` has that effect, because an
            // `Allow` counts for these callers only with `Grant::Direct`.
            (Self::Everyone, Caller::Service(_) | Caller::Federated(_)) => Some(Grant::Account),
            (Self::Provider(arn), Caller::Federated(provider)) if arn == provider => Some(Grant::Direct),
            (Self::Service(name), Caller::Service(service)) if name == service => Some(Grant::Direct),
            (Self::Account(account), Caller::Principal(Principal(Some(it)))) if *account == it.account => {
                Some(if it.kind == PrincipalKind::Account { Grant::Direct } else { Grant::Account })
            }
            (Self::Arn(arn), Caller::Principal(Principal(Some(it)))) => {
                // The names of users and roles are case-insensitive, but the names that an identity provider asserts are not.
                let is_entity = if it.kind == PrincipalKind::Federated {
                    *arn == it.arn
                } else {
                    arn.eq_ignore_ascii_case(&it.entity_arn)
                };
                if is_entity { Some(Grant::Direct) } else { (*arn == it.arn).then_some(Grant::Session) }
            }
            _ => None,
        }
    }
}
