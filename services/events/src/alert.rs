//! The receivers of alerts: webhooks that no bucket can use, and whose whole URL is a secret.

use bytes::Bytes;
use cairn_http_client::{HttpClient, Reach};
use cairn_iam::secrets;
use cairn_state_machine::rows::target::TargetKind;
use http::{Request, Uri};
use serde::Serialize;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use crate::publish::webhook;
use crate::{TargetError, TargetSettings, Targets};

/// The associated data with which an alert's settings are encrypted. No target can have such a name, so the settings cannot be
/// decrypted as those of a target.
fn binding(name: &str) -> Vec<u8> {
    format!("alert:{name}").into()
}

impl Targets {
    pub fn encrypt_alert(&self, name: &str, settings: &impl Serialize) -> Vec<u8> {
        let plaintext = Zeroizing::new(serde_json::to_vec(settings).expect("the settings are strings"));
        secrets::encrypt(&self.key, &binding(name), &plaintext, &*self.entropy)
    }

    pub fn decrypt_alert<T: DeserializeOwned>(&self, name: &str, encrypted: &[u8]) -> Result<T, TargetError> {
        let plaintext = secrets::decrypt(&self.key, &binding(name), encrypted).ok();
        let settings = plaintext.and_then(|plaintext| serde_json::from_slice(&plaintext).ok());
        settings.ok_or_else(|| {
            TargetError::invalid("its URL cannot be decrypted with this cluster secret; remove it and add it again")
        })
    }

    /// Sends a POST with `body` (content type and text), or a GET if it is `None`. Errors never include any part of the URL.
    pub async fn send_alert(&self, settings: &TargetSettings, body: Option<(&str, String)>) -> Result<(), TargetError> {
        settings.validate(TargetKind::Webhook)?;
        let (request, body) = match body {
            Some((content_type, body)) => (Request::post(&settings.url).header("content-type", content_type), body),
            None => (Request::get(&settings.url), String::new()),
        };
        if let Some(sink) = &self.webhooks {
            return sink.post(body).await;
        }
        let host = request.uri_ref().and_then(Uri::host).unwrap_or_default().to_owned();
        let http = HttpClient::with_tls(self.tls(settings)?, Reach::Any);
        let sent = webhook::send(&http, request, settings.token.as_deref(), Bytes::from(body)).await;
        sent.map_err(|error| TargetError::unavailable(error.to_string().replace(&host, "HOST")))
    }
}
