//! Draws requests that mostly make sense in the current state.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};

use super::reference::State;
use super::request::{
    Amendment, Attributes, Condition, Data, KEYS, Key, PART_BYTES_MIN, POOL_BYTES, Request, Retention, Source, Target,
};
use super::wire::CONFIGS;

/// A group of operations. Each seed selects some.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
}

/// Each kind, with the percentage of seeds that select it and its weight among their requests.
const KINDS: [(Kind, u32, u32); 20] = [
    (Kind::Put, 100, 4),
    (Kind::Read, 100, 5),
    (Kind::Delete, 80, 3),
    (Kind::DeleteMany, 40, 1),
    (Kind::Copy, 60, 3),
    (Kind::Rename, 50, 2),
    (Kind::Commit, 40, 2),
    (Kind::Multipart, 60, 8),
    (Kind::LargePart, 15, 0),
    (Kind::Versioning, 60, 1),
    (Kind::TagsAndAcls, 50, 2),
    (Kind::Lock, 35, 4),
    (Kind::Encryption, 50, 1),
    (Kind::Configure, 40, 2),
    (Kind::DeleteBucket, 35, 1),
    (Kind::History, 35, 0),
    (Kind::Profile, 30, 0),
    (Kind::Replication, 25, 0),
    (Kind::Migration, 20, 0),
    (Kind::Compression, 50, 0),
];

/// The names in the coverage report.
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
        _ => "ReadModelBucket",
    }
}

/// More versions are deleted, to keep the checks cheap.
const VERSIONS_MAX: usize = 10;

const MODES: [&str; 3] = ["GOVERNANCE", "GOVERNANCE", "COMPLIANCE"];
const ENCRYPTIONS: [&str; 2] = ["AES256", "aws:kms"];

pub struct Generator {
    pub rng: StdRng,
    pub kinds: Vec<Kind>,
    /// The number of the latest request.
    number: u32,
}

impl Generator {
    pub fn new(mut rng: StdRng) -> Self {
        let selected = KINDS.iter().filter(|(_, percent, _)| rng.random_ratio(*percent, 100));
        let mut kinds: Vec<_> = selected.map(|(kind, ..)| *kind).collect();
        // Deleting a bucket ends its replication and is refused during a migration. An import gets the default encryption of its time.
        let (replicates, migrates) = (kinds.contains(&Kind::Replication), kinds.contains(&Kind::Migration));
        kinds.retain(|kind| {
            !(*kind == Kind::DeleteBucket && (replicates || migrates) || *kind == Kind::Encryption && migrates)
        });
        Self { rng, kinds, number: 0 }
    }

    pub fn has(&self, kind: Kind) -> bool {
        self.kinds.contains(&kind)
    }

    pub fn one_in(&mut self, count: u32) -> bool {
        self.rng.random_ratio(1, count)
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all.choose(&mut self.rng).unwrap().clone()
    }

    pub fn kind(&mut self) -> Kind {
        let selected: Vec<_> = KINDS.iter().filter(|(kind, ..)| self.has(*kind)).collect();
        selected.choose_weighted(&mut self.rng, |(.., weight)| *weight).unwrap().0
    }

    /// Prefers a key that has an object.
    pub fn key(&mut self, state: &State) -> Key {
        KEYS.choose_weighted(&mut self.rng, |key| if state.current(key).is_some() { 3 } else { 1 }).unwrap()
    }

    /// Requests are more likely to conflict if they get the same `key`.
    pub fn request(&mut self, kind: Kind, key: Key, state: &State) -> Request {
        self.number += 1;
        let (number, bypass) = (self.number, self.has(Kind::Lock) && !self.one_in(3));
        let other = self.pick(&Vec::from_iter(KEYS.into_iter().filter(|it| *it != key)));
        let (target, condition) = (self.target(key, state), self.condition(key, state));
        let kind = if state.current(key).is_none() && self.one_in(3) { Kind::Put } else { kind };
        let is_rare = self.one_in(4);
        match kind {
            _ if !state.exists => Request::CreateBucket { lock: self.has(Kind::Lock) && !is_rare },
            Kind::Put if state.versions.len() > VERSIONS_MAX => {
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
            Kind::TagsAndAcls => Request::Amend(target, Amendment::Tag((!self.one_in(4)).then_some(number))),
            Kind::Lock => match self.rng.random_range(0..12) {
                0 => Request::Configure("object-lock", Some(self.pick(&MODES).into())),
                1..5 => Request::Amend(target, Amendment::Hold(is_rare)),
                5..9 => {
                    Request::Amend(target, Amendment::Retention { to: (!is_rare).then(|| self.retention()), bypass })
                }
                _ => Request::Delete { target: self.version(key, state), bypass, condition: Condition::Always },
            },
            Kind::Encryption => {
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

    fn target(&mut self, key: Key, state: &State) -> Target {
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
            tag: (self.has(Kind::TagsAndAcls) && self.one_in(2)).then_some(self.number),
            encryption: (self.has(Kind::Encryption) && self.one_in(3)).then(|| self.pick(&ENCRYPTIONS).into()),
            retention: (has_lock && self.one_in(4)).then(|| self.retention()),
            hold: (has_lock && self.one_in(8)).then(|| self.rng.random()),
        }
    }

    fn data(&mut self) -> Data {
        let size = self.pick(&[0, 40, 700, 4_096, 9_000, 20_000, 70_000]);
        self.data_of(size)
    }

    fn data_of(&mut self, size: usize) -> Data {
        Data(vec![(self.rng.random_range(0..POOL_BYTES - size), size)])
    }
}
