//! Features for browsers, which need no signature: CORS and static websites.

pub mod console;
pub mod cors;
pub mod website;
pub mod website_host;

use std::sync::Arc;

use cairn_metadata::Client;
use s3s::service::S3Service;

use crate::authz::bucket_access::AccessConfigCache;
use crate::http::host::Hosts;

#[derive(Debug)]
pub struct WebContext {
    /// Reads CORS rules and website configurations, which are public.
    pub client: Client,
    /// Finds the bucket that a host name refers to.
    pub hosts: Hosts,
    pub configs: Arc<AccessConfigCache>,
    /// Serves the pages of a website, as anonymous requests.
    pub s3: S3Service,
}
