//! The options that say how to reach and decrypt an external backup, shared by `cairn backup enable` and `cairn restore`.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use cairn_backup::store::{Location, S3Access, StoreContext};
use cairn_backup::{BackupKey, Repository};
use cairn_core::ClusterId;
use cairn_node::config::secret::Secret;
use cairn_node::recovery::ExternalSettings;
use cairn_s3_client::signature::REGION;
use clap::Args;

/// The URL of the location is not among these options: each command declares its own argument for it.
#[derive(Debug, Args)]
pub struct LocationArgs {
    /// The file with the key that encrypts the backup
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// The S3 server of an s3:// location [default: AWS]
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// The region of the bucket [default: us-east-1]
    #[arg(long, value_name = "REGION")]
    s3_region: Option<String>,
    /// CA certificates (PEM) for verifying the S3 server [default: the system's roots]
    #[arg(long, value_name = "FILE")]
    s3_ca: Option<PathBuf>,
    /// A file with the access key for the bucket [default: AWS_ACCESS_KEY_ID]
    #[arg(long, value_name = "FILE", requires = "s3_secret_key_file")]
    s3_access_key_file: Option<PathBuf>,
    /// A file with its secret key [default: AWS_SECRET_ACCESS_KEY]
    #[arg(long, value_name = "FILE", requires = "s3_access_key_file")]
    s3_secret_key_file: Option<PathBuf>,
}

impl LocationArgs {
    /// Opens the backup of `cluster` at `url` in this process, without accessing the location yet.
    pub fn open(&self, url: &str, cluster: ClusterId, context: &StoreContext) -> anyhow::Result<Repository> {
        let store = Location::parse(url, self.s3_access(url)?)?.open(context)?;
        Ok(Repository::new(store, cluster, Some(self.key()?)))
    }

    /// What a restored node needs to reach the backup.
    pub fn settings(&self, url: &str) -> anyhow::Result<ExternalSettings> {
        Ok(ExternalSettings { url: url.to_owned(), key: self.key()?.to_hex(), s3: self.s3_access(url)? })
    }

    pub(super) fn key_path(&self) -> anyhow::Result<&Path> {
        self.key_file.as_deref().context("an external backup is encrypted: give its key with --key-file FILE")
    }

    pub(super) fn key(&self) -> anyhow::Result<BackupKey> {
        let path = self.key_path()?;
        let key = BackupKey::from_hex(&read(path)?);
        key.with_context(|| format!("{} is not a backup key: it must contain 64 hexadecimal digits", path.display()))
    }

    /// `None` for a directory.
    pub(super) fn s3_access(&self, url: &str) -> anyhow::Result<Option<S3Access>> {
        let (endpoint, region) = (self.s3_endpoint.clone(), self.s3_region.clone());
        if !Location::is_s3(url) {
            let is_unused = endpoint.or(region).is_none() && self.s3_ca.is_none() && self.s3_access_key_file.is_none();
            anyhow::ensure!(is_unused, "the --s3-* options apply only to a location of the form s3://BUCKET/PREFIX");
            return Ok(None);
        }
        if let Some(other) = crate::commands::aws_endpoint::configured().filter(|_| endpoint.is_none()) {
            anyhow::bail!(
                "`aws` uses {other} in this shell, so it is not clear where {url} is. Name its server with --s3-endpoint, which for AWS is https://s3.REGION.amazonaws.com"
            );
        }
        if let Some((exported, named)) = crate::commands::aws_endpoint::exported().zip(endpoint.as_deref()) {
            anyhow::ensure!(
                self.s3_access_key_file.is_some() || exported.trim_end_matches('/') == named.trim_end_matches('/'),
                "the AWS variables of this shell are for {exported}: give the key for {named} with --s3-access-key-file and \
                 --s3-secret-key-file"
            );
        }
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let ((access_key, secret_key), session_token) = match (&self.s3_access_key_file, &self.s3_secret_key_file) {
            (Some(access_key), Some(secret_key)) => ((read(access_key)?, read(secret_key)?), None),
            _ => (
                variable("AWS_ACCESS_KEY_ID").zip(variable("AWS_SECRET_ACCESS_KEY")).context(
                    "no credentials for the bucket: use --s3-access-key-file and --s3-secret-key-file, or set \
                     AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
                )?,
                variable("AWS_SESSION_TOKEN"),
            ),
        };
        let (region, ca_pem) = (region.unwrap_or_else(|| REGION.to_owned()), self.s3_ca.as_deref().map(read));
        Ok(Some(S3Access { endpoint, region, access_key, secret_key, session_token, ca_pem: ca_pem.transpose()? }))
    }
}

fn read(path: &Path) -> anyhow::Result<String> {
    Ok(Secret::read(path).with_context(|| format!("cannot read {}", path.display()))?.expose().to_owned())
}
