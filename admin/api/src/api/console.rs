//! One-time links that log in to the web console.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The parts of a link that logs in as the caller: `CONSOLE/login?token=TOKEN`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LoginLink {
    /// The console of every node accepts it, but only once.
    pub token: String,
    /// When the token expires, in RFC 3339 format.
    pub expires: String,
    /// The URL of the node's console, with a final slash; null if `port` is set.
    pub url: Option<String>,
    /// The port of the node's console, if it has the same scheme and host as the S3 endpoint.
    pub port: Option<u16>,
}

impl LoginLink {
    /// The complete link, given the S3 endpoint that returned it.
    pub fn resolve(&self, endpoint: &str) -> Option<String> {
        let console = self.url.clone().or_else(|| {
            let endpoint: http::Uri = endpoint.parse().ok()?;
            // Browsers do not connect to the unspecified address, so use the loopback address instead.
            let host = match endpoint.host()? {
                "0.0.0.0" => "127.0.0.1",
                "[::]" => "[::1]",
                host => host,
            };
            Some(format!("{}://{host}:{}/", endpoint.scheme_str()?, self.port?))
        })?;
        Some(format!("{console}login?token={}", self.token))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_uses_the_configured_url_or_the_host_of_the_endpoint() {
        let link = LoginLink { token: "t".into(), port: Some(9100), ..LoginLink::default() };
        assert_eq!(link.resolve("https://one").unwrap(), "https://one:9100/login?token=t");
        assert_eq!(link.resolve("http://[::]:9000").unwrap(), "http://[::1]:9100/login?token=t");
        let link = LoginLink { url: Some("https://two/storage/".into()), port: None, ..link };
        assert_eq!(link.resolve("https://one").unwrap(), "https://two/storage/login?token=t");
    }
}
