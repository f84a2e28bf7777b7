//! The fields and updates that only views have.

use std::collections::BTreeSet;

use super::definitions::{Definitions, Format};
use super::file::{Reader, Writer};
use super::json::Value;
use super::primitive::number;
use super::records::Log;
use super::schema::SCHEMAS;
use super::shape::Shape::{self, Integer, List, Object, Optional, Text, TextMap, TextWhere};
use super::shape::{ID, UNSIGNED};
use super::{Properties, is_enabled};
use crate::error::{Error, Result};

pub const FORMAT_VERSION: i64 = 1;
const HISTORY_SIZE: &str = "version.history.num-entries";
const HISTORY_SIZE_DEFAULT: usize = 10;
const MAY_DROP_DIALECT: &str = "replace.drop-dialect.allowed";

static VERSIONS: Format = Format {
    noun: "view version",
    list_field: "versions",
    id_field: "version-id",
    first_id: 1,
    compared: &["schema-id", "summary", "representations", "default-catalog", "default-namespace"],
    check: |version| VERSION.check("view-version", version).and_then(|()| dialects(version).map(drop)),
};

const VERSION: Shape = Object(&[
    ("schema-id", ID),
    ("timestamp-ms", UNSIGNED),
    ("summary", TextMap),
    ("representations", List(&Object(&[("type", Text)]))),
    ("default-catalog", Optional(&Text)),
    ("default-namespace", List(&TextWhere(|level| !level.contains('\0')))),
]);

/// The dialect and the text of each SQL representation.
pub fn queries(version: &Value) -> Result<Vec<(String, String)>> {
    let mut queries = Vec::new();
    for representation in version.items("representations") {
        if representation.string("type")?.eq_ignore_ascii_case("sql") {
            queries.push((representation.string("dialect")?.to_owned(), representation.string("sql")?.to_owned()));
        }
    }
    Ok(queries)
}

fn dialects(version: &Value) -> Result<BTreeSet<String>> {
    let mut dialects = BTreeSet::new();
    for (dialect, _) in queries(version)? {
        if let Some(repeated) = dialects.replace(dialect.to_lowercase()) {
            return Err(Error::RepeatedDialect(repeated));
        }
    }
    Ok(dialects)
}

pub struct View {
    pub schemas: Definitions,
    pub versions: Definitions,
    pub log: Log,
    /// The current version id before the change that is being applied. `previous_highest` is the highest id at that time.
    previous: Option<i64>,
    previous_highest: Option<i64>,
}

impl View {
    pub fn new() -> Self {
        Self {
            schemas: Definitions::new(&SCHEMAS),
            versions: Definitions::new(&VERSIONS),
            log: Log::new("version-log", "version-id"),
            previous: None,
            previous_highest: None,
        }
    }

    pub fn read(file: &mut Reader) -> Result<Self> {
        file.integer("format-version", &Integer(FORMAT_VERSION, FORMAT_VERSION), None)?;
        let mut view = Self::new();
        view.schemas.read(file)?;
        view.versions.read(file)?;
        view.versions.current = file.integer("current-version-id", &ID, None)?;
        view.log.read(file, &ID)?;
        view.reset_change();
        Ok(view)
    }

    pub fn write(&self, file: &mut Writer) {
        file.integer("format-version", FORMAT_VERSION);
        file.integer("current-version-id", self.versions.current);
        self.schemas.write(file);
        self.versions.write(file);
        self.log.write(file);
    }

    pub fn schema(&self) -> Result<Value> {
        let id = self.versions.get_current()?.integer("schema-id")?;
        self.schemas.get(id)
    }

    pub fn update(&mut self, action: &str, mut update: Value) -> Result<()> {
        match action {
            "upgrade-format-version" => {
                ensure!(update.integer("format-version")? == FORMAT_VERSION, "Views have only format version 1")
            }
            "add-schema" => _ = self.schemas.add(update.take("schema"), None)?,
            "add-view-version" => {
                let mut version = update.take("view-version");
                version.set("schema-id", Value::Integer(self.schemas.resolve(version.integer("schema-id")?)?));
                self.versions.add(version, None)?;
            }
            "set-current-view-version" => {
                self.versions.current = self.versions.resolve(update.integer("view-version-id")?)?
            }
            _ => return Err(Error::Invalid(format!("The update {action} does not apply to a view"))),
        }
        Ok(())
    }

    /// Call after all updates of a change. Logs the current version, and expires the oldest versions, except those that the
    /// change added.
    pub fn finish(&mut self, properties: &Properties, now_ms: i64) -> Result<()> {
        let is_added = |id| Some(id) > self.previous_highest;
        let current = self.versions.current;
        let version = self.versions.get_current()?;
        if let Some(previous) = self.previous.filter(|_| !is_enabled(properties, MAY_DROP_DIALECT)) {
            let keeps_dialects = dialects(&self.versions.get(previous)?)?.is_subset(&dialects(&version)?);
            ensure!(keeps_dialects, "The new version of the view lacks a dialect, which needs {MAY_DROP_DIALECT}=true");
        }
        if self.previous != Some(current) {
            let time_ms = if is_added(current) { version.integer("timestamp-ms")? } else { now_ms };
            self.log.push(time_ms, Value::Integer(current));
        }
        let size = properties.get(HISTORY_SIZE).map_or(HISTORY_SIZE_DEFAULT, |text| number(text).unwrap_or(0));
        ensure!(size > 0, "The property {HISTORY_SIZE} must be a positive integer");
        let mut expired = self.versions.ids();
        let excess = expired.len().saturating_sub(size);
        expired.retain(|id| *id != current && !is_added(*id));
        expired.truncate(excess);
        self.versions.remove(&expired)?;
        self.log.expire(&|id| self.versions.contains(id));
        self.reset_change();
        Ok(())
    }

    fn reset_change(&mut self) {
        self.previous = Some(self.versions.current);
        self.previous_highest = self.versions.ids().pop();
        self.schemas.last_added = None;
        self.versions.last_added = None;
    }
}
