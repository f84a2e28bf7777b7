//! The stored form of a bucket's website configuration, and the host names of websites. The gateway evaluates them.

use cairn_core::BucketId;
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};

/// The limit on the host names of all websites, so that one response can list them.
pub const WEBSITE_HOSTS_MAX: usize = 1000;

/// The S3 limit.
pub const ROUTING_RULES_MAX: usize = 50;

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Website {
    /// The suffix of index documents.
    #[n(0)]
    pub index: Option<String>,
    /// The key of the error document.
    #[n(1)]
    pub error: Option<String>,
    /// Redirects every request. Excludes all other settings.
    #[n(2)]
    pub redirect_all: Option<RedirectTarget>,
    /// The first matching rule applies.
    #[n(3)]
    pub rules: Vec<RoutingRule>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct RedirectTarget {
    #[n(0)]
    pub host: String,
    /// `http` or `https`; `None` keeps the protocol of the request.
    #[n(1)]
    pub protocol: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct RoutingRule {
    /// Condition: the key starts with this prefix.
    #[n(0)]
    pub prefix: Option<String>,
    /// Condition: the request failed with this status. Without it, the rule is evaluated before the object is read.
    #[n(1)]
    pub error_status: Option<u16>,
    #[n(2)]
    pub host: Option<String>,
    #[n(3)]
    pub protocol: Option<String>,
    #[n(4)]
    pub status: Option<u16>,
    #[n(5)]
    pub replace_prefix_with: Option<String>,
    #[n(6)]
    pub replace_key_with: Option<String>,
}

impl Website {
    /// The estimated encoded size.
    pub fn weight(&self) -> usize {
        let text = |text: &Option<String>| text.as_ref().map_or(1, |text| text.len() + 4);
        let rule = |rule: &RoutingRule| {
            16 + text(&rule.prefix)
                + text(&rule.host)
                + text(&rule.protocol)
                + text(&rule.replace_prefix_with)
                + text(&rule.replace_key_with)
        };
        16 + text(&self.index)
            + text(&self.error)
            + self.redirect_all.as_ref().map_or(1, |to| 8 + to.host.len() + text(&to.protocol))
            + self.rules.iter().map(rule).sum::<usize>()
    }
}

/// Assigns a host name, which is the row's key, to the website of a bucket (ADR 0152).
///
/// The row remains if the bucket is deleted. Otherwise the name would become one more name of the S3 endpoint, at which every
/// tenant could serve pages. Bucket ids are never reused, so a later bucket of the same name does not inherit the host name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct WebsiteHostRow {
    #[n(0)]
    pub bucket: BucketId,
}

impl Row for WebsiteHostRow {
    const TABLE: Table = Table::WebsiteHost;
    type Key = String;

    cbor_row!();
}

/// Whether `name` is a DNS name in lower case with at least two labels. Its last label must begin with a letter, because browsers
/// take any other name for an IP address.
pub fn is_host_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    let Some((_, last)) = name.rsplit_once('.') else { return false };
    name.len() <= 253 && last.starts_with(|first: char| first.is_ascii_lowercase()) && name.split('.').all(is_label)
}
