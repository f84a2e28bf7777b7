//! The token endpoint of the catalog: OAuth client credentials, with an access key as the client.

use std::net::Ipv4Addr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_core::units::KIB;
use cairn_identity::login::CATALOG_TOKEN_LIFETIME;
use cairn_tables::rest::Reply;
use cairn_tables::{Error, Result};
use http::request;
use s3s::Body;
use serde_json::{Value, json};

use super::{authorization, catalog_error, login_error};
use crate::http::body::BodyMonitor;
use crate::http::body::document::{self, DocumentLimits};
use crate::http::peer::Peer;
use crate::http::{request_notes, url_encoding};
use crate::request::service::Service;

pub const PATH: &str = "/v1/oauth/tokens";

const BODY_BYTES_MAX: u64 = 8 * KIB;

const TOKEN_EXCHANGE: &str = "urn:ietf:params:oauth:grant-type:token-exchange";

fn field(form: &str, name: &str) -> Option<String> {
    let value = form.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    Some(url_encoding::decode(value)?.into_owned())
}

/// The access key and secret key that the client sent, as Basic authentication or in the form.
fn client(head: &request::Parts, form: &str) -> Option<(String, String)> {
    let Some(basic) = authorization(head, "basic") else {
        return field(form, "client_id").zip(field(form, "client_secret"));
    };
    let decoded = String::from_utf8(BASE64.decode(basic).ok()?).ok()?;
    decoded.split_once(':').map(|(id, secret)| (id.to_owned(), secret.to_owned()))
}

pub async fn grant(service: &Service, head: &request::Parts, body: Body, monitor: &BodyMonitor) -> Result<Reply> {
    request_notes::operation("GetToken");
    monitor.buffer(DocumentLimits::new(BODY_BYTES_MAX, 0));
    let body = document::read(body).await.map_err(catalog_error)?;
    let form = str::from_utf8(&body).map_err(Error::invalid)?;
    // The Java client renews a token with a token exchange. Require the secret for that too, or a leaked token could be renewed
    // forever.
    if !matches!(field(form, "grant_type").as_deref(), Some("client_credentials" | TOKEN_EXCHANGE)) {
        return Err(Error::invalid("grant_type must be client_credentials"));
    }
    let (access_key, secret) = client(head, form).ok_or_else(|| {
        Error::Unauthenticated("the client id must be an access key, and the client secret its secret key".into())
    })?;
    let source = head.extensions.get::<Peer>().map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.address);
    let token = service.catalog.logins.catalog_token(source, &access_key, &secret).await.map_err(login_error)?;
    request_notes::access_key(&access_key);
    Ok(Reply::from(json!({
        "access_token": token,
        "token_type": "bearer",
        "expires_in": CATALOG_TOKEN_LIFETIME.as_secs(),
        "issued_token_type": "urn:ietf:params:oauth:token-type:access_token",
    })))
}

pub fn error_document(error: &Error) -> Value {
    let code = if matches!(error, Error::Unauthenticated(_)) { "invalid_client" } else { "invalid_request" };
    json!({ "error": code, "error_description": error.to_string() })
}
