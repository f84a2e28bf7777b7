//! Posts events to a URL, signed as the Standard Webhooks specification describes.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use cairn_core::{Clock, Entropy};
use cairn_http_client::HttpClient;
use hmac::{Hmac, KeyInit, Mac};
use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{Request, StatusCode};
use sha2::Sha256;

use super::{Message, TEST_EVENT, TIMEOUT, document};
use crate::error::TargetError;
use crate::settings::TargetSettings;

const RESPONSE_BYTES_MAX: usize = 256 << 10;

pub(crate) struct Webhook {
    url: String,
    token: Option<String>,
    mac: Hmac<Sha256>,
    http: HttpClient,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
}

impl Webhook {
    pub fn new(
        settings: &TargetSettings,
        http: HttpClient,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Self, TargetError> {
        let secret = settings.secret.as_deref().unwrap_or_default();
        let key = secret.strip_prefix("whsec_").map_or_else(|| Ok(secret.into()), |key| BASE64_STANDARD.decode(key));
        let key = key.map_err(|_| TargetError::invalid("a secret that starts with whsec_ must continue in Base64"))?;
        if key.is_empty() {
            return Err(TargetError::invalid("a webhook needs a secret, with which its requests are signed"));
        }
        let mac = Hmac::new_from_slice(&key).expect("HMAC takes a key of any length");
        Ok(Self { url: settings.url.clone(), token: settings.token.clone(), mac, http, clock, entropy })
    }

    pub async fn test(&self) -> Result<(), TargetError> {
        let sent = self.post(&format!("test_{:016x}", self.entropy.next_u64()), TEST_EVENT.into()).await;
        sent.map_err(TargetError::unavailable)
    }

    pub async fn publish(&self, messages: &[Message]) -> Result<(), TargetError> {
        let body = document(messages);
        let id = format!("msg_{}", &blake3::hash(body.as_bytes()).to_hex()[..32]);
        let sent = self.post(&id, body).await;
        // Before discarding a refused event, send a test event. Many receivers respond with 400 to a wrong signature; the test
        // then fails too, and the event is retried later instead of being lost.
        if messages.len() == 1 && matches!(sent, Err(TargetError::Refused(_))) {
            self.test().await?;
            // The test event was accepted. Send the event again, in case the receiver was repaired just before the test.
            return self.post(&id, document(messages)).await;
        }
        sent
    }

    async fn post(&self, id: &str, body: String) -> Result<(), TargetError> {
        let timestamp = self.clock.wall().as_millis() / 1000;
        let mac = self.mac.clone().chain_update(format!("{id}.{timestamp}.")).chain_update(&body);
        let request = Request::post(&self.url)
            .header(CONTENT_TYPE, "application/json")
            .header("webhook-id", id)
            .header("webhook-timestamp", timestamp)
            .header("webhook-signature", format!("v1,{}", BASE64_STANDARD.encode(mac.finalize().into_bytes())));
        send(&self.http, request, self.token.as_deref(), body.into()).await
    }
}

pub(crate) async fn send(
    http: &HttpClient,
    request: http::request::Builder,
    token: Option<&str>,
    body: Bytes,
) -> Result<(), TargetError> {
    let mut request = request.header(USER_AGENT, concat!("cairn/", env!("CARGO_PKG_VERSION")));
    if let Some(token) = token {
        request = request.header(AUTHORIZATION, format!("Bearer {token}").into_bytes());
    }
    let request = request.body(body).map_err(TargetError::invalid)?;
    let response = http.send(request, TIMEOUT, RESPONSE_BYTES_MAX).await.map_err(TargetError::unavailable)?;
    let reason = format!("the webhook responded with {}", response.status());
    match response.status() {
        status if status.is_success() => Ok(()),
        StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE | StatusCode::UNPROCESSABLE_ENTITY => {
            Err(TargetError::Refused(reason))
        }
        _ => Err(TargetError::Unavailable(reason)),
    }
}
