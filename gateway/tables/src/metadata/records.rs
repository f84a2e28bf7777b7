//! Lists whose elements are stored unchanged: `Records` have a unique key, and a `Log` is ordered by time.

use std::collections::BTreeMap;

use super::file::{Reader, Writer};
use super::json::Value;
use super::shape::{Shape, UNSIGNED};
use crate::error::Result;

/// The Java client refuses a table if a time in one of its logs is more than this before the time of the previous entry.
pub const CLOCK_SKEW_MS_MAX: i64 = 60_000;

pub struct Records {
    list_field: &'static str,
    key_field: &'static str,
    shape: &'static Shape,
    /// The index of each element in `texts`, by the JSON text of its key.
    positions: BTreeMap<String, usize>,
    /// A removed element leaves a gap.
    texts: Vec<Option<String>>,
}

impl Records {
    pub fn new(list_field: &'static str, key_field: &'static str, shape: &'static Shape) -> Self {
        Self { list_field, key_field, shape, positions: BTreeMap::new(), texts: Vec::new() }
    }

    pub fn read(&mut self, file: &mut Reader, check: &dyn Fn(&Value) -> Result<()>) -> Result<()> {
        file.list(self.list_field, &mut |mut value| {
            let key = value.get(self.key_field);
            ensure!(self.get(key).is_none(), "The id {} occurs twice in {}", key.to_text(), self.list_field);
            self.put(&mut value)?;
            check(&value)
        })
    }

    pub fn write(&self, file: &mut Writer) {
        file.field(self.list_field, "[");
        self.texts().for_each(|text| file.element(&[text]));
        file.push("]");
    }

    /// In the order of their addition.
    pub fn texts(&self) -> impl DoubleEndedIterator<Item = &String> {
        self.texts.iter().flatten()
    }

    pub fn get(&self, key: &Value) -> Option<&str> {
        self.texts[*self.positions.get(&key.to_text())?].as_deref()
    }

    /// Whether an element with this key exists, or has been removed since the file was read.
    pub fn has_seen(&self, key: &Value) -> bool {
        self.positions.contains_key(&key.to_text())
    }

    pub fn put(&mut self, value: &mut Value) -> Result<()> {
        self.shape.check(self.list_field, value)?;
        let position = *self.positions.entry(value.get(self.key_field).to_text()).or_insert(self.texts.len());
        if position == self.texts.len() {
            self.texts.push(None);
        }
        self.texts[position] = Some(value.to_text());
        Ok(())
    }

    pub fn remove(&mut self, key: &Value) {
        if let Some(position) = self.positions.get(&key.to_text()) {
            self.texts[*position] = None;
        }
    }
}

pub struct LogEntry {
    pub timestamp_ms: i64,
    /// The id of the snapshot or view version that the entry refers to. `None` in the metadata log.
    pub id: Option<i64>,
    pub text: String,
}

pub struct Log {
    list_field: &'static str,
    subject_field: &'static str,
    pub entries: Vec<LogEntry>,
}

impl Log {
    pub fn new(list_field: &'static str, subject_field: &'static str) -> Self {
        Self { list_field, subject_field, entries: Vec::new() }
    }

    pub fn read(&mut self, file: &mut Reader, subject_shape: &Shape) -> Result<()> {
        file.list(self.list_field, &mut |mut entry| {
            let text = entry.to_text();
            let timestamp_ms = entry.integer("timestamp-ms")?;
            let id = entry.integer(self.subject_field).ok();
            UNSIGNED.check("timestamp-ms", &mut Value::Integer(timestamp_ms))?;
            subject_shape.check(self.subject_field, &mut entry.take(self.subject_field))?;
            self.entries.push(LogEntry { timestamp_ms, id, text });
            Ok(())
        })
    }

    pub fn write(&self, file: &mut Writer) {
        file.field(self.list_field, "[");
        self.entries.iter().for_each(|entry| file.element(&[&entry.text]));
        file.push("]");
    }

    pub fn last_ms(&self) -> i64 {
        self.entries.last().map_or(0, |entry| entry.timestamp_ms)
    }

    pub fn push(&mut self, timestamp_ms: i64, subject: Value) {
        let mut entry = Value::Object(vec![(self.subject_field.to_owned(), subject)]);
        entry.set("timestamp-ms", Value::Integer(timestamp_ms));
        self.entries.push(LogEntry { timestamp_ms, id: entry.integer(self.subject_field).ok(), text: entry.to_text() });
    }

    /// Removes all entries up to the last one whose snapshot or view version is gone. Removing only that entry would leave a gap,
    /// and a query for a time in the gap would find the entry before it.
    pub fn expire(&mut self, exists: &dyn Fn(i64) -> bool) {
        if let Some(last) = self.entries.iter().rposition(|entry| !entry.id.is_some_and(exists)) {
            self.entries.drain(..=last);
        }
    }

    pub fn check_order(&self, updated_ms: i64) -> Result<()> {
        let times = self.entries.iter().map(|entry| entry.timestamp_ms).chain([updated_ms]);
        let is_ordered = times.is_sorted_by(|earlier, later| earlier - later <= CLOCK_SKEW_MS_MAX);
        ensure!(is_ordered, "The times in {} and last-updated-ms are out of order", self.list_field);
        Ok(())
    }
}
