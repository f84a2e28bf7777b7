//! Validates partition specs and sort orders, alone and against a schema.

use std::collections::BTreeSet;

use super::definitions::{Definitions, Format};
use super::json::Value;
use super::primitive::number;
use super::schema::Fields;
use super::shape::ID;
use super::shape::Shape::{self, List, Object, Optional, TextWhere};
use crate::error::Result;

pub const FIRST_PARTITION_ID: i64 = 1000;
pub const UNSORTED_ID: i64 = 0;

pub static SPECS: Format = Format {
    noun: "partition spec",
    list_field: "partition-specs",
    id_field: "spec-id",
    first_id: 0,
    compared: &["fields"],
    check: check_spec,
};

pub static ORDERS: Format = Format {
    noun: "sort order",
    list_field: "sort-orders",
    id_field: "order-id",
    first_id: UNSORTED_ID + 1,
    compared: &["fields"],
    check: |order| Object(&[("fields", List(&SORT_FIELD))]).check("sort-order", order),
};

const PARTITION_FIELD: Shape = Object(&[
    ("source-id", ID),
    ("field-id", Optional(&ID)),
    ("name", TextWhere(|name| !name.is_empty())),
    ("transform", TextWhere(is_transform)),
]);

const SORT_FIELD: Shape = Object(&[
    ("source-id", ID),
    ("transform", TextWhere(is_transform)),
    ("direction", TextWhere(|text| matches!(text, "asc" | "desc"))),
    ("null-order", TextWhere(|text| matches!(text, "nulls-first" | "nulls-last"))),
]);

/// A partition spec or sort order without an id.
pub fn with_fields(fields: Value) -> Value {
    Value::Object(vec![("fields".to_owned(), fields)])
}

fn is_transform(text: &str) -> bool {
    match text.split_once('[') {
        Some((_, width)) => width.strip_suffix(']').and_then(number).is_some_and(|width| width > 0),
        None => !matches!(text, "" | "bucket" | "truncate"),
    }
}

fn check_spec(spec: &mut Value) -> Result<()> {
    Object(&[("fields", List(&PARTITION_FIELD))]).check("spec", spec)?;
    let mut ids = BTreeSet::new();
    let mut names = BTreeSet::new();
    for (field, implied_id) in spec.items_mut("fields").iter_mut().zip(FIRST_PARTITION_ID..) {
        let id = field.integer("field-id").unwrap_or(implied_id);
        field.set("field-id", Value::Integer(id));
        let name = field.string("name")?;
        ensure!(ids.insert(id) && names.insert(name), "The name or id of the partition field {name} occurs twice");
    }
    Ok(())
}

/// Validates the partition specs and sort orders against the current schema, `fields`. Only the current spec and order need their
/// source columns to exist. Earlier ones may name dropped columns.
pub fn validate(specs: &Definitions, orders: &Definitions, fields: &Fields) -> Result<()> {
    for id in specs.ids() {
        for field in specs.get(id)?.items("fields") {
            let name = field.string("name")?;
            let source = field.integer("source-id")?;
            let is_ambiguous = fields.by_id.contains_key(&source) && fields.id_of(name).is_some_and(|id| id != source);
            ensure!(!is_ambiguous, "The partition field {name} has the name of a column that is not its source");
            // Check transforms with a width (`bucket[N]`, `truncate[N]`) even in earlier specs, because the Java client applies
            // them to the column's current type.
            if fields.by_id.contains_key(&source) && field.string("transform")?.contains('[') {
                check_source(field, fields)?;
            }
        }
    }
    for id in orders.ids() {
        let is_unsorted = orders.get(id)?.items("fields").is_empty();
        ensure!(is_unsorted == (id == UNSORTED_ID), "A sort order must have the id 0 exactly if it has no fields");
    }
    for field in specs.get_current()?.items("fields") {
        if field.string("transform")? != "void" {
            let source = check_source(field, fields)?;
            ensure!(!fields.by_id[&source].is_repeated, "Cannot partition by the field {source} of a list or map");
        }
    }
    orders.get_current()?.items("fields").iter().try_for_each(|field| check_source(field, fields).map(drop))
}

fn check_source(field: &Value, fields: &Fields) -> Result<i64> {
    let source = field.integer("source-id")?;
    let transform = field.string("transform")?;
    ensure!(fields.by_id.contains_key(&source), "Cannot find source column {source} in the current schema");
    let is_supported = fields.by_id[&source].primitive.is_some_and(|primitive| primitive.supports(transform));
    ensure!(is_supported, "The transform {transform} does not apply to the type of the field {source}");
    Ok(source)
}
