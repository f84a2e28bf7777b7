//! The `[vault]` section, and the client for the transit secrets engine of Vault or OpenBao.
//!
//! The client calls only `datakey/plaintext` and `decrypt`. It avoids `encrypt`, with which Vault creates any unknown key.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use cairn_core::Clock;
use cairn_http_client::{HttpClient, Reach, Trust, TrustError};
use cairn_objects::encryption::key_service::{ExternalKeys, GeneratedKey, KeyService, KeyServiceError, TIMEOUT};
use cairn_objects::encryption::keys::is_valid_name;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, StatusCode, Uri};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use zeroize::Zeroizing;

use crate::config::secret::Secret;

const TOKEN_VARIABLE: &str = "VAULT_TOKEN";
const TOKEN_BYTES_MAX: u64 = 16 * 1024;
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

const CACHE_SECONDS_DEFAULT: u16 = 60;
const CACHE_SECONDS_MAX: u16 = 3600;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VaultConfig {
    /// Such as `https://vault.example.org:8200`.
    pub address: String,
    /// The path of the transit engine, if it is not `transit`.
    pub mount: Option<String>,
    pub namespace: Option<String>,
    /// The key for requests that name none. Without it, the first key in the key file is the default.
    pub default_key: Option<String>,
    /// The certificate authorities to trust instead of the system's.
    pub ca: Option<PathBuf>,
    #[serde(default, skip_serializing)]
    pub token: Option<Secret>,
    /// Read before every request, so that Vault Agent can replace the token. Without it or `token`, `VAULT_TOKEN` is used.
    pub token_file: Option<PathBuf>,
    /// How long a key from Vault is used.
    pub cache_seconds: Option<u16>,
}

#[derive(Debug, thiserror::Error)]
pub enum VaultConfigError {
    #[error("vault.{0}")]
    Invalid(&'static str),
    #[error("vault.ca: {0}")]
    Ca(#[from] TrustError),
}

impl VaultConfig {
    /// Validates the settings. It does not contact Vault or read the token file, so that a node can start while Vault is down.
    pub fn open(&self, clock: Arc<dyn Clock>) -> Result<ExternalKeys, VaultConfigError> {
        let require = |condition: bool, rule| if condition { Ok(()) } else { Err(VaultConfigError::Invalid(rule)) };
        let address = self.address.trim_end_matches('/').to_owned();
        let is_plain_url = |uri: Uri| {
            matches!(uri.scheme_str(), Some("http" | "https")) && uri.query().is_none() && !address.contains(['@', '#'])
        };
        require(address.parse::<Uri>().is_ok_and(is_plain_url), "address: expected a URL such as https://vault:8200")?;
        let mount = self.mount.as_deref().unwrap_or("transit").trim_matches('/').to_owned();
        require(mount.split('/').all(is_path_segment), "mount: expected a path such as transit")?;
        require(self.default_key.as_deref().is_none_or(is_path_segment), "default_key: not a valid key name")?;
        let seconds = self.cache_seconds.unwrap_or(CACHE_SECONDS_DEFAULT);
        require(seconds <= CACHE_SECONDS_MAX, "cache_seconds: at most 3600")?;
        let namespace = self.namespace.as_deref().map(|text| HeaderValue::from_bytes(text.as_bytes())).transpose();
        let namespace = namespace.map_err(|_| VaultConfigError::Invalid("namespace: not a valid name"))?;
        let fixed = self.token.as_ref().map_or_else(|| std::env::var(TOKEN_VARIABLE), |it| Ok(it.expose().to_owned()));
        let token = match (&self.token_file, fixed) {
            (Some(path), _) => Token::File(path.clone()),
            (None, Ok(token)) => Token::Fixed(Zeroizing::new(token)),
            (None, Err(_)) => return Err(VaultConfigError::Invalid("token_file: required unless VAULT_TOKEN is set")),
        };
        let http =
            HttpClient::with_tls(self.ca.clone().map_or(Trust::System, Trust::Authorities).config()?, Reach::Any);
        let vault = Box::new(Vault { address, mount, namespace, token, http });
        Ok(ExternalKeys::new(vault, self.default_key.clone(), Duration::from_secs(seconds.into()), clock))
    }
}

/// Vault's rule for key names. It excludes `.` and `..`, and every character that has a meaning in a URL.
fn is_path_segment(name: &str) -> bool {
    !name.is_empty() && is_valid_name(name) && !name.starts_with(['.', '-']) && !name.ends_with(['.', '-'])
}

enum Token {
    File(PathBuf),
    Fixed(Zeroizing<String>),
}

impl Token {
    async fn header(&self) -> Result<HeaderValue, KeyServiceError> {
        let text = match self {
            Self::Fixed(token) => token.clone(),
            Self::File(path) => {
                let failed = |error: std::io::Error| unavailable(format_args!("{}: {error}", path.display()));
                let mut text = Zeroizing::new(String::new());
                let file = tokio::fs::File::open(path).await.map_err(failed)?;
                file.take(TOKEN_BYTES_MAX).read_to_string(&mut text).await.map_err(failed)?;
                text
            }
        };
        let header = HeaderValue::from_bytes(text.trim().as_bytes()).ok().filter(|header| !header.is_empty());
        let mut header = header.ok_or_else(|| unavailable("the Vault token is empty or malformed"))?;
        header.set_sensitive(true);
        Ok(header)
    }
}

struct Vault {
    address: String,
    mount: String,
    namespace: Option<HeaderValue>,
    token: Token,
    http: HttpClient,
}

cairn_core::opaque_debug!(Vault, address, mount);

fn unavailable(reason: impl ToString) -> KeyServiceError {
    KeyServiceError::Unavailable(reason.to_string())
}

impl Vault {
    /// Returns the `data` of a successful response.
    async fn call(&self, operation: &str, key: &str, body: Value) -> Result<Value, KeyServiceError> {
        // Validate the key name before it goes into the URL, because an S3 client may have chosen it.
        if !is_path_segment(key) {
            return Err(KeyServiceError::NoKey("the name is not valid in Vault".to_owned()));
        }
        let Self { address, mount, .. } = self;
        let token = self.token.header().await?;
        let mut request = Request::post(format!("{address}/v1/{mount}/{operation}/{key}"))
            .header("x-vault-token", token)
            .header("x-vault-request", "true");
        if let Some(namespace) = &self.namespace {
            request = request.header("x-vault-namespace", namespace.clone());
        }
        let request = request.body(Bytes::from(body.to_string())).map_err(unavailable)?;
        let response = self.http.send(request, TIMEOUT, RESPONSE_BYTES_MAX).await;
        let response = response.map_err(|error| unavailable(format_args!("{address}: {error}")))?;
        // A proxy may respond with something other than JSON. The status then says enough.
        let mut document: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let status = response.status();
        if status == StatusCode::OK {
            return document.get_mut("data").map(Value::take).ok_or_else(|| unavailable("the response has no data"));
        }
        let message: Vec<&str> = document["errors"][0].as_str().unwrap_or_default().split_whitespace().collect();
        let reason = format!("{address} returned {status}: {}", message.join(" "));
        Err(match status {
            // A server that expects TLS also responds with 400, but without Vault's error document.
            StatusCode::BAD_REQUEST if !message.is_empty() => KeyServiceError::NoKey(reason),
            StatusCode::FORBIDDEN => KeyServiceError::Denied(reason),
            _ => KeyServiceError::Unavailable(reason),
        })
    }
}

fn plaintext(data: &Value) -> Result<Zeroizing<[u8; 32]>, KeyServiceError> {
    let bytes = data["plaintext"].as_str().and_then(|text| BASE64.decode(text).ok()).map(Zeroizing::new);
    let key = bytes.and_then(|bytes| <[u8; 32]>::try_from(bytes.as_slice()).ok());
    key.map(Zeroizing::new).ok_or_else(|| unavailable("the response has no key of 32 bytes"))
}

impl KeyService for Vault {
    fn address(&self) -> &str {
        &self.address
    }

    fn generate<'a>(&'a self, master: &'a str) -> BoxFuture<'a, Result<GeneratedKey, KeyServiceError>> {
        Box::pin(async move {
            let data = self.call("datakey/plaintext", master, json!({ "bits": 256 })).await?;
            let ciphertext = data["ciphertext"].as_str().unwrap_or_default();
            let version = ciphertext.strip_prefix("vault:v").and_then(|rest| rest.split_once(':')?.0.parse().ok());
            let version = version.ok_or_else(|| unavailable("the response has no ciphertext"))?;
            Ok(GeneratedKey { plaintext: plaintext(&data)?, ciphertext: ciphertext.into(), version })
        })
    }

    fn decrypt<'a>(
        &'a self,
        master: &'a str,
        ciphertext: &'a [u8],
    ) -> BoxFuture<'a, Result<Zeroizing<[u8; 32]>, KeyServiceError>> {
        let body = json!({ "ciphertext": String::from_utf8_lossy(ciphertext) });
        Box::pin(async move { plaintext(&self.call("decrypt", master, body).await?) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_name_cannot_change_the_request_path() {
        for name in ["", ".", "..", "a/b", "a?b", "a#b", "%2e", "a b", "a."] {
            assert!(!is_path_segment(name), "{name}");
        }
        assert!(is_path_segment("cairn_2026-12.a"));
    }
}
