//! Generates trust policies.

use cairn_admin_api::api::identity::Document;
use cairn_admin_api::grant::document;
use cairn_iam::entity::Arn;
use cairn_identity::Access;
use cairn_state_machine::rows::identity::EntityKind;
use serde_json::json;

use super::{Attempt, refuse};

/// Bounds the work of one request: each name is looked up and authorized without yielding to other tasks.
const USER_NAMES_MAX: usize = 100;

fn check_users(users: &[String]) -> Attempt<()> {
    if users.iter().filter(|user| !user.starts_with("arn:")).count() > USER_NAMES_MAX {
        return refuse(format!("a trust policy has at most {USER_NAMES_MAX} user names; give further users as ARNs"));
    }
    Ok(())
}

pub(super) fn text(access: &mut Access<'_>, given: &Document) -> Attempt<String> {
    let (users, issuer, subjects) = match given {
        Document::Text(text) => return Ok(text.clone()),
        Document::Trust { users, issuer, subjects } => (users, issuer, subjects),
    };
    check_users(users)?;
    let (mut statements, mut arns) = (Vec::new(), Vec::new());
    for user in users {
        let is_arn = user.starts_with("arn:");
        arns.push(if is_arn { user.clone() } else { access.open(EntityKind::User, user, "iam:GetUser")?.arn() });
    }
    if !arns.is_empty() {
        statements.push(json!({"Effect": "Allow", "Principal": {"AWS": arns}, "Action": "sts:AssumeRole"}));
    }
    match (issuer, subjects.is_empty()) {
        (Some(issuer), false) => {
            let name = issuer.split_once("://").map_or(issuer.as_str(), |(_, name)| name);
            let provider = Arn { account: Some(access.account()), kind: EntityKind::Provider, path: "/", name };
            statements.push(json!({
                "Effect": "Allow",
                "Principal": {"Federated": provider.to_string()},
                "Action": "sts:AssumeRoleWithWebIdentity",
                "Condition": {"StringLike": {(format!("{name}:sub")): subjects}},
            }));
        }
        (None, true) if !statements.is_empty() => {}
        _ => return refuse("a trust policy needs a user, or an issuer with at least one subject"),
    }
    Ok(document(&statements))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_users_that_need_a_lookup_are_limited() {
        let is_valid = |user: &str, count: usize| check_users(&vec![user.to_owned(); count]).is_ok();
        assert!(is_valid("alice", USER_NAMES_MAX));
        assert!(!is_valid("alice", USER_NAMES_MAX + 1));
        assert!(is_valid("arn:aws:iam::123456789012:user/alice", USER_NAMES_MAX + 1));
    }
}
