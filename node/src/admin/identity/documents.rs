//! Generates the policies for access to one bucket, and trust policies.

use cairn_admin_api::api::identity::{BucketAccess, Document};
use cairn_core::BucketName;
use cairn_iam::entity::Arn;
use cairn_iam::policy::S3_ARN_PREFIX;
use cairn_identity::Access;
use cairn_state_machine::rows::identity::EntityKind;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{Attempt, refuse};

const READ_OBJECTS: &[&str] = &[
    "s3:GetObject",
    "s3:GetObjectVersion",
    "s3:GetObjectAttributes",
    "s3:GetObjectVersionAttributes",
    "s3:GetObjectTagging",
    "s3:GetObjectVersionTagging",
];

const UPLOAD_OBJECTS: &[&str] = &["s3:PutObject", "s3:AbortMultipartUpload", "s3:ListMultipartUploadParts"];

const CHANGE_OBJECTS: &[&str] = &[
    "s3:DeleteObject",
    "s3:DeleteObjectVersion",
    "s3:PutObjectTagging",
    "s3:PutObjectVersionTagging",
    "s3:DeleteObjectTagging",
    "s3:DeleteObjectVersionTagging",
];

/// The objects that a grant covers.
pub(super) struct Scope {
    pub bucket: BucketName,
    /// Empty, or ends with a slash, so that a grant for `app` does not cover `apple`.
    prefix: String,
}

impl Scope {
    pub fn parse(text: &str) -> Attempt<Self> {
        let text = text.strip_prefix("s3://").unwrap_or(text);
        let (bucket, prefix) = text.split_once('/').unwrap_or((text, ""));
        if prefix.ends_with('*') {
            return refuse(format!("{text}: a prefix is not a pattern; leave out the final *"));
        }
        let Ok(bucket) = BucketName::new(bucket) else { return refuse(format!("{bucket} is not a valid bucket name")) };
        let slash = if prefix.is_empty() || prefix.ends_with('/') { "" } else { "/" };
        Ok(Self { bucket, prefix: format!("{prefix}{slash}") })
    }

    /// The name of the inline policy. It depends only on the scope, so that a later grant replaces an earlier one.
    pub fn policy_name(&self) -> String {
        match self.prefix.as_str() {
            "" => format!("bucket-{}", self.bucket),
            prefix => format!("bucket-{}+{}", self.bucket, hex::encode(&Sha256::digest(prefix)[..8])),
        }
    }

    pub fn policy(&self, access: BucketAccess) -> String {
        let (objects, listings): (&[&[&str]], &[&str]) = match access {
            BucketAccess::ReadOnly => (&[READ_OBJECTS], &["s3:ListBucket", "s3:ListBucketVersions"]),
            BucketAccess::ReadWrite => (
                &[READ_OBJECTS, UPLOAD_OBJECTS, CHANGE_OBJECTS],
                &["s3:ListBucket", "s3:ListBucketVersions", "s3:ListBucketMultipartUploads"],
            ),
            BucketAccess::WriteOnly => (&[UPLOAD_OBJECTS], &[]),
            BucketAccess::None => (&[], &[]),
        };
        let bucket = format!("{S3_ARN_PREFIX}{}", self.bucket);
        let literal = |c: char| if "*?$".contains(c) { format!("${{{c}}}") } else { c.to_string() };
        let keys = self.prefix.chars().map(literal).collect::<String>() + "*";
        let allow = |sid: &str, actions: &[&str], resource: &str| json!({"Sid": sid, "Effect": "Allow", "Action": actions, "Resource": resource});
        let mut statements = vec![
            allow("Objects", &objects.concat(), &format!("{bucket}/{keys}")),
            allow("Bucket", &["s3:HeadBucket", "s3:GetBucketLocation", "s3:ListAllMyBuckets"], &bucket),
        ];
        if !listings.is_empty() {
            let mut listing = allow("Listing", listings, &bucket);
            if !self.prefix.is_empty() {
                listing["Condition"] = json!({"StringLike": {"s3:prefix": keys}});
            }
            statements.push(listing);
        }
        document(&statements)
    }
}

fn document(statements: &[Value]) -> String {
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

pub(super) fn text(access: &mut Access<'_>, given: &Document) -> Attempt<String> {
    let (users, issuer, subjects) = match given {
        Document::Text(text) => return Ok(text.clone()),
        Document::Trust { users, issuer, subjects } => (users, issuer, subjects),
    };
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
    fn prefix_is_literal_and_ends_with_a_slash() {
        let policy = Scope::parse("photos/a*b?${x}").unwrap().policy(BucketAccess::ReadOnly);
        assert!(policy.contains(r#""arn:aws:s3:::photos/a${*}b${?}${$}{x}/*""#), "{policy}");
        assert!(Scope::parse("*").is_err() && Scope::parse("/a").is_err() && Scope::parse("photos/*").is_err());
    }

    #[test]
    fn policy_name_depends_on_the_scope() {
        let name = |text| Scope::parse(text).unwrap().policy_name();
        assert_eq!((name("photos"), name("photos/a")), (name("photos/"), name("photos/a/")));
        assert_ne!(name("photos/a"), name("photos/A"));
    }
}
