//! Buckets as websites, for browsers: `BUCKET.s3-website.DOMAIN`, where `BUCKET.DOMAIN` is the bucket itself.
//!
//! ```text
//! GET /docs/ -> elsewhere by a rule? -> GET of docs/index.html, as anybody -+-> 200: the page
//!                                                                           +-> 404: a folder? elsewhere? the error page
//! ```
//!
//! Every object that is shown is asked of S3 like by anybody without a signature, so lists and policies decide here as they do
//! there, and a website shows nothing that is not public.

use cairn_metadata::{Client, query};
use cairn_objects::ObjectError;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::website::{RoutingRule, Website};
use http::header::{CONTENT_TYPE, HOST, LOCATION};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, request};
use s3s::{Body, HttpResponse, S3Error, s3_error};

use crate::http::headers::CLIENT_HEADERS;
use crate::http::peer::{Peer, scheme};
use crate::http::url_encoding;
use crate::protocol::error::GatewayError;
use crate::protocol::error_document::escape;
use crate::protocol::{names, response};
use crate::s3::bucket::website;
use crate::web::WebContext;

/// Headers that are passed on with the page that was asked for: what a browser has of it, and which part it wants. They say
/// nothing of a page that is shown in its place.
const OF_PAGES: &[&str] =
    &["if-match", "if-modified-since", "if-none-match", "if-range", "if-unmodified-since", "range"];

/// One request for a page.
struct Asked<'r> {
    web: &'r WebContext,
    bucket: &'r str,
    head: &'r request::Parts,
}

/// Answers a request for a page of a bucket.
pub async fn serve(web: &WebContext, bucket: &str, head: &request::Parts) -> HttpResponse {
    let asked = Asked { web, bucket, head };
    if !matches!(head.method, Method::GET | Method::HEAD) {
        return asked.failed(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed");
    }
    let found = configuration(&web.client, bucket).await;
    match found.and_then(|website| website.ok_or_else(|| website::no_website().into())) {
        Ok(website) => asked.answer(&website).await,
        Err(fault) => asked.refused(fault),
    }
}

/// The website configuration is public, like CORS rules, and is read without authorization.
async fn configuration(client: &Client, bucket: &str) -> Result<Option<Website>, GatewayError> {
    let name = names::bucket(bucket).map_err(|_| ObjectError::NoSuchBucket)?;
    let view = client.read().await?;
    let (id, _) = query::bucket_by_name(&view, &name)?.ok_or(ObjectError::NoSuchBucket)?;
    match BucketConfigRow::get(&view, &(id, ConfigKind::Website))?.map(|row| row.config) {
        Some(BucketConfig::Website(website)) => Ok(Some(website)),
        _ => Ok(None),
    }
}

/// The key that a path names, as it is.
fn key_of(path: &str) -> Option<String> {
    let key = path.trim_start_matches('/').replace('+', "%2B");
    url_encoding::decode(&key).map(std::borrow::Cow::into_owned)
}

/// The first rule that fits a key, and the status with which it failed, if it was asked for already.
fn routed<'w>(rules: &'w [RoutingRule], key: &str, failed: Option<StatusCode>) -> Option<&'w RoutingRule> {
    rules.iter().find(|rule| {
        rule.failed == failed.map(|status| status.as_u16())
            && rule.prefix.as_ref().is_none_or(|prefix| key.starts_with(prefix.as_str()))
    })
}

/// The key that a rule makes of another.
fn replaced(rule: &RoutingRule, key: &str) -> String {
    match (&rule.key_with, &rule.prefix_with) {
        (Some(with), _) => with.clone(),
        (None, Some(with)) => {
            let rest = rule.prefix.as_ref().and_then(|prefix| key.strip_prefix(prefix.as_str()));
            format!("{with}{}", rest.unwrap_or(key))
        }
        (None, None) => key.to_owned(),
    }
}

impl Asked<'_> {
    async fn answer(&self, website: &Website) -> HttpResponse {
        let path = self.head.uri.path();
        let Some(key) = key_of(path) else { return self.refused(s3_error!(InvalidURI).into()) };
        if let Some(to) = &website.all_to {
            return self.sent_to(StatusCode::MOVED_PERMANENTLY, to.protocol.as_deref(), Some(&to.host), &key);
        }
        if let Some(rule) = routed(&website.rules, &key, None) {
            return self.sent_by(rule, &key);
        }
        let index = website.index.as_deref().unwrap_or_default();
        let folder = key.is_empty() || key.ends_with('/');
        let page = if folder { format!("{key}{index}") } else { key.clone() };
        let answer = self.object(&page, &self.head.method, OF_PAGES).await;
        let status = answer.status();
        if !status.is_client_error() && !status.is_server_error() {
            return match answer.headers().get("x-amz-website-redirect-location") {
                Some(to) => redirection(StatusCode::MOVED_PERMANENTLY, Some(to.clone())),
                None => answer,
            };
        }
        // Who may not list a bucket is not told that a key is missing.
        if matches!(status, StatusCode::NOT_FOUND | StatusCode::FORBIDDEN) && !folder {
            let below = self.object(&format!("{key}/{index}"), &Method::HEAD, &[]).await;
            if below.status().is_success() {
                let to = format!("/{}/", url_encoding::encode(&key));
                return redirection(StatusCode::FOUND, website::location(&to));
            }
        }
        if let Some(rule) = routed(&website.rules, &key, Some(status)) {
            return self.sent_by(rule, &key);
        }
        if let Some(page) = website.error.as_ref().filter(|_| status.is_client_error()) {
            let mut shown = self.object(page, &self.head.method, &[]).await;
            if shown.status().is_success() {
                *shown.status_mut() = status;
                return shown;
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
        self.failed(status, code)
    }

    /// An object, as anybody would get it who sends these headers.
    async fn object(&self, key: &str, method: &Method, sent: &[&'static str]) -> HttpResponse {
        let target = format!("/{}/{}", self.bucket, url_encoding::encode(key));
        let mut request = Request::new(Body::empty());
        *request.method_mut() = method.clone();
        let Ok(target) = target.parse() else { return self.refused(s3_error!(InvalidURI).into()) };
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
        response::call(&self.web.s3, request).await
    }

    fn sent_by(&self, rule: &RoutingRule, key: &str) -> HttpResponse {
        let status = rule.status.and_then(|status| StatusCode::from_u16(status).ok());
        let status = status.unwrap_or(StatusCode::MOVED_PERMANENTLY);
        self.sent_to(status, rule.protocol.as_deref(), rule.host.as_deref(), &replaced(rule, key))
    }

    fn sent_to(&self, status: StatusCode, protocol: Option<&str>, host: Option<&str>, key: &str) -> HttpResponse {
        let sent = self.head.headers.get(HOST).and_then(|host| host.to_str().ok());
        let protocol = protocol.unwrap_or_else(|| scheme(&self.head.extensions));
        let host = host.or(sent).unwrap_or_default();
        let query = self.head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let to = format!("{protocol}://{host}/{}{query}", url_encoding::encode(key));
        redirection(status, website::location(&to))
    }

    fn refused(&self, fault: GatewayError) -> HttpResponse {
        let error = S3Error::from(fault);
        let status = error.status_code().unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        self.failed(status, error.code().as_str())
    }

    /// A page that says what went wrong. It names the bucket, and nothing that only its owner should know.
    fn failed(&self, status: StatusCode, code: &str) -> HttpResponse {
        let mut page = format!("<!DOCTYPE html>\n<html>\n<head><title>{status}</title></head>\n<body>\n").into_bytes();
        page.extend_from_slice(format!("<h1>{status}</h1>\n<ul>\n<li>Code: {code}</li>\n<li>BucketName: ").as_bytes());
        escape(self.bucket, &mut page);
        page.extend_from_slice(b"</li>\n</ul>\n</body>\n</html>\n");
        let mut answer = HttpResponse::new(Body::from(bytes::Bytes::from(page)));
        *answer.status_mut() = status;
        answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
        if let Ok(code) = HeaderValue::try_from(code) {
            answer.headers_mut().insert("x-amz-error-code", code);
        }
        answer
    }
}

fn redirection(status: StatusCode, to: Option<HeaderValue>) -> HttpResponse {
    let mut answer = HttpResponse::new(Body::empty());
    *answer.status_mut() = status;
    if let Some(to) = to {
        answer.headers_mut().insert(LOCATION, to);
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_look_at_the_key_before_and_at_the_failure_behind() {
        let rule = |prefix: Option<&str>, failed, with: &str| RoutingRule {
            prefix: prefix.map(str::to_owned),
            failed,
            prefix_with: Some(with.to_owned()),
            ..RoutingRule::default()
        };
        let rules =
            [rule(Some("old/"), None, "new/"), rule(Some("old/"), Some(404), "x/"), rule(None, Some(404), "404/")];
        let to = |key: &str, failed| routed(&rules, key, failed).map(|rule| replaced(rule, key));
        assert_eq!(to("old/a", None).as_deref(), Some("new/a"));
        assert_eq!(to("a", None), None);
        assert_eq!(to("old/a", Some(StatusCode::NOT_FOUND)).as_deref(), Some("x/a"));
        assert_eq!(to("a", Some(StatusCode::NOT_FOUND)).as_deref(), Some("404/a"));
        assert_eq!(to("a", Some(StatusCode::FORBIDDEN)), None);
        let whole = RoutingRule { key_with: Some("sorry.html".into()), ..RoutingRule::default() };
        assert_eq!(replaced(&whole, "a"), "sorry.html");
        assert_eq!(replaced(&RoutingRule::default(), "a"), "a");
    }
}
