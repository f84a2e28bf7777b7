//! Bucket history: its settings and snapshots. Most handlers authorize their caller on the bucket, through [`scope`].

pub(super) mod deleted;
pub(super) mod diff;
pub(super) mod job;
pub(super) mod restore;
mod retention;
pub(super) mod scope;

use cairn_admin_api::Empty;
use cairn_admin_api::api::history::{
    BucketHistory, BucketRequest, BucketSnapshot, CreateSnapshotRequest, DefaultHistory, HistorySettings, MomentAlias,
    MomentRequest, ResolvedMoment, SetHistoryRequest, SettingsChange, SnapshotRequest, SnapshotSchedule,
};
use cairn_admin_api::format::duration;
use cairn_core::{BucketId, BucketName, LogIndex};
use cairn_gateway::{Alias, AliasBucket};
use cairn_iam::history as action;
use cairn_identity::Caller;
use cairn_metadata::query::{self, Moment};
use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::history::{
    self as stored, HISTORY_SECONDS_MAX, HistoryRow, SCHEDULED_PREFIX, SnapshotNameRow, SnapshotRow,
};
use cairn_state_machine::{Operation, Row};

use self::scope::{Deps, Scope};
use crate::api_error::{Result, conflict, invalid, not_found};

/// SDKs reject longer bucket names.
const ALIAS_BYTES_MAX: usize = 63;

pub(super) async fn get(deps: Deps, caller: Caller, request: BucketRequest) -> Result<BucketHistory> {
    let scope = deps.open(&caller).await?;
    let (id, row) = scope.bucket(action::GET_HISTORY, &request.bucket)?;
    describe(&scope, id, &row.name)
}

pub(super) async fn set(deps: Deps, caller: Caller, request: SetHistoryRequest) -> Result<BucketHistory> {
    if request.feed_seconds.flatten().is_some_and(|seconds| !(1..=HISTORY_SECONDS_MAX).contains(&seconds)) {
        return Err(invalid("the retention of the change feed must be between one second and 100 years"));
    }
    let configure = |scope: &Scope| {
        let (id, _) = scope.bucket(action::PUT_HISTORY, &request.bucket)?;
        let from = HistoryRow::get(&scope.view, &id)?.and_then(|history| history.configured());
        let (to, administrator) = (merge(from, request.settings, &request.bucket)?, scope.is_administrator());
        Ok((id, HistoryChange::Configure { from, to, administrator }))
    };
    deps.change(&caller, &request.bucket, configure).await?;
    if let Some(seconds) = request.feed_seconds {
        let set_feed = |scope: &Scope| {
            Ok((scope.bucket(action::PUT_HISTORY, &request.bucket)?.0, HistoryChange::SetFeed(seconds)))
        };
        deps.change(&caller, &request.bucket, set_feed).await?;
    }
    let scope = deps.open(&caller).await?;
    let (id, row) = scope.bucket(action::PUT_HISTORY, &request.bucket)?;
    describe(&scope, id, &row.name)
}

pub(super) async fn get_default(deps: Deps, Empty {}: Empty) -> Result<DefaultHistory> {
    let cluster = ClusterRow::get(&deps.client.read().await?, &())?;
    Ok(DefaultHistory { settings: cluster.and_then(|cluster| cluster.default_history).map(describe_settings) })
}

pub(super) async fn set_default(deps: Deps, caller: Caller, change: SettingsChange) -> Result<DefaultHistory> {
    let decide = |scope: &Scope| {
        scope.authorize_cluster(action::SET_DEFAULT_HISTORY)?;
        let current = ClusterRow::get(&scope.view, &())?.and_then(|cluster| cluster.default_history);
        Ok((None, vec![Operation::SetDefaultHistory(merge(current, change, "--default")?)]))
    };
    deps.commit(&caller, "--default", decide).await?;
    get_default(deps, Empty {}).await
}

/// Applies `change` to the current settings. `subject` is the bucket name to show in a command that an error suggests.
fn merge(
    current: Option<stored::HistorySettings>,
    change: SettingsChange,
    subject: &str,
) -> Result<Option<stored::HistorySettings>> {
    if (SettingsChange { off: false, ..change }) == SettingsChange::default() {
        return Ok(current.filter(|_| !change.off));
    }
    if change.off {
        return Err(invalid("`off` cannot be combined with other settings"));
    }
    let enabled = |window| stored::HistorySettings { window, guaranteed: window, limit: None, schedule: None };
    let base = current.or(change.window_seconds.map(enabled)).ok_or_else(|| scope::no_history(subject))?;
    let schedule = |it: SnapshotSchedule| stored::SnapshotSchedule {
        every: it.every_seconds,
        keep: it.keep,
        protected: it.protected,
    };
    let window = change.window_seconds.unwrap_or(base.window);
    // If the whole window was guaranteed, a longer one is too. A guarantee is never lowered unless the request says so.
    let guaranteed = if base.guaranteed == base.window { window.max(base.guaranteed) } else { base.guaranteed };
    let settings = stored::HistorySettings {
        window,
        guaranteed: change.guaranteed_seconds.unwrap_or(guaranteed),
        limit: change.limit_bytes.unwrap_or(base.limit),
        schedule: change.schedule.map_or(base.schedule, |wanted| wanted.map(schedule)),
    };
    if settings.guaranteed > settings.window {
        let [guaranteed, window] = [settings.guaranteed, settings.window].map(duration::exact);
        return Err(invalid(format_args!(
            "the guaranteed age, {guaranteed}, must not exceed the window, {window}; set both"
        )));
    }
    settings.validate().map_err(invalid)?;
    Ok(Some(settings))
}

fn describe_settings(settings: stored::HistorySettings) -> HistorySettings {
    let stored::HistorySettings { window, guaranteed, limit, schedule } = settings;
    let schedule =
        schedule.map(|it| SnapshotSchedule { every_seconds: it.every, keep: it.keep, protected: it.protected });
    HistorySettings { window_seconds: window, guaranteed_seconds: guaranteed, limit_bytes: limit, schedule }
}

fn describe(scope: &Scope, id: BucketId, name: &BucketName) -> Result<BucketHistory> {
    let now = ResolvedMoment { index: scope.view.index().0, time_ms: scope.now.as_millis() };
    let job = job::describe(scope, id)?;
    let base = BucketHistory {
        bucket: name.to_string(),
        id: id.to_string(),
        now,
        job,
        caller_is_administrator: scope.is_administrator(),
        has_object_lock: BucketRow::get(&scope.view, &id)?.is_some_and(|row| row.lock.is_some()),
        ..BucketHistory::default()
    };
    let Some(history) = HistoryRow::get(&scope.view, &id)? else { return Ok(base) };
    let oldest = ResolvedMoment {
        index: history.horizon.0,
        time_ms: history.oldest_time(&ClockRow::read(&scope.view)?, scope.now).as_millis(),
    };
    Ok(BucketHistory {
        settings: history.configured().map(describe_settings),
        feed_seconds: history.feed,
        bytes: history.bytes(),
        at_limit: history.is_at_limit(),
        snapshots: history.snapshots,
        oldest: (history.configured().is_some() || history.keeps_received()).then_some(oldest),
        ..base
    })
}

/// The name of the alias for a moment at `index`.
fn alias((id, name): (BucketId, &BucketName), moment: Moment, index: LogIndex) -> String {
    let by_name = Alias { bucket: AliasBucket::Name(name.clone()), moment }.to_string();
    if by_name.len() <= ALIAS_BYTES_MAX {
        return by_name;
    }
    Alias { bucket: AliasBucket::Id(id), moment: Moment::Index(index) }.to_string()
}

pub(super) async fn resolve(deps: Deps, caller: Caller, request: MomentRequest) -> Result<MomentAlias> {
    let scope = deps.open(&caller).await?;
    let (id, row) = scope.bucket(action::READ_HISTORY, &request.bucket)?;
    let at = scope.resolve((id, &row), &request.at)?;
    let index = LogIndex(at.index);
    Ok(MomentAlias { at, alias: alias((id, &row.name), Moment::Index(index), index) })
}

fn describe_snapshot(bucket: (BucketId, &BucketName), snapshot: (LogIndex, String, SnapshotRow)) -> BucketSnapshot {
    let (index, name, row) = snapshot;
    BucketSnapshot {
        at: ResolvedMoment { index: index.0, time_ms: row.created.displayed().as_millis() },
        alias: alias(bucket, Moment::Snapshot(name.clone()), index),
        protected: row.protected,
        scheduled: name.starts_with(SCHEDULED_PREFIX),
        expires_ms: row.expiry().map(|time| time.as_millis()),
        name,
    }
}

pub(super) async fn list_snapshots(deps: Deps, caller: Caller, request: BucketRequest) -> Result<Vec<BucketSnapshot>> {
    let scope = deps.open(&caller).await?;
    let (id, row) = scope.bucket(action::GET_HISTORY, &request.bucket)?;
    Ok(query::snapshots(&scope.view, id)?.into_iter().map(|it| describe_snapshot((id, &row.name), it)).collect())
}

pub(super) async fn create_snapshot(
    deps: Deps,
    caller: Caller,
    CreateSnapshotRequest { bucket, name, at, protected }: CreateSnapshotRequest,
) -> Result<BucketSnapshot> {
    let name = name.unwrap_or_else(|| format!("manual-{}", Moment::Time(deps.clock.wall())));
    if duration::parse(name.trim_end_matches("ago")).is_ok() {
        return Err(invalid("a snapshot name must not look like an age"));
    }
    let decide = |scope: &Scope| {
        let (id, row) = scope.bucket(action::CREATE_SNAPSHOT, &bucket)?;
        let index = at.as_ref().map(|at| scope.resolve((id, &row), at)).transpose()?.map(|at| LogIndex(at.index));
        if index.is_none() {
            // The result is unused: this call only refuses a snapshot of the present while the bucket is being migrated.
            scope.resolve((id, &row), &Moment::Index(scope.view.index()).to_string())?;
        }
        let (name, administrator) = (name.clone(), scope.is_administrator());
        Ok((id, HistoryChange::CreateSnapshot { name, index, protected, administrator, scheduled: false }))
    };
    deps.change(&caller, &bucket, decide).await?;
    let scope = deps.open(&caller).await?;
    let (id, row) = scope.bucket(action::CREATE_SNAPSHOT, &bucket)?;
    let snapshot = query::snapshots(&scope.view, id)?.into_iter().find(|(_, found, _)| *found == name);
    let snapshot = snapshot.ok_or_else(|| conflict(format_args!("snapshot {name} was deleted at once")))?;
    Ok(describe_snapshot((id, &row.name), snapshot))
}

pub(super) async fn delete_snapshot(
    deps: Deps,
    caller: Caller,
    SnapshotRequest { bucket, name }: SnapshotRequest,
) -> Result<Empty> {
    let decide = |scope: &Scope| {
        let (id, _) = scope.bucket(action::DELETE_SNAPSHOT, &bucket)?;
        SnapshotNameRow::get(&scope.view, &(id, name.clone()))?
            .ok_or_else(|| not_found(format_args!("bucket {bucket} has no snapshot {name:?}")))?;
        Ok((id, HistoryChange::DeleteSnapshot { name: name.clone(), administrator: scope.is_administrator() }))
    };
    deps.change(&caller, &bucket, decide).await.map(|_| Empty {})
}
