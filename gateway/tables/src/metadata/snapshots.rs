//! The snapshots of a table, with their branches and tags, their log, and the counters for sequence numbers and row ids.

use std::collections::BTreeMap;

use super::file::{Reader, Writer};
use super::json::{KEY_BYTES_MAX, Value, quote};
use super::records::{CLOCK_SKEW_MS_MAX, Log, Records};
use super::shape::Shape::{self, Integer, List, Object, Optional, Text, TextMap, TextWhere};
use super::shape::{INT, LONG, UNSIGNED};
use crate::error::{Error, Result};

const MAIN: &str = "main";
const NO_SNAPSHOT: i64 = -1;

const SNAPSHOT: Shape = Object(&[
    ("snapshot-id", LONG),
    ("parent-snapshot-id", Optional(&LONG)),
    ("sequence-number", Optional(&UNSIGNED)),
    ("timestamp-ms", UNSIGNED),
    ("manifest-list", Optional(&Text)),
    ("manifests", Optional(&List(&Text))),
    ("summary", Optional(&TextMap)),
    ("schema-id", Optional(&INT)),
    ("first-row-id", Optional(&UNSIGNED)),
    ("added-rows", Optional(&UNSIGNED)),
    ("key-id", Optional(&Text)),
]);

const REF: Shape = Object(&[
    ("snapshot-id", LONG),
    ("type", TextWhere(|text| matches!(text, "branch" | "tag"))),
    ("min-snapshots-to-keep", Optional(&Integer(1, i32::MAX as i64))),
    ("max-snapshot-age-ms", Optional(&Integer(1, i64::MAX))),
    ("max-ref-age-ms", Optional(&Integer(1, i64::MAX))),
]);

pub struct Ref {
    pub snapshot_id: i64,
    /// `branch` or `tag`.
    noun: &'static str,
    text: String,
}

pub struct Snapshots {
    pub records: Records,
    pub refs: BTreeMap<String, Ref>,
    pub log: Log,
    last_sequence_number: i64,
    next_row_id: i64,
    /// The current snapshot before the change that is being applied.
    previous: Option<i64>,
    /// The times of the snapshots that this change adds, by id.
    added: BTreeMap<i64, i64>,
}

impl Snapshots {
    pub fn new() -> Self {
        Self {
            records: Records::new("snapshots", "snapshot-id", &SNAPSHOT),
            refs: BTreeMap::new(),
            log: Log::new("snapshot-log", "snapshot-id"),
            last_sequence_number: 0,
            next_row_id: 0,
            previous: None,
            added: BTreeMap::new(),
        }
    }

    pub fn read(&mut self, file: &mut Reader, format_version: i64) -> Result<()> {
        let last = file.integer("last-sequence-number", &UNSIGNED, (format_version == 1).then_some(0))?;
        self.last_sequence_number = if format_version == 1 { 0 } else { last };
        self.next_row_id = file.integer("next-row-id", &UNSIGNED, (format_version < 3).then_some(0))?;
        self.records.read(file, &|snapshot| check(snapshot, self.last_sequence_number))?;
        file.map("refs", &mut |name, value| {
            ensure!(!self.refs.contains_key(name), "The branch or tag {name} occurs twice");
            self.set_ref(name, value)
        })?;
        let current = file.integer("current-snapshot-id", &LONG, Some(NO_SNAPSHOT))?;
        if current != NO_SNAPSHOT && self.current().is_none() {
            self.set_ref(MAIN, Value::parse(&format!(r#"{{"snapshot-id":{current},"type":"branch"}}"#))?)?;
        }
        self.previous = self.current();
        ensure!(self.previous.unwrap_or(NO_SNAPSHOT) == current, "The current snapshot is not that of the main branch");
        self.log.read(file, &LONG)
    }

    pub fn write(&self, file: &mut Writer, format_version: i64) {
        if format_version >= 2 {
            file.integer("last-sequence-number", self.last_sequence_number);
        }
        if format_version >= 3 {
            file.integer("next-row-id", self.next_row_id);
        }
        // If there is no current snapshot, write `NO_SNAPSHOT`, because older readers require the field. Format version 3 forbids
        // that value.
        if let Some(id) = self.current().or((format_version < 3).then_some(NO_SNAPSHOT)) {
            file.integer("current-snapshot-id", id);
        }
        file.field("refs", "{");
        self.refs.iter().for_each(|(name, target)| file.element(&[&quote(name), ":", &target.text]));
        file.push("}");
        self.records.write(file);
        self.log.write(file);
    }

    pub fn current(&self) -> Option<i64> {
        self.refs.get(MAIN).map(|main| main.snapshot_id)
    }

    /// Whether this sequence number has been assigned, and no remaining snapshot has it.
    pub fn has_expired(&self, sequence_number: i64) -> bool {
        let mut numbers = self.records.texts().filter_map(|it| Value::parse(it).ok()?.integer("sequence-number").ok());
        (1..=self.last_sequence_number).contains(&sequence_number) && numbers.all(|it| it != sequence_number)
    }

    /// Describes how a branch or tag differs from what the client expects.
    pub fn ref_mismatch(&self, name: &str, expected: Option<i64>) -> Option<String> {
        match (self.refs.get(name), expected) {
            (None, None) => None,
            (None, Some(id)) => Some(format!("branch or tag {name} is missing, expected {id}")),
            (Some(Ref { noun, .. }), None) => Some(format!("{noun} {name} was created concurrently")),
            (Some(Ref { noun, snapshot_id, .. }), Some(id)) => {
                (*snapshot_id != id).then(|| format!("{noun} {name} has changed: expected id {id} != {snapshot_id}"))
            }
        }
    }

    pub fn add(&mut self, mut snapshot: Value, format_version: i64) -> Result<()> {
        let id = snapshot.integer("snapshot-id")?;
        ensure!(!self.records.has_seen(&Value::Integer(id)), "The snapshot {id} already exists");
        self.records.put(&mut snapshot)?;
        if format_version >= 2 {
            let number = snapshot.integer("sequence-number").unwrap_or(0);
            let last = self.last_sequence_number;
            // A snapshot without a parent may have an old sequence number, because it inherits no files. `REPLACE TABLE` relies
            // on this.
            if number <= last && !snapshot.get("parent-snapshot-id").is_null() {
                return Err(Error::Conflict(format!("The sequence number {number} is stale: the table is at {last}")));
            }
            self.last_sequence_number = last.max(number);
        }
        if format_version >= 3 {
            let first = snapshot.integer("first-row-id")?;
            let next = self.next_row_id;
            if first < next {
                return Err(Error::Conflict(format!("The first-row-id {first} is stale: the table is at {next}")));
            }
            let end = first.checked_add(snapshot.integer("added-rows")?);
            self.next_row_id = end.ok_or_else(|| Error::invalid("The row ids exceed 63 bits"))?;
        }
        self.added.insert(id, snapshot.integer("timestamp-ms")?);
        check(&snapshot, self.last_sequence_number)
    }

    pub fn set_ref(&mut self, name: &str, mut target: Value) -> Result<()> {
        REF.check("refs", &mut target)?;
        ensure!(name.len() <= KEY_BYTES_MAX, "The name of a branch or tag has more than {KEY_BYTES_MAX} bytes");
        let snapshot_id = target.integer("snapshot-id")?;
        let exists = self.records.get(&Value::Integer(snapshot_id)).is_some();
        ensure!(exists, "The branch or tag {name} names the unknown snapshot {snapshot_id}");
        let noun = if target.string("type")? == "tag" { "tag" } else { "branch" };
        if noun == "tag" {
            ensure!(name != MAIN, "A tag cannot have the name main");
            for field in ["min-snapshots-to-keep", "max-snapshot-age-ms"] {
                ensure!(target.get(field).is_null(), "A tag cannot have {field}");
            }
        }
        self.refs.insert(name.to_owned(), Ref { snapshot_id, noun, text: target.to_text() });
        Ok(())
    }

    /// Call after all updates of a change. Adds at most one entry to the snapshot log, because no reader saw the states in
    /// between.
    pub fn finish(&mut self, now_ms: i64) {
        let exists = |id| self.records.get(&Value::Integer(id)).is_some();
        self.refs.retain(|_, target| exists(target.snapshot_id));
        self.log.expire(&exists);
        let current = self.current();
        let logged = self.log.entries.last().and_then(|entry| entry.id);
        if let Some(id) = current.filter(|_| current != self.previous || current != logged) {
            // Clamp the client's timestamp, so that a wrong clock neither puts the log out of order nor moves all later entries
            // into the future.
            let claimed_ms = self.added.get(&id).copied().unwrap_or(now_ms);
            let time_ms = claimed_ms.min(now_ms.saturating_add(CLOCK_SKEW_MS_MAX)).max(self.log.last_ms());
            self.log.push(time_ms, Value::Integer(id));
        }
        self.previous = current;
        self.added.clear();
    }
}

fn check(snapshot: &Value, last_sequence_number: i64) -> Result<()> {
    let id = snapshot.integer("snapshot-id")?;
    let has = |name| !snapshot.get(name).is_null();
    ensure!(id != NO_SNAPSHOT, "A snapshot cannot have the id {id}");
    ensure!(has("manifest-list") || has("manifests"), "The snapshot {id} has no manifest-list");
    ensure!(has("added-rows") || !has("first-row-id"), "The snapshot {id} has first-row-id without added-rows");
    let number = snapshot.integer("sequence-number").unwrap_or(0);
    ensure!(number <= last_sequence_number, "The sequence number of the snapshot {id} exceeds {last_sequence_number}");
    Ok(())
}
