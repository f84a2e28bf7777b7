//! What a bucket is as a website. What it means is decided by the gateway.

use minicbor::{Decode, Encode};

/// The most routing rules of a website: what S3 allows.
pub const ROUTING_RULES_MAX: usize = 50;

/// A website.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Website {
    /// What is shown of a folder: the last part of a key.
    #[n(0)]
    pub index: Option<String>,
    /// What is shown where something went wrong: a key.
    #[n(1)]
    pub error: Option<String>,
    /// Where every request is sent; then nothing else is said.
    #[n(2)]
    pub all_to: Option<Elsewhere>,
    /// Which requests are sent elsewhere; the first that fits counts.
    #[n(3)]
    pub rules: Vec<RoutingRule>,
}

/// Another place.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Elsewhere {
    /// Its host.
    #[n(0)]
    pub host: String,
    /// `http` or `https`; none is that of the request.
    #[n(1)]
    pub protocol: Option<String>,
}

/// When a request is sent elsewhere, and where.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct RoutingRule {
    /// What the key must begin with.
    #[n(0)]
    pub prefix: Option<String>,
    /// With which status it must have failed; without one the rule is looked at first.
    #[n(1)]
    pub failed: Option<u16>,
    /// The other host.
    #[n(2)]
    pub host: Option<String>,
    /// The other protocol.
    #[n(3)]
    pub protocol: Option<String>,
    /// The status of the answer.
    #[n(4)]
    pub status: Option<u16>,
    /// What takes the place of the prefix.
    #[n(5)]
    pub prefix_with: Option<String>,
    /// What takes the place of the key.
    #[n(6)]
    pub key_with: Option<String>,
}

impl Website {
    /// About how many bytes it has when encoded.
    pub fn weight(&self) -> usize {
        let text = |text: &Option<String>| text.as_ref().map_or(1, |text| text.len() + 4);
        let rule = |rule: &RoutingRule| {
            16 + text(&rule.prefix)
                + text(&rule.host)
                + text(&rule.protocol)
                + text(&rule.prefix_with)
                + text(&rule.key_with)
        };
        16 + text(&self.index)
            + text(&self.error)
            + self.all_to.as_ref().map_or(1, |to| 8 + to.host.len() + text(&to.protocol))
            + self.rules.iter().map(rule).sum::<usize>()
    }
}
