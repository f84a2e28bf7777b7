//! The settings for reading MinIO's drives and other files, and the keys that MinIO has encrypted them with.

use std::path::PathBuf;

use anyhow::Context as _;
use cairn_minio_drives::{KmsKey, Secrets};
use cairn_objects::encryption::keys::{decode_key, is_valid_name};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::config::credentials::{CredentialsError, variable};
use crate::config::secret::Secret;

const KMS_VARIABLE: &str = "MINIO_KMS_SECRET_KEY";

/// The environment variables for MinIO's root user and password: the current name of each, and then the deprecated one.
pub(super) const ROOT_USER: [&str; 2] = ["MINIO_ROOT_USER", "MINIO_ACCESS_KEY"];
pub(super) const ROOT_PASSWORD: [&str; 2] = ["MINIO_ROOT_PASSWORD", "MINIO_SECRET_KEY"];

/// MinIO's root user and its password, unless others are set.
const MINIO_DEFAULT_ROOT: &str = "minioadmin";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ImportSettings {
    pub dirs: Vec<PathBuf>,
    pub customer_keys: Option<PathBuf>,
    pub reserve_percent: Option<u8>,
}

impl ImportSettings {
    /// Reads MinIO's variables, and the file of SSE-C keys.
    pub fn secrets(&self) -> anyhow::Result<Secrets> {
        let root = format!("{}:{}", minio_root_user()?, or_default_root(ROOT_PASSWORD)?);
        let mut secrets = Secrets { root: Some(Zeroizing::new(root)), kms: kms_key()?, customer_keys: Vec::new() };
        if let Some(path) = &self.customer_keys {
            let text = Secret::read(path).with_context(|| format!("cannot read {}", path.display()))?;
            let lines = text.expose().lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
            let keys: Option<_> = lines.map(decode_key).collect();
            secrets.customer_keys =
                keys.with_context(|| format!("each line of {} must be 32 bytes in Base64", path.display()))?;
        }
        Ok(secrets)
    }
}

/// Whether MinIO's environment disables its root key, which may be weak or widely known, and root's service accounts.
pub fn is_minio_root_disabled() -> bool {
    std::env::var("MINIO_API_ROOT_ACCESS").is_ok_and(|value| !matches!(value.as_str(), "" | "on"))
}

/// Whether MinIO encrypts new objects in every bucket.
pub fn has_minio_auto_encryption() -> bool {
    std::env::var("MINIO_KMS_AUTO_ENCRYPTION").is_ok_and(|value| value == "on")
}

pub fn minio_root_user() -> anyhow::Result<String> {
    or_default_root(ROOT_USER)
}

pub(super) fn minio_root([name, former_name]: [&str; 2]) -> Result<Option<String>, CredentialsError> {
    variable(name)?.map_or_else(|| variable(former_name), |value| Ok(Some(value)))
}

/// The files that MinIO's variables name.
pub fn minio_secret_files() -> impl Iterator<Item = PathBuf> {
    let names = ROOT_USER.into_iter().chain(ROOT_PASSWORD).chain([KMS_VARIABLE]);
    names.filter_map(|name| std::env::var_os(format!("{name}_FILE"))).map(PathBuf::from).filter(|path| path.is_file())
}

fn or_default_root(names: [&str; 2]) -> anyhow::Result<String> {
    Ok(minio_root(names)?.unwrap_or_else(|| MINIO_DEFAULT_ROOT.to_owned()))
}

fn kms_key() -> anyhow::Result<Option<KmsKey>> {
    let text = variable(KMS_VARIABLE)?.map(Zeroizing::new);
    text.map(|text| text.parse()).transpose().map_err(|error| anyhow::anyhow!("{KMS_VARIABLE}: {error}"))
}

/// MinIO's KMS key. It is renamed to `minio` if its name is not valid for a master key.
pub fn master_key() -> anyhow::Result<Option<KmsKey>> {
    Ok(kms_key()?.map(|key| if is_valid_name(&key.name) { key } else { KmsKey { name: "minio".to_owned(), ..key } }))
}
