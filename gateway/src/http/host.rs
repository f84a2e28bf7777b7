//! Extracts the bucket of a virtual-hosted request from the `Host` header: `bucket.localhost` or `bucket.<configured
//! domain>`.
//!
//! `bucket.s3-website.localhost` is the website endpoint of the bucket. Any other host, such as an IP address or an
//! unknown name, means a path-style request, unless an administrator has assigned it to a website.

use std::net::IpAddr;

use http::uri::Authority;
use http::{HeaderMap, Uri, header};
use s3s::S3Result;
use s3s::host::{S3Host, VirtualHost};

/// The host names of this server.
#[derive(Debug, Clone)]
pub struct Hosts {
    /// The base domains for virtual-hosted requests.
    domains: Vec<String>,
    /// The other names that the S3 endpoint and the console are known to have.
    own_names: Vec<String>,
}

impl Hosts {
    /// `localhost` is always included.
    pub fn new(domains: &[String]) -> Self {
        let configured = domains.iter().map(|domain| domain.trim_matches('.').to_ascii_lowercase());
        let mut domains: Vec<_> = configured.chain(["localhost".to_owned()]).filter(|d| !d.is_empty()).collect();
        // Longest first, so that the most specific domain matches.
        domains.sort_by_key(|domain| std::cmp::Reverse(domain.len()));
        Self { domains, own_names: Vec::new() }
    }

    pub fn with_own_names(self, names: &[String]) -> Self {
        Self { own_names: names.iter().map(|name| canonical_name(name)).collect(), ..self }
    }

    /// The base domain that a [`canonical_name`] is equal to, or below.
    pub fn domain_of(&self, name: &str) -> Option<&str> {
        let contains = |domain: &&String| {
            name.strip_suffix(domain.as_str()).is_some_and(|before| before.is_empty() || before.ends_with('.'))
        };
        self.domains.iter().find(contains).map(String::as_str)
    }

    /// Whether the settings give this [`canonical_name`] itself to the S3 endpoint or the console.
    pub fn is_own_name(&self, name: &str) -> bool {
        self.domains.iter().chain(&self.own_names).any(|own| own == name)
    }

    pub fn bucket_name(&self, headers: &HeaderMap, uri: &Uri) -> Option<String> {
        self.bucket(of_request(headers, uri)?)
    }

    pub fn website_bucket(&self, headers: &HeaderMap, uri: &Uri) -> Option<String> {
        self.bucket_name(headers, uri)?.strip_suffix(WEBSITE).filter(|bucket| !bucket.is_empty()).map(str::to_owned)
    }

    pub fn bucket(&self, host: &str) -> Option<String> {
        let name = without_port(host).trim_end_matches('.');
        let bucket = self.domains.iter().find_map(|domain| {
            let (before, end) = name.split_at_checked(name.len().checked_sub(domain.len())?)?;
            let bucket = if before.is_empty() { before } else { before.strip_suffix('.')? };
            end.eq_ignore_ascii_case(domain).then_some(bucket)
        })?;
        (!bucket.is_empty()).then(|| bucket.to_ascii_lowercase())
    }

    /// Whether `host` is an IP address, a base domain, or a name without a dot, such as a container's. A hostile web site cannot
    /// use any of these for DNS rebinding.
    pub fn is_known(&self, host: &str) -> bool {
        let name = without_port(host);
        match name.trim_matches(['[', ']']).parse::<IpAddr>() {
            // Reject unspecified and IPv4-mapped addresses. They can reach loopback, but browsers do not treat them as loopback,
            // and so send no `Sec-Fetch-Site`.
            Ok(address) => !address.is_unspecified() && address == address.to_canonical(),
            Err(_) => !name.contains('.') || self.domains.iter().any(|domain| domain.eq_ignore_ascii_case(name)),
        }
    }
}

/// The host that a request is addressed to, as it was sent.
pub fn of_request<'r>(headers: &'r HeaderMap, uri: &'r Uri) -> Option<&'r str> {
    let header = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    header.or_else(|| uri.authority().map(Authority::as_str))
}

/// A host in lower case, without its port and its final dot.
pub fn canonical_name(host: &str) -> String {
    without_port(host).trim_end_matches('.').to_ascii_lowercase()
}

/// The label between the bucket and the domain in a website endpoint.
const WEBSITE: &str = ".s3-website";

/// The host without `:port`. An IPv6 address keeps its brackets.
fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if !name.is_empty() && port.bytes().all(|b| b.is_ascii_digit()) => name,
        _ => host,
    }
}

impl S3Host for Hosts {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        Ok(match self.bucket(host) {
            Some(bucket) => VirtualHost::new(host).with_bucket(bucket),
            None => VirtualHost::new(host),
        })
    }
}
