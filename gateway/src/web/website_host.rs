//! Finds the website that the host of a request refers to (ADR 0152).

use cairn_core::BucketId;
use cairn_metadata::{View, query};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::website::{WebsiteHostRow, is_host_name};
use cairn_state_machine::{Row, RowError};
use http::{HeaderMap, Uri};

use crate::http::host;
use crate::protocol::names;
use crate::web::WebContext;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WebsiteHost {
    /// `BUCKET.s3-website.DOMAIN`, with the name of the bucket.
    Endpoint(String),
    /// A host name that an administrator has assigned.
    Assigned(String),
}

impl WebsiteHost {
    /// `None` if the request is not for a website.
    ///
    /// This runs for every request, so it reads the local rows, which may be a moment old. [`Self::bucket`] reads the assignment
    /// again in the view from which the website is served.
    pub fn of_request(web: &WebContext, headers: &HeaderMap, uri: &Uri) -> Result<Option<Self>, RowError> {
        let Some(name) = host::of_request(headers, uri).map(host::canonical_name) else { return Ok(None) };
        // The settings may have changed since a name was assigned. If they name it, they take precedence, so that the server stays
        // reachable. If it is merely below one of their domains, it must not pass to any tenant that creates the matching bucket.
        if is_host_name(&name)
            && !web.hosts.is_own_name(&name)
            && WebsiteHostRow::get(&web.client.read_stale(), &name)?.is_some()
        {
            return Ok(Some(Self::Assigned(name)));
        }
        Ok(web.hosts.website_bucket(headers, uri).map(Self::Endpoint))
    }

    /// The bucket of the website, if it exists.
    pub fn bucket(&self, view: &View) -> Result<Option<(BucketId, BucketRow)>, RowError> {
        match self {
            Self::Endpoint(bucket) => match names::bucket(bucket) {
                Ok(name) => query::bucket_by_name(view, &name),
                Err(_) => Ok(None),
            },
            Self::Assigned(name) => match WebsiteHostRow::get(view, name)? {
                Some(WebsiteHostRow { bucket }) => Ok(BucketRow::get(view, &bucket)?.map(|row| (bucket, row))),
                None => Ok(None),
            },
        }
    }
}
