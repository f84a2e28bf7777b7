//! The host names of websites. A website's pages and its public access are set through S3.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A host name at which the website of a bucket is served.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WebsiteHost {
    /// The host name, in lower case.
    pub host: String,
    /// The bucket name; null if the bucket has been deleted. The host then responds with 404.
    pub bucket: Option<String>,
}

/// Assigns a host name to the website of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddHostRequest {
    /// A DNS name, such as `www.example.org`.
    pub host: String,
    /// The bucket name.
    pub bucket: String,
    /// Whether only to check that the name can be assigned.
    #[serde(default)]
    pub dry_run: bool,
}

/// Selects the host name of a website.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HostRequest {
    /// The host name.
    pub host: String,
}

/// A host name, with a remark if it is among the `unserved_hosts` of its bucket.
pub fn describe_host(host: &String, unserved_hosts: &[String]) -> String {
    if unserved_hosts.contains(host) {
        format!("{host} (not served: it is now a name of the S3 endpoint or the console)")
    } else {
        host.clone()
    }
}
