//! Turns replies and errors into responses, and adds the security headers.

use std::io::Write as _;

use cairn_gateway::frontend::Body;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderValue, Method, Response, StatusCode, header};
use maud::html;
use serde_json::{Value, json};

use crate::assets::{self, Asset};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::{Page, Reply};
use crate::visit::Visit;
use crate::{layout, ui};

/// A shorter body is not compressed.
const COMPRESSED_BYTES_MIN: usize = 1024;

const CONTENT_SECURITY_POLICY: &str =
    "default-src 'self'; object-src 'none'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

const SECURITY_HEADERS: [(&str, &str); 6] = [
    ("cache-control", "no-store"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    // Not `no-referrer`: browsers would then send `Origin: null` with a POST, which fails the console's origin check.
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("content-security-policy", CONTENT_SECURITY_POLICY),
];

fn with_type(content_type: &'static str, body: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(body.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn json(value: &Value) -> Response<Body> {
    with_type("application/json", value.to_string())
}

/// Compresses the content if the request is a GET. Other responses can contain a secret next to text that a client has chosen,
/// and their compressed length could then leak the secret (the BREACH attack).
fn compressed(visit: &Visit, content_type: &'static str, content: &str) -> Response<Body> {
    let accepts = visit.header(header::ACCEPT_ENCODING).is_some_and(|all| all.split(',').any(|it| it.trim() == "gzip"));
    if !accepts || content.len() < COMPRESSED_BYTES_MIN || visit.head.method != Method::GET {
        return with_type(content_type, content.to_owned());
    }
    let mut encoder = GzEncoder::new(Vec::new(), Compression::new(3));
    let encoded = encoder.write_all(content.as_bytes()).and_then(|()| encoder.finish());
    let mut response = with_type(content_type, encoded.expect("writing to a Vec cannot fail"));
    response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response
}

pub fn asset(visit: &Visit, asset: &Asset) -> Response<Body> {
    let mut response = compressed(visit, asset.content_type, asset.content);
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("accept-encoding"));
    // Allow caching only if the URL asks for this node's version of the assets. During an upgrade, the page may come from a node
    // of another release, and this content must not be cached under that release's URL.
    if visit.optional("v") == Some(&assets::VERSION) {
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("max-age=31536000, immutable"));
    }
    response
}

pub fn redirect(location: &str) -> Result<Response<Body>> {
    let response = Response::builder().status(StatusCode::SEE_OTHER).header(header::LOCATION, location);
    response.body(Body::empty()).map_err(Error::internal)
}

pub fn render(visit: &Visit, context: Option<&Context<'_>>, reply: Result<Reply>) -> Response<Body> {
    let page = |page: Page| {
        let mut response = compressed(visit, "text/html; charset=utf-8", &layout::render(&page, context).0);
        // Allow frames from the S3 endpoint, because that is how a PDF is previewed.
        let policy = visit.s3_endpoint().map(|s3| format!("{CONTENT_SECURITY_POLICY}; frame-src {}", s3.origin()));
        // A content security policy cannot name an IPv6 address, so omit `frame-src` for such an endpoint.
        if let Some(Ok(policy)) = policy.filter(|policy| !policy.contains('[')).map(HeaderValue::try_from) {
            response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy);
        }
        response
    };
    let rendered = reply.and_then(|reply| match (reply, !visit.wants_page()) {
        (Reply::Page(content), _) => Ok(page(content)),
        (Reply::Dialog { title, body }, true) => Ok(json(&json!({ "dialog": ui::dialog(&title, &body).0 }))),
        (Reply::Dialog { title, body }, false) => {
            Ok(page(Page::new(None, &title, html! { (ui::heading(&title)) div.card.narrow { (body) } })))
        }
        (Reply::Result(body), true) => Ok(json(&json!({ "result": body.0 }))),
        (Reply::Result(body), false) => Ok(page(Page::new(None, "Result", html! { (ui::heading("Result")) (body) }))),
        (Reply::Done { message, next }, true) => {
            Ok(json(&json!({ "done": ui::printable(&message), "next": next.map(|next| next.to_string()) })))
        }
        (Reply::Done { next, .. }, false) => redirect(&next.map_or_else(|| "./".to_owned(), |next| next.to_string())),
        (Reply::Progress { message, fraction, next }, _) => {
            Ok(json(&json!({ "progress": ui::printable(&message), "fraction": fraction, "next": next.to_string() })))
        }
        (Reply::Json(value), _) => Ok(compressed(visit, "application/json", &value.to_string())),
        (Reply::Redirect(location), _) => redirect(&location.to_string()),
        (Reply::Raw(response), _) => Ok(*response),
    });
    rendered.unwrap_or_else(|error| {
        let mut response = match (visit.is_fetch(), visit.route().contains('/')) {
            (true, _) => error_json(&error),
            // Send plain text, because the relative links of an error page would not resolve under a nested path.
            (false, true) => error_text(&error),
            (false, false) => page(error_page(&error)),
        };
        *response.status_mut() = error.status;
        response
    })
}

fn error_json(error: &Error) -> Response<Body> {
    json(&json!({ "error": ui::printable(&error.sentence()), "code": error.code }))
}

fn error_text(error: &Error) -> Response<Body> {
    with_type("text/plain; charset=utf-8", ui::printable(&error.sentence()) + "\n")
}

fn error_page(error: &Error) -> Page {
    let (icon, title) = match error.status.as_u16() {
        401 => ("lock", "Not logged in"),
        403 => ("lock", "Access denied"),
        404 => ("search", "Not found"),
        410 => ("history", "No longer in history"),
        503 => ("cloud-off", "Temporarily unavailable"),
        _ => ("triangle-alert", "The request failed"),
    };
    let body = html! {
        div.card.empty {
            (ui::icon(icon))
            h1 { (title) }
            p { (ui::text(&error.sentence())) }
            a.button href="./" { "Go to the start page" }
        }
    };
    let page = Page::new(None, title, body);
    if error.status == StatusCode::SERVICE_UNAVAILABLE { page.live(5) } else { page }
}

/// The response to a request whose host or origin was not accepted.
pub fn rejected(error: &Error, wants_json: bool) -> Response<Body> {
    let mut response = if wants_json { error_json(error) } else { error_text(error) };
    *response.status_mut() = error.status;
    secure(response)
}

pub fn finish(visit: &Visit, mut response: Response<Body>) -> Response<Body> {
    visit.write_cookies(response.headers_mut());
    if visit.address.secure {
        // If an HTML object on the S3 endpoint opens the console in a window, this header denies it a handle to that window.
        // Browsers ignore the header over plain HTTP.
        response.headers_mut().insert("cross-origin-opener-policy", HeaderValue::from_static("same-origin"));
    }
    secure(response)
}

fn secure(mut response: Response<Body>) -> Response<Body> {
    for (name, value) in SECURITY_HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}
