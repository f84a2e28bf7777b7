//! The stored form of a bucket's CORS rules. The gateway evaluates them.

use minicbor::{Decode, Encode};

/// The S3 limit.
pub const CORS_RULES_MAX: usize = 100;

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct CorsRule {
    #[n(0)]
    pub id: Option<String>,
    /// Origins, each with at most one `*`.
    #[n(1)]
    pub origins: Vec<String>,
    #[n(2)]
    pub methods: Vec<String>,
    /// Allowed request headers, each with at most one `*`.
    #[n(3)]
    pub headers: Vec<String>,
    /// Response headers that scripts may read.
    #[n(4)]
    pub exposed: Vec<String>,
    /// How long a browser may cache the preflight response.
    #[n(5)]
    pub max_age_seconds: Option<u32>,
}

impl CorsRule {
    /// The estimated encoded size.
    pub fn weight(&self) -> usize {
        let texts = |texts: &[String]| 4 + texts.iter().map(|text| text.len() + 4).sum::<usize>();
        let Self { id, origins, methods, headers, exposed, max_age_seconds: _ } = self;
        24 + id.as_ref().map_or(0, |id| id.len() + 4)
            + texts(origins)
            + texts(methods)
            + texts(headers)
            + texts(exposed)
    }
}
