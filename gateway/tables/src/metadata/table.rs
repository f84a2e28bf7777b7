//! The fields, requirements and updates that only tables have.

use super::definitions::Definitions;
use super::file::{Reader, Writer};
use super::json::Value;
use super::layout::{self, FIRST_PARTITION_ID, ORDERS, SPECS, UNSORTED_ID};
use super::location::check_file;
use super::records::{Log, LogEntry, Records};
use super::schema::{Fields, SCHEMAS};
use super::shape::Shape::{self, Integer, List, Object, Optional, Text, TextMap, TextWhere};
use super::shape::{ID, INT, LONG, UNSIGNED};
use super::snapshots::Snapshots;
use crate::error::{Error, Result};

pub const FORMAT_VERSION_DEFAULT: i64 = 2;
const FORMAT_VERSION: Shape = Integer(1, 3);

const BLOB: Shape = Object(&[
    ("type", Text),
    ("snapshot-id", LONG),
    ("sequence-number", LONG),
    ("fields", List(&INT)),
    ("properties", Optional(&TextMap)),
]);
const STATISTICS: Shape = Object(&[
    ("snapshot-id", LONG),
    ("statistics-path", Text),
    ("file-size-in-bytes", UNSIGNED),
    ("file-footer-size-in-bytes", UNSIGNED),
    ("blob-metadata", List(&BLOB)),
]);
const PARTITION_STATISTICS: Shape =
    Object(&[("snapshot-id", LONG), ("statistics-path", Text), ("file-size-in-bytes", UNSIGNED)]);
const ENCRYPTION_KEY: Shape = Object(&[
    ("key-id", Text),
    ("encrypted-key-metadata", TextWhere(is_base64)),
    ("encrypted-by-id", Optional(&Text)),
    ("properties", Optional(&TextMap)),
]);

fn is_base64(text: &str) -> bool {
    let digits = text.trim_end_matches('=');
    matches!((digits.len() % 4, text.len() - digits.len()), (0 | 2 | 3, 0) | (2, 2) | (3, 1))
        && digits.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/'))
}

pub struct Table {
    pub format_version: i64,
    pub updated_ms: i64,
    pub schemas: Definitions,
    pub specs: Definitions,
    pub orders: Definitions,
    pub snapshots: Snapshots,
    pub metadata_log: Log,
    last_column_id: i64,
    last_partition_id: i64,
    statistics: Records,
    partition_statistics: Records,
    encryption_keys: Records,
}

impl Table {
    pub fn new(format_version: i64) -> Result<Self> {
        FORMAT_VERSION.check("format-version", &mut Value::Integer(format_version))?;
        Ok(Self {
            format_version,
            updated_ms: 0,
            schemas: Definitions::new(&SCHEMAS),
            specs: Definitions::new(&SPECS),
            orders: Definitions::new(&ORDERS),
            snapshots: Snapshots::new(),
            metadata_log: Log::new("metadata-log", "metadata-file"),
            last_column_id: 0,
            last_partition_id: FIRST_PARTITION_ID - 1,
            statistics: Records::new("statistics", "snapshot-id", &STATISTICS),
            partition_statistics: Records::new("partition-statistics", "snapshot-id", &PARTITION_STATISTICS),
            encryption_keys: Records::new("encryption-keys", "key-id", &ENCRYPTION_KEY),
        })
    }

    pub fn read(file: &mut Reader) -> Result<Self> {
        let mut table = Self::new(file.integer("format-version", &INT, None)?)?;
        table.schemas.read(file)?;
        table.specs.read(file)?;
        table.orders.read(file)?;
        table.read_version_1(file)?;
        let in_version_1 = |default| (table.format_version == 1).then_some(default);
        table.schemas.current = file.integer("current-schema-id", &ID, table.schemas.last_added.take())?;
        table.specs.current = file.integer("default-spec-id", &ID, table.specs.last_added.take())?;
        table.orders.current = file.integer("default-sort-order-id", &ID, table.orders.last_added.take())?;
        table.last_partition_id = file.integer("last-partition-id", &INT, in_version_1(table.last_partition_id))?;
        table.last_column_id = file.integer("last-column-id", &ID, None)?;
        table.updated_ms = file.integer("last-updated-ms", &UNSIGNED, None)?;
        table.snapshots.read(file, table.format_version)?;
        table.metadata_log.read(file, &Text)?;
        for records in [&mut table.statistics, &mut table.partition_statistics, &mut table.encryption_keys] {
            records.read(file, &|_| Ok(()))?;
        }
        Ok(table)
    }

    /// Derives the fields that are optional in format version 1.
    fn read_version_1(&mut self, file: &mut Reader) -> Result<()> {
        let schema = file.take("schema");
        let spec = file.take("partition-spec");
        if self.format_version > 1 {
            return Ok(());
        }
        if self.schemas.is_empty() {
            self.schemas.add(schema.tree()?, schema.integer("schema-id").ok())?;
        }
        if self.specs.is_empty() {
            self.specs.add(layout::with_fields(spec.tree()?), None)?;
        }
        for id in self.specs.ids() {
            for field in self.specs.get(id)?.items("fields") {
                self.last_partition_id = self.last_partition_id.max(field.integer("field-id")?);
            }
        }
        self.add_default_layout()
    }

    pub fn write(&self, file: &mut Writer) -> Result<()> {
        file.integer("format-version", self.format_version);
        file.integer("last-updated-ms", self.updated_ms);
        file.integer("last-column-id", self.last_column_id);
        file.integer("last-partition-id", self.last_partition_id);
        file.integer("current-schema-id", self.schemas.current);
        file.integer("default-spec-id", self.specs.current);
        file.integer("default-sort-order-id", self.orders.current);
        if self.format_version == 1 {
            file.field("schema", &self.schemas.get_current()?.to_text());
            file.field("partition-spec", &self.specs.get_current()?.get("fields").to_text());
        }
        self.schemas.write(file);
        self.specs.write(file);
        self.orders.write(file);
        self.snapshots.write(file, self.format_version);
        self.metadata_log.write(file);
        self.statistics.write(file);
        self.partition_statistics.write(file);
        if self.encryption_keys.texts().next().is_some() {
            self.encryption_keys.write(file);
        }
        Ok(())
    }

    pub fn validate(&self) -> Result<()> {
        let fields = Fields::of(&mut self.schemas.get_current()?)?;
        layout::validate(&self.specs, &self.orders, &fields)?;
        self.snapshots.log.check_order(self.updated_ms)?;
        self.metadata_log.check_order(self.updated_ms)
    }

    /// Describes why the requirement does not hold, in the words that Iceberg's test suites expect.
    pub fn mismatch(&self, requirement: &Value) -> Result<Option<String>> {
        let field = requirement.string("type")?.trim_start_matches("assert-");
        let (subject, actual) = match field {
            "last-assigned-field-id" => ("last assigned field id", self.last_column_id),
            "current-schema-id" => ("current schema", self.schemas.current),
            "last-assigned-partition-id" => ("last assigned partition id", self.last_partition_id),
            "default-spec-id" => ("default partition spec", self.specs.current),
            "default-sort-order-id" => ("default sort order", self.orders.current),
            "ref-snapshot-id" => {
                let expected = match requirement.get("snapshot-id") {
                    Value::Null => None,
                    id => Some(id.as_integer("snapshot-id")?),
                };
                return Ok(self.snapshots.ref_mismatch(requirement.string("ref")?, expected));
            }
            _ => return Err(Error::Invalid(format!("The requirement assert-{field} does not apply to a table"))),
        };
        let expected = requirement.integer(field)?;
        Ok((expected != actual).then(|| format!("{subject} changed: expected id {expected} != {actual}")))
    }

    pub fn update(&mut self, action: &str, mut update: Value, location: &str) -> Result<()> {
        match action {
            "upgrade-format-version" => {
                let version = update.integer("format-version")?;
                FORMAT_VERSION.check("format-version", &mut Value::Integer(version))?;
                ensure!(
                    version >= self.format_version,
                    "Cannot downgrade v{} table to v{version}",
                    self.format_version
                );
                self.format_version = version;
            }
            "add-schema" => self.add_schema(update.take("schema"))?,
            "set-current-schema" => self.schemas.current = self.schemas.resolve(update.integer("schema-id")?)?,
            "remove-schemas" => self.schemas.remove(&update.integers("schema-ids")?)?,
            "add-spec" => self.add_spec(update.take("spec"))?,
            "set-default-spec" => self.specs.current = self.specs.resolve(update.integer("spec-id")?)?,
            "remove-partition-specs" => self.specs.remove(&update.integers("spec-ids")?)?,
            "add-sort-order" => _ = self.add_order(update.take("sort-order"))?,
            "set-default-sort-order" => self.orders.current = self.orders.resolve(update.integer("sort-order-id")?)?,
            "add-snapshot" => {
                check_file(update.get("snapshot").string("manifest-list")?, location)?;
                self.snapshots.add(update.take("snapshot"), self.format_version)?;
            }
            "remove-snapshots" => {
                for id in update.integers("snapshot-ids")? {
                    for records in [&mut self.snapshots.records, &mut self.statistics, &mut self.partition_statistics] {
                        records.remove(&Value::Integer(id));
                    }
                }
            }
            "set-snapshot-ref" => self.snapshots.set_ref(update.take("ref-name").as_string("ref-name")?, update)?,
            "remove-snapshot-ref" => _ = self.snapshots.refs.remove(update.string("ref-name")?),
            "set-statistics" => put_statistics(&mut self.statistics, update.take("statistics"), location)?,
            "remove-statistics" => self.statistics.remove(&Value::Integer(update.integer("snapshot-id")?)),
            "set-partition-statistics" => {
                put_statistics(&mut self.partition_statistics, update.take("partition-statistics"), location)?
            }
            "remove-partition-statistics" => {
                self.partition_statistics.remove(&Value::Integer(update.integer("snapshot-id")?))
            }
            "add-encryption-key" => {
                let mut key = update.take("encryption-key");
                // Keep an existing key with this id: replacing it would make the files that it encrypts unreadable.
                if self.encryption_keys.get(key.get("key-id")).is_none() {
                    self.encryption_keys.put(&mut key)?;
                }
            }
            "remove-encryption-key" => self.encryption_keys.remove(&Value::String(update.string("key-id")?.to_owned())),
            _ => return Err(Error::Invalid(format!("The update {action} does not apply to a table"))),
        }
        Ok(())
    }

    pub fn add_schema(&mut self, mut schema: Value) -> Result<()> {
        let fields = Fields::of(&mut schema)?;
        if let Some(feature) = &fields.needing_version_3 {
            ensure!(self.format_version >= 3, "{feature} is not supported until v3. Set format-version to 3");
        }
        self.last_column_id = self.last_column_id.max(fields.highest_id());
        self.schemas.add(schema, None).map(drop)
    }

    pub fn add_spec(&mut self, mut spec: Value) -> Result<()> {
        for (field, sequential_id) in spec.items_mut("fields").iter_mut().zip(FIRST_PARTITION_ID..) {
            let is_version_1 = self.format_version == 1;
            if field.get("field-id").is_null() {
                let id = if is_version_1 { sequential_id } else { self.last_partition_id.saturating_add(1) };
                field.set("field-id", Value::Integer(id));
            }
            let id = field.integer("field-id")?;
            ensure!(!is_version_1 || id == sequential_id, "Format version 1 needs sequential partition field ids");
            self.last_partition_id = self.last_partition_id.max(id);
        }
        self.specs.add(spec, None).map(drop)
    }

    pub fn add_order(&mut self, order: Value) -> Result<i64> {
        let fixed_id = order.items("fields").is_empty().then_some(UNSORTED_ID);
        self.orders.add(order, fixed_id)
    }

    /// Adds defaults: a table without a partition spec is unpartitioned, and one without a sort order is unsorted.
    pub fn add_default_layout(&mut self) -> Result<()> {
        for definitions in [&mut self.specs, &mut self.orders] {
            if definitions.is_empty() {
                definitions.add(layout::with_fields(Value::Array(Vec::new())), Some(0))?;
            }
        }
        Ok(())
    }

    /// Adds the file that is being replaced to the metadata log, and returns the entries that no longer fit.
    pub fn log_file(&mut self, url: &str, entries_max: usize) -> Vec<LogEntry> {
        self.metadata_log.push(self.updated_ms, Value::String(url.to_owned()));
        let excess = self.metadata_log.entries.len().saturating_sub(entries_max);
        self.metadata_log.entries.drain(..excess).collect()
    }

    /// Call after all updates of a change.
    pub fn finish(&mut self, now_ms: i64) {
        self.snapshots.finish(now_ms);
        self.updated_ms = self.updated_ms.max(now_ms).max(self.snapshots.log.last_ms());
        for definitions in [&mut self.schemas, &mut self.specs, &mut self.orders] {
            definitions.last_added = None;
        }
    }
}

fn put_statistics(records: &mut Records, mut file: Value, location: &str) -> Result<()> {
    check_file(file.string("statistics-path")?, location)?;
    records.put(&mut file)
}
