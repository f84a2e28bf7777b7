//! Describes operations in words, for the audit trail (ADR 0154).
//!
//! ```text
//! operation + local rows -> Note -> the operation's Author in the log entry -> the state machine stores it with the change
//! ```
//! [`Describer::describe`] decides for every kind of operation whether it is recorded. The rows only supply names and previous
//! values. If they cannot be read, the note has ids instead, because the trail must never block a change.
//!
//! Text that a client has chosen goes through [`quote`], so that it can neither pass for another part of the record nor control a
//! terminal. Secrets, and the values of policy conditions, which some use as secrets, are never included.

mod bucket;
mod cluster;
mod identity;
mod policy;

use core::fmt::Display;
use core::ops::ControlFlow;

use bytes::Bytes;
use cairn_core::BucketId;
use cairn_lsm::LsmStore;
use cairn_state_machine::operation::{HistoryChange, Received, RoundStep};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::history::DeletedBucketRow;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::limit::LimitScope;
use cairn_state_machine::rows::trail::{NOTE_NAME_BYTES_MAX, NOTE_TEXT_BYTES_MAX, Note, Topic, shorten};
use cairn_state_machine::{Author, Operation, Row, RowError, RowSource};

use crate::client::view::RowsAt;

/// The limit on the texts of all notes of one proposal, which keeps its entry within the size that the log accepts.
const TEXTS_BYTES_MAX: usize = 256 * 1024;

/// Longer than any name, ARN or object key.
const QUOTED_BYTES_MAX: usize = 1280;

#[derive(Debug, Clone, Copy)]
pub struct TrailConfig {
    /// How many days the audit trail keeps the records of this node's proposals. With 0, which no setting allows, it
    /// gets none.
    pub keep_days: u32,
    /// Recognizes a policy that the admin API has generated, and returns a few words for it, such as `read-only photos`.
    pub name_policy: fn(&str) -> Option<String>,
}

impl Default for TrailConfig {
    fn default() -> Self {
        Self { keep_days: 365, name_policy: |_| None }
    }
}

/// Adds notes to the proposals of one node.
#[derive(Debug, Clone)]
pub(crate) struct TrailWriter {
    rows: LsmStore,
    config: TrailConfig,
}

impl TrailWriter {
    pub(crate) fn new(rows: LsmStore, config: TrailConfig) -> Self {
        Self { rows, config }
    }

    pub(crate) fn add_notes(&self, operations: &[Operation], authors: Option<Vec<Author>>) -> Option<Vec<Author>> {
        add_notes(self, self.config, operations, authors)
    }
}

/// Opens a view for each read, so that the common proposals, which have no note, open none.
impl RowSource for TrailWriter {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowError> {
        RowsAt(self.rows.view()).get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        RowsAt(self.rows.view()).scan(from, to, visit)
    }
}

/// Returns the `authors` of a proposal, divided so that each operation that belongs in the audit trail begins an author with a note.
pub fn add_notes(
    rows: &dyn RowSource,
    TrailConfig { keep_days, name_policy }: TrailConfig,
    operations: &[Operation],
    authors: Option<Vec<Author>>,
) -> Option<Vec<Author>> {
    if keep_days == 0 {
        return authors;
    }
    let text_bytes_max = NOTE_TEXT_BYTES_MAX.min(TEXTS_BYTES_MAX / operations.len().max(1));
    let original = authors.as_deref().unwrap_or_default();
    let author_at = |position: u16| original[..original.partition_point(|author| author.first <= position)].last();
    let describer = Describer { rows, name_policy, is_requested: true, is_brief: false };
    // A purge or a restore has an operation for each key. One note covers them all, so that a large one does not fill the trail.
    if let Some(mut change) = describer.many_keys(operations) {
        shorten(&mut change.text, NOTE_TEXT_BYTES_MAX);
        let author = author_at(0).cloned().unwrap_or(Author::new(0, None));
        return Some(vec![Author { note: Some(change.into_note(&operations[0], keep_days)), ..author }]);
    }
    let mut notes = Vec::new();
    for (position, operation) in (0..).zip(operations) {
        let is_requested = author_at(position).is_some_and(|author| author.key.is_some());
        let Some(mut change) = (Describer { is_requested, ..describer }).describe(operation) else {
            continue;
        };
        // Leave out the contents of policies first, so that a padded policy cannot hide the other changes of a request.
        if change.text.len() > text_bytes_max {
            change = Describer { is_requested, is_brief: true, ..describer }.describe(operation).unwrap_or(change);
        }
        shorten(&mut change.text, text_bytes_max);
        notes.push((position, change.into_note(operation, keep_days)));
    }
    if notes.is_empty() {
        return authors;
    }
    let mut notes = notes.into_iter().peekable();
    let mut divided: Vec<Author> = Vec::new();
    for (first, _) in (0..).zip(operations) {
        let note = notes.next_if(|(position, _)| *position == first).map(|(_, note)| note);
        let author = author_at(first);
        let follows_note = divided.last().is_some_and(|last| last.note.is_some());
        if note.is_some() || follows_note || author.is_some_and(|author| author.first == first) {
            divided.push(Author { first, note, ..author.cloned().unwrap_or(Author::new(first, None)) });
        }
    }
    Some(divided)
}

/// Whether the record of an operation can name all of its changes. A request for identities may contain many, and is refused if
/// they do not fit. Otherwise its sender could hide the last ones.
pub fn has_complete_record(rows: &dyn RowSource, operation: &Operation) -> bool {
    let describer = Describer { rows, name_policy: |_| None, is_requested: true, is_brief: true };
    describer.describe(operation).is_none_or(|change| change.text.len() <= NOTE_TEXT_BYTES_MAX)
}

/// The description of one operation.
#[derive(Debug)]
struct Change {
    account: EntityId,
    bucket: Option<(BucketId, String)>,
    text: String,
    is_security_event: bool,
    is_about_user_key: bool,
}

impl Change {
    fn of_cluster(text: impl Into<String>) -> Self {
        Self::of_account(EntityId::DEFAULT_ACCOUNT, text)
    }

    fn of_account(account: EntityId, text: impl Into<String>) -> Self {
        Self { account, bucket: None, text: text.into(), is_security_event: false, is_about_user_key: false }
    }

    fn with_alert(self) -> Self {
        Self { is_security_event: true, ..self }
    }

    fn into_note(self, operation: &Operation, keep_days: u32) -> Box<Note> {
        let mut operation = match operation {
            Operation::RecordRequest(name, _) => name.clone(),
            _ => operation.describe().name.to_owned(),
        };
        shorten(&mut operation, NOTE_NAME_BYTES_MAX);
        let Self { account, bucket, text, is_security_event, is_about_user_key } = self;
        let topic = match &bucket {
            Some(_) => Topic::Buckets,
            None if is_about_user_key => Topic::UserKeys,
            None => Topic::Administration,
        };
        Box::new(Note { account, operation, text, keep_days, is_security_event, bucket, topic })
    }
}

#[derive(Clone, Copy)]
struct Describer<'r> {
    rows: &'r dyn RowSource,
    name_policy: fn(&str) -> Option<String>,
    /// Whether a client has requested the operation, and not the server itself.
    is_requested: bool,
    /// Whether to leave out the contents of policies and other long settings.
    is_brief: bool,
}

impl Describer<'_> {
    /// `None` if the operation is not recorded: it changes objects, or is housekeeping.
    ///
    /// The match has no wildcard, so that a new operation does not compile until it is listed here.
    #[deny(clippy::wildcard_enum_match_arm)]
    #[expect(clippy::too_many_lines, reason = "a table of all operations")]
    fn describe(self, operation: &Operation) -> Option<Change> {
        let of_cluster = |text: String| Some(Change::of_cluster(text));
        let of_bucket = |id: &BucketId, text: String| Some(self.of_bucket(*id, text));
        match operation {
            Operation::Guarded(_, operation) => self.describe(operation),
            Operation::Receive(_, received) => self.received(received),
            Operation::RecordRequest(_, text) => of_cluster(text.clone()),

            Operation::Identity(changes) => self.identities(changes),
            Operation::PutRootKey { id, .. } => Some(self.root_key(id)),
            Operation::ReplaceCredentialSalt(_) => of_cluster("ended all temporary keys and console logins".into()),
            Operation::SetLimits(LimitScope::Entity(id), limits) => Some(self.entity_limits(*id, *limits)),
            Operation::SetBucketLimit(owner, limit) => Some(self.bucket_limit(owner, *limit)),

            Operation::CreateBucket { name, owner, lock, acl } => {
                Some(bucket::created(name, owner, *lock, acl.as_ref()))
            }
            Operation::DeleteBucket { id } => of_bucket(id, "deleted the bucket".into()),
            Operation::SetVersioning { id, versioning } => of_bucket(id, bucket::versioning(*versioning)),
            Operation::LockBucket { id, lock } => of_bucket(id, format!("set {}", bucket::lock(*lock))),
            Operation::PutBucketConfig { id, config } => of_bucket(id, self.config(config)),
            Operation::RemoveBucketConfig { id, kind } => {
                of_bucket(id, format!("removed {}", bucket::config_name(*kind)))
            }
            Operation::SetQuota(id, quota) => of_bucket(id, format!("set {}", bucket::quota(*quota))),
            Operation::SetLimits(LimitScope::Bucket(id), limits) => {
                of_bucket(id, format!("set {}", bucket::limits(*limits)))
            }
            Operation::AddWebsiteHost(host, id) => {
                of_bucket(id, format!("gave the website the host name {}", quote(host)))
            }
            Operation::RemoveWebsiteHost(host) => Some(self.removed_website_host(host)),
            Operation::History(id, change) => of_bucket(id, self.history(change)?),
            Operation::SetDefaultHistory(settings) => {
                of_cluster(format!("set the history of new buckets to {}", bucket::history_settings(*settings)))
            }
            Operation::Consumer(id, target, change) => of_bucket(id, self.consumer(target, change)?),
            Operation::Migration(id, change) => of_bucket(id, bucket::migration(change)?),

            Operation::Bootstrap { access_key, drives, .. } => of_cluster(format!(
                "created the cluster with root key {} and {}",
                quote(access_key),
                cluster::drives(drives)
            )),
            Operation::UpgradeStateMachine { to } => of_cluster(format!("finalized the upgrade to version {to}")),
            Operation::RegisterNode { node, zone, drives } => self.registered_node(*node, zone, drives),
            Operation::RegisterDrives { node, drives } => {
                of_cluster(format!("added {} to {}", cluster::drives(drives), self.node(*node)))
            }
            Operation::SetDriveState { drive, to, .. } => of_cluster(self.drive_state(*drive, *to)),
            Operation::AbandonDrive(drive, _) => of_cluster(format!("abandoned {} with its data", self.drive(*drive))),
            Operation::MoveDrive(moved) => {
                of_cluster(format!("moved {} to {}", self.drive(moved.drive), self.node(moved.to)))
            }
            Operation::SetLocation(location) => of_cluster(cluster::location(location)),
            Operation::AddMember { node } => of_cluster(format!("added {} to the Raft group", self.node(*node))),
            Operation::PromoteToVoter { voter } => of_cluster(format!("made {} a voter", self.member(*voter))),
            Operation::RemoveMember { member } => {
                of_cluster(format!("removed {} from the Raft group", self.member(*member)))
            }
            Operation::RemoveNode(node) => of_cluster(format!("removed {}", self.node(*node))),
            Operation::SetZone(node, zone) => of_cluster(format!("moved {} to zone {}", self.node(*node), quote(zone))),
            Operation::SetLeaderZone(zone) => {
                of_cluster(format!("set the zone of the leader to {}", quote_or_none(zone)))
            }
            Operation::SetVoterEligibility(node, may_vote) => {
                of_cluster(format!("{} {} to vote", if *may_vote { "allowed" } else { "forbade" }, self.node(*node)))
            }
            Operation::Profile(change) => of_cluster(self.profile(change)?),
            Operation::ControlRepair(command) => of_cluster(self.repair(*command)?),
            Operation::PauseJob(job, paused) => {
                of_cluster(format!("{} the job {}", if *paused { "paused" } else { "resumed" }, quote(job)))
            }
            Operation::PurgeQuarantine(last) => {
                of_cluster(format!("released the quarantined chunks up to write {last}"))
            }
            Operation::BeginRecovery(start) => of_cluster(format!(
                "recovered the metadata up to index {} from {}",
                start.recovered.index,
                quote(&start.source)
            )),
            Operation::FinishRecovery(_) => of_cluster("finished the recovery".into()),
            Operation::RecordTakeover(_) => of_cluster("imported the identities and buckets of MinIO".into()),
            Operation::Backup(change) => self.backup(change),
            Operation::SetAlerts(settings) => Some(self.alerts(settings)),
            Operation::Target(name, change) => of_cluster(cluster::target(name, change)),
            Operation::Standby(change) => self.standby(change),

            // Changes of objects are in the log and the change feed.
            Operation::PutObject { .. }
            | Operation::DeleteObject { .. }
            | Operation::CreateUpload { .. }
            | Operation::PutPart { .. }
            | Operation::AbortUpload { .. }
            | Operation::CompleteUpload { .. }
            | Operation::AddManifestPage { .. }
            | Operation::AddPartsPage { .. }
            | Operation::AddSharedPage { .. }
            | Operation::SetObjectTags { .. }
            | Operation::SetObjectAcl { .. }
            | Operation::SetRetention { .. }
            | Operation::SetLegalHold { .. }
            | Operation::RewrapKey(..)
            | Operation::Atomic(..)
            | Operation::CheckObject(..)
            | Operation::Import(..) => None,
            // Housekeeping.
            Operation::RegisterSession { .. }
            | Operation::RenewSession { .. }
            | Operation::EndSession { .. }
            | Operation::TakeLease { .. }
            | Operation::ReportCheckpoint { .. }
            | Operation::ReportFull(..)
            | Operation::CreateStripe { .. }
            | Operation::FinalizeStripe { .. }
            | Operation::MovePosition { .. }
            | Operation::MoveExtent { .. }
            | Operation::AbandonManifest { .. }
            | Operation::RetirePage { .. }
            | Operation::RetireUpload { .. }
            | Operation::Condemn { .. }
            | Operation::GarbageCollected { .. }
            | Operation::SuspectRollback
            | Operation::ExpireCommitTokens(..)
            | Operation::CorrectTime(..)
            | Operation::PutReplicaMarker(..)
            | Operation::SaveJobCursor(..) => None,
        }
    }

    /// A change that a standby copies. The trail of the primary says who has made it.
    fn received(self, received: &Received) -> Option<Change> {
        let change = match received {
            Received::Setting(operation) => self.describe(operation)?,
            Received::RevokeSessions(id, _) => self.revoked_sessions(*id),
            Received::Bucket(settings) => bucket::created(&settings.name, &settings.owner, settings.lock, None),
            Received::Permissions(id, _) => self.of_bucket(*id, "replaced the access settings".into()),
            Received::MissedEvents(_) => return None,
            Received::Round(round) => match &round.step {
                RoundStep::Finish(.., Some(_)) => self.of_bucket(round.bucket, "replaced the settings".into()),
                RoundStep::Delete => self.of_bucket(round.bucket, "deleted the bucket".into()),
                _ => return None,
            },
        };
        Some(Change { text: format!("copied from the primary: {}", change.text), ..change })
    }

    /// `None` unless all operations purge keys of one bucket, or all restore them.
    fn many_keys(self, operations: &[Operation]) -> Option<Change> {
        let parts = |operation: &Operation| match operation.unguarded() {
            Operation::History(bucket, HistoryChange::PurgeKey(key)) => {
                Some(((*bucket, "purged the history of"), quote(key.as_str())))
            }
            Operation::History(bucket, HistoryChange::RestoreKey(restore)) => {
                Some(((*bucket, "restored"), quote(restore.key.as_str())))
            }
            _ => None,
        };
        let ((kind, first), (_, last)) = (parts(operations.first()?)?, parts(operations.last()?)?);
        if operations.len() == 1 || !operations.iter().all(|operation| parts(operation).is_some_and(|it| it.0 == kind))
        {
            return None;
        }
        let (bucket, verb) = kind;
        Some(self.of_bucket(bucket, format!("{verb} {} keys, from {first} to {last}", operations.len())))
    }

    fn get<R: Row>(self, key: &R::Key) -> Option<R> {
        R::get(self.rows, key).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read a name for the audit trail; recording its id");
            None
        })
    }

    fn of_bucket(self, id: BucketId, text: String) -> Change {
        let row = self.get::<BucketRow>(&id).or_else(|| self.get::<DeletedBucketRow>(&id).map(|deleted| deleted.row));
        let account = row.as_ref().and_then(|row| row.owner.parse().ok()).unwrap_or(EntityId::DEFAULT_ACCOUNT);
        let name = row.map_or_else(|| id.to_string(), |row| row.name.to_string());
        Change { bucket: Some((id, name)), ..Change::of_account(account, text) }
    }
}

/// Returns a plain name as it is, and any other text in double quotes, with escapes.
pub fn quote(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_+=.@:/*?$#{}-".contains(&byte);
    let mut text = text.to_owned();
    shorten(&mut text, QUOTED_BYTES_MAX);
    if !text.is_empty() && text.bytes().all(is_plain) { text } else { format!("{text:?}") }
}

fn quote_or_none(text: &Option<String>) -> String {
    text.as_deref().map_or_else(|| "none".to_owned(), quote)
}

/// Quotes each text, and separates them with commas.
fn quote_all<'t>(texts: impl IntoIterator<Item = &'t String>) -> String {
    list(texts.into_iter().map(|text| quote(text)))
}

fn list(items: impl IntoIterator<Item = String>) -> String {
    let items = Vec::from_iter(items);
    if items.is_empty() { "none".to_owned() } else { items.join(", ") }
}

fn tags(tags: &[(String, String)]) -> String {
    list(tags.iter().map(|(key, value)| format!("{}={}", quote(key), quote(value))))
}

fn or_unlimited(limit: Option<impl Display>) -> String {
    limit.map_or_else(|| "unlimited".to_owned(), |limit| limit.to_string())
}

/// A duration in the largest unit that divides it, as the commands take it.
fn duration(seconds: u64) -> String {
    let units = [("d", 86_400), ("h", 3600), ("m", 60)];
    let unit = units.into_iter().find(|&(_, factor)| seconds > 0 && seconds.is_multiple_of(factor));
    unit.map_or_else(|| format!("{seconds}s"), |(unit, factor)| format!("{}{unit}", seconds / factor))
}
