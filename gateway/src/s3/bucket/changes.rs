//! GetChanges (`GET /bucket?cairn-changes`): a page of a bucket's change feed as JSON, with long polling.
//!
//! ```text
//! authorize -> read a page -+-> respond
//!                           +-> empty: release the view, wait for a change -> authorize again -> read a page -> respond
//! ```

use core::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::share::{FairPermit, FairSemaphore};
use cairn_core::{BucketId, VersionId};
use cairn_iam::Principal;
use cairn_metadata::query::{self, ChangesError, ChangesPage, ChangesRequest, Moment, MomentError};
use cairn_objects::{ObjectError, transfer};
use cairn_state_machine::Row;
use cairn_state_machine::rows::change::{ChangeRow, Event, VersionSummary, end_of};
use cairn_state_machine::rows::history::HistoryRow;
use http::{HeaderValue, StatusCode, Uri, header};
use s3s::dto::TimestampFormat;
use s3s::{Body, S3Response, S3Result, s3_error};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::authz::decision::Decision;
use crate::authz::{AccessRequest, Authorization, Authorizer};
use crate::http::query_string::{self, Pair};
use crate::protocol::error::{GatewayError, custom_error, gone};
use crate::protocol::names;
use crate::s3::object::response_headers::format_timestamp;

const PAGE_MAX: u64 = 1000;

/// The longest wait of a long poll. It is below the usual timeouts of clients and proxies.
const WAIT_SECONDS_MAX: u64 = 20;

/// How long a reader pauses after it was woken by changes outside its prefix, so that a busy bucket cannot keep it running.
pub const SKIP_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
pub struct ChangeFeed {
    pub authorizer: Authorizer,
    /// Limits the number of concurrent long polls and ListenBucketNotification requests.
    pub waiters: FairSemaphore,
    /// Ends all waits.
    pub shutdown: CancellationToken,
}

struct Parameters {
    after: Option<String>,
    prefix: String,
    limit: usize,
    wait: Duration,
}

/// Returns the value of a parameter. Refuses a repeated one, because a policy could then test a different value from the one
/// used.
pub fn single_value(pairs: &[Pair<'_>], name: &str) -> S3Result<Option<String>> {
    match pairs.iter().filter(|pair| pair.name == name).collect::<Vec<_>>()[..] {
        [] => Ok(None),
        [only] => Ok(Some(only.value.to_string())),
        _ => Err(s3_error!(InvalidArgument, "The parameter {name} is repeated.")),
    }
}

impl Parameters {
    fn parse(uri: &Uri) -> S3Result<Self> {
        let pairs = query_string::pairs(uri.query().unwrap_or_default())?;
        let text = |name| single_value(&pairs, name);
        let number = |name, range: RangeInclusive<u64>| {
            let (min, max) = (range.start(), range.end());
            let invalid = || s3_error!(InvalidArgument, "The parameter {name} must be an integer from {min} to {max}.");
            text(name)?.map(|text| text.parse().ok().filter(|it| range.contains(it)).ok_or_else(invalid)).transpose()
        };
        Ok(Self {
            after: text("after")?,
            prefix: text("prefix")?.unwrap_or_default(),
            limit: number("max", 1..=PAGE_MAX)?.unwrap_or(PAGE_MAX) as usize,
            wait: Duration::from_secs(number("wait", 0..=WAIT_SECONDS_MAX)?.unwrap_or(0)),
        })
    }
}

impl ChangeFeed {
    pub async fn get(&self, decision: Decision, access: AccessRequest<'_>) -> Result<S3Response<Body>, GatewayError> {
        let Parameters { after, prefix, limit, wait } = Parameters::parse(access.uri)?;
        let (bucket, after) = (decision.bucket(), self.start(&decision, after.as_deref())?);
        let mut request = ChangesRequest { bucket, after, prefix: &prefix, limit };
        let page = read(&decision, &request)?;
        if wait.is_zero() || !is_exhausted(&page) {
            return Ok(respond(bucket, &page)?);
        }
        let principal = decision.principal().clone();
        drop(decision);
        let _permit = self.admit_waiter(&principal)?;
        request.after = Some(page.next);
        tokio::select! {
            biased;
            () = self.shutdown.cancelled() => {}
            () = tokio::time::sleep(wait) => {}
            () = self.wait_for_change(&mut request) => {}
        }
        match self.authorizer.authorize(principal, access, |_| Ok(())).await? {
            Authorization::Read(decision) if decision.bucket() == bucket => {
                Ok(respond(bucket, &read(&decision, &request)?)?)
            }
            // The bucket was deleted, and a new bucket has taken its name.
            _ => Err(ObjectError::NoSuchBucket.into()),
        }
    }

    /// Admits a request that waits for changes. A refusal is an error, because an immediate empty response would make the client
    /// poll in a tight loop.
    pub fn admit_waiter(&self, principal: &Principal) -> S3Result<FairPermit> {
        if self.shutdown.is_cancelled() {
            return Err(s3_error!(ServiceUnavailable, "The server is shutting down."));
        }
        (self.waiters.try_acquire(principal.share().at(transfer::share().source)))
            .ok_or_else(|| s3_error!(SlowDown, "Too many requests are waiting for changes on this server."))
    }

    /// The position that the parameter `after` names. `None` is the start of the feed.
    fn start(&self, decision: &Decision, after: Option<&str>) -> Result<Option<VersionId>, GatewayError> {
        let (view, bucket) = (decision.view(), decision.bucket());
        let malformed = || invalid_cursor("after must be a cursor, earliest, now, a log index, a time or a snapshot");
        let index = match after {
            None | Some("earliest") => return Ok(None),
            Some("now") => view.index(),
            Some(text) => match text.split_once('.').map(|(id, position)| (id.parse::<BucketId>(), position.parse())) {
                Some((Ok(id), Ok(position))) if id == bucket => return Ok(Some(position)),
                Some((Ok(_), Ok(_))) => {
                    return Err(invalid_cursor("it belongs to another bucket, or to an earlier one of this name"));
                }
                Some(_) => return Err(malformed()),
                None => match text.parse().map_err(|_| malformed())? {
                    // Use a log index as it is. `resolve_moment` would refuse one that is older than the bucket's history, but
                    // the feed can reach further back.
                    Moment::Index(index) => index,
                    moment => {
                        match query::resolve_moment((view, view.index()), bucket, &moment, self.authorizer.clock.wall())
                        {
                            // A moment during a migration cannot be read as a whole, but it is a valid position: the feed records
                            // every imported version.
                            Err(MomentError::Migrating { index, .. }) => index,
                            resolved => resolved?,
                        }
                    }
                },
            },
        };
        Ok(Some(end_of(index)))
    }

    /// Waits until the change feed has a change for `request`, and advances `request.after` past changes outside the prefix.
    /// Holds no view while it waits. On an error it just returns, and the caller's next read reports the error.
    async fn wait_for_change(&self, request: &mut ChangesRequest<'_>) {
        let client = &self.authorizer.client;
        let (mut changes, mut was_woken) = (client.watch_changes(request.bucket), false);
        loop {
            let view = client.read_stale();
            let page = query::changes((&view, view.index()), &ChangesRequest { limit: 1, ..request.clone() });
            drop(view);
            let Some(page) = page.ok().filter(is_exhausted) else { return };
            request.after = Some(page.next);
            if std::mem::replace(&mut was_woken, true) {
                tokio::time::sleep(SKIP_INTERVAL).await;
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}

fn is_exhausted(page: &ChangesPage) -> bool {
    page.changes.is_empty() && !page.more
}

fn cursor(bucket: BucketId, position: VersionId) -> String {
    format!("{bucket}.{position}")
}

fn invalid_cursor(reason: &str) -> GatewayError {
    custom_error(StatusCode::BAD_REQUEST, "InvalidCursor", format!("The cursor is invalid: {reason}.")).into()
}

fn read(decision: &Decision, request: &ChangesRequest<'_>) -> Result<ChangesPage, GatewayError> {
    let view = decision.view();
    // The feed is readable only if the bucket has history or an explicitly enabled feed. It is not readable if changes are
    // recorded only for notifications or replication.
    let has_feed =
        HistoryRow::get(view, &request.bucket)?.is_some_and(|it| it.configured().is_some() || it.feed.is_some());
    let page = if has_feed { query::changes((view, view.index()), request) } else { Err(ChangesError::NoFeed) };
    page.map_err(|error| match error {
        ChangesError::NoFeed => {
            let bucket = &decision.target().row.name;
            let message =
                format!("The bucket has no change feed. Enable one with `cairn bucket history {bucket} --feed 24h`.");
            custom_error(StatusCode::NOT_FOUND, "NoSuchChangeFeed", message).into()
        }
        ChangesError::Expired { oldest } => {
            let oldest = cursor(request.bucket, oldest);
            let message =
                format!("The changes after this cursor are no longer kept. The oldest valid cursor is {oldest}.");
            gone("CursorExpired", message, ("x-cairn-oldest-cursor", &oldest)).into()
        }
        ChangesError::Lost { .. } => {
            custom_error(StatusCode::GONE, "CursorLost", format!("List the bucket again: {error}.")).into()
        }
        ChangesError::Future => invalid_cursor("it is in the future"),
        ChangesError::Rows(error) => error.into(),
    })
}

fn respond(bucket: BucketId, page: &ChangesPage) -> S3Result<S3Response<Body>> {
    let changes = page.changes.iter().map(|(position, change)| change_to_json(bucket, *position, change));
    let changes = changes.collect::<S3Result<Vec<_>>>()?;
    let document = json!({ "changes": changes, "cursor": cursor(bucket, page.next), "more": page.more });
    let mut response = S3Response::new(Body::from(Bytes::from(document.to_string())));
    response.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

fn change_to_json(bucket: BucketId, position: VersionId, change: &ChangeRow) -> S3Result<Value> {
    let event = match change.event {
        Event::Put => "put",
        Event::Copy => "copy",
        Event::CompleteUpload => "complete_upload",
        Event::Delete => "delete",
        Event::DeleteMarker => "delete_marker",
        Event::Tags | Event::TagsRemoved => "tags",
        Event::Acl => "acl",
        Event::Retention => "retention",
        Event::LegalHold => "legal_hold",
    };
    let version = |it: &VersionSummary| {
        let (id, etag) = (it.id(), it.etag.map(|etag| etag.to_string()));
        json!({ "id": id, "size": it.size, "etag": etag })
    };
    Ok(json!({
        "cursor": cursor(bucket, position),
        "index": position.index.0,
        "time": format_timestamp(&names::timestamp(change.time.displayed()), TimestampFormat::DateTime)?,
        "event": event,
        "key": change.key.as_str(),
        "version": version(&change.subject),
        "current": change.current().map(version),
        "access_key": change.author,
        "user": change.principal.as_ref().map(|principal| &principal.user),
        "role": change.principal.as_ref().and_then(|principal| principal.role.as_ref()),
        "rewind": change.by_rewind,
        "commit": change.group_at(position).map(|group| group.to_string()),
    }))
}
