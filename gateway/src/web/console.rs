//! Sends a browser that opens the root of the S3 endpoint to the console.

use http::{HeaderValue, Method, Request, StatusCode, header};
use s3s::{Body, HttpResponse};

use crate::http::host::Hosts;
use crate::http::peer::Peer;

/// Where browsers find the console.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConsoleAddress {
    /// The console is on this port of the host that browsers use for S3.
    Port(u16),
    Url(String),
}

/// Redirects an unsigned `GET /` that accepts HTML. S3 clients are unaffected: they sign ListBuckets, and do not request HTML.
pub fn redirect(console: &ConsoleAddress, hosts: &Hosts, request: &Request<Body>) -> Option<HttpResponse> {
    let (uri, headers) = (request.uri(), request.headers());
    if uri.path() != "/" || uri.query().is_some() || request.method() != Method::GET {
        return None;
    }
    let wants_html = headers.get(header::ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/html"));
    if !wants_html || headers.contains_key(header::AUTHORIZATION) || hosts.bucket_name(headers, uri).is_some() {
        return None;
    }
    let location = match console {
        ConsoleAddress::Url(url) => url.clone(),
        ConsoleAddress::Port(port) => {
            let scheme = if request.extensions().get::<Peer>()?.secure { "https" } else { "http" };
            let host: http::uri::Authority = headers.get(header::HOST)?.as_bytes().try_into().ok()?;
            format!("{scheme}://{}:{port}/", host.host())
        }
    };
    let mut response = HttpResponse::new(Body::empty());
    *response.status_mut() = StatusCode::SEE_OTHER;
    response.headers_mut().insert(header::LOCATION, location.try_into().ok()?);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Some(response)
}
