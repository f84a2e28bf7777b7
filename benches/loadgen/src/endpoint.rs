//! The server's URL.

use http::Uri;
use http::uri::Scheme;

/// `http://HOST[:PORT]` or `https://HOST[:PORT]`, without a path or query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    scheme: Scheme,
    host: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid endpoint {0}: expected a URL such as http://127.0.0.1:9000 or https://s3.example.org")]
pub struct InvalidEndpoint(String);

impl Endpoint {
    pub fn parse(text: &str) -> Result<Self, InvalidEndpoint> {
        let malformed = || InvalidEndpoint(text.to_owned());
        let uri: Uri = text.parse().map_err(|_| malformed())?;
        let scheme =
            uri.scheme().filter(|scheme| [&Scheme::HTTP, &Scheme::HTTPS].contains(scheme)).ok_or_else(malformed)?;
        let authority = uri.authority().ok_or_else(malformed)?;
        let bare = matches!(uri.path(), "" | "/") && uri.query().is_none();
        if !bare || authority.as_str().contains('@') {
            return Err(malformed());
        }
        Ok(Self { scheme: scheme.clone(), host: authority.as_str().to_owned() })
    }

    pub fn scheme(&self) -> &str {
        self.scheme.as_str()
    }

    pub fn host(&self) -> &str {
        &self.host
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_endpoints_are_rejected() {
        for text in ["http://127.0.0.1:9000", "http://127.0.0.1:9000/", "http://store.example", "http://[::1]:9000"] {
            Endpoint::parse(text).unwrap();
        }
        assert_eq!(Endpoint::parse("http://127.0.0.1:9000/").unwrap().host(), "127.0.0.1:9000");
        let tls = Endpoint::parse("https://s3.example").unwrap();
        assert_eq!((tls.scheme(), tls.host()), ("https", "s3.example"));
        for text in ["", "127.0.0.1:9000", "ftp://x", "http://x/bucket", "http://x?y", "http://user:secret@x"] {
            assert!(Endpoint::parse(text).is_err(), "{text}");
        }
    }
}
