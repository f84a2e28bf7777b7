//! Serves buckets as static websites, at `BUCKET.s3-website.DOMAIN` and at the host names that an administrator has assigned.
//!
//! ```text
//! GET /docs/ -> redirect rule? -> anonymous GET of docs/index.html -+-> 200: the page
//!                                                                   +-> error: folder redirect, redirect rule, or error page
//! ```
//!
//! Every object is fetched with an anonymous S3 request, so ACLs and policies apply and only public objects are served.

use std::sync::Arc;

use cairn_core::{BucketId, BucketName};
use cairn_objects::ObjectError;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::website::{RoutingRule, Website};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, LOCATION};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, request};
use s3s::{Body, HttpResponse, S3Error, s3_error};

use crate::http::body::BodyMonitor;
use crate::http::headers::CLIENT_HEADERS;
use crate::http::peer::{Peer, scheme};
use crate::http::{request_notes, url_encoding};
use crate::protocol::error::GatewayError;
use crate::protocol::error_document::escape;
use crate::protocol::response;
use crate::s3::bucket::website;
use crate::web::WebContext;
use crate::web::website_host::WebsiteHost;

/// Conditional and range headers, which are forwarded for the requested page but not for an error page.
const CONDITIONAL_HEADERS: &[&str] =
    &["if-match", "if-modified-since", "if-none-match", "if-range", "if-unmodified-since", "range"];

struct WebsiteRequest<'r> {
    web: &'r WebContext,
    host: &'r WebsiteHost,
    head: &'r request::Parts,
}

/// A bucket with a website configuration.
struct Site {
    id: BucketId,
    name: BucketName,
    website: Website,
    /// Whether a page that may not be read is reported as missing. Without the permission to list, a missing page is denied too.
    hides_denials: bool,
}

pub async fn serve(web: &WebContext, host: &WebsiteHost, head: &request::Parts) -> HttpResponse {
    let request = WebsiteRequest { web, host, head };
    request_notes::website();
    // An S3 client would take a page for the object or the listing that it has requested.
    if let WebsiteHost::Assigned(name) = host
        && is_signed(head)
    {
        return response::from_error(s3_error!(
            AccessDenied,
            "{name} is the host name of a website, and serves no signed request. Use the address of the S3 endpoint."
        ));
    }
    if !matches!(head.method, Method::GET | Method::HEAD) {
        return request.error_page(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed");
    }
    let site = match request.site().await {
        Ok(site) => site,
        Err(error) => return request.error_response(error),
    };
    let response = request.respond(&site).await;
    // The objects were fetched by the name of the bucket. If it has been deleted meanwhile, they may be those of a new bucket.
    match BucketRow::get(&web.client.read_stale(), &site.id) {
        Ok(Some(row)) if row.name == site.name => response,
        Ok(_) => request.error_response(ObjectError::NoSuchBucket.into()),
        Err(error) => request.error_response(error.into()),
    }
}

/// Whether a request has an S3 signature. Other credentials, such as a password for a proxy, do not count.
fn is_signed(head: &request::Parts) -> bool {
    let is_signature = |pair: &str| pair.starts_with("X-Amz-Signature=") || pair.starts_with("AWSAccessKeyId=");
    head.headers.get(AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"AWS"))
        || head.uri.query().is_some_and(|query| query.split('&').any(is_signature))
}

fn key_of(path: &str) -> Option<String> {
    let key = path.trim_start_matches('/').replace('+', "%2B");
    url_encoding::decode(&key).map(std::borrow::Cow::into_owned)
}

/// The first routing rule that matches a key. `failed` is the status with which fetching the object failed, or `None` before it
/// is fetched.
pub fn find_rule<'w>(rules: &'w [RoutingRule], key: &str, failed: Option<StatusCode>) -> Option<&'w RoutingRule> {
    rules.iter().find(|rule| {
        rule.error_status == failed.map(|status| status.as_u16())
            && rule.prefix.as_ref().is_none_or(|prefix| key.starts_with(prefix.as_str()))
    })
}

pub fn replace_key(rule: &RoutingRule, key: &str) -> String {
    match (&rule.replace_key_with, &rule.replace_prefix_with) {
        (Some(with), _) => with.clone(),
        (None, Some(with)) => {
            let rest = rule.prefix.as_ref().and_then(|prefix| key.strip_prefix(prefix.as_str()));
            format!("{with}{}", rest.unwrap_or(key))
        }
        (None, None) => key.to_owned(),
    }
}

impl WebsiteRequest<'_> {
    /// The website configuration is public, like CORS rules, and is read without authorization.
    async fn site(&self) -> Result<Site, GatewayError> {
        let view = self.web.client.read().await?;
        let (id, row) = self.host.bucket(&view)?.ok_or(ObjectError::NoSuchBucket)?;
        request_notes::bucket(id);
        let Some(BucketConfigRow { config: BucketConfig::Website(website) }) =
            BucketConfigRow::get(&view, &(id, ConfigKind::Website))?
        else {
            return Err(website::no_website().into());
        };
        // As on AWS, the website endpoint of a private bucket returns 403.
        let hides_denials = match self.host {
            WebsiteHost::Assigned(_) => true,
            WebsiteHost::Endpoint(_) => self.web.configs.get(&view, id, &row)?.is_public(),
        };
        Ok(Site { id, name: row.name, website, hides_denials })
    }

    async fn respond(&self, site: &Site) -> HttpResponse {
        let website = &site.website;
        let path = self.head.uri.path();
        let Some(key) = key_of(path) else { return self.error_response(s3_error!(InvalidURI).into()) };
        if let Some(to) = &website.redirect_all {
            return self.redirect_to(StatusCode::MOVED_PERMANENTLY, to.protocol.as_deref(), Some(&to.host), &key);
        }
        if let Some(rule) = find_rule(&website.rules, &key, None) {
            return self.redirect_by_rule(rule, &key);
        }
        let index = website.index.as_deref().unwrap_or_default();
        let folder = key.is_empty() || key.ends_with('/');
        let page = if folder { format!("{key}{index}") } else { key.clone() };
        let response = self.object(site, &page, &self.head.method, CONDITIONAL_HEADERS).await;
        let status = response.status();
        if !status.is_client_error() && !status.is_server_error() {
            return match response.headers().get("x-amz-website-redirect-location") {
                Some(to) => redirection(StatusCode::MOVED_PERMANENTLY, Some(to.clone())),
                None => response,
            };
        }
        // The key may be a folder without its trailing slash. Check on 403 too, which is the status of a missing key if listing
        // is not allowed.
        if matches!(status, StatusCode::NOT_FOUND | StatusCode::FORBIDDEN) && !folder {
            let below = self.object(site, &format!("{key}/{index}"), &Method::HEAD, &[]).await;
            if below.status().is_success() {
                let to = format!("/{}/{}", url_encoding::encode(&key), self.query());
                return redirection(StatusCode::FOUND, website::location(&to));
            }
        }
        let fetched = status;
        let status = if status == StatusCode::FORBIDDEN && site.hides_denials { StatusCode::NOT_FOUND } else { status };
        let rule_for = |status| find_rule(&website.rules, &key, Some(status));
        if let Some(rule) = rule_for(fetched).or_else(|| rule_for(status)) {
            return self.redirect_by_rule(rule, &key);
        }
        if let Some(page) = website.error.as_ref().filter(|_| status.is_client_error()) {
            let mut error_document = self.object(site, page, &self.head.method, &[]).await;
            if error_document.status().is_success() {
                *error_document.status_mut() = status;
                return error_document;
            }
        }
        let code = match status {
            StatusCode::NOT_FOUND => "NoSuchKey",
            StatusCode::FORBIDDEN => "AccessDenied",
            StatusCode::PRECONDITION_FAILED => "PreconditionFailed",
            StatusCode::RANGE_NOT_SATISFIABLE => "InvalidRange",
            StatusCode::SERVICE_UNAVAILABLE => "ServiceUnavailable",
            status if status.is_client_error() => "InvalidRequest",
            _ => "InternalError",
        };
        self.error_page(status, code)
    }

    /// Fetches an object anonymously, forwarding the headers named in `sent`.
    async fn object(&self, site: &Site, key: &str, method: &Method, sent: &[&'static str]) -> HttpResponse {
        let target = format!("/{}/{}", site.name, url_encoding::encode(key));
        let mut request = Request::new(Body::empty());
        *request.method_mut() = method.clone();
        let Ok(target) = target.parse() else { return self.error_response(s3_error!(InvalidURI).into()) };
        *request.uri_mut() = target;
        let headers: &mut HeaderMap = request.headers_mut();
        for name in CLIENT_HEADERS.iter().chain(sent) {
            if let Some(value) = self.head.headers.get(*name) {
                headers.insert(*name, value.clone());
            }
        }
        headers.insert(HOST, HeaderValue::from_static("localhost"));
        if let Some(peer) = self.head.extensions.get::<Peer>() {
            request.extensions_mut().insert(*peer);
        }
        // Share the client's monitor, so that all subrequests count as one against the bucket's rate limit, and the response is
        // paced.
        if let Some(monitor) = self.head.extensions.get::<Arc<BodyMonitor>>() {
            request.extensions_mut().insert(Arc::clone(monitor));
        }
        response::call(&self.web.s3, request).await
    }

    fn redirect_by_rule(&self, rule: &RoutingRule, key: &str) -> HttpResponse {
        let status = rule.status.and_then(|status| StatusCode::from_u16(status).ok());
        let status = status.unwrap_or(StatusCode::MOVED_PERMANENTLY);
        self.redirect_to(status, rule.protocol.as_deref(), rule.host.as_deref(), &replace_key(rule, key))
    }

    fn redirect_to(&self, status: StatusCode, protocol: Option<&str>, host: Option<&str>, key: &str) -> HttpResponse {
        let sent = self.head.headers.get(HOST).and_then(|host| host.to_str().ok());
        let protocol = protocol.unwrap_or_else(|| scheme(&self.head.extensions));
        let host = host.or(sent).unwrap_or_default();
        let to = format!("{protocol}://{host}/{}{}", url_encoding::encode(key), self.query());
        redirection(status, website::location(&to))
    }

    /// The query with its question mark, or nothing.
    fn query(&self) -> String {
        self.head.uri.query().map(|query| format!("?{query}")).unwrap_or_default()
    }

    fn error_response(&self, gateway_error: GatewayError) -> HttpResponse {
        let error = S3Error::from(gateway_error);
        let status = error.status_code().unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        self.error_page(status, error.code().as_str())
    }

    /// An HTML error page. It reveals only the status, the error code, and the bucket name if that is part of the host.
    fn error_page(&self, status: StatusCode, code: &str) -> HttpResponse {
        let mut page = format!("<!DOCTYPE html>\n<html>\n<head><title>{status}</title></head>\n<body>\n").into_bytes();
        page.extend_from_slice(format!("<h1>{status}</h1>\n<ul>\n<li>Code: {code}</li>\n").as_bytes());
        if let WebsiteHost::Endpoint(bucket) = self.host {
            page.extend_from_slice(b"<li>BucketName: ");
            escape(bucket, &mut page);
            page.extend_from_slice(b"</li>\n");
        }
        page.extend_from_slice(b"</ul>\n</body>\n</html>\n");
        let mut response = HttpResponse::new(Body::from(bytes::Bytes::from(page)));
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
        if let Ok(code) = HeaderValue::try_from(code) {
            response.headers_mut().insert("x-amz-error-code", code);
        }
        response
    }
}

fn redirection(status: StatusCode, to: Option<HeaderValue>) -> HttpResponse {
    let mut response = HttpResponse::new(Body::empty());
    *response.status_mut() = status;
    if let Some(to) = to {
        response.headers_mut().insert(LOCATION, to);
    }
    response
}
