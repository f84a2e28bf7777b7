//! The first metadata of a table or view.

use std::collections::BTreeMap;

use super::json::{Raw, Value};
use super::schema::{IDENTIFIERS, inner_types};
use super::shape::Shape;
use super::table::{FORMAT_VERSION_DEFAULT, Table};
use super::view::View;
use super::{Body, Environment, Metadata};
use crate::error::{Error, Result};
use crate::names::Kind;

/// Properties that are dropped from a new table. Engines show metadata fields under these names, and pass them on when they copy
/// a table's properties.
const RESERVED_PROPERTIES: [&str; 9] = [
    "format-version",
    "uuid",
    "snapshot-count",
    "current-snapshot-id",
    "current-snapshot-summary",
    "current-snapshot-timestamp-ms",
    "current-schema",
    "default-partition-spec",
    "default-sort-order",
];

impl Metadata {
    /// Takes a `CreateTableRequest` or `CreateViewRequest`, and ignores the location in it.
    pub fn create(kind: Kind, request: &[u8], env: &Environment) -> Result<Self> {
        let mut request = Raw::new(request)?.tree()?;
        let mut properties = request.take("properties");
        Shape::Optional(&Shape::TextMap).check("properties", &mut properties)?;
        let body = match kind {
            Kind::Table => Body::Table(Box::new(create_table(request, &properties)?)),
            Kind::View => Body::View(Box::new(create_view(request)?)),
        };
        let mut metadata = Self::new(body, env);
        if kind == Kind::Table {
            RESERVED_PROPERTIES.iter().for_each(|name| drop(properties.take(name)));
            // Default to zstd, as other catalogs do. Without this property, the Java client uses gzip.
            metadata.change_property("write.parquet.compression-codec", Some("zstd"), true)?;
        }
        for (name, value) in properties.members() {
            metadata.change_property(name, Some(value.as_string(name)?), true)?;
        }
        metadata.finish_creation(env)?;
        Ok(metadata)
    }

    pub(super) fn new(body: Body, env: &Environment) -> Self {
        Self {
            uuid: None,
            location: env.location.to_owned(),
            properties: BTreeMap::new(),
            body,
            unknown: BTreeMap::new(),
        }
    }

    pub(super) fn finish_creation(&mut self, env: &Environment) -> Result<()> {
        if let Body::Table(table) = &mut self.body {
            table.add_default_layout()?;
        }
        self.forget_source();
        self.finish(env)
    }
}

fn create_view(mut request: Value) -> Result<View> {
    let mut view = View::new();
    let mut version = request.take("view-version");
    version.set("schema-id", Value::Integer(view.schemas.add(request.take("schema"), None)?));
    view.versions.current = view.versions.add(version, None)?;
    Ok(view)
}

fn create_table(mut request: Value, properties: &Value) -> Result<Table> {
    let version = properties.string("format-version").map_or(Ok(FORMAT_VERSION_DEFAULT), str::parse);
    let mut table = Table::new(version.map_err(|_| Error::invalid("The property format-version must be 1, 2 or 3"))?)?;
    let mut schema = request.take("schema");
    let mut spec = request.take("partition-spec");
    let mut order = request.take("write-order");
    let mut ids = FreshIds(BTreeMap::new());
    ids.renumber(&mut schema)?;
    for id in schema.items_mut(IDENTIFIERS) {
        *id = ids.translate(id.as_integer(IDENTIFIERS)?)?;
    }
    for field in spec.items_mut("fields").iter_mut().chain(order.items_mut("fields")) {
        field.set("source-id", ids.translate(field.integer("source-id")?)?);
        field.take("field-id");
    }
    table.add_schema(schema)?;
    if !spec.is_null() {
        table.add_spec(spec)?;
    }
    if !order.is_null() {
        table.orders.current = table.add_order(order)?;
    }
    Ok(table)
}

/// Maps the field ids of the request to those of the table, which count from 1.
struct FreshIds(BTreeMap<i64, i64>);

impl FreshIds {
    /// Numbers the fields of a type before their children, which is the order that clients expect.
    fn renumber(&mut self, nested: &mut Value) -> Result<()> {
        for field in nested.items_mut("fields") {
            self.assign(field, "id")?;
        }
        for name in inner_types(nested) {
            self.assign(nested, &format!("{name}-id"))?;
        }
        for field in nested.items_mut("fields") {
            field.get_mut("type").map_or(Ok(()), |inner| self.renumber(inner))?;
        }
        for name in inner_types(nested) {
            nested.get_mut(name).map_or(Ok(()), |inner| self.renumber(inner))?;
        }
        Ok(())
    }

    fn assign(&mut self, object: &mut Value, name: &str) -> Result<()> {
        let old = object.integer(name)?;
        let new = self.0.len() as i64 + 1;
        ensure!(self.0.insert(old, new).is_none(), "The field id {old} occurs twice");
        object.set(name, Value::Integer(new));
        Ok(())
    }

    fn translate(&self, old: i64) -> Result<Value> {
        ensure!(self.0.contains_key(&old), "The schema has no field with the id {old}");
        Ok(Value::Integer(self.0[&old]))
    }
}
