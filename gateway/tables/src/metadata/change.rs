//! A commit request: its requirements are checked against the current metadata, and its updates produce the next one.

use std::collections::{BTreeMap, BTreeSet};

use super::file::Writer;
use super::json::{Raw, Value};
use super::location::logged_file;
use super::primitive::number;
use super::records::LogEntry;
use super::shape::Shape::{List, Object, Text, TextMap};
use super::table::{FORMAT_VERSION_DEFAULT, Table};
use super::{Body, ELEMENTS_MAX, Environment, METADATA_BYTES_MAX, Metadata, is_enabled};
use crate::error::{Error, Result};
use crate::names::Kind;

const TABLES_MAX: usize = 25;
const UPDATES_MAX: usize = 1000;
/// The size to which a commit may grow a metadata file. It leaves room for the properties that `Metadata::relocate` adds.
const GROWN_BYTES_MAX: usize = METADATA_BYTES_MAX as usize - (16 << 10);
const GROWN_ELEMENTS_MAX: usize = ELEMENTS_MAX - 16;
const LOGGED_FILES: &str = "write.metadata.previous-versions-max";
const LOGGED_FILES_DEFAULT: usize = 100;

const TABLE_REQUIREMENTS: &[&str] = &[
    "assert-create",
    "assert-table-uuid",
    "assert-ref-snapshot-id",
    "assert-last-assigned-field-id",
    "assert-current-schema-id",
    "assert-last-assigned-partition-id",
    "assert-default-spec-id",
    "assert-default-sort-order-id",
];
const VIEW_REQUIREMENTS: &[&str] = &["assert-view-uuid"];
const SHARED_UPDATES: &[&str] =
    &["assign-uuid", "upgrade-format-version", "add-schema", "set-location", "set-properties", "remove-properties"];
const TABLE_UPDATES: &[&str] = &[
    "set-current-schema",
    "remove-schemas",
    "add-spec",
    "set-default-spec",
    "remove-partition-specs",
    "add-sort-order",
    "set-default-sort-order",
    "add-snapshot",
    "set-snapshot-ref",
    "remove-snapshot-ref",
    "set-statistics",
    "set-partition-statistics",
    "add-encryption-key",
    "remove-encryption-key",
];
/// Updates that do not count toward `UPDATES_MAX`, because the Java client sends them once for each snapshot that it expires.
const EXPIRY_UPDATES: &[&str] = &["remove-snapshots", "remove-statistics", "remove-partition-statistics"];
const VIEW_UPDATES: &[&str] = &["add-view-version", "set-current-view-version"];

/// A `CommitTableRequest` or `CommitViewRequest`. It needs little memory, because its JSON is parsed into trees only when it is
/// applied.
#[derive(Debug)]
pub struct Change<'a> {
    identifier: Raw<'a>,
    requirements: Raw<'a>,
    updates: Raw<'a>,
    is_create: bool,
    location: Option<String>,
    /// The first format version that the updates name. A new table starts with this version.
    format_version: Option<i64>,
    /// The URL of the manifest list of each added snapshot, by snapshot id.
    manifest_lists: BTreeMap<i64, String>,
    /// The parent of the first added snapshot.
    parent: Option<i64>,
    /// The sequence number of the first added snapshot. Format version 1 has none.
    sequence_number: Option<i64>,
}

#[derive(Debug)]
pub struct Applied {
    pub metadata: Metadata,
    pub is_changed: bool,
    /// The URLs of the new manifest lists. The caller has to check that they exist.
    pub manifest_lists: Vec<String>,
    /// The URLs of metadata files to delete after the commit. Each is in the table's directory, but may name another bucket.
    pub obsolete_files: Vec<String>,
}

impl<'a> Change<'a> {
    pub fn parse(kind: Kind, body: &'a [u8]) -> Result<Self> {
        Self::read(kind, Raw::new(body)?, &mut 0)
    }

    pub fn parse_transaction(body: &'a [u8]) -> Result<Vec<Self>> {
        let mut changes = Vec::new();
        let mut update_count = 0;
        for request in Raw::new(body)?.get("table-changes")?.items()? {
            ensure!(changes.len() < TABLES_MAX, "A transaction can change at most {TABLES_MAX} tables");
            changes.push(Self::read(Kind::Table, request, &mut update_count)?);
        }
        ensure!(!changes.is_empty(), "The transaction has no table-changes");
        Ok(changes)
    }

    fn read(kind: Kind, request: Raw<'a>, update_count: &mut usize) -> Result<Self> {
        let mut change = Self {
            identifier: request.get("identifier")?,
            requirements: request.get("requirements")?,
            updates: request.get("updates")?,
            is_create: false,
            location: None,
            format_version: None,
            manifest_lists: BTreeMap::new(),
            parent: None,
            sequence_number: None,
        };
        ensure!(change.updates.text().or(change.requirements.text()).is_some(), "The field updates is missing");
        let (requirements, updates) = match kind {
            Kind::Table => (TABLE_REQUIREMENTS, [SHARED_UPDATES, TABLE_UPDATES, EXPIRY_UPDATES].concat()),
            Kind::View => (VIEW_REQUIREMENTS, [SHARED_UPDATES, VIEW_UPDATES].concat()),
        };
        for requirement in change.requirements.items()? {
            let name = requirement.string("type")?;
            ensure!(requirements.contains(&name.as_str()), "Unknown requirement: {name}");
            change.is_create |= name == "assert-create";
        }
        for update in change.updates.items()? {
            let action = update.string("action")?;
            ensure!(updates.contains(&action.as_str()), "Unknown update: {action}");
            *update_count += usize::from(!EXPIRY_UPDATES.contains(&action.as_str()));
            ensure!(*update_count <= UPDATES_MAX, "A request can have at most {UPDATES_MAX} updates");
            match action.as_str() {
                "set-location" => change.location = Some(update.string("location")?),
                "upgrade-format-version" => _ = change.format_version.get_or_insert(update.integer("format-version")?),
                "add-snapshot" => {
                    let snapshot = update.get("snapshot")?;
                    let id = snapshot.integer("snapshot-id")?;
                    if change.manifest_lists.is_empty() {
                        change.parent = snapshot.integer("parent-snapshot-id").ok();
                        change.sequence_number = snapshot.integer("sequence-number").ok();
                    }
                    let earlier = change.manifest_lists.insert(id, snapshot.string("manifest-list")?);
                    ensure!(earlier.is_none(), "The snapshot {id} is added twice");
                }
                _ => {}
            }
        }
        Ok(change)
    }

    /// The JSON text of the field `identifier`.
    pub fn identifier(&self) -> Option<&'a str> {
        self.identifier.text()
    }

    pub fn is_create(&self) -> bool {
        self.is_create
    }

    pub fn requested_location(&self) -> Option<&str> {
        self.location.as_deref().map(|location| location.trim_end_matches('/'))
    }

    pub fn adds_snapshots(&self) -> bool {
        !self.manifest_lists.is_empty()
    }

    /// The URL of the manifest list of one added snapshot.
    pub fn manifest_list(&self) -> Option<&str> {
        self.manifest_lists.values().next().map(String::as_str)
    }

    /// Whether the table has every snapshot that this change adds, with the same manifest list. True if the change adds no
    /// snapshot.
    pub fn is_contained_in(&self, metadata: &Metadata) -> bool {
        let Body::Table(table) = &metadata.body else { return false };
        self.manifest_lists.iter().all(|(id, url)| {
            let stored = table.snapshots.records.get(&Value::Integer(*id)).and_then(|text| Value::parse(text).ok());
            stored.is_some_and(|snapshot| snapshot.string("manifest-list") == Ok(url))
        })
    }

    /// Whether this change may have been committed earlier, although the table lacks its snapshots, because they have since been
    /// expired. The client must then keep its data files, which later snapshots could still use.
    pub fn may_have_expired_from(&self, metadata: &Metadata) -> bool {
        let Body::Table(table) = &metadata.body else { return false };
        // Check the sequence number first. The check of parents below misses an expired snapshot if another branch begins at the
        // same snapshot, or after a cherry-pick.
        if self.sequence_number.is_some_and(|number| table.snapshots.has_expired(number)) {
            return true;
        }
        let records = &table.snapshots.records;
        let parents =
            BTreeSet::from_iter(records.texts().map(|it| Value::parse(it).ok()?.integer("parent-snapshot-id").ok()));
        let expired =
            Vec::from_iter(parents.iter().flatten().filter(|id| records.get(&Value::Integer(**id)).is_none()));
        // We know what followed this change's parent snapshot if a remaining snapshot is its child, or if the parent is still
        // current. Otherwise any expired snapshot could have been this change's.
        let is_successor_known = parents.contains(&self.parent) || self.parent == table.snapshots.current();
        expired.into_iter().any(|id| self.manifest_lists.contains_key(id) || !is_successor_known)
    }

    /// `base` is the current metadata with the URL of its file, or `None` if the table does not exist.
    pub fn apply(&self, base: Option<(Metadata, &str)>, env: &Environment) -> Result<Applied> {
        let manifest_lists = self.manifest_lists.values().cloned().collect();
        let Some((mut metadata, url)) = base else {
            return Ok(Applied {
                metadata: self.create(env)?,
                is_changed: true,
                manifest_lists,
                obsolete_files: Vec::new(),
            });
        };
        metadata.relocate(env.location)?;
        if let Some(source) = metadata.source_bucket() {
            return Err(Error::Invalid(format!(
                "The table is read-only here, because its files name the bucket {source}. Make a writable copy with \
                 CREATE TABLE AS SELECT"
            )));
        }
        let size_before = metadata.write(Writer::default())?;
        let text_before = metadata.write(size_before.with_buffer())?.text;
        self.run(&mut metadata, false)?;
        let size = metadata.write(Writer::default())?;
        let is_changed = size.bytes != size_before.bytes || metadata.write(size.with_buffer())?.text != text_before;
        drop(text_before);
        let mut obsolete_files = Vec::new();
        if is_changed {
            let mut unlogged = metadata.log_file(url);
            metadata.finish(env)?;
            unlogged.append(&mut metadata.limit_growth(&size_before)?);
            if is_enabled(&metadata.properties, "write.metadata.delete-after-commit.enabled") {
                obsolete_files.extend(unlogged.into_iter().filter_map(|entry| logged_file(&entry.text, env.location)));
                // Keep the file that this commit replaces, because concurrent requests may still be reading it.
                obsolete_files.retain(|file| file != url);
            }
        }
        Ok(Applied { metadata, is_changed, manifest_lists, obsolete_files })
    }

    fn create(&self, env: &Environment) -> Result<Metadata> {
        ensure!(self.is_create, "A commit that creates a table needs the requirement assert-create");
        let table = Table::new(self.format_version.unwrap_or(FORMAT_VERSION_DEFAULT))?;
        let mut metadata = Metadata::new(Body::Table(Box::new(table)), env);
        self.run(&mut metadata, true)?;
        metadata.finish_creation(env)?;
        Ok(metadata)
    }

    fn run(&self, metadata: &mut Metadata, is_new: bool) -> Result<()> {
        for requirement in self.requirements.items()? {
            if let Some(reason) = metadata.mismatch(&requirement.tree()?, is_new)? {
                return Err(Error::Conflict(format!("Requirement failed: {reason}")));
            }
        }
        self.updates.items()?.try_for_each(|update| metadata.update(update.tree()?, is_new))
    }
}

impl Metadata {
    fn mismatch(&self, requirement: &Value, is_new: bool) -> Result<Option<String>> {
        let subject = match (requirement.string("type")?, &self.body) {
            ("assert-create", _) => return Ok((!is_new).then(|| "table already exists".to_owned())),
            ("assert-table-uuid", _) => "UUID",
            (_, Body::View(_)) => "view UUID",
            (_, Body::Table(table)) => return table.mismatch(requirement),
        };
        let expected = requirement.string("uuid")?;
        let actual = self.uuid.as_deref().unwrap_or("null");
        let differs = !expected.eq_ignore_ascii_case(actual);
        Ok(differs.then(|| format!("{subject} does not match: expected {expected} != {actual}")))
    }

    fn update(&mut self, mut update: Value, is_new: bool) -> Result<()> {
        match (update.take("action").as_string("action")?, &mut self.body) {
            ("assign-uuid", _) => {
                let uuid = update.string("uuid")?;
                let assigned = self.uuid.get_or_insert_with(|| uuid.to_owned());
                ensure!(assigned.eq_ignore_ascii_case(uuid), "The UUID cannot be changed");
            }
            ("set-location", _) => {
                let is_same = update.string("location")?.trim_end_matches('/') == self.location;
                ensure!(is_new || is_same, "The location cannot be changed: the catalog has chosen {}", self.location);
            }
            ("set-properties", _) => {
                Object(&[("updates", TextMap)]).check("update", &mut update)?;
                for (name, value) in update.get("updates").members() {
                    let value = value.as_string(name)?;
                    self.change_property(name, Some(value), is_new)?;
                }
            }
            ("remove-properties", _) => {
                Object(&[("removals", List(&Text))]).check("update", &mut update)?;
                for name in update.items("removals") {
                    self.change_property(name.as_string("removals")?, None, is_new)?;
                }
            }
            (action, Body::Table(table)) => table.update(action, update, &self.location)?,
            (action, Body::View(view)) => view.update(action, update)?,
        }
        Ok(())
    }

    fn log_file(&mut self, url: &str) -> Vec<LogEntry> {
        let entries_max = self.property(LOGGED_FILES).and_then(number).unwrap_or(LOGGED_FILES_DEFAULT).max(1);
        if let Body::Table(table) = &mut self.body { table.log_file(url, entries_max) } else { Vec::new() }
    }

    pub(super) fn finish(&mut self, env: &Environment) -> Result<()> {
        self.uuid.get_or_insert_with(|| env.uuid());
        match &mut self.body {
            Body::Table(table) => table.finish(env.now()),
            Body::View(view) => view.finish(&self.properties, env.now())?,
        }
        self.validate()
    }

    /// Enforces the size limits. A table that exceeds them first drops its metadata log, and the dropped entries are returned.
    /// Without that, the log entry that each commit adds could make even a commit that shrinks the table fail.
    fn limit_growth(&mut self, before: &Writer) -> Result<Vec<LogEntry>> {
        let fits = |size: Writer| {
            size.bytes <= GROWN_BYTES_MAX.max(before.bytes) && size.elements <= GROWN_ELEMENTS_MAX.max(before.elements)
        };
        let mut unlogged = Vec::new();
        if !fits(self.write(Writer::default())?) {
            if let Body::Table(table) = &mut self.body {
                unlogged.append(&mut table.metadata_log.entries);
            }
            ensure!(
                fits(self.write(Writer::default())?),
                "The metadata is at its limit of {METADATA_BYTES_MAX} bytes or {ELEMENTS_MAX} elements. Expire snapshots"
            );
        }
        Ok(unlogged)
    }
}
