//! Reads and writes the top level of a metadata file, and counts its elements.

use std::collections::BTreeMap;

use super::json::{Raw, Value, quote};
use super::shape::Shape;
use super::{ELEMENTS_MAX, METADATA_BYTES_MAX};
use crate::error::Result;

const UNKNOWN_FIELDS_MAX: usize = 100;

/// Reads the top-level fields of a metadata file. Reading a field removes it, so only the unknown fields remain at the end.
pub struct Reader<'a> {
    fields: BTreeMap<String, Raw<'a>>,
    elements: usize,
}

impl<'a> Reader<'a> {
    pub fn new(file: &'a [u8]) -> Result<Self> {
        ensure!(file.len() as u64 <= METADATA_BYTES_MAX, "The metadata has more than {METADATA_BYTES_MAX} bytes");
        let mut members = Raw::new(file)?.members()?;
        let mut fields = BTreeMap::new();
        while let Some((name, value)) = members.next_member()? {
            ensure!(fields.len() < 2 * UNKNOWN_FIELDS_MAX, "The metadata has too many unknown fields");
            ensure!(!fields.contains_key(&name), "The key {name} occurs twice");
            fields.insert(name, value);
        }
        Ok(Self { fields, elements: 0 })
    }

    pub fn take(&mut self, name: &str) -> Raw<'a> {
        self.fields.remove(name).unwrap_or(Raw::NULL)
    }

    pub fn value(&mut self, name: &str) -> Result<Value> {
        self.take(name).tree()
    }

    /// The field is required unless there is a default.
    pub fn integer(&mut self, name: &str, shape: &Shape, default: Option<i64>) -> Result<i64> {
        match (self.value(name)?, default) {
            (Value::Null, Some(default)) => Ok(default),
            (mut value, _) => shape.check(name, &mut value).and_then(|()| value.as_integer(name)),
        }
    }

    pub fn list(&mut self, name: &str, visit: &mut dyn FnMut(Value) -> Result<()>) -> Result<()> {
        self.take(name).items()?.try_for_each(|item| visit(self.element(item)?))
    }

    pub fn map(&mut self, name: &str, visit: &mut dyn FnMut(&str, Value) -> Result<()>) -> Result<()> {
        let mut members = self.take(name).members()?;
        while let Some((key, value)) = members.next_member()? {
            visit(&key, self.element(value)?)?;
        }
        Ok(())
    }

    fn element(&mut self, element: Raw) -> Result<Value> {
        self.elements += 1;
        ensure!(self.elements <= ELEMENTS_MAX, "The metadata has more than {ELEMENTS_MAX} elements");
        element.tree()
    }

    pub fn into_unknown(self) -> Result<BTreeMap<String, String>> {
        ensure!(self.fields.len() <= UNKNOWN_FIELDS_MAX, "The metadata has too many unknown fields");
        let mut unknown = BTreeMap::new();
        for (name, value) in self.fields {
            unknown.insert(name, value.tree()?.to_text());
        }
        Ok(unknown)
    }
}

/// Writes a metadata file. `Writer::default()` has no buffer, and only counts the bytes and elements.
#[derive(Default)]
pub struct Writer {
    pub text: Option<String>,
    pub bytes: usize,
    pub elements: usize,
    separator: &'static str,
}

impl Writer {
    /// A new writer with a buffer of exactly the size that this one has measured.
    pub fn with_buffer(&self) -> Self {
        Self { text: Some(String::with_capacity(self.bytes)), ..Self::default() }
    }

    pub fn push(&mut self, part: &str) {
        self.bytes += part.len();
        if let Some(text) = &mut self.text {
            text.push_str(part);
        }
    }

    /// `text` is the whole value, or the opening bracket before its elements.
    pub fn field(&mut self, name: &str, text: &str) {
        for part in [if self.bytes == 0 { "{" } else { "," }, &quote(name), ":", text] {
            self.push(part);
        }
        self.separator = "";
    }

    pub fn integer(&mut self, name: &str, value: i64) {
        self.field(name, &value.to_string());
    }

    pub fn element(&mut self, parts: &[&str]) {
        self.push(self.separator);
        parts.iter().for_each(|part| self.push(part));
        self.separator = ",";
        self.elements += 1;
    }
}
