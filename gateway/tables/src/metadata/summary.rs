//! What the console and the CLI show of a table or view.

use super::json::Value;
use super::schema::inner_types;
use super::snapshots::Snapshots;
use super::{Body, Metadata, view};
use crate::error::Result;

const SNAPSHOTS_MAX: usize = 100;

#[derive(Debug, Default)]
pub struct Summary {
    pub format_version: u8,
    pub updated_ms: u64,
    pub columns: Vec<Column>,
    /// For example `region` and `day(created)`.
    pub partitioning: Vec<String>,
    pub current_snapshot: Option<i64>,
    pub snapshot_count: usize,
    /// The latest snapshots, newest first.
    pub snapshots: Vec<SnapshotSummary>,
    /// The dialect and the text of each query of a view.
    pub sql: Vec<(String, String)>,
}

#[derive(Debug)]
pub struct Column {
    pub name: String,
    pub type_name: String,
    pub required: bool,
    pub doc: Option<String>,
}

#[derive(Debug)]
pub struct SnapshotSummary {
    pub id: i64,
    pub timestamp_ms: u64,
    pub operation: String,
    pub total_records: Option<u64>,
    pub total_bytes: Option<u64>,
    /// The branches and tags that point to the snapshot.
    pub refs: Vec<String>,
}

impl Metadata {
    pub fn summary(&self) -> Summary {
        // `try_summary` cannot fail, because all fields that it reads have been validated.
        self.try_summary().unwrap_or_default()
    }

    fn try_summary(&self) -> Result<Summary> {
        Ok(match &self.body {
            Body::Table(table) => {
                let schema = table.schemas.get_current()?;
                Summary {
                    format_version: table.format_version as u8,
                    updated_ms: table.updated_ms.unsigned_abs(),
                    columns: columns(&schema)?,
                    partitioning: partitioning(&table.specs.get_current()?, &schema)?,
                    current_snapshot: table.snapshots.current(),
                    snapshot_count: table.snapshots.records.texts().count(),
                    snapshots: latest(&table.snapshots)?,
                    sql: Vec::new(),
                }
            }
            Body::View(view) => Summary {
                format_version: view::FORMAT_VERSION as u8,
                updated_ms: view.log.last_ms().unsigned_abs(),
                columns: columns(&view.schema()?)?,
                sql: view::queries(&view.versions.get_current()?)?,
                ..Summary::default()
            },
        })
    }
}

fn columns(schema: &Value) -> Result<Vec<Column>> {
    let column = |field: &Value| {
        Ok(Column {
            name: field.string("name")?.to_owned(),
            type_name: type_name(field.get("type"))?,
            required: field.is_true("required"),
            doc: field.string("doc").ok().map(str::to_owned),
        })
    };
    schema.items("fields").iter().map(column).collect()
}

fn type_name(field_type: &Value) -> Result<String> {
    if let Value::String(name) = field_type {
        return Ok(name.clone());
    }
    let parts: Vec<_> = match inner_types(field_type) {
        [] => columns(field_type)?.iter().map(|column| format!("{}: {}", column.name, column.type_name)).collect(),
        names => names.iter().map(|name| type_name(field_type.get(name))).collect::<Result<_>>()?,
    };
    Ok(format!("{}<{}>", field_type.string("type")?, parts.join(", ")))
}

/// Describes each partition field, such as `day(created)`. One whose source is not a top-level column is shown by its own name.
fn partitioning(spec: &Value, schema: &Value) -> Result<Vec<String>> {
    let mut names = std::collections::BTreeMap::new();
    for column in schema.items("fields") {
        names.insert(column.integer("id")?, column.string("name")?);
    }
    let mut terms = Vec::new();
    for field in spec.items("fields") {
        // Cut the column's name to 128 characters. Many partition fields can repeat one long name, which would multiply its
        // memory.
        match (field.string("transform")?, names.get(&field.integer("source-id")?)) {
            ("void", _) => {}
            (_, None) => terms.push(field.string("name")?.to_owned()),
            ("identity", Some(source)) => terms.push(format!("{source:.128}")),
            (transform, Some(source)) => terms.push(format!("{transform}({source:.128})")),
        }
    }
    Ok(terms)
}

fn latest(snapshots: &Snapshots) -> Result<Vec<SnapshotSummary>> {
    let mut latest = Vec::new();
    for text in snapshots.records.texts().rev().take(SNAPSHOTS_MAX) {
        let snapshot = Value::parse(text)?;
        let summary = snapshot.get("summary");
        let total = |name| summary.string(name).ok()?.parse().ok();
        latest.push(SnapshotSummary {
            id: snapshot.integer("snapshot-id")?,
            timestamp_ms: snapshot.integer("timestamp-ms")?.unsigned_abs(),
            operation: summary.string("operation").unwrap_or_default().to_owned(),
            total_records: total("total-records"),
            total_bytes: total("total-files-size"),
            refs: Vec::new(),
        });
    }
    for (name, target) in &snapshots.refs {
        if let Some(snapshot) = latest.iter_mut().find(|snapshot| snapshot.id == target.snapshot_id) {
            snapshot.refs.push(name.clone());
        }
    }
    Ok(latest)
}
