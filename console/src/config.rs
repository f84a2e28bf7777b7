//! The addresses at which browsers reach the console and S3.

use core::fmt;
use core::str::FromStr;

use http::Uri;
use serde::{Deserialize, Serialize, Serializer};

#[derive(Debug, Clone, Default)]
pub struct ConsoleConfig {
    /// The address of the console, if browsers use a host name or a reverse proxy.
    pub url: Option<PublicUrl>,
    /// The S3 endpoint in share links and snippets. The default is the console's host with [`Self::s3_port`].
    pub s3_url: Option<PublicUrl>,
    /// `None` if this node does not serve S3.
    pub s3_port: Option<u16>,
    /// The name of this machine. Over plain HTTP, the console rejects names that it does not know.
    pub host_name: Option<String>,
    /// The region in snippets, if one is configured.
    pub region: Option<String>,
    /// Whether this is a standalone server, which is not shown as a cluster.
    pub is_standalone: bool,
}

/// An HTTP or HTTPS URL without a query, in the form in which browsers send it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct PublicUrl {
    pub(crate) secure: bool,
    pub(crate) host: String,
    /// `None` for the default port.
    port: Option<u16>,
    /// Begins and ends with a slash.
    pub(crate) path: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected a URL such as https://console.example.org or https://example.org/storage/")]
pub struct InvalidUrl;

impl PublicUrl {
    pub(crate) fn new(secure: bool, host: &str, port: Option<u16>) -> Self {
        let port = port.filter(|port| *port != if secure { 443 } else { 80 });
        Self { secure, host: host.to_ascii_lowercase(), port, path: "/".to_owned() }
    }

    pub fn host(&self) -> &str {
        &self.host
    }

    /// The value of the `Host` header.
    pub(crate) fn authority(&self) -> String {
        self.port.map_or_else(|| self.host.clone(), |port| format!("{}:{port}", self.host))
    }

    /// The scheme, the host and the port.
    pub fn origin(&self) -> String {
        format!("{}://{}", if self.secure { "https" } else { "http" }, self.authority())
    }

    pub fn has_path(&self) -> bool {
        self.path != "/"
    }
}

impl FromStr for PublicUrl {
    type Err = InvalidUrl;

    fn from_str(text: &str) -> Result<Self, InvalidUrl> {
        let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~:/[]".contains(&byte));
        let uri = text.parse::<Uri>().ok().filter(|_| is_plain).ok_or(InvalidUrl)?;
        let secure = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(InvalidUrl),
        };
        let authority = uri.authority().filter(|it| !it.host().is_empty()).ok_or(InvalidUrl)?;
        if authority.port().is_none() && authority.as_str() != authority.host() {
            return Err(InvalidUrl);
        }
        let path = format!("{}/", uri.path().trim_end_matches('/'));
        Ok(Self { path, ..Self::new(secure, authority.host(), authority.port_u16()) })
    }
}

impl TryFrom<String> for PublicUrl {
    type Error = InvalidUrl;

    fn try_from(text: String) -> Result<Self, InvalidUrl> {
        text.parse()
    }
}

impl Serialize for PublicUrl {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl fmt::Display for PublicUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.origin(), self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_normalized_like_origins() {
        let parse = |text: &str| text.parse::<PublicUrl>().map(|url| url.to_string()).ok();
        assert_eq!(parse("https://Example.org:443/a").as_deref(), Some("https://example.org/a/"));
        assert_eq!(parse("http://[::1]:443").as_deref(), Some("http://[::1]:443/"));
        for text in ["example.org", "ftp://a", "http://", "http://a?b", "http://u@a", "http://a;b", "http://a:99999"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
