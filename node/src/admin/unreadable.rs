//! Lists the object versions that cannot be read.
//!
//! Only the repair leader knows which chunks are unavailable, so other nodes forward the request to it. Each page is scanned
//! from the current metadata; no state is kept between pages.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::unreadable::{UnreadablePage, UnreadableRequest, UnreadableVersion};
use cairn_core::{BucketId, Clock};
use cairn_metadata::View;
use cairn_metadata::query::{self, StoredAs};
use cairn_repair::status::health::walk::{VersionWalk, VisitedVersion};
use cairn_repair::{Health, Unavailable};
use cairn_state_machine::rows::upload::{UploadLedgerRow, UploadRow};
use cairn_state_machine::{Row, RowError, Table};

use super::bucket;
use crate::api_error::{Result, conflict, invalid, unavailable};
use crate::peers::forward::{self, RpcError};
use crate::peers::rpc::UNREADABLE;
use crate::status::{StatusService, bucket_name};
use cairn_admin_api::format::timestamp;

const PAGE_MAX: usize = 1000;

const PAGE_TIME: Duration = Duration::from_secs(1);

/// The number of row lookups between checks of the clock.
const STEP_LOOKUPS: usize = 2048;

const RPC_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn list(service: Arc<StatusService>, request: UnreadableRequest) -> Result<UnreadablePage> {
    let Some((cluster, repair_leader)) =
        forward::remote_repair_leader(&service.repair_status, service.cluster_view.as_ref())
    else {
        return scan(&service, request).await;
    };
    forward::call(&cluster.pool, repair_leader, UNREADABLE, &request, RPC_TIMEOUT).await.map_err(|error| match error {
        RpcError::Remote(error) => error,
        error => unavailable(format_args!("the repair leader does not respond: {error}")),
    })
}

pub(super) async fn scan(service: &StatusService, request: UnreadableRequest) -> Result<UnreadablePage> {
    if let Some(error) = service.node.unrepairable_run() {
        return Err(conflict(format_args!(
            "the metadata is damaged, so any object may be unreadable: {error}. Stop the server, and see `cairn recover --help`"
        )));
    }
    if service.repair_status.redundancy().as_of_index.is_none() {
        return Err(unavailable("the redundancy check has not finished: try again"));
    }
    let view = service.client.read().await?;
    let non_empty = |value: Option<String>| value.filter(|value| !value.is_empty());
    let walk = match (non_empty(request.after), non_empty(request.bucket)) {
        (Some(after), _) => after.parse().map_err(|_| invalid(format_args!("after: invalid cursor {after}")))?,
        (None, Some(name)) => VersionWalk::new(Some(bucket::find(&view, &name)?.0)),
        (None, None) => VersionWalk::new(None),
    };
    let (unavailable, clock) = (service.repair_status.unavailable(), service.clock.clone());
    // Reading rows may block on files.
    Ok(tokio::task::spawn_blocking(move || page(&view, &unavailable, walk, &*clock)).await??)
}

fn page(
    view: &View,
    unavailable: &Unavailable,
    mut walk: VersionWalk,
    clock: &dyn Clock,
) -> Result<UnreadablePage, RowError> {
    let mut page =
        UnreadablePage { index: view.index().0, truncated: unavailable.is_truncated(), ..UnreadablePage::default() };
    if unavailable.is_empty() {
        return Ok(page);
    }
    let started = clock.elapsed();
    loop {
        let mut failure = None;
        let finished = walk.step(view, unavailable, STEP_LOOKUPS, &mut |entry| {
            if entry.health.is_readable() {
                return ControlFlow::Continue(());
            }
            match bucket_name(view, entry.bucket) {
                Ok(bucket) => page.versions.push(describe(&entry, bucket)),
                Err(error) => failure = Some(error),
            }
            let stop = failure.is_some() || page.versions.len() == PAGE_MAX;
            if stop { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if let Some(error) = failure {
            return Err(error);
        }
        if finished {
            add_uploads(view, unavailable, walk.bucket, &mut page)?;
            return Ok(page);
        }
        if page.versions.len() == PAGE_MAX || clock.elapsed().since(started) >= PAGE_TIME {
            page.next = Some(walk.to_string());
            return Ok(page);
        }
    }
}

/// Appends the unreadable multipart uploads to the last page, because their lost parts also count in the verdict.
fn add_uploads(
    view: &View,
    unavailable: &Unavailable,
    bucket: Option<BucketId>,
    page: &mut UnreadablePage,
) -> Result<(), RowError> {
    let rest = query::walk_tables(view, &[Table::Upload], bucket, &[], |_, key, value| {
        let (bucket, name, upload) = UploadRow::parse_key(key)?;
        let health = VersionWalk::upload_health(view, unavailable, upload)?;
        if !health.is_readable() {
            page.versions.push(UnreadableVersion {
                bucket: bucket_name(view, bucket)?,
                key: name.as_str().to_owned(),
                version: upload.for_client(view)?,
                upload: true,
                bytes: UploadLedgerRow::get(view, &upload)?.unwrap_or_default().bytes,
                modified: timestamp(UploadRow::decode(key, value)?.initiated.displayed()),
                reason: reason(health),
                ..UnreadableVersion::default()
            });
        }
        Ok(if page.versions.len() < 2 * PAGE_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    page.truncated |= rest.is_some();
    Ok(())
}

fn reason(health: Health) -> String {
    if health == Health::Lost { "lost" } else { "unreachable" }.to_owned()
}

fn describe(entry: &VisitedVersion<'_>, bucket: String) -> UnreadableVersion {
    UnreadableVersion {
        bucket,
        key: entry.key.as_str().to_owned(),
        version: entry.version.id(),
        latest: entry.stored_as == StoredAs::Newest,
        in_history: matches!(entry.stored_as, StoredAs::Removed(_)),
        bytes: entry.bytes,
        modified: timestamp(entry.version.modified.displayed()),
        upload: false,
        reason: reason(entry.health),
    }
}
