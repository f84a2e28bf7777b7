//! The stored form of a bucket's website configuration. The gateway evaluates it.

use minicbor::{Decode, Encode};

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
