//! CORS: preflight requests, and the CORS headers of other responses.
//!
//! A preflight (`OPTIONS`) is unsigned and reveals only the bucket's rules. The rules grant no access. The actual
//! request is authorized as usual, and the headers only determine whether the browser exposes the response to the page.

use cairn_iam::matching::{BULK_BYTES_PER_STEP, StepBudget};
use cairn_metadata::query;
use cairn_objects::{ObjectError, transfer};
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::cors::CorsRule;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri};
use s3s::{Body, HttpResponse, S3Error, S3Result, s3_error};

use crate::protocol::error::{GatewayError, custom_error};
use crate::protocol::names;
use crate::s3::bucket::cors::METHODS;
use crate::web::WebContext;
use crate::web::website_host::WebsiteHost;

const VARY_VALUE: HeaderValue =
    HeaderValue::from_static("Origin, Access-Control-Request-Headers, Access-Control-Request-Method");

/// A cross-origin request, or the request that a preflight describes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorsRequest {
    pub bucket: String,
    pub origin: String,
    pub method: String,
    /// Names in lower case.
    pub headers: Vec<String>,
}

impl CorsRequest {
    /// Returns `None` if the request has no origin or no bucket. The field `headers` stays empty: only a preflight needs it.
    pub fn from_request(web: &WebContext, method: &Method, uri: &Uri, headers: &HeaderMap) -> Option<Self> {
        let text = |name| headers.get(name).and_then(|value| HeaderValue::to_str(value).ok());
        let origin = text(ORIGIN).filter(|origin| !origin.is_empty())?.to_owned();
        let requested_method = text(ACCESS_CONTROL_REQUEST_METHOD);
        // If the rows cannot be read, no rule applies, and the browser blocks the response.
        let by_host = match WebsiteHost::of_request(web, headers, uri).ok()? {
            Some(WebsiteHost::Endpoint(bucket)) => Some(bucket),
            Some(host) => Some(host.bucket(&web.client.read_stale()).ok()??.1.name.to_string()),
            None => web.hosts.bucket_name(headers, uri),
        };
        let bucket = by_host.or_else(|| {
            let first = uri.path().trim_start_matches('/').split('/').next().unwrap_or_default();
            (!first.is_empty()).then(|| first.to_owned())
        })?;
        let method = requested_method.unwrap_or(method.as_str()).to_owned();
        Some(Self { bucket, origin, method, headers: Vec::new() })
    }

    /// The first matching rule, and the value for `Access-Control-Allow-Origin`. Comparing every requested header with every
    /// pattern can be expensive, so the work is limited. Once the limit is reached, no further header matches.
    pub fn allowed_by<'r>(&self, rules: &'r [CorsRule]) -> Option<(&'r CorsRule, &str)> {
        let mut steps = StepBudget::new(transfer::charge);
        rules.iter().find_map(|rule| {
            let pattern = rule.origins.iter().find(|pattern| matches(pattern, &self.origin))?;
            let allowed: Vec<String> = rule.headers.iter().map(|pattern| pattern.to_ascii_lowercase()).collect();
            let header = |name: &String| {
                let cost = |pattern: &String| 4 + pattern.len() / BULK_BYTES_PER_STEP;
                steps.spend(4) && allowed.iter().any(|pattern| steps.spend(cost(pattern)) && matches(pattern, name))
            };
            let fits = rule.methods.contains(&self.method) && self.headers.iter().all(header);
            fits.then_some((rule, if pattern == "*" { "*" } else { self.origin.as_str() }))
        })
    }

    async fn rules(&self, web: &WebContext, default: Option<&CorsRule>) -> Result<Vec<CorsRule>, GatewayError> {
        let name = names::bucket(&self.bucket).map_err(|_| ObjectError::NoSuchBucket)?;
        let view = web.client.read().await?;
        let (id, _) = query::bucket_by_name(&view, &name)?.ok_or(ObjectError::NoSuchBucket)?;
        match BucketConfigRow::get(&view, &(id, ConfigKind::Cors))?.map(|row| row.config) {
            Some(BucketConfig::Cors(rules)) => Ok(rules),
            _ => Ok(Vec::from_iter(default.cloned())),
        }
    }
}

/// The rule that allows every request from these origins, if there are any.
pub fn default_rule(origins: Vec<String>) -> Option<CorsRule> {
    (!origins.is_empty()).then(|| CorsRule {
        origins,
        methods: ["GET", "HEAD", "PUT", "POST", "DELETE"].map(String::from).into(),
        headers: vec!["*".to_owned()],
        // Name `ETag` explicitly: multipart uploads need it, and a browser ignores `*` if the request has cookies.
        exposed: vec!["ETag".to_owned(), "*".to_owned()],
        ..CorsRule::default()
    })
}

/// Matches a pattern with at most one `*`.
pub fn matches(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == text,
        Some((begin, end)) => text.len() >= begin.len() + end.len() && text.starts_with(begin) && text.ends_with(end),
    }
}

pub async fn preflight(
    web: &WebContext,
    uri: &Uri,
    headers: &HeaderMap,
    default: Option<&CorsRule>,
) -> S3Result<HttpResponse> {
    let bad = |message: &str| custom_error(StatusCode::BAD_REQUEST, "BadRequest", message.into());
    if headers.get(ORIGIN).is_none_or(HeaderValue::is_empty) {
        return Err(bad("Insufficient information. Origin request header needed."));
    }
    let request =
        CorsRequest::from_request(web, &Method::OPTIONS, uri, headers).ok_or_else(|| s3_error!(MethodNotAllowed))?;
    if headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD) && !METHODS.contains(&request.method.as_str()) {
        return Err(bad("Invalid Access-Control-Request-Method: it must be GET, PUT, POST, DELETE or HEAD."));
    }
    let rules = match request.rules(web, default).await {
        Ok(rules) => rules,
        Err(GatewayError::Object(ObjectError::NoSuchBucket)) => {
            return Err(forbidden("CORSResponse: Bucket not found"));
        }
        Err(gateway_error) => return Err(gateway_error.into()),
    };
    if rules.is_empty() {
        return Err(forbidden("CORSResponse: CORS is not enabled for this bucket."));
    }
    if !headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD) {
        return Err(bad("Invalid Access-Control-Request-Method: null"));
    }
    // Split the header names only after the last `await`. The list can take much more memory than its text, and must not be held
    // while the request waits.
    let named = headers.get(ACCESS_CONTROL_REQUEST_HEADERS).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let names = named.split(',').map(|name| name.trim().to_ascii_lowercase()).filter(|name| !name.is_empty());
    let request = CorsRequest { headers: names.collect(), ..request };
    let (rule, origin) = request.allowed_by(&rules).ok_or_else(|| {
        forbidden(
            "CORSResponse: This CORS request is not allowed. This is usually because the evalution of Origin, request \
             method / Access-Control-Request-Method or Access-Control-Request-Headers are not whitelisted by the resource's \
             CORS spec.",
        )
    })?;
    let mut response = HttpResponse::new(Body::empty());
    add_cors_headers(rule, origin, response.headers_mut());
    if !request.headers.is_empty() {
        set(response.headers_mut(), ACCESS_CONTROL_ALLOW_HEADERS, &request.headers.join(", "));
    }
    Ok(response)
}

pub fn forbidden(message: &'static str) -> S3Error {
    custom_error(StatusCode::FORBIDDEN, "AccessForbidden", message.into())
}

/// Adds CORS headers to a response. If the rules cannot be read, none are added and the browser blocks the response.
pub async fn annotate(
    web: &WebContext,
    request: &CorsRequest,
    default: Option<&CorsRule>,
    response: &mut HttpResponse,
) {
    match request.rules(web, default).await {
        Ok(rules) => {
            if let Some((rule, origin)) = request.allowed_by(&rules) {
                add_cors_headers(rule, origin, response.headers_mut());
            }
        }
        Err(GatewayError::Object(ObjectError::NoSuchBucket)) => {}
        Err(error) => tracing::debug!(%error, "cannot read the CORS rules of a bucket"),
    }
}

fn add_cors_headers(rule: &CorsRule, origin: &str, headers: &mut HeaderMap) {
    set(headers, ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    set(headers, ACCESS_CONTROL_ALLOW_METHODS, &rule.methods.join(", "));
    if origin != "*" {
        set(headers, ACCESS_CONTROL_ALLOW_CREDENTIALS, "true");
    }
    if !rule.exposed.is_empty() {
        set(headers, ACCESS_CONTROL_EXPOSE_HEADERS, &rule.exposed.join(", "));
    }
    if let Some(seconds) = rule.max_age_seconds {
        headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from(seconds));
    }
    headers.append(VARY, VARY_VALUE);
}

/// The values are always valid: rules are validated when they are stored, and the origin came from a header.
fn set(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
        headers.insert(name, value);
    }
}
