//! Asking a running server: where it is, how a question is signed, and what came back.

pub mod failover;
pub mod signature;
pub mod target;
pub mod trust;

use std::time::Duration;

use bytes::Bytes;
use cairn_core::Clock;
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde::Deserialize;

pub use cairn_node::admin::query;
use cairn_node::admin::status::quorum::NoQuorumReport;
pub use failover::Failover;
pub use target::Target;
pub use trust::Trust;

/// The most bytes of an answer that are read.
const ANSWER_BYTES_MAX: usize = 16 * 1024 * 1024;

/// How long a server may take.
const PATIENCE: Duration = Duration::from_secs(30);

/// How long a server may take over a change, or where it looks at everything.
const CHANGE_PATIENCE: Duration = Duration::from_secs(300);

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// Which server is meant cannot be found out.
    #[error(transparent)]
    Target(#[from] target::TargetError),
    /// Whoever is to be believed cannot be read.
    #[error(transparent)]
    Trust(#[from] cairn_gateway::tls::TlsError),
    /// The address is none.
    #[error("{0} is not an address such as http://127.0.0.1:9000")]
    Address(String),
    /// Nobody answers.
    #[error("no answer from {endpoint}: {what}")]
    Silent {
        /// Who was asked.
        endpoint: String,
        /// What happened instead.
        what: String,
    },
    /// The node has no quorum, and reports what it knows locally.
    #[error("{}", .0.error)]
    NoQuorum(Box<NoQuorumReport>),
    /// The server will not, or cannot.
    #[error("{said}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// Why, in its own words.
        said: String,
    },
}

impl AskError {
    /// Whether another node may succeed. A node that reaches a majority and no leader may just have been removed from the voters.
    pub fn is_worth_another_node(&self) -> bool {
        match self {
            Self::Silent { .. } | Self::Refused { status: 500.., .. } => true,
            Self::NoQuorum(report) => !report.quorum.is_lost(),
            _ => false,
        }
    }
}

/// An error as the administration says it.
#[derive(Deserialize)]
struct Failure {
    error: String,
}

/// What a refusal says to a person: the administration's own sentence, that of S3 where the question did not get so far, or all that
/// there is.
fn in_words(endpoint: &str, status: u16, body: &[u8]) -> String {
    if let Ok(Failure { error }) = serde_json::from_slice(body) {
        return error;
    }
    let text = String::from_utf8_lossy(&body[..body.len().min(512)]);
    let sentence = text.split_once("<Message>").and_then(|(_, rest)| Some(rest.split_once("</Message>")?.0));
    format!("{endpoint} answered {status}: {}", sentence.unwrap_or(&text))
}

/// What is asked.
#[derive(Debug, Clone, Copy)]
pub struct Question<'a> {
    /// Whether something is to be done, and not only looked at.
    pub does: bool,
    /// The path of the admin API.
    pub path: &'a str,
    /// The query: encoded, sorted by name, every name with an `=`; empty for none.
    pub query: &'a str,
    /// How long a server may take.
    patience: Duration,
}

impl<'a> Question<'a> {
    /// One that changes nothing.
    pub fn get(path: &'a str, query: &'a str) -> Self {
        Self { does: false, path, query, patience: PATIENCE }
    }

    /// One that does something.
    pub fn change(path: &'a str, query: &'a str) -> Self {
        Self { does: true, path, query, patience: CHANGE_PATIENCE }
    }

    /// The same, of a server that may have to look at everything it has before it answers.
    pub fn about_everything(self) -> Self {
        Self { patience: CHANGE_PATIENCE, ..self }
    }
}

/// Asks for a path, one after the other until one answers.
pub async fn any(targets: &[Target], path: &str, clock: &dyn Clock) -> Result<Bytes, AskError> {
    one_of(targets, Question::get(path, ""), clock).await
}

/// Sends the request to one responsive target after the other, until one returns something other than a server error.
pub async fn one_of(targets: &[Target], question: Question<'_>, clock: &dyn Clock) -> Result<Bytes, AskError> {
    Ok(first_of(targets, question, clock).await?.1)
}

/// The same, and which target that was.
pub async fn first_of<'t>(
    targets: &'t [Target],
    question: Question<'_>,
    clock: &dyn Clock,
) -> Result<(&'t Target, Bytes), AskError> {
    let (mut failover, mut last) = (Failover::new(targets), None);
    loop {
        let target = match failover.next().await {
            Ok(target) => target,
            Err(error) => return Err(last.unwrap_or(error)),
        };
        match ask(target, question, clock).await {
            Err(error) if error.is_worth_another_node() => last = Some(more_informative(last, error)),
            answer => return Ok((target, answer?)),
        }
    }
}

/// Chooses the error to show: a no-quorum report over a refusal, and a refusal over silence.
fn more_informative(earlier: Option<AskError>, later: AskError) -> AskError {
    match (earlier, later) {
        (Some(earlier @ AskError::NoQuorum(_)), _) | (Some(earlier), AskError::Silent { .. }) => earlier,
        (_, later) => later,
    }
}

/// Asks one server and returns the body.
pub async fn ask(target: &Target, question: Question<'_>, clock: &dyn Clock) -> Result<Bytes, AskError> {
    let (status, body) = send(target, question, Some(clock.wall())).await?;
    if status.is_success() {
        return Ok(body);
    }
    if let Ok(report) = serde_json::from_slice(&body) {
        return Err(AskError::NoQuorum(report));
    }
    let status = status.as_u16();
    Err(AskError::Refused { status, said: in_words(target.endpoint.trim_end_matches('/'), status, &body) })
}

/// Sends one request, signed if a time is given.
async fn send(
    target: &Target,
    question: Question<'_>,
    signed_at: Option<cairn_core::WallTime>,
) -> Result<(hyper::StatusCode, Bytes), AskError> {
    let Question { does, path, query, patience } = question;
    let endpoint = target.endpoint.trim_end_matches('/').to_owned();
    let address = || AskError::Address(endpoint.clone());
    let uri: hyper::Uri =
        format!("{endpoint}{path}{}{query}", if query.is_empty() { "" } else { "?" }).parse().map_err(|_| address())?;
    if !matches!(uri.scheme_str(), Some("http" | "https")) {
        return Err(address());
    }
    // Reading whom a machine trusts takes longer than a question in plain text.
    let trust = if uri.scheme_str() == Some("https") { target.trust.config()? } else { trust::nobody() };
    let method = if does { hyper::Method::POST } else { hyper::Method::GET };
    let host = uri.authority().ok_or_else(address)?.as_str().to_owned();
    let asked = signature::Request { method: method.as_str(), host: &host, path, query, has_body: false };
    let signed = signed_at.map(|now| signature::sign(asked, &target.credentials, now));
    let mut request = hyper::Request::builder().method(method).uri(uri);
    for (name, value) in signed.into_iter().flatten() {
        request = request.header(name, value);
    }
    let request = request.body(Full::<Bytes>::default()).map_err(|_| address())?;
    let silent = |what: String| AskError::Silent { endpoint: endpoint.clone(), what };
    let connector = hyper_rustls::HttpsConnectorBuilder::new().with_tls_config(trust);
    let client = Client::builder(TokioExecutor::new()).build(connector.https_or_http().enable_http1().build());
    let answer = async {
        let response = client.request(request).await.map_err(|error| silent(reason(&error)))?;
        let status = response.status();
        let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await;
        let body = body.map_err(|error| silent(error.to_string()))?.to_bytes();
        Ok::<_, AskError>((status, body))
    };
    tokio::time::timeout(patience, answer).await.map_err(|_| silent(format!("nothing within {patience:?}")))?
}

/// The innermost cause says most: `connection refused` rather than `client error`.
fn reason(error: &dyn std::error::Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_a_sentence() {
        let said = |body: &str| in_words("http://x", 503, body.as_bytes());
        assert_eq!(said("{\"error\": \"nobody leads\"}"), "nobody leads");
        let of_s3 =
            "<?xml version=\"1.0\"?><Error><Code>ServiceUnavailable</Code><Message>nobody leads</Message></Error>";
        assert_eq!(said(of_s3), "http://x answered 503: nobody leads");
        assert_eq!(said("gone"), "http://x answered 503: gone");
    }
}
