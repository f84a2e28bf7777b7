//! Converts MinIO's IAM files into the tables of `mc admin cluster iam export`. No error quotes a file, because they hold secrets.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use crate::error::{Result, unreadable};
use crate::walk::Cursor;
use crate::{Drives, Kind, SYSTEM_DIRECTORY};

/// Bounds all files together.
const BYTES_MAX: usize = 64 << 20;

/// MinIO's own account for site replication, which its export omits too.
const REPLICATOR: &str = "site-replicator-0";

type Convert = fn(Value) -> Option<Value>;

/// For each table: its name, the prefix and the suffix around an entry's name in a file's key, and the converter for that file.
pub(crate) const TABLES: [(&str, &str, &str, Convert); 7] = [
    ("policies", "config/iam/policies/", "/policy.json", policy),
    ("users", "config/iam/users/", "/identity.json", user),
    ("groups", "config/iam/groups/", "/members.json", |file| file["status"].is_string().then_some(file)),
    ("svcaccts", "config/iam/service-accounts/", "/identity.json", service_account),
    ("user_mappings", "config/iam/policydb/users/", ".json", mapping),
    ("group_mappings", "config/iam/policydb/groups/", ".json", mapping),
    ("stsuser_mappings", "config/iam/policydb/sts-users/", ".json", mapping),
];

/// MinIO's built-in policies, which have no file unless they were overwritten. The actions of `diagnostics` are abbreviated,
/// because all that matters is that it allows no S3 action.
const PREDEFINED: [(&str, &[&str]); 5] = [
    ("consoleAdmin", &["admin:*", "kms:*", "s3:*"]),
    ("diagnostics", &["admin:ServerInfo"]),
    ("readonly", &["s3:GetBucketLocation", "s3:GetObject"]),
    ("readwrite", &["s3:*"]),
    ("writeonly", &["s3:PutObject"]),
];

impl Drives {
    /// Returns all seven IAM tables. Any unreadable file is an error, because it could hold a policy's Deny statement.
    pub fn identities(&self) -> Result<BTreeMap<&'static str, BTreeMap<String, Value>>> {
        let mut tables = BTreeMap::from(TABLES.map(|(table, ..)| (table, BTreeMap::new())));
        if self.layout.kind == Kind::Plain {
            return Ok(tables);
        }
        tables.insert("policies", PREDEFINED.map(|(name, actions)| (name.into(), document(actions))).into());
        let mut bytes = 0;
        for (table, prefix, suffix, convert) in TABLES {
            let mut cursor = Cursor::new(self, SYSTEM_DIRECTORY, prefix, None);
            while let Some(key) = cursor.next(self)? {
                let name = key[prefix.len()..].strip_suffix(suffix);
                let Some(name) = name.filter(|name| table != "svcaccts" || *name != REPLICATOR) else { continue };
                let Some(content) = self.system_object(&key)? else { continue };
                bytes += key.len() + content.len();
                if bytes > BYTES_MAX {
                    return Err(unreadable(format_args!("MinIO's IAM files exceed the limit of {BYTES_MAX} bytes")));
                }
                let entry = self.secrets.decrypt_config(&key, &content).and_then(|text| {
                    serde_json::from_slice(&text).ok().and_then(convert).ok_or_else(|| unreadable("it is malformed"))
                });
                let entry = entry.map_err(|error| error.about(format_args!("{SYSTEM_DIRECTORY}/{key}")))?;
                tables.entry(table).or_default().insert(name.to_owned(), entry);
            }
        }
        Ok(tables)
    }
}

fn document(actions: &[&str]) -> Value {
    json!({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": actions, "Resource": ["arn:aws:s3:::*"]}]})
}

/// Older releases store the document without a wrapper.
fn policy(file: Value) -> Option<Value> {
    Some(file.get("Policy").unwrap_or(&file)).filter(|document| document.get("Statement").is_some()).cloned()
}

fn mapping(file: Value) -> Option<Value> {
    file["policy"].is_string().then_some(file)
}

fn is_enabled(credentials: &Value) -> bool {
    credentials.get("status").is_none_or(|status| matches!(status.as_str(), Some("on" | "enabled" | "")))
}

fn user(file: Value) -> Option<Value> {
    let credentials = file.get("credentials").unwrap_or(&file);
    let status = if is_enabled(credentials) { "enabled" } else { "disabled" };
    Some(json!({"secretKey": credentials["secretKey"].as_str()?, "status": status}))
}

/// The account's own policy is a claim of its session token, which is a JWT.
fn service_account(file: Value) -> Option<Value> {
    let credentials = &file["credentials"];
    let claims = URL_SAFE_NO_PAD.decode(credentials["sessionToken"].as_str()?.split('.').nth(1)?).ok()?;
    let claims: Value = serde_json::from_slice(&claims).ok()?;
    let mut policy = Value::Null;
    if claims["sa-policy"].as_str()? != "inherited-policy" {
        policy = serde_json::from_slice(&STANDARD.decode(claims["sessionPolicy"].as_str()?).ok()?).ok()?;
    }
    Some(json!({
        "parent": credentials["parentUser"].as_str()?,
        "secretKey": credentials["secretKey"].as_str()?,
        "status": if is_enabled(credentials) { "on" } else { "off" },
        "expiration": credentials["expiration"],
        "sessionPolicy": policy,
    }))
}
