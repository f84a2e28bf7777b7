//! MinIO's ListenBucketNotification (`GET /bucket?events=...`): a bucket's events from now on, as an endless response with one JSON
//! document on each line.
//!
//! The response reads the change feed only as fast as the client receives it, and each page is authorized again. A bucket without
//! a feed records its changes only for a limited time after its `listened` timestamp, so the listener keeps renewing that
//! timestamp.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::share::FairPermit;
use cairn_core::{BucketId, VersionId, watch};
use cairn_iam::Principal;
use cairn_metadata::query::{self, ChangesError, ChangesRequest};
use cairn_objects::ObjectError;
use cairn_objects::event::{Dialect, EventFormat};
use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::rows::change::end_of;
use cairn_state_machine::rows::history::{HistoryRow, LISTEN_SECONDS};
use cairn_state_machine::rows::notification::NotificationRule;
use cairn_state_machine::{Operation, Outcome, Row};
use futures::StreamExt;
use http::{HeaderMap, HeaderValue, Method, Uri, header};
use http_body::Frame;
use http_body_util::StreamBody;
use s3s::path::S3Path;
use s3s::{Body, S3Response, s3_error};
use tokio::time::{Instant, sleep, timeout_at};

use crate::authz::decision::Decision;
use crate::authz::{AccessRequest, Authorization};
use crate::http::peer::Peer;
use crate::http::query_string;
use crate::protocol::error::GatewayError;
use crate::s3::bucket::changes::{ChangeFeed, SKIP_INTERVAL, single_value};
use crate::s3::bucket::notification::check_events;

const OPERATION: &str = "ListenBucketNotification";

/// With keys of ordinary length, this many events stay below the size for which a response must reserve memory.
const PAGE_MAX: usize = 64;

const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE: Bytes = Bytes::from_static(b"{\"Records\":null}\n");

struct Listener {
    feed: ChangeFeed,
    principal: Principal,
    request: (S3Path, Uri, HeaderMap, Option<Peer>),
    bucket: BucketId,
    rule: NotificationRule,
    format: EventFormat,
    position: VersionId,
    changes: watch::Receiver<()>,
    /// Whether the change feed is known to have more changes after `position`.
    is_behind: bool,
    _permit: FairPermit,
}

pub async fn listen(
    feed: &ChangeFeed,
    region: Option<&str>,
    decision: Decision,
    access: AccessRequest<'_>,
) -> Result<S3Response<Body>, GatewayError> {
    let pairs = query_string::pairs(access.uri.query().unwrap_or_default())?;
    let events: Vec<_> = pairs.iter().filter(|pair| pair.name == "events").map(|pair| pair.value.to_string()).collect();
    check_events(&events)?;
    let (prefix, suffix) = (single_value(&pairs, "prefix")?, single_value(&pairs, "suffix")?);
    let (bucket, row) = (decision.bucket(), &decision.target().row);
    let mut listener = Listener {
        feed: feed.clone(),
        principal: decision.principal().clone(),
        request: (S3Path::bucket(row.name.as_str()), access.uri.clone(), access.headers.clone(), access.peer),
        bucket,
        rule: NotificationRule { events, prefix, suffix, ..NotificationRule::default() },
        format: EventFormat::new(Dialect::Minio, region, row.name.as_str(), &row.owner),
        position: end_of(decision.view().index()),
        changes: feed.authorizer.client.watch_changes(bucket),
        is_behind: false,
        _permit: feed.admit_waiter(decision.principal())?,
    };
    drop(decision);
    listener.position = end_of(listener.authorize_and_mark().await?.view().index());
    let pages = futures::stream::unfold(listener, async |mut listener| {
        // On an error, just end the response. The client reconnects, and then gets the error with its HTTP status.
        match listener.feed.shutdown.clone().run_until_cancelled(Box::pin(listener.next())).await? {
            Ok(lines) => Some((lines, listener)),
            Err(error) => {
                tracing::debug!(bucket = %listener.bucket, ?error, "ending the response of a listener");
                None
            }
        }
    });
    let frames = futures::stream::iter([KEEP_ALIVE]).chain(pages).map(|it| Ok::<_, Infallible>(Frame::data(it)));
    let mut response = S3Response::new(Body::http_body_unsync(StreamBody::new(frames)));
    response.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    response.headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response.headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(response)
}

impl Listener {
    /// Authorizes the request again, and renews the bucket's `listened` time unless it is recent.
    async fn authorize_and_mark(&self) -> Result<Decision, GatewayError> {
        let (decision, client) = (self.authorize().await?, &self.feed.authorizer.client);
        let marked = HistoryRow::get(decision.view(), &self.bucket)?.and_then(|history| history.listened);
        let age = marked.map(|time| client.estimated_time().as_millis().saturating_sub(time.as_millis()));
        if age.is_some_and(|age| age < LISTEN_SECONDS * 1000 / 4) {
            return Ok(decision);
        }
        drop(decision);
        match client.propose(vec![Operation::History(self.bucket, HistoryChange::Listen)]).await?.pop() {
            Some(Outcome::Rejected(rejection)) => Err(rejection.into()),
            _ => self.authorize().await,
        }
    }

    async fn authorize(&self) -> Result<Decision, GatewayError> {
        let ((path, uri, headers, peer), authorizer) = (&self.request, &self.feed.authorizer);
        let access = AccessRequest { operation: OPERATION, method: &Method::GET, path, uri, headers, peer: *peer };
        match authorizer.authorize(self.principal.clone(), access, |_| Ok(())).await? {
            Authorization::Read(decision) if decision.bucket() == self.bucket => {
                decision.principal().check_expiry(authorizer.clock.wall())?;
                Ok(decision)
            }
            // The bucket was deleted, and a new bucket has taken its name.
            _ => Err(ObjectError::NoSuchBucket.into()),
        }
    }

    /// Waits for events, or until a keep-alive is due.
    async fn next(&mut self) -> Result<Bytes, GatewayError> {
        let due = Instant::now() + KEEP_ALIVE_INTERVAL;
        while Instant::now() < due {
            if !self.is_behind {
                sleep(SKIP_INTERVAL).await;
                if let Ok(Err(_closed)) = timeout_at(due, self.changes.changed()).await {
                    return Err(s3_error!(ServiceUnavailable).into());
                }
            }
            let decision = self.authorize_and_mark().await?;
            let lines: String = self.read(&decision)?.iter().map(|it| format!("{{\"Records\":[{it}]}}\n")).collect();
            if !lines.is_empty() {
                return Ok(lines.into());
            }
        }
        Ok(KEEP_ALIVE)
    }

    fn read(&mut self, decision: &Decision) -> Result<Vec<String>, GatewayError> {
        let (view, prefix) = (decision.view(), self.rule.prefix.as_deref().unwrap_or_default());
        let request = ChangesRequest { bucket: self.bucket, after: Some(self.position), prefix, limit: PAGE_MAX };
        match query::changes((view, view.index()), &request) {
            Ok(page) => {
                (self.position, self.is_behind) = (page.next, page.more);
                let selected = page.changes.iter().filter(|(_, change)| self.rule.matches(change));
                Ok(selected.map(|(position, change)| self.format.change("", *position, change)).collect())
            }
            Err(ChangesError::Expired { oldest }) => {
                (self.position, self.is_behind) = (oldest, true);
                Ok(vec![self.format.gap(None, oldest, self.feed.authorizer.clock.wall())])
            }
            Err(ChangesError::Rows(error)) => Err(error.into()),
            Err(error) => Err(s3_error!(ServiceUnavailable, "{error}").into()),
        }
    }
}
