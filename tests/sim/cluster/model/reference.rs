//! The reference model: one S3 bucket in memory. It shares no code with Cairn.
//!
//! A request takes effect at one instant ([`State::apply`]). As in S3, it may have read a copy's source and the bucket's default
//! encryption earlier ([`State::prepare`]).

mod history;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::request::{
    Amendment, Attributes, Condition, Data, Fields, Key, PART_BYTES_MIN, Request, Retention, Source, Target, UploadRef,
    md5,
};

pub type Code = &'static str;

/// The year that the model uses for the end of a default retention. The real end depends on the clock, but is earlier than that
/// of every explicit retention in the test.
const DEFAULT_YEAR: u32 = 0;

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object {
    pub data: Data,
    pub etag: String,
    pub attributes: Attributes,
    is_public: bool,
    /// The id of the multipart upload that created the object.
    upload: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    /// `None` until a response has revealed the version id.
    pub id: Option<Rc<str>>,
    /// `None` is a delete marker.
    pub object: Option<Rc<Object>>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Upload {
    pub key: Key,
    pub id: Option<Rc<str>>,
    attributes: Attributes,
    pub parts: BTreeMap<u16, Data>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct State {
    pub exists: bool,
    pub configs: BTreeMap<&'static str, String>,
    /// By key, and newest first.
    pub versions: Vec<(Key, Version)>,
    /// By key, and oldest first.
    pub uploads: Vec<Upload>,
    tokens: BTreeSet<u32>,
    pub snapshots: BTreeMap<u32, Rc<[(Key, Version)]>>,
    pub rewinding: BTreeMap<Key, history::PendingKey>,
}

/// What a request has read before it takes effect.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Prepared {
    Nothing,
    Failure(Code),
    Object(Object),
    /// An object that is copied onto itself, and the ETag that it must still have when the copy takes effect.
    InPlace(Object, String),
    /// The labels of uploads.
    Uploads(Vec<u32>),
}

impl Object {
    fn new(data: Data, attributes: Attributes) -> Self {
        Self { etag: data.md5(), data, attributes, ..Self::default() }
    }
}

impl Version {
    fn is(&self, id: &str) -> bool {
        self.id.as_deref() == Some(id)
    }
}

fn require(holds: bool, code: Code) -> Result<(), Code> {
    if holds { Ok(()) } else { Err(code) }
}

fn text(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// If `id` is still unknown, sets it to the id that a response has `shown`. Returns `id` as text.
fn learn(id: &mut Option<Rc<str>>, shown: Option<&String>) -> String {
    *id = id.take().or(shown.filter(|shown| *shown != "null").map(|shown| shown.as_str().into()));
    text(id.as_ref())
}

fn allows_change(from: Option<Retention>, to: Option<Retention>, bypass: bool) -> bool {
    from.is_none_or(|from| to.is_some_and(|to| to.0 == from.0 && to.1 >= from.1) || bypass && from.0 == "GOVERNANCE")
}

impl State {
    fn config(&self, name: &str) -> Option<&str> {
        self.configs.get(name).map(String::as_str)
    }

    fn position(&self, (key, id): &Target) -> Option<usize> {
        self.versions.iter().position(|(it, version)| it == key && id.as_ref().is_none_or(|id| version.is(id)))
    }

    pub fn object(&self, target: &Target) -> Result<(usize, &Object), Code> {
        let (absent, marker) = match target.1 {
            Some(_) => ("NoSuchVersion", "MethodNotAllowed"),
            None => ("NoSuchKey", "NoSuchKey"),
        };
        let at = self.position(target).ok_or(absent)?;
        Ok((at, self.versions[at].1.object.as_ref().ok_or(marker)?))
    }

    pub fn current(&self, key: Key) -> Option<&Object> {
        self.object(&(key, None)).ok().map(|(_, object)| object)
    }

    pub fn labels(&self) -> impl Iterator<Item = u32> {
        self.versions.iter().filter_map(|(_, version)| Some(version.object.as_ref()?.attributes.label))
    }

    /// The bytes that count against the quota.
    pub fn usage(&self) -> usize {
        let objects = self.versions.iter().filter_map(|(_, version)| Some(&version.object.as_ref()?.data));
        objects.chain(self.uploads.iter().flat_map(|upload| upload.parts.values())).map(Data::size).sum()
    }

    pub fn exceeds_quota(&self, usage_before: usize) -> bool {
        self.config("quota").is_some_and(|quota| self.usage() > usage_before.max(quota.parse().unwrap()))
    }

    fn mark_written(&mut self, key: Key) {
        self.rewinding.entry(key).and_modify(|pending| pending.is_written = true);
    }

    fn upload(&self, (key, id): &UploadRef) -> Result<usize, Code> {
        self.uploads.iter().position(|it| it.key == *key && it.id.as_deref() == Some(id)).ok_or("NoSuchUpload")
    }

    fn check(&self, target: &Target, condition: &Condition) -> Result<(), Code> {
        let found = self.object(target).ok();
        match condition {
            Condition::Always => Ok(()),
            Condition::Absent => require(found.is_none(), "PreconditionFailed"),
            Condition::Etag(etag) => require(found.is_some_and(|(_, it)| it.etag == *etag), "PreconditionFailed"),
        }
    }

    fn check_lock_enabled(&self, attributes: &Attributes) -> Result<(), Code> {
        let has_lock = attributes.retention.is_some() || attributes.hold.is_some();
        require(!has_lock || self.config("object-lock").is_some(), "InvalidRequest")
    }

    /// Each possible result of the reads that `request` makes in this state before it takes effect.
    pub fn prepare(&self, request: &Request) -> Vec<Prepared> {
        let encrypted = |attributes: &Attributes| Attributes {
            encryption: attributes.encryption.clone().or(self.config("encryption").map(Into::into)),
            ..attributes.clone()
        };
        let new = |data: &Data, attributes| vec![Prepared::Object(Object::new(data.clone(), encrypted(attributes)))];
        let source =
            |target| self.object(target).map_err(|it| if it == "MethodNotAllowed" { "InvalidRequest" } else { it });
        let mut prepared = match request {
            Request::CreateBucket { .. } => vec![Prepared::Nothing],
            _ if !self.exists => return vec![Prepared::Failure("NoSuchBucket")],
            Request::At(snapshot, copy) if !copy.is_read() => {
                let from_past = |it| if let Prepared::InPlace(copy, _) = it { Prepared::Object(copy) } else { it };
                match self.at(*snapshot) {
                    Ok(past) => past.prepare(copy).into_iter().map(from_past).collect(),
                    Err(code) => vec![Prepared::Failure(code)],
                }
            }
            Request::AbortUploads => {
                vec![Prepared::Uploads(self.uploads.iter().map(|it| it.attributes.label).collect())]
            }
            Request::Write { source: Source::Body(data), attributes, .. } => new(data, attributes),
            Request::Commit { data, token, .. } => new(data, &Attributes { label: *token, ..Attributes::default() }),
            Request::CreateUpload(_, attributes) => new(&Data::default(), attributes),
            Request::Part(.., Source::Body(data)) => new(data, &Attributes::default()),
            Request::Part(.., Source::Copy(target, range)) => match (source(target), range) {
                (Err(code), _) => vec![Prepared::Failure(code)],
                (Ok((_, from)), Some(range)) if range.1 >= from.data.size() => {
                    vec![Prepared::Failure("InvalidArgument")]
                }
                (Ok((_, from)), _) => {
                    new(&range.map_or(from.data.clone(), |it| from.data.slice(it)), &Attributes::default())
                }
            },
            Request::Write { key, source: Source::Copy(target, _), attributes, replaces, condition } => {
                let from = match source(target) {
                    Ok((_, from)) => from,
                    Err(code) => return vec![Prepared::Failure(code)],
                };
                let mut attributes = encrypted(attributes);
                attributes.encryption = attributes.encryption.or(from.attributes.encryption.clone());
                if !replaces {
                    (attributes.label, attributes.tag) = (from.attributes.label, from.attributes.tag);
                }
                // The ETag of a multipart source is kept if the data is shared, and computed again if it is rewritten.
                let rewritten = Object::new(from.data.clone(), attributes);
                let copies = [Object { etag: from.etag.clone(), ..rewritten.clone() }, rewritten];
                match *target == (*key, None) && *condition == Condition::Always {
                    true => copies.map(|copy| Prepared::InPlace(copy, from.etag.clone())).into(),
                    false => copies.map(Prepared::Object).into(),
                }
            }
            _ => vec![Prepared::Nothing],
        };
        // S3 does not specify which of several applicable errors is reported, so accept any of them.
        let other_error = match request {
            Request::Part(upload, ..) => self.upload(upload).err(),
            Request::Write { attributes, .. } => self.check_lock_enabled(attributes).err(),
            _ => None,
        };
        prepared.extend(other_error.map(Prepared::Failure));
        // A large write may fail early, because the quota is also checked before its body is read.
        let is_large =
            |it: &Prepared| matches!(it, Prepared::Object(it) | Prepared::InPlace(it, _) if it.data.size() > 1 << 20);
        if self.config("quota").is_some() && prepared.iter().any(is_large) {
            prepared.push(Prepared::Failure("QuotaExceeded"));
        }
        prepared
    }

    /// Applies a request, given the ids in its response. Returns the fields that the response must have. After an error, the state
    /// must be discarded.
    pub fn apply(&mut self, request: &Request, prepared: &Prepared, ids: &[String]) -> Result<Fields, Code> {
        let usage = self.usage();
        let fields = self.execute(request, prepared, ids)?;
        require(!self.exceeds_quota(usage), "QuotaExceeded").map(|()| fields)
    }

    #[expect(clippy::too_many_lines, reason = "a dispatcher with one arm for each request")]
    fn execute(&mut self, request: &Request, prepared: &Prepared, ids: &[String]) -> Result<Fields, Code> {
        let new = match prepared {
            Prepared::Failure(code) => return Err(code),
            Prepared::Object(object) | Prepared::InPlace(object, _) => object.clone(),
            Prepared::Nothing | Prepared::Uploads(_) => Object::default(),
        };
        require(self.exists || matches!(request, Request::CreateBucket { .. }), "NoSuchBucket")?;
        match request {
            Request::CreateBucket { lock } if self.exists => require(!lock, "BucketAlreadyOwnedByYou")?,
            Request::CreateBucket { lock } => {
                self.exists = true;
                self.configs.extend(
                    lock.then(|| [("versioning", "Enabled".into()), ("object-lock", String::new())])
                        .into_iter()
                        .flatten(),
                );
            }
            Request::DeleteBucket => {
                require(self.versions.is_empty(), "BucketNotEmpty")?;
                *self = Self::default();
            }
            Request::AbortUploads => {
                self.uploads
                    .retain(|it| !matches!(prepared, Prepared::Uploads(all) if all.contains(&it.attributes.label)));
            }
            Request::Configure(name, None) => drop(self.configs.remove(name)),
            Request::Configure(name, Some(value)) => {
                self.configs.insert(name, value.clone());
                let is_valid = self.config("object-lock").is_none() || self.config("versioning") == Some("Enabled");
                require(is_valid, "InvalidBucketState")?;
            }
            Request::Write { key, condition, .. } => {
                if let Prepared::InPlace(_, etag) = prepared {
                    require(self.current(key).is_some_and(|it| it.etag == *etag), "(the copy must start again)")?;
                }
                return self.put(key, new, condition, ids);
            }
            Request::Rename { token, .. } | Request::Commit { token, .. } if self.tokens.contains(token) => {}
            Request::Rename { from, to, condition, token } => {
                let source = self.object(&(from, None))?.1.clone();
                let attributes = Attributes { retention: None, hold: None, ..source.attributes };
                self.put(to, Object { attributes, is_public: false, upload: None, ..source }, condition, &[])?;
                self.delete(&(from, None), false, &[])?;
                self.tokens.insert(*token);
            }
            Request::Commit { put, delete, condition, token, .. } => {
                self.put(put, new, condition, &[])?;
                self.delete(&(delete, None), false, &[])?;
                self.tokens.insert(*token);
            }
            Request::Delete { target, bypass, condition } => {
                self.check(target, condition)?;
                return self.delete(target, *bypass, ids);
            }
            Request::Amend(target, amendment) => self.amend(target, amendment)?,
            Request::CreateUpload(key, _) => {
                self.check_lock_enabled(&new.attributes)?;
                let (id, at) =
                    (ids.first().map(|id| id.as_str().into()), self.uploads.partition_point(|it| it.key <= *key));
                self.uploads.insert(at, Upload { key, id, attributes: new.attributes, parts: BTreeMap::new() });
            }
            Request::Part(upload, number, _) => {
                let at = self.upload(upload)?;
                self.uploads[at].parts.insert(*number, new.data);
                return Ok([("etag", new.etag)].into());
            }
            Request::Complete(upload, parts, condition) => return self.complete(upload, parts, condition, ids),
            Request::Abort(upload) => drop(self.uploads.remove(self.upload(upload)?)),
            Request::Snapshot(number) => drop(self.snapshots.insert(*number, self.versions[..].into())),
            Request::DeleteSnapshot(number) => drop(self.snapshots.remove(number)),
            Request::At(snapshot, read) if read.is_read() => {
                let mut past = self.at(*snapshot)?;
                let fields = past.read(read, ids);
                self.snapshots.insert(*snapshot, past.versions.into());
                return fields;
            }
            Request::At(_, copy) => return self.execute(copy, prepared, ids),
            Request::Rewind(snapshot) => self.start_rewind(*snapshot)?,
            Request::PollRewind => require(self.rewinding.is_empty(), "(a key is not rewound)")?,
            read => return self.read(read, ids),
        }
        Ok(Fields::new())
    }

    /// Adds the newest version of a key. Returns the response field `versioned`, which is false for a `null` version.
    fn add(&mut self, key: Key, object: Option<Object>, ids: &[String]) -> (&'static str, String) {
        let is_versioned = self.config("versioning") == Some("Enabled");
        let mut version = Version { id: (!is_versioned).then(|| "null".into()), object: object.map(Rc::new) };
        learn(&mut version.id, ids.first());
        self.mark_written(key);
        self.versions.retain(|(it, old)| is_versioned || *it != key || !old.is("null"));
        self.versions.insert(self.versions.partition_point(|(it, _)| *it < key), (key, version));
        ("versioned", is_versioned.to_string())
    }

    fn put(&mut self, key: Key, mut object: Object, condition: &Condition, ids: &[String]) -> Result<Fields, Code> {
        self.check(&(key, None), condition)?;
        self.check_lock_enabled(&object.attributes)?;
        let default = ["GOVERNANCE", "COMPLIANCE"].into_iter().find(|mode| self.config("object-lock") == Some(mode));
        object.attributes.retention = object.attributes.retention.or(default.map(|mode| (mode, DEFAULT_YEAR)));
        let fields = [("etag", object.etag.clone()), ("encryption", text(object.attributes.encryption.as_ref()))];
        Ok(fields.into_iter().chain([self.add(key, Some(object), ids)]).collect())
    }

    fn delete(&mut self, target: &Target, bypass: bool, ids: &[String]) -> Result<Fields, Code> {
        if target.1.is_none() && self.config("versioning").is_some() {
            return Ok([self.add(target.0, None, ids), ("marker", "true".into())].into());
        }
        let removed = self.position(target).map(|at| self.remove(at, bypass)).transpose()?;
        Ok([("marker", text(removed.is_some_and(|it| it.object.is_none()).then_some(true)))].into())
    }

    fn remove(&mut self, at: usize, bypass: bool) -> Result<Version, Code> {
        let (key, version) = self.versions.remove(at);
        self.mark_written(key);
        if let Some(object) = &version.object {
            let Attributes { retention, hold, .. } = object.attributes;
            require(hold != Some(true) && allows_change(retention, None, bypass), "AccessDenied")?;
        }
        Ok(version)
    }

    fn amend(&mut self, target: &Target, amendment: &Amendment) -> Result<(), Code> {
        let (at, mut object) = self.object(target).map(|(at, object)| (at, object.clone()))?;
        let needs_lock = matches!(amendment, Amendment::Retention { .. } | Amendment::Hold(_));
        require(!needs_lock || self.config("object-lock").is_some(), "InvalidRequest")?;
        match *amendment {
            Amendment::Tag(tag) => object.attributes.tag = tag,
            Amendment::Public(is_public) => object.is_public = is_public,
            Amendment::Hold(hold) => object.attributes.hold = Some(hold),
            Amendment::Retention { to, bypass } => {
                require(allows_change(object.attributes.retention, to, bypass), "AccessDenied")?;
                object.attributes.retention = to;
            }
        }
        self.versions[at].1.object = Some(Rc::new(object));
        self.mark_written(target.0);
        Ok(())
    }

    fn complete(
        &mut self,
        named: &UploadRef,
        parts: &[(u16, String)],
        condition: &Condition,
        ids: &[String],
    ) -> Result<Fields, Code> {
        if let Ok((at, object)) = self.object(&(named.0, None))
            && object.upload.as_ref() == Some(&named.1)
        {
            let etag = object.etag.clone();
            learn(&mut self.versions[at].1.id, ids.first());
            return Ok([("etag", etag)].into());
        }
        let upload = self.uploads.remove(self.upload(named)?);
        let (mut data, mut digests) = (Data::default(), Vec::new());
        for (at, (number, etag)) in parts.iter().enumerate() {
            let part = upload.parts.get(number).filter(|part| part.md5() == *etag).ok_or("InvalidPart")?;
            require(part.size() >= PART_BYTES_MIN || at + 1 == parts.len(), "EntityTooSmall")?;
            data.0.extend(&part.0);
            digests.extend(hex::decode(etag).unwrap());
        }
        let (etag, attributes) = (format!("{}-{}", md5(&digests), parts.len()), upload.attributes);
        self.put(
            named.0,
            Object { data, etag, attributes, is_public: false, upload: Some(named.1.clone()) },
            condition,
            ids,
        )
    }

    fn read(&mut self, request: &Request, ids: &[String]) -> Result<Fields, Code> {
        let (mut entries, mut ids) = (String::new(), ids.iter());
        let describe = |object: &Object| format!(" {} {}", object.etag, object.data.size());
        match request {
            Request::Get(target, range) => return self.get(target, *range),
            Request::GetTag(target) => entries = text(self.object(target)?.1.attributes.tag),
            Request::GetAcl(target) => entries = self.object(target)?.1.is_public.to_string(),
            Request::GetConfig(name) => entries = text(self.config(name)),
            Request::ListObjects => {
                let keys = BTreeSet::from_iter(self.versions.iter().map(|(key, _)| *key));
                let objects = keys.into_iter().filter_map(|key| Some((key, self.current(key)?)));
                entries.extend(objects.map(|(key, object)| format!("{key}{};", describe(object))));
            }
            Request::ListVersions => {
                let mut previous = "";
                for (key, Version { id, object }) in &mut self.versions {
                    let is_latest = std::mem::replace(&mut previous, key) != *key;
                    let (id, object) = (learn(id, ids.next()), text(object.as_deref().map(describe)));
                    entries += &format!("{key} {id} {is_latest}{object};");
                }
            }
            Request::ListUploads => {
                entries
                    .extend(self.uploads.iter_mut().map(|it| format!("{} {};", it.key, learn(&mut it.id, ids.next()))));
            }
            Request::ListParts(upload) => {
                let parts = self.uploads[self.upload(upload)?].parts.iter();
                entries.extend(parts.map(|(number, data)| format!("{number} {} {};", data.md5(), data.size())));
            }
            other => unreachable!("{other:?} is split before it is checked"),
        }
        Ok([("contents", entries)].into())
    }

    fn get(&self, target: &Target, range: Option<(usize, usize)>) -> Result<Fields, Code> {
        let (at, Object { data, etag, attributes, .. }) = self.object(target)?;
        require(range.is_none_or(|(first, _)| first < data.size()), "InvalidRange")?;
        let mut fields = Fields::from([
            ("contents", range.map_or_else(|| data.md5(), |range| data.slice(range).md5())),
            ("etag", etag.clone()),
            ("label", attributes.label.to_string()),
            ("tags", text(attributes.tag.map(|_| 1))),
            ("encryption", text(attributes.encryption.as_ref())),
            ("mode", text(attributes.retention.map(|(mode, _)| mode))),
            ("hold", text(attributes.hold.map(|hold| if hold { "ON" } else { "OFF" }))),
        ]);
        let year = attributes.retention.map(|(_, year)| year).filter(|year| *year != DEFAULT_YEAR);
        fields.extend(year.map(|year| ("until", format!("{year}-01-01T00:00:00.000Z"))));
        fields
            .extend(self.versions[at].1.id.iter().filter(|id| &***id != "null").map(|id| ("version", id.to_string())));
        Ok(fields)
    }

    /// Adds the versions of a migration's source, changed as an import changes them.
    pub fn import(&mut self, source: &Self) {
        let default = self.configs.get("encryption");
        self.versions.extend(source.versions.iter().map(|(key, Version { id, object })| {
            let object = object.as_deref().cloned().map(|mut object| {
                object.attributes.encryption =
                    default.cloned().or(object.attributes.encryption.map(|_| "AES256".into()));
                Rc::new(Object { upload: None, is_public: false, ..object })
            });
            (*key, Version { id: id.clone(), object })
        }));
    }
}
