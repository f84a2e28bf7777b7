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

/// Frameworks such as Laravel read the ACL of an object before they copy or move it.
const READ_ACLS: &[&str] = &["s3:GetObjectAcl", "s3:GetObjectVersionAcl"];

const WRITE_ACLS: &[&str] = &["s3:PutObjectAcl", "s3:PutObjectVersionAcl"];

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

/// The releases that have changed the policy of a grant. Stored policies of each must still be recognized.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Edition {
    Release0_1,
    /// Adds `cairn:Commit`.
    Release0_2,
    /// Adds the ACLs of objects.
    Release0_4,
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
        self.policy_of(access, Edition::Release0_4)
    }

    fn policy_of(&self, access: BucketAccess, edition: Edition) -> String {
        let read_acls = if edition >= Edition::Release0_4 { READ_ACLS } else { &[] };
        let (objects, listings): (&[&[&str]], &[&str]) = match access {
            BucketAccess::ReadOnly => (&[READ_OBJECTS, read_acls], &["s3:ListBucket", "s3:ListBucketVersions"]),
            BucketAccess::ReadWrite | BucketAccess::ReadWritePublic => (
                &[READ_OBJECTS, read_acls, UPLOAD_OBJECTS, CHANGE_OBJECTS],
                &["s3:ListBucket", "s3:ListBucketVersions", "s3:ListBucketMultipartUploads"],
            ),
            BucketAccess::WriteOnly => (&[UPLOAD_OBJECTS], &[]),
            BucketAccess::Replica => (&[READ_OBJECTS, UPLOAD_OBJECTS, REPLICATE_OBJECTS], &["s3:ListBucket"]),
            BucketAccess::None => (&[], &[]),
        };
        let mut bucket_actions = vec!["s3:HeadBucket", "s3:GetBucketLocation", "s3:ListAllMyBuckets"];
        // The Iceberg catalog needs `cairn:Commit` for its atomic commits. That action gives access to no additional objects,
        // because each change in a commit is also authorized separately.
        if matches!(access, BucketAccess::ReadWrite | BucketAccess::ReadWritePublic) && edition >= Edition::Release0_2 {
            bucket_actions.push("cairn:Commit");
        }
        let canned_acls: &[&str] = match access {
            BucketAccess::ReadWrite if edition >= Edition::Release0_4 => &["private"],
            BucketAccess::ReadWritePublic => &["private", "public-read"],
            _ => &[],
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
        if !canned_acls.is_empty() {
            let mut acls = allow("Acls", WRITE_ACLS, &format!("{bucket}/{keys}"));
            acls["Condition"] = json!({"StringEquals": {"s3:x-amz-acl": canned_acls}});
            statements.push(acls);
        }
        document(&statements)
    }

    /// Recognizes an inline policy that was generated from a grant, and returns that grant's scope and access.
    pub fn of_policy(name: &str, policy: &Value) -> Option<(Self, BucketAccess)> {
        Self::recognize(name, policy).map(|(scope, access, _)| (scope, access))
    }

    /// Like [`Self::of_policy`], for a policy without a name, such as that of a restricted key.
    pub fn of_document(document: &str) -> Option<(Self, BucketAccess)> {
        let policy: Value = document.parse().ok()?;
        let (bucket, prefix) = parse_resource(&policy["Statement"][0]["Resource"])?;
        Self::of_policy(&Self::parse(&format!("{bucket}/{prefix}")).ok()?.policy_name(), &policy)
    }

    /// The current form of a grant that release 0.2.0 or 0.3.0 has stored. `None` for any other policy, including an edited grant.
    pub fn updated_policy(name: &str, document: &str) -> Option<String> {
        let (scope, access, edition) = Self::recognize(name, &document.parse().ok()?)?;
        (edition == Edition::Release0_2).then(|| scope.policy(access))
    }

    /// Also returns the latest edition that generates the policy.
    fn recognize(name: &str, policy: &Value) -> Option<(Self, BucketAccess, Edition)> {
        use BucketAccess::{ReadOnly, ReadWrite, ReadWritePublic, Replica, WriteOnly};
        let (bucket, prefix) = parse_resource(&policy["Statement"][0]["Resource"])?;
        let scope = Self::parse(&format!("{bucket}/{prefix}")).ok().filter(|scope| scope.policy_name() == name)?;
        for edition in [Edition::Release0_4, Edition::Release0_2, Edition::Release0_1] {
            for access in [ReadOnly, ReadWrite, ReadWritePublic, WriteOnly, Replica] {
                if scope.policy_of(access, edition).parse::<Value>().is_ok_and(|generated| generated == *policy) {
                    return Some((scope, access, edition));
                }
            }
        }
        None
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
    fn only_unedited_grants_of_release_0_3_are_updated() {
        let scope = Scope::parse("photos").unwrap();
        let stored = r#"{"Version": "2012-10-17", "Statement": [
            {"Sid": "Objects", "Effect": "Allow", "Resource": "arn:aws:s3:::photos/*", "Action": ["s3:GetObject", "s3:GetObjectVersion",
             "s3:GetObjectAttributes", "s3:GetObjectVersionAttributes", "s3:GetObjectTagging", "s3:GetObjectVersionTagging"]},
            {"Sid": "Bucket", "Effect": "Allow", "Resource": "arn:aws:s3:::photos",
             "Action": ["s3:HeadBucket", "s3:GetBucketLocation", "s3:ListAllMyBuckets"]},
            {"Sid": "Listing", "Effect": "Allow", "Resource": "arn:aws:s3:::photos", "Action": ["s3:ListBucket", "s3:ListBucketVersions"]}]}"#;
        let updated = |document: &str| Scope::updated_policy("bucket-photos", document);
        assert_eq!(updated(stored), Some(scope.policy(BucketAccess::ReadOnly)));
        assert_eq!(updated(&stored.replace(r#""s3:GetObjectTagging", "#, "")), None);
        assert_eq!(Scope::updated_policy("own-name", stored), None);
        for access in [BucketAccess::ReadOnly, BucketAccess::ReadWrite, BucketAccess::WriteOnly, BucketAccess::Replica]
        {
            assert_eq!(updated(&scope.policy(access)), None, "{access}");
        }
    }

    #[test]
    fn policy_name_depends_on_the_scope() {
        let name = |text| Scope::parse(text).unwrap().policy_name();
        assert_eq!((name("photos"), name("photos/a")), (name("photos/"), name("photos/a/")));
        assert_ne!(name("photos/a"), name("photos/A"));
    }
}
