//! The settings for exporting traces over OTLP.

use std::path::PathBuf;

use anyhow::Context as _;
use cairn_http_client::{HttpClient, Reach, Trust};
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use crate::config::secret::Secret;
use crate::otlp::{Collector, Exporter};

const TRACES_PATH: &str = "/v1/traces";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct OtlpConfig {
    pub endpoint: Option<String>,
    pub sample_percent: Option<u8>,
    #[serde(skip_serializing)]
    pub headers: Option<Secret>,
    pub ca: Option<PathBuf>,
}

/// The key of the invalid setting, and a reason. The reason never quotes the value, which may contain a credential.
type Invalid = (&'static str, &'static str);

impl OtlpConfig {
    pub fn validate(&self) -> Result<(), Invalid> {
        if self.sample_percent > Some(100) {
            return Err(("otlp.sample_percent", "must be at most 100"));
        }
        self.target().map(drop)
    }

    /// Starts the exporter, if there is an endpoint. It must be kept until the gateway has stopped.
    pub fn start(&self) -> anyhow::Result<Option<Exporter>> {
        let target = self.target().map_err(|(key, reason)| anyhow::anyhow!("{key}: {reason}"))?;
        let Some((url, headers)) = target else { return Ok(None) };
        let trust = self.ca.clone().map_or(Trust::System, Trust::Authorities);
        let client = HttpClient::with_tls(trust.config().context("cannot use --otlp-ca")?, Reach::Any);
        let service = std::env::var("OTEL_SERVICE_NAME").ok().filter(|name| !name.is_empty());
        let collector = Collector { client, url, headers, service: service.unwrap_or_else(|| "cairn".into()) };
        let exporter = Exporter::start(collector, self.sample_percent.unwrap_or(100));
        exporter.map(Some).context("cannot start the trace exporter")
    }

    fn target(&self) -> Result<Option<(Uri, HeaderMap)>, Invalid> {
        let Some(endpoint) = &self.endpoint else { return Ok(None) };
        let expected = "expected a URL such as http://collector:4318, without a user or a query";
        let url = parse_url(endpoint).ok_or(("otlp.endpoint", expected))?;
        let headers = parse_headers(self.headers.as_ref().map_or("", Secret::expose));
        Ok(Some((url, headers.ok_or(("otlp.headers", "expected NAME=VALUE, separated by commas or line breaks"))?)))
    }
}

fn parse_url(endpoint: &str) -> Option<Uri> {
    let base = endpoint.trim_end_matches('/');
    let url: Uri = format!("{}{TRACES_PATH}", base.strip_suffix(TRACES_PATH).unwrap_or(base)).parse().ok()?;
    let has_valid_port = url.port().is_some() || url.authority()?.as_str() == url.host()?;
    let is_http = matches!(url.scheme_str()?, "http" | "https") && !url.host()?.is_empty() && has_valid_port;
    (is_http && !endpoint.contains(['@', '?', '#'])).then_some(url)
}

/// Accepts the format of `OTEL_EXPORTER_OTLP_HEADERS`, and line breaks.
fn parse_headers(text: &str) -> Option<HeaderMap> {
    let parse = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        let mut value = HeaderValue::from_bytes(&Vec::from_iter(percent_decode_str(value.trim()))).ok()?;
        value.set_sensitive(true);
        Some((HeaderName::try_from(name.trim()).ok()?, value))
    };
    text.split([',', '\n']).filter(|pair| !pair.trim().is_empty()).map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_is_appended_once() {
        for endpoint in ["https://host/otlp", "https://host/otlp/", "https://host/otlp/v1/traces"] {
            assert_eq!(parse_url(endpoint).unwrap(), "https://host/otlp/v1/traces");
        }
    }

    #[test]
    fn invalid_urls_and_headers_are_refused() {
        for endpoint in ["host:4318", "grpc://host", "http://", "http://host:x", "http://a:b@host", "http://host/?a"] {
            assert_eq!(parse_url(endpoint), None, "{endpoint}");
        }
        for headers in ["name: value", "a b=c", "a=b%0Ac"] {
            assert_eq!(parse_headers(headers), None, "{headers}");
        }
    }
}
