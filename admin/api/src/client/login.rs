//! The unsigned STS requests that exchange a token or a password for temporary credentials.

use std::time::Duration;

use cairn_http_client::{HttpClient, Reach, Trust};
use http::{Request, header};
use serde::Serialize;

use super::{ClientError, RESPONSE_BYTES_MAX};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Temporary credentials. In JSON, they have the format that AWS SDKs expect from a `credential_process`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct TemporaryCredentials {
    version: u32,
    pub access_key_id: String,
    pub secret_access_key: String,
    pub session_token: String,
    /// The expiry time in RFC 3339 format.
    pub expiration: String,
}

cairn_core::opaque_debug!(TemporaryCredentials, access_key_id);

/// Calls the STS action that `parameters` name.
pub async fn login(
    endpoint: &str,
    trust: &Trust,
    parameters: &[(&str, String)],
) -> Result<TemporaryCredentials, ClientError> {
    let endpoint = endpoint.trim_end_matches('/');
    let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish();
    let request = Request::post(format!("{endpoint}/"))
        .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
        .body(format!("Version=2011-06-15&{form}").into())
        .map_err(|_| ClientError::InvalidEndpoint(endpoint.to_owned()))?;
    let response = HttpClient::with_tls(trust.config()?, Reach::Any).send(request, TIMEOUT, RESPONSE_BYTES_MAX).await;
    let response = response
        .map_err(|error| ClientError::Unreachable { endpoint: endpoint.to_owned(), reason: error.to_string() })?;
    parse(&String::from_utf8_lossy(response.body()))
        .ok_or_else(|| ClientError::from_response(endpoint, response.status(), response.body()))
}

/// Extracts the credentials from an STS response. It accepts only values that need no XML unescaping, and that are safe to print
/// within shell quotes.
fn parse(xml: &str) -> Option<TemporaryCredentials> {
    let element = |name: &str| {
        let (value, _) = xml.split_once(&format!("<{name}>"))?.1.split_once('<')?;
        value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-./:=_".contains(&byte)).then(|| value.to_owned())
    };
    Some(TemporaryCredentials {
        version: 1,
        access_key_id: element("AccessKeyId")?,
        secret_access_key: element("SecretAccessKey")?,
        session_token: element("SessionToken")?,
        expiration: element("Expiration")?,
    })
}
