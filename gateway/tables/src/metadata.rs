//! The metadata files of tables (format versions 1 to 3) and views, and the requests that change them. There is no I/O here.
//!
//! Files and requests are untrusted. A file consists of *elements*: schemas, snapshots, properties, log entries and so on. Each is
//! parsed and checked alone, and then kept as text, which preserves unknown fields and bounds the memory. The cost of an update
//! does not depend on the size of the file: whatever has to visit all elements runs once, after the last update.

/// Returns `Error::Invalid` unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        match $condition {
            true => {}
            false => return Err($crate::error::Error::Invalid(format!($($message)+))),
        }
    };
}

mod change;
mod create;
mod definitions;
mod file;
mod json;
mod layout;
mod location;
mod primitive;
mod records;
mod schema;
mod shape;
mod snapshots;
mod summary;
mod table;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeMap;

pub use self::change::{Applied, Change};
use self::file::{Reader, Writer};
use self::json::{Value, quote};
pub use self::summary::{Column, SnapshotSummary, Summary};
use self::table::Table;
use self::view::View;
use crate::error::Result;
use crate::names::Kind;

pub const METADATA_BYTES_MAX: u64 = 16 << 20;
const ELEMENTS_MAX: usize = 100_000;

/// An upper bound on the memory for parsing, changing and serializing a file and a request of this total length.
///
/// The JSON text is in memory four times: as the input, as elements, and twice as the output. The indexes and the parsed tree of
/// an element can be much larger than their text, but the limits on the number of elements and of values in each bound them.
pub fn memory_for(bytes: u64) -> u64 {
    let structures = bytes.saturating_mul(64).min(48 << 20);
    bytes.saturating_mul(4).saturating_add(structures + (64 << 10))
}

#[derive(Debug, Clone, Copy)]
pub struct Environment<'a> {
    pub now_ms: u64,
    /// Becomes the UUID of a new table or view.
    pub random: [u8; 16],
    /// The URL of the directory of the table or view, without a trailing slash.
    pub location: &'a str,
}

impl Environment<'_> {
    fn now(&self) -> i64 {
        i64::try_from(self.now_ms).unwrap_or(i64::MAX)
    }

    fn uuid(&self) -> String {
        let mut bytes = self.random;
        bytes[6] = bytes[6] & 0x0f | 0x40;
        bytes[8] = bytes[8] & 0x3f | 0x80;
        let hex = format!("{:032x}", u128::from_be_bytes(bytes));
        [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
    }
}

type Properties = BTreeMap<String, String>;

fn is_enabled(properties: &Properties, name: &str) -> bool {
    properties.get(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// The contents of one metadata file.
pub struct Metadata {
    /// `None` only for a table of format version 1, where the UUID is optional.
    uuid: Option<String>,
    location: String,
    properties: Properties,
    body: Body,
    /// The JSON text of top-level fields that this module does not know.
    unknown: BTreeMap<String, String>,
}

enum Body {
    Table(Box<Table>),
    View(Box<View>),
}

impl std::fmt::Debug for Metadata {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Metadata").field("location", &self.location).finish_non_exhaustive()
    }
}

impl Metadata {
    pub fn parse(kind: Kind, file: &[u8]) -> Result<Self> {
        let mut file = Reader::new(file)?;
        let body = match kind {
            Kind::Table => Body::Table(Box::new(Table::read(&mut file)?)),
            Kind::View => Body::View(Box::new(View::read(&mut file)?)),
        };
        let uuid = match file.value(body.uuid_field())? {
            Value::Null if matches!(&body, Body::Table(table) if table.format_version == 1) => None,
            uuid => Some(uuid.as_string(body.uuid_field())?.to_owned()),
        };
        let location = file.value("location")?.as_string("location")?.trim_end_matches('/').to_owned();
        let mut properties = Properties::new();
        file.map("properties", &mut |name, value| {
            ensure!(!properties.contains_key(name), "The property {name} occurs twice");
            properties.insert(name.to_owned(), value.as_string(name)?.to_owned());
            Ok(())
        })?;
        let metadata = Self { uuid, location, properties, body, unknown: file.into_unknown()? };
        metadata.validate()?;
        Ok(metadata)
    }

    pub fn to_json(&self) -> Result<String> {
        let size = self.write(Writer::default())?;
        ensure!(size.bytes as u64 <= METADATA_BYTES_MAX, "The metadata has more than {METADATA_BYTES_MAX} bytes");
        ensure!(size.elements <= ELEMENTS_MAX, "The metadata has more than {ELEMENTS_MAX} elements");
        Ok(self.write(size.with_buffer())?.text.unwrap_or_default())
    }

    pub fn location(&self) -> &str {
        &self.location
    }

    pub fn property(&self, name: &str) -> Option<&str> {
        self.properties.get(name).map(String::as_str)
    }

    pub fn current_manifest_list(&self) -> Option<String> {
        let Body::Table(table) = &self.body else { return None };
        let snapshot = table.snapshots.records.get(&Value::Integer(table.snapshots.current()?))?;
        Some(Value::parse(snapshot).ok()?.string("manifest-list").ok()?.to_owned())
    }

    /// Checks the references between elements.
    fn validate(&self) -> Result<()> {
        ensure!(self.uuid.as_deref().is_none_or(primitive::is_uuid), "The UUID is malformed");
        ensure!(!self.location.is_empty(), "The location is empty");
        match &self.body {
            Body::Table(table) => table.validate(),
            Body::View(view) => view.schema().map(drop),
        }
    }

    fn write(&self, mut file: Writer) -> Result<Writer> {
        if let Some(uuid) = &self.uuid {
            file.field(self.body.uuid_field(), &quote(uuid));
        }
        file.field("location", &quote(&self.location));
        file.field("properties", "{");
        for (name, value) in &self.properties {
            file.element(&[&quote(name), ":", &quote(value)]);
        }
        file.push("}");
        match &self.body {
            Body::Table(table) => table.write(&mut file)?,
            Body::View(view) => view.write(&mut file),
        }
        for (name, text) in &self.unknown {
            file.field(name, text);
        }
        file.push("}");
        Ok(file)
    }
}

impl Body {
    fn uuid_field(&self) -> &'static str {
        match self {
            Self::Table(_) => "table-uuid",
            Self::View(_) => "view-uuid",
        }
    }
}
