//! Draws requests that mostly make sense in the current state.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};

use super::reference::State;
use super::request::{
    Amendment, Attributes, Condition, Data, EXPIRES_IF_CURRENT, EXPIRES_IF_NONCURRENT, KEYS, Key, PART_BYTES_MIN,
    POOL_BYTES, Request, Retention, Source, Target,
};
use super::wire::CONFIGS;

/// A group of operations, or another feature. Each seed selects some.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Put,
    Read,
    Delete,
    DeleteMany,
    Copy,
    Rename,
    Commit,
    Multipart,
    /// Multipart uploads with a part that is large enough to be followed by another.
    LargePart,
    Versioning,
    TagsAndAcls,
    Lock,
    Encryption,
    Configure,
    DeleteBucket,
    History,
    Profile,
    Replication,
    Migration,
    Compression,
    /// Migrations also start and finish while the client works.
    Cutover,
    Snapshot,
    Rewind,
    Fork,
    Quota,
    Expiration,
    Tiers,
    RemoteClass,
    Notifications,
    KeyService,
    Rewrap,
    Backup,
    Recovery,
    Upgrade,
    StorageOnly,
    DeepMetadata,
    Tables,
    Undelete,
    Purge,
    /// The client also reads the buckets that it used earlier, and changes their settings.
    Revisit,
    /// A sixth Raft member, so that one member can be lost for good.
    SpareMember,
    SeveralDrives,
    Standby,
}

/// Each kind, the percentage of seeds that select it (in `beside_other_clients` and in `with_all_features`), and its weight among
/// the requests.
const KINDS: [(Kind, [u32; 2], u32); 42] = [
    (Kind::Put, [100, 100], 4),
    (Kind::Read, [100, 100], 5),
    (Kind::Delete, [80, 80], 3),
    (Kind::DeleteMany, [40, 30], 1),
    (Kind::Copy, [60, 70], 3),
    (Kind::Rename, [50, 60], 2),
    (Kind::Commit, [40, 50], 2),
    (Kind::Multipart, [60, 60], 8),
    (Kind::LargePart, [15, 10], 0),
    (Kind::Versioning, [60, 70], 1),
    (Kind::TagsAndAcls, [50, 60], 2),
    (Kind::Lock, [35, 35], 4),
    (Kind::Encryption, [50, 40], 1),
    (Kind::Configure, [40, 10], 2),
    (Kind::DeleteBucket, [35, 35], 1),
    (Kind::History, [35, 30], 0),
    (Kind::Profile, [30, 50], 0),
    (Kind::Replication, [25, 40], 0),
    (Kind::Migration, [20, 0], 0),
    (Kind::Compression, [50, 60], 0),
    (Kind::Cutover, [0, 50], 0),
    (Kind::Snapshot, [0, 30], 4),
    (Kind::Rewind, [0, 50], 1),
    (Kind::Fork, [0, 50], 0),
    (Kind::Quota, [0, 40], 1),
    (Kind::Expiration, [0, 50], 0),
    (Kind::Tiers, [0, 50], 0),
    (Kind::RemoteClass, [0, 50], 0),
    (Kind::Notifications, [0, 50], 0),
    (Kind::KeyService, [0, 40], 0),
    (Kind::Rewrap, [0, 40], 0),
    (Kind::Backup, [0, 50], 0),
    (Kind::Recovery, [0, 45], 0),
    (Kind::Upgrade, [0, 35], 0),
    (Kind::StorageOnly, [0, 35], 0),
    (Kind::DeepMetadata, [0, 35], 0),
    (Kind::Tables, [0, 20], 0),
    (Kind::Undelete, [0, 35], 0),
    (Kind::Purge, [0, 35], 0),
    (Kind::Revisit, [0, 100], 0),
    (Kind::SpareMember, [0, 20], 0),
    (Kind::SeveralDrives, [0, 20], 0),
];

/// The first kind of each pair needs the second.
const REQUIREMENTS: [(Kind, Kind); 8] = [
    (Kind::Undelete, Kind::Rewind),
    (Kind::Purge, Kind::Snapshot),
    (Kind::Rewind, Kind::Snapshot),
    (Kind::Snapshot, Kind::History),
    (Kind::Fork, Kind::History),
    (Kind::Expiration, Kind::TagsAndAcls),
    (Kind::KeyService, Kind::Encryption),
    (Kind::Rewrap, Kind::Encryption),
];

/// The names of the operations in the coverage report.
pub const OPERATIONS: [&str; 20] = [
    "CreateBucket",
    "DeleteBucket",
    "PutBucketVersioning",
    "PutBucketConfiguration",
    "PutObject",
    "CopyObject",
    "RenameObject",
    "Commit",
    "DeleteObject",
    "DeleteVersion",
    "DeleteObjects",
    "PutObjectTaggingOrAcl",
    "PutObjectRetention",
    "PutObjectLegalHold",
    "CreateMultipartUpload",
    "UploadPart",
    "UploadPartCopy",
    "CompleteMultipartUpload",
    "AbortMultipartUpload",
    "ReadModelBucket",
];

pub fn name(request: &Request) -> &'static str {
    match request {
        Request::CreateBucket { .. } => "CreateBucket",
        Request::DeleteBucket => "DeleteBucket",
        Request::Configure("versioning", _) => "PutBucketVersioning",
        Request::Configure(..) => "PutBucketConfiguration",
        Request::Write { source: Source::Body(_), .. } => "PutObject",
        Request::Write { .. } => "CopyObject",
        Request::Rename { .. } => "RenameObject",
        Request::Commit { .. } => "Commit",
        Request::Delete { target: (_, None), .. } => "DeleteObject",
        Request::Delete { .. } => "DeleteVersion",
        Request::DeleteMany { .. } => "DeleteObjects",
        Request::Amend(_, Amendment::Retention { .. }) => "PutObjectRetention",
        Request::Amend(_, Amendment::Hold(_)) => "PutObjectLegalHold",
        Request::Amend(..) => "PutObjectTaggingOrAcl",
        Request::CreateUpload(..) => "CreateMultipartUpload",
        Request::Part(.., Source::Body(_)) => "UploadPart",
        Request::Part(..) => "UploadPartCopy",
        Request::Complete(..) => "CompleteMultipartUpload",
        Request::Abort(_) => "AbortMultipartUpload",
        Request::Snapshot(_) | Request::DeleteSnapshot(_) => "CreateOrDeleteSnapshot",
        Request::At(..) => "ReadOrCopyAlias",
        Request::Rewind(_) => "Rewind",
        _ => "ReadModelBucket",
    }
}

/// In a bucket with more versions than this, a PUT is replaced by a delete, to keep the checks cheap.
const VERSIONS_MAX: usize = 10;

const SNAPSHOTS_MAX: usize = 2;

const MODES: [&str; 3] = ["GOVERNANCE", "GOVERNANCE", "COMPLIANCE"];
pub const ENCRYPTIONS: [&str; 2] = ["AES256", "aws:kms"];

pub struct Generator {
    pub rng: StdRng,
    pub kinds: Vec<Kind>,
    /// The client's longest pause between two batches of random requests.
    pub pause_millis: u64,
    /// While set, random requests change neither the default encryption nor the quota, because each import depends on their
    /// values at that moment.
    pub is_migrating: bool,
    keys: &'static [Key],
    versions_max: usize,
    /// The number of the latest request.
    number: u32,
}

impl Generator {
    pub fn beside_other_clients(rng: StdRng) -> Self {
        Self::new(rng, 0, 700)
    }

    pub fn with_all_features(rng: StdRng) -> Self {
        let mut generator = Self::new(rng, 1, 300);
        // Decide without drawing a random number, so that the seeds that are kept as regression tests still send the same
        // requests.
        let has_standby = !generator.has(Kind::RemoteClass) && !generator.kinds.len().is_multiple_of(3);
        generator.kinds.extend(has_standby.then_some(Kind::Standby));
        generator
    }

    /// A generator that uses `keys`, and draws only the requests that change or read a listing.
    pub fn with_keys(rng: StdRng, keys: &'static [Key]) -> Self {
        use Kind::{Copy, Delete, DeleteMany, Multipart, Put, Read, Versioning};
        let kinds = vec![Put, Read, Delete, DeleteMany, Copy, Multipart, Versioning];
        Self { kinds, keys, versions_max: VERSIONS_MAX * keys.len(), ..Self::beside_other_clients(rng) }
    }

    fn new(mut rng: StdRng, column: usize, pause_millis: u64) -> Self {
        let selected = KINDS.iter().filter(|(_, percent, _)| rng.random_ratio(percent[column], 100));
        let mut kinds: Vec<_> = selected.map(|(kind, ..)| *kind).collect();
        for (kind, required) in REQUIREMENTS {
            kinds.extend((kinds.contains(&kind) && !kinds.contains(&required)).then_some(required));
        }
        // Deleting a bucket ends its replication and its notifications, and is refused during a migration.
        if kinds
            .iter()
            .any(|it| matches!(it, Kind::Replication | Kind::Notifications | Kind::Migration | Kind::Cutover))
        {
            kinds.retain(|kind| *kind != Kind::DeleteBucket);
        }
        Self { rng, kinds, pause_millis, is_migrating: false, keys: &KEYS, versions_max: VERSIONS_MAX, number: 0 }
    }

    pub fn has(&self, kind: Kind) -> bool {
        self.kinds.contains(&kind)
    }

    pub fn one_in(&mut self, count: u32) -> bool {
        self.rng.random_ratio(1, count)
    }

    pub fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all.choose(&mut self.rng).unwrap().clone()
    }

    pub fn kind(&mut self) -> Kind {
        let selected: Vec<_> = KINDS.iter().filter(|(kind, ..)| self.has(*kind)).collect();
        selected.choose_weighted(&mut self.rng, |(.., weight)| *weight).unwrap().0
    }

    /// Prefers a key that has an object.
    pub fn key(&mut self, state: &State) -> Key {
        self.keys.choose_weighted(&mut self.rng, |key| if state.current(key).is_some() { 3 } else { 1 }).unwrap()
    }

    /// Draws a request of this kind. The caller passes the same `key` for concurrent requests to make them conflict.
    pub fn request(&mut self, kind: Kind, key: Key, state: &State) -> Request {
        self.number += 1;
        let (number, bypass) = (self.number, self.has(Kind::Lock) && !self.one_in(3));
        let other = self.pick(&Vec::from_iter(self.keys.iter().copied().filter(|it| *it != key)));
        let (target, condition) = (self.target(key, state), self.condition(key, state));
        let kind = if state.current(key).is_none() && self.one_in(3) { Kind::Put } else { kind };
        let is_rare = self.one_in(4);
        match kind {
            _ if !state.exists => Request::CreateBucket { lock: self.has(Kind::Lock) && !is_rare },
            Kind::Put if state.versions.len() > self.versions_max => {
                Request::Delete { target: self.version(key, state), bypass, condition: Condition::Always }
            }
            Kind::Put => {
                let (source, attributes) = (Source::Body(self.data()), self.attributes(state));
                Request::Write { key, source, attributes, replaces: true, condition }
            }
            Kind::Copy => {
                let to = if is_rare { key } else { other };
                let (condition, replaces) = (self.condition(to, state), to == key || self.one_in(2));
                Request::Write {
                    key: to,
                    source: Source::Copy(target, None),
                    attributes: self.attributes(state),
                    replaces,
                    condition,
                }
            }
            Kind::Delete => {
                let condition = if condition == Condition::Absent { Condition::Always } else { condition };
                Request::Delete { target, bypass, condition }
            }
            Kind::DeleteMany => Request::DeleteMany { targets: vec![target, self.target(other, state)], bypass },
            Kind::Rename => {
                Request::Rename { from: key, to: other, condition: self.condition(other, state), token: number }
            }
            Kind::Commit => Request::Commit { put: key, data: self.data(), delete: other, condition, token: number },
            Kind::Multipart => self.multipart(target, state),
            Kind::Versioning => {
                Request::Configure("versioning", Some(if is_rare { "Suspended" } else { "Enabled" }.into()))
            }
            Kind::TagsAndAcls if is_rare => Request::Amend(target, Amendment::Public(self.rng.random())),
            Kind::TagsAndAcls => Request::Amend(target, Amendment::Tag((!self.one_in(4)).then(|| self.tag(state)))),
            Kind::Lock => match self.rng.random_range(0..12) {
                0 => Request::Configure("object-lock", Some(self.pick(&MODES).into())),
                1..5 => Request::Amend(target, Amendment::Hold(is_rare)),
                5..9 => {
                    Request::Amend(target, Amendment::Retention { to: (!is_rare).then(|| self.retention()), bypass })
                }
                _ => Request::Delete { target: self.version(key, state), bypass, condition: Condition::Always },
            },
            Kind::Snapshot | Kind::Rewind => self.past(kind, key, state),
            Kind::Quota if !self.is_migrating => {
                let bytes =
                    (state.usage() + self.pick::<usize>(&[0, 9_000, 25_000, 150_000])).saturating_sub(4_000).max(1);
                Request::Configure("quota", (!is_rare).then(|| bytes.to_string()))
            }
            Kind::Encryption if !self.is_migrating => {
                Request::Configure("encryption", self.one_in(2).then(|| self.pick(&ENCRYPTIONS).into()))
            }
            Kind::Configure => Request::Configure(self.pick(&CONFIGS[3..]).0, (!is_rare).then(|| format!("v{number}"))),
            Kind::DeleteBucket => Request::DeleteBucket,
            _ => match self.rng.random_range(0..12) {
                0 => Request::GetTag(target),
                1 => Request::GetAcl(target),
                2 => Request::GetConfig(self.pick(&CONFIGS).0),
                3 => Request::ListObjects,
                4 | 5 => Request::ListVersions,
                6 => Request::ListUploads,
                _ => Request::Get(target, is_rare.then(|| self.range(key, state))),
            },
        }
    }

    fn past(&mut self, kind: Kind, key: Key, state: &State) -> Request {
        let Some(&snapshot) = state.snapshots.keys().choose(&mut self.rng) else {
            return Request::Snapshot(self.number);
        };
        let kind = match self.rng.random_range(0..8) {
            _ if kind == Kind::Rewind => return Request::Rewind(snapshot),
            0 | 1 if state.snapshots.len() >= SNAPSHOTS_MAX => return Request::DeleteSnapshot(snapshot),
            0 | 1 => return Request::Snapshot(self.number),
            2..5 if self.has(Kind::Copy) => Kind::Copy,
            _ => Kind::Read,
        };
        match self.request(kind, key, &state.at(snapshot).unwrap()) {
            Request::GetConfig(_)
            | Request::ListUploads
            | Request::Delete { .. }
            | Request::Write { source: Source::Body(_), .. } => Request::At(snapshot, Box::new(Request::ListVersions)),
            request => Request::At(snapshot, Box::new(request)),
        }
    }

    /// Chooses a tag. Few versions get a tag that expires them, because each such version doubles the possible states.
    fn tag(&mut self, state: &State) -> u32 {
        let expires = self.has(Kind::Expiration) && state.background_steps().len() < 2 && self.one_in(2);
        if expires { self.pick(&[EXPIRES_IF_CURRENT, EXPIRES_IF_NONCURRENT]) } else { self.number }
    }

    fn multipart(&mut self, target: Target, state: &State) -> Request {
        let known =
            state.uploads.iter().filter_map(|upload| Some(((upload.key, upload.id.as_ref()?.to_string()), upload)));
        let Some((named, upload)) = known.choose(&mut self.rng).filter(|_| state.uploads.len() > 1 || !self.one_in(8))
        else {
            return Request::CreateUpload(target.0, self.attributes(state));
        };
        let is_large = |data: &Data| data.size() >= PART_BYTES_MIN;
        let (has_large, number) = (upload.parts.get(&1).is_some_and(is_large), self.rng.random_range(1..=2));
        if self.has(Kind::LargePart) && upload.parts.is_empty() && self.one_in(2) {
            self.kinds.retain(|kind| *kind != Kind::LargePart);
            return Request::Part(named, 1, Source::Body(self.data_of(PART_BYTES_MIN)));
        }
        let number = if has_large { 2 } else { number };
        match self.rng.random_range(0..12) {
            0 if !has_large => Request::Abort(named),
            1 => Request::ListParts(named),
            2..7 if upload.parts.len() > usize::from(has_large) => {
                let mut parts: Vec<_> = upload.parts.iter().map(|(number, data)| (*number, data.md5())).collect();
                if !has_large && !self.one_in(6) {
                    parts = vec![self.pick(&parts)];
                }
                Request::Complete(named, parts, self.condition(upload.key, state))
            }
            7..9 => {
                let range = self.one_in(2).then(|| self.range(target.0, state));
                Request::Part(named, number, Source::Copy(target, range))
            }
            _ => Request::Part(named, number, Source::Body(self.data())),
        }
    }

    fn version(&mut self, key: Key, state: &State) -> Target {
        let ids = state.versions.iter().filter(|(it, _)| *it == key).filter_map(|(_, version)| version.id.as_deref());
        (key, Some(ids.choose(&mut self.rng).unwrap_or("null").into()))
    }

    pub fn target(&mut self, key: Key, state: &State) -> Target {
        if state.configs.contains_key("versioning") && self.one_in(2) { self.version(key, state) } else { (key, None) }
    }

    fn condition(&mut self, key: Key, state: &State) -> Condition {
        match (self.rng.random_range(0..8), state.current(key)) {
            (0 | 1, Some(object)) => Condition::Etag(object.etag.clone()),
            (0..3, _) => Condition::Absent,
            _ => Condition::Always,
        }
    }

    fn range(&mut self, key: Key, state: &State) -> (usize, usize) {
        let size = state.current(key).map_or(0, |object| object.data.size()).max(1);
        let first = self.rng.random_range(0..size);
        (first, self.rng.random_range(first..size))
    }

    fn retention(&mut self) -> Retention {
        (self.pick(&MODES), self.rng.random_range(2100..2103))
    }

    fn attributes(&mut self, state: &State) -> Attributes {
        let has_lock = state.configs.contains_key("object-lock");
        Attributes {
            label: self.number,
            tag: (self.has(Kind::TagsAndAcls) && self.one_in(2)).then(|| self.tag(state)),
            encryption: (self.has(Kind::Encryption) && self.one_in(3)).then(|| self.pick(&ENCRYPTIONS).into()),
            retention: (has_lock && self.one_in(4)).then(|| self.retention()),
            hold: (has_lock && self.one_in(8)).then(|| self.rng.random()),
        }
    }

    fn data(&mut self) -> Data {
        let size = self.pick(&[0, 40, 700, 4_096, 9_000, 20_000, 70_000]);
        // Often choose a size that is too large to be inline, because the external backup uploads only data that is in stripes.
        let needs_stripe = (self.has(Kind::Backup) || self.has(Kind::RemoteClass)) && self.one_in(2);
        self.data_of(if needs_stripe { 100_000 } else { size })
    }

    fn data_of(&mut self, size: usize) -> Data {
        Data(vec![(self.rng.random_range(0..POOL_BYTES - size), size)])
    }
}
