//! Vended keys: temporary credentials of the caller that reach only the directory of one table.

use cairn_s3_client::encode_query_value;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use super::route::SEPARATOR;
use crate::catalog::Loaded;
use crate::error::Result;
use crate::names::{Directory, Identifier};

/// Temporary credentials, and where to use them.
pub struct VendedKey {
    pub access_key: String,
    pub secret_key: String,
    pub session_token: String,
    pub expires_ms: u64,
    pub endpoint: String,
    pub region: String,
}

cairn_core::opaque_debug!(VendedKey, access_key);

pub trait KeyVendor: Sync {
    /// Issues a key restricted by [`session_policy`]. `redirects` is for a table in a fork or an alias, whose files name the
    /// original bucket: the key is then read-only, and its requests go to the warehouse whichever bucket they name.
    fn vend<'a>(&'a self, directory: &'a Directory, redirects: bool) -> BoxFuture<'a, Result<VendedKey>>;
}

/// What a vended key may do in its directory, provided that the caller has the same permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyAccess {
    Read,
    ReadPast,
    ReadWrite,
    ReadWriteDelete,
}

impl KeyAccess {
    /// DuckDB gets no permission to delete: version 1.5 deletes the files of a commit after any error, even if the commit may
    /// have taken effect. It needs that permission for nothing else.
    pub fn of_writer(user_agent: &str) -> Self {
        if user_agent.starts_with("duckdb/v1.") { Self::ReadWrite } else { Self::ReadWriteDelete }
    }
}

/// The policy that restricts vended credentials to a directory. If the warehouse is an alias, `bucket` must be the underlying
/// bucket.
pub fn session_policy(bucket: &str, directory: &Directory, access: KeyAccess) -> String {
    let bucket = format!("arn:aws:s3:::{bucket}");
    let files = directory.prefix() + "*";
    let allow =
        |actions: &[&str], resource: &str| json!({ "Effect": "Allow", "Action": actions, "Resource": resource });
    let mut listing = allow(&["s3:ListBucket"], &bucket);
    listing["Condition"] = json!({ "StringLike": { "s3:prefix": files } });
    let files = format!("{bucket}/{files}");
    let writes = ["s3:PutObject", "s3:PutObjectTagging", "s3:AbortMultipartUpload"];
    let mut statements =
        vec![listing, allow(&["s3:GetObject", "s3:GetObjectVersion", "s3:ListMultipartUploadParts"], &files)];
    match access {
        KeyAccess::Read => {}
        KeyAccess::ReadPast => statements.push(allow(&["cairn:ReadHistory"], &bucket)),
        KeyAccess::ReadWrite => statements.push(allow(&writes, &files)),
        KeyAccess::ReadWriteDelete => statements.extend([allow(&writes, &files), allow(&["s3:DeleteObject"], &files)]),
    }
    json!({ "Version": "2012-10-17", "Statement": statements }).to_string()
}

/// The fields `config` and `storage-credentials` of a response.
pub(super) async fn credentials(
    vendor: &dyn KeyVendor,
    warehouse: &str,
    id: &Identifier,
    table: &Loaded,
) -> Result<Value> {
    let source = table.metadata.source_bucket();
    let key = vendor.vend(&table.directory, source.is_some()).await?;
    let mut config = json!({
        "s3.access-key-id": key.access_key,
        "s3.secret-access-key": key.secret_key,
        "s3.session-token": key.session_token,
        "s3.session-token-expires-at-ms": key.expires_ms.to_string(),
        "s3.endpoint": key.endpoint,
        "s3.path-style-access": "true",
        "s3.region": key.region,
        "client.region": key.region,
    });
    // A table in a fork or an alias gets two credentials, one for each bucket name. The Java client can refresh only one, so
    // offer the refresh endpoint only for other tables.
    if table.metadata_url.is_some() && source.is_none() {
        let namespace = encode_query_value(&id.namespace().levels().join(&SEPARATOR.to_string()));
        let path =
            format!("v1/{warehouse}/namespaces/{namespace}/tables/{}/credentials", encode_query_value(id.name()));
        config["client.refresh-credentials-endpoint"] = path.into();
    }
    let buckets = [warehouse].into_iter().chain(source);
    let credentials = buckets.map(|bucket| json!({ "prefix": table.directory.location(bucket), "config": config }));
    Ok(json!({ "config": config, "storage-credentials": Value::from_iter(credentials) }))
}
