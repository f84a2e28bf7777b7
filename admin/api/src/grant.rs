//! Generates IAM policies that give access to one bucket or prefix. Such a policy is called a grant. `cairn user add --bucket` and the
//! console's policy templates use them.

use cairn_core::BucketName;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::api::identity::BucketAccess;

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

const REPLICATE_OBJECTS: &[&str] = &[
    "s3:DeleteObject",
    "s3:PutObjectTagging",
    "s3:GetObjectRetention",
    "s3:PutObjectRetention",
    "s3:PutObjectLegalHold",
    "s3:ReplicateObject",
    "s3:ReplicateDelete",
];

/// The characters that a policy must escape to match them literally, for example `*` as `${*}`.
pub const SPECIAL: [char; 3] = ['*', '?', '$'];

/// The `Sid` of a [`public_read_statement`].
pub const PUBLIC_READ_SID: &str = "ConsolePublicRead";

/// Why a text is not a valid bucket or `BUCKET/PREFIX` for a grant.
#[derive(Debug, thiserror::Error)]
pub enum InvalidScope {
    #[error("{0}: a prefix is not a pattern; leave out the final *")]
    Pattern(String),
    #[error("{0} is not a valid bucket name")]
    Bucket(String),
}

/// The objects that a grant covers.
#[derive(Debug)]
pub struct Scope {
    /// The bucket, which need not exist.
    pub bucket: BucketName,
    /// Empty, or ends with a slash, so that a grant for `app` does not cover `apple`.
    prefix: String,
}

impl Scope {
    /// Parses `BUCKET` or `BUCKET/PREFIX`.
    pub fn parse(text: &str) -> Result<Self, InvalidScope> {
        let text = text.strip_prefix("s3://").unwrap_or(text);
        let (bucket, prefix) = text.split_once('/').unwrap_or((text, ""));
        if prefix.ends_with('*') {
            return Err(InvalidScope::Pattern(text.to_owned()));
        }
        let bucket = BucketName::new(bucket).map_err(|_| InvalidScope::Bucket(bucket.to_owned()))?;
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

    /// The policy document.
    pub fn policy(&self, access: BucketAccess) -> String {
        // The Iceberg catalog needs `cairn:Commit` for its atomic commits. That action gives access to no additional objects,
        // because each change in a commit is also authorized separately.
        self.policy_with(access, if access == BucketAccess::ReadWrite { &["cairn:Commit"] } else { &[] })
    }

    fn policy_with(&self, access: BucketAccess, bucket_actions: &[&str]) -> String {
        let bucket_actions =
            [&["s3:HeadBucket", "s3:GetBucketLocation", "s3:ListAllMyBuckets"], bucket_actions].concat();
        let (objects, listings): (&[&[&str]], &[&str]) = match access {
            BucketAccess::ReadOnly => (&[READ_OBJECTS], &["s3:ListBucket", "s3:ListBucketVersions"]),
            BucketAccess::ReadWrite => (
                &[READ_OBJECTS, UPLOAD_OBJECTS, CHANGE_OBJECTS],
                &["s3:ListBucket", "s3:ListBucketVersions", "s3:ListBucketMultipartUploads"],
            ),
            BucketAccess::WriteOnly => (&[UPLOAD_OBJECTS], &[]),
            BucketAccess::Replica => (&[READ_OBJECTS, UPLOAD_OBJECTS, REPLICATE_OBJECTS], &["s3:ListBucket"]),
            BucketAccess::None => (&[], &[]),
        };
        let bucket = format!("arn:aws:s3:::{}", self.bucket);
        let keys = pattern(&self.prefix);
        let allow = |sid: &str, actions: &[&str], resource: &str| json!({"Sid": sid, "Effect": "Allow", "Action": actions, "Resource": resource});
        let mut statements = vec![
            allow("Objects", &objects.concat(), &format!("{bucket}/{keys}")),
            allow("Bucket", &bucket_actions, &bucket),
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

    /// Recognizes an inline policy that was generated from a grant, and returns that grant's scope and access.
    pub fn of_policy(name: &str, policy: &Value) -> Option<(Self, BucketAccess)> {
        let (bucket, prefix) = parse_resource(&policy["Statement"][0]["Resource"])?;
        let scope = Self::parse(&format!("{bucket}/{prefix}")).ok().filter(|scope| scope.policy_name() == name)?;
        let is_equal = |document: String| document.parse::<Value>().is_ok_and(|it| it == *policy);
        // Also accept the policy without `cairn:Commit`, which is how release 0.1.0 stored it.
        let generates = |access: &_| is_equal(scope.policy(*access)) || is_equal(scope.policy_with(*access, &[]));
        let access = [BucketAccess::ReadOnly, BucketAccess::ReadWrite, BucketAccess::WriteOnly, BucketAccess::Replica]
            .into_iter()
            .find(generates)?;
        Some((scope, access))
    }
}

impl core::fmt::Display for Scope {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}{}{}", self.bucket, if self.prefix.is_empty() { "" } else { "/" }, self.prefix)
    }
}

/// The pattern that matches the keys with a prefix.
fn pattern(prefix: &str) -> String {
    let literal = |c: char| if SPECIAL.contains(&c) { format!("${{{c}}}") } else { c.to_string() };
    prefix.chars().map(literal).collect::<String>() + "*"
}

/// The bucket and the prefix of a resource that ends with a [`pattern`].
fn parse_resource(resource: &Value) -> Option<(&str, String)> {
    let (bucket, keys) = resource.as_str()?.strip_prefix("arn:aws:s3:::")?.strip_suffix('*')?.split_once('/')?;
    Some((bucket, SPECIAL.iter().fold(keys.to_owned(), |text, c| text.replace(&format!("${{{c}}}"), &c.to_string()))))
}

/// The statement of a bucket policy that lets anyone read the objects with a prefix.
pub fn public_read_statement(bucket: &str, prefix: &str) -> Value {
    let resource = format!("arn:aws:s3:::{bucket}/{}", pattern(prefix));
    json!({"Sid": PUBLIC_READ_SID, "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": resource})
}

/// The prefix of a statement that [`public_read_statement`] has made. `None` if it has since been edited.
pub fn public_read_prefix(bucket: &str, statement: &Value) -> Option<String> {
    let (_, prefix) = parse_resource(&statement["Resource"])?;
    (*statement == public_read_statement(bucket, &prefix)).then_some(prefix)
}

/// The text of a policy with these statements.
pub fn document(statements: &[Value]) -> String {
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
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
