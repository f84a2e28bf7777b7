//! The defenses against DNS rebinding and cross-site request forgery.

use std::net::IpAddr;

use http::{HeaderMap, StatusCode, header};

use crate::config::{ConsoleConfig, PublicUrl};
use crate::error::{Error, Result};

/// Returns the console's address as the browser knows it.
///
/// A page of another site can make its own host name resolve to this server, so over plain HTTP only known names are accepted.
/// With TLS, the browser has checked the name against the certificate.
pub fn address(config: &ConsoleConfig, headers: &HeaderMap, secure: bool) -> Result<PublicUrl> {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).filter(|host| !host.contains('/'));
    let url = host.and_then(|host| format!("http{}://{host}", if secure { "s" } else { "" }).parse::<PublicUrl>().ok());
    let url = url.ok_or_else(|| Error::invalid("the Host header is missing or invalid"))?;
    let mut names = config.url.iter().map(|url| &url.host).chain(&config.host_name);
    let is_known = url.host == "localhost"
        || url.host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || names.any(|name| name.eq_ignore_ascii_case(&url.host));
    if !is_known && !secure {
        let message = format!(
            "the console does not know the host name {}. Use an IP address, or start the server with --console-url {url}",
            url.host
        );
        return Err(Error::new(StatusCode::FORBIDDEN, message));
    }
    Ok(config.url.clone().unwrap_or(url))
}

/// Checks that a page of the console itself has sent a request.
///
/// `SameSite` cookies are not enough, because an HTML object on the S3 port belongs to the same site. Browsers send
/// `Sec-Fetch-Site` only to HTTPS and loopback addresses, so fall back to `Origin`, which they send with every POST and PUT.
pub fn check_same_origin(address: &PublicUrl, headers: &HeaderMap) -> Result<()> {
    let is_same = match (headers.get("sec-fetch-site"), headers.get(header::ORIGIN)) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => *origin == address.origin(),
        (None, None) => false,
    };
    if is_same {
        return Ok(());
    }
    let message = format!(
        "the request did not come from a page at {address}. If the console has another address, start the server with --console-url"
    );
    Err(Error::new(StatusCode::FORBIDDEN, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn plain_http_accepts_only_known_host_names() {
        let url = Some("https://console.example.org/x".parse().unwrap());
        let config = ConsoleConfig { url, host_name: Some("Node1".into()), ..ConsoleConfig::default() };
        let accepts = |host, secure| address(&config, &headers(&[("host", host)]), secure).is_ok();
        for host in ["localhost:9100", "10.0.0.1", "[::1]:9100", "node1:9100", "CONSOLE.example.org"] {
            assert!(accepts(host, false), "{host}");
        }
        for host in ["evil.org", "10.0.0.1.evil.org", "localhost.evil.org", "localhost@evil.org", "localhost/a", ""] {
            assert!(!accepts(host, false), "{host}");
        }
        assert!(accepts("other.example.org", true));
    }

    #[test]
    fn changes_must_come_from_the_same_origin() {
        let accepts = |pairs| check_same_origin(&"http://10.0.0.1:9100".parse().unwrap(), &headers(pairs)).is_ok();
        assert!(accepts(&[("sec-fetch-site", "same-origin")]) && accepts(&[("origin", "http://10.0.0.1:9100")]));
        assert!(!accepts(&[("sec-fetch-site", "same-site"), ("origin", "http://10.0.0.1:9100")]));
        assert!(!accepts(&[("origin", "http://10.0.0.1:9000")]) && !accepts(&[("origin", "null")]) && !accepts(&[]));
    }
}
