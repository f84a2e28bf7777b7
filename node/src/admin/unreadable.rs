//! `cairn unreadable`: just those objects that cannot be read, by name.
//!
//! ```text
//! GET /.cairn/v1/unreadable?after=..&bucket=..  -> what was found within a second, and where to go on
//!      any node -> the one whose daemon counts (what is away) -> a walk over the rows as they are now
//! ```
//! Each page is of the rows at one index; a page may be empty and not the last. Nothing is remembered between two pages.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::service::{Declined, Failure, Reply};
use cairn_cluster::{Call, Class, Payload, ServiceId};
use cairn_core::{BucketId, BucketName, Clock};
use cairn_gateway::names;
use cairn_metadata::{View, query};
use cairn_repair::exposure::walk::{Seen, Walk};
use cairn_repair::{Away, Leadership, Standing};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::{Row, RowError, RowSource};
use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::admin::calendar;
use crate::admin::status::forwarding::Telling;
use crate::admin::{self, Admin};
use crate::peers::rpc::UNREADABLE;

/// Where it is asked for.
pub const UNREADABLE_PATH: &str = "/.cairn/v1/unreadable";

/// The most objects on a page.
const PAGE_MAX: usize = 1000;

/// How long a page is looked for.
const PAGE_TIME: Duration = Duration::from_secs(1);

/// How many rows are looked up between two looks at the clock.
const STEP_LOOKUPS: usize = 2048;

/// How long the node that knows is given.
const PATIENCE: Duration = Duration::from_secs(10);

/// The longest question: a key has a KiB, and stands in the query as hexadecimal digits.
const QUESTION_BYTES_MAX: usize = 16 * 1024;

/// A version that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unreadable {
    /// Its bucket.
    pub bucket: String,
    /// Its key.
    pub key: String,
    /// The version's id, as S3 has it.
    pub version: String,
    /// Whether it is the newest of its key.
    pub newest: bool,
    /// How many bytes it has.
    pub bytes: u64,
    /// When it was written.
    pub modified: String,
    /// `lost`, or `unreachable` while drives do not answer.
    pub why: String,
}

/// What was found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The index of the rows.
    pub index: u64,
    /// The versions.
    pub found: Vec<Unreadable>,
    /// What the next page is asked for with; none where this is the last one.
    pub next: Option<String>,
    /// Whether there may be more than are found: too many chunks are gone to be remembered one by one.
    pub at_least: bool,
}

/// Answers, or has the node answer that knows.
pub async fn ask(admin: &Admin, asked: &str) -> (StatusCode, Bytes) {
    if let Some(outlook) = &admin.outlook
        && let Leadership::Following(leader) = admin.meter.leadership()
        && leader.node != outlook.me.node
    {
        let call = Call::new(ServiceId::CONTROL, UNREADABLE, Bytes::copy_from_slice(asked.as_bytes()));
        let answer = match outlook.pool.call(leader.node, Class::Control, call, PATIENCE).await {
            Ok(answer) => answer,
            Err(error) => {
                let error = format!("the repair coordinator does not respond: {error}");
                return admin::refusal(StatusCode::SERVICE_UNAVAILABLE, error);
            }
        };
        let status = <[u8; 2]>::try_from(&answer.head[..]).ok().map(u16::from_be_bytes);
        return match (status.and_then(|status| StatusCode::from_u16(status).ok()), answer.body) {
            (Some(status), Payload::Sealed(text)) => (status, text),
            _ => {
                let error = "the node that counts answers in another form".to_owned();
                admin::refusal(StatusCode::SERVICE_UNAVAILABLE, error)
            }
        };
    }
    own(admin, asked).await
}

/// The answering end between nodes: the status, and the text.
pub async fn answer(telling: &Telling, question: &[u8]) -> Result<Reply, Failure> {
    if question.len() > QUESTION_BYTES_MAX {
        return Err(Declined::NotUnderstood.into());
    }
    let asked = std::str::from_utf8(question).map_err(|_| Declined::NotUnderstood)?;
    let (status, text) = own(telling.admin()?, asked).await;
    let head = Bytes::copy_from_slice(&status.as_u16().to_be_bytes());
    Ok(Reply { head, body: Payload::Sealed(text) })
}

/// What this node itself knows.
async fn own(admin: &Admin, asked: &str) -> (StatusCode, Bytes) {
    if admin.meter.redundancy().as_of_index.is_none() {
        let error = "what the drives hold has not been counted yet: ask again".to_owned();
        return admin::refusal(StatusCode::SERVICE_UNAVAILABLE, error);
    }
    let view = match admin.client.read().await {
        Ok(view) => view,
        Err(error) => return admin::refusal(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    };
    let walk = match begin(&view, asked) {
        Ok(walk) => walk,
        Err(Question::Wrong(error)) => return admin::refusal(StatusCode::BAD_REQUEST, error),
        Err(Question::Rows(error)) => return admin::refusal(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    };
    let away = admin.meter.away();
    let clock = admin.clock.clone();
    // Runs are read from files: not on a thread that others wait for.
    let looked = tokio::task::spawn_blocking(move || page(&view, &away, walk, &*clock)).await;
    match looked {
        Ok(Ok(page)) => admin::json(StatusCode::OK, &page),
        Ok(Err(error)) => admin::refusal(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        Err(error) => admin::refusal(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}

/// Why a question has no answer.
enum Question {
    Wrong(String),
    Rows(RowError),
}

fn begin(view: &View, asked: &str) -> Result<Walk, Question> {
    let (mut after, mut bucket) = (None, None);
    for (name, value) in form_urlencoded::parse(asked.as_bytes()).filter(|(_, value)| !value.is_empty()) {
        match &*name {
            "after" => after = Some(value.parse().map_err(|_| Question::Wrong(format!("after={value} is no place")))?),
            "bucket" => bucket = Some(value),
            _ => return Err(Question::Wrong(format!("nobody knows what {name} means"))),
        }
    }
    if let Some(after) = after {
        return Ok(after);
    }
    let Some(bucket) = bucket else { return Ok(Walk::over(None)) };
    let name = BucketName::new(&*bucket).map_err(|error| Question::Wrong(error.to_string()))?;
    let found = query::bucket_by_name(view, &name).map_err(Question::Rows)?;
    let (id, _) = found.ok_or_else(|| Question::Wrong(format!("there is no bucket {name}")))?;
    Ok(Walk::over(Some(id)))
}

fn page(view: &View, away: &Away, mut walk: Walk, clock: &dyn Clock) -> Result<Page, RowError> {
    let mut page = Page { index: view.index().0, found: Vec::new(), next: None, at_least: away.is_cut_short() };
    if away.is_nothing() {
        return Ok(page);
    }
    let began = clock.elapsed();
    let mut named: Option<(BucketId, String)> = None;
    loop {
        let mut failure = None;
        let over = walk.step(view, away, STEP_LOOKUPS, &mut |seen| {
            if seen.standing.is_readable() {
                return ControlFlow::Continue(());
            }
            match bucket_name(view, &mut named, seen.bucket) {
                Ok(bucket) => page.found.push(told(&seen, bucket)),
                Err(error) => failure = Some(error),
            }
            let enough = failure.is_some() || page.found.len() == PAGE_MAX;
            if enough { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if let Some(error) = failure {
            return Err(error);
        }
        if over {
            return Ok(page);
        }
        if page.found.len() == PAGE_MAX || clock.elapsed().since(began) >= PAGE_TIME {
            page.next = Some(walk.to_string());
            return Ok(page);
        }
    }
}

/// What a bucket is called. They come one after the other.
fn bucket_name(rows: &impl RowSource, last: &mut Option<(BucketId, String)>, id: BucketId) -> Result<String, RowError> {
    if let Some((known, name)) = last
        && *known == id
    {
        return Ok(name.clone());
    }
    let name = BucketRow::get(rows, &id)?.map_or_else(|| id.to_string(), |row| row.name.to_string());
    *last = Some((id, name.clone()));
    Ok(name)
}

fn told(seen: &Seen<'_>, bucket: String) -> Unreadable {
    Unreadable {
        bucket,
        key: seen.key.as_str().to_owned(),
        version: names::version_id(seen.version.version, seen.version.null),
        newest: seen.newest,
        bytes: seen.bytes,
        modified: calendar::moment(seen.version.modified),
        why: if seen.standing == Standing::Lost { "lost" } else { "unreachable" }.to_owned(),
    }
}
