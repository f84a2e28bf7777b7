//! Validates a schema, and indexes its fields.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

use super::definitions::Format;
use super::json::Value;
use super::primitive::Primitive;
use super::shape::ID;
use super::shape::Shape::{self, Bool, List, Object, Optional, Text, TextWhere};
use crate::error::Result;

pub const IDENTIFIERS: &str = "identifier-field-ids";

pub static SCHEMAS: Format = Format {
    noun: "schema",
    list_field: "schemas",
    id_field: "schema-id",
    first_id: 0,
    compared: &["fields", IDENTIFIERS],
    check: |schema| Fields::of(schema).map(drop),
};

const SCHEMA: Shape = Object(&[("type", TextWhere(|name| name == "struct")), (IDENTIFIERS, Optional(&List(&ID)))]);
const FIELD: Shape = Object(&[("id", ID), ("name", Text), ("required", Bool), ("doc", Optional(&Text))]);
const STRUCT: Shape = Object(&[("fields", List(&FIELD))]);
const LIST: Shape = Object(&[("element-id", ID), ("element-required", Bool)]);
const MAP: Shape = Object(&[("key-id", ID), ("value-id", ID), ("value-required", Bool)]);

/// The JSON keys of the inner types of a list or a map. The id of each inner type is under its key followed by `-id`.
pub fn inner_types(nested: &Value) -> &'static [&'static str] {
    match nested.string("type") {
        Ok("list") => &["element"],
        Ok("map") => &["key", "value"],
        _ => &[],
    }
}

#[derive(Clone, Copy, Default)]
pub struct Field {
    pub primitive: Option<Primitive>,
    /// Whether the field is inside a list or a map.
    pub is_repeated: bool,
    /// Whether the field or one of its parents is optional.
    is_nullable: bool,
}

/// All fields of a schema, including the nested ones.
#[derive(Default)]
pub struct Fields {
    pub by_id: BTreeMap<i64, Field>,
    /// Field ids by the hash of the dotted name. Storing the names themselves could take quadratic memory.
    by_name: BTreeMap<u64, i64>,
    /// A type or attribute in the schema that needs format version 3.
    pub needing_version_3: Option<String>,
}

impl Fields {
    /// Validates a schema and indexes its fields. Also normalizes it, so that schemas that clients spell differently compare
    /// equal.
    pub fn of(schema: &mut Value) -> Result<Self> {
        SCHEMA.check("schema", schema)?;
        let mut fields = Self::default();
        fields.add_children(schema, &DefaultHasher::new(), Field::default())?;
        let mut identifiers = schema.integers(IDENTIFIERS).unwrap_or_default();
        identifiers.sort_unstable();
        identifiers.dedup();
        for id in &identifiers {
            let field = fields.by_id.get(id).filter(|field| !field.is_nullable && !field.is_repeated);
            let primitive = field.and_then(|field| field.primitive);
            ensure!(
                !matches!(primitive, None | Some(Primitive::Float | Primitive::Opaque)),
                "The field {id} cannot be an identifier field"
            );
        }
        schema.take(IDENTIFIERS);
        if !identifiers.is_empty() {
            schema.set(IDENTIFIERS, Value::Array(identifiers.into_iter().map(Value::Integer).collect()));
        }
        Ok(fields)
    }

    pub fn highest_id(&self) -> i64 {
        self.by_id.last_key_value().map_or(0, |(id, _)| *id)
    }

    pub fn id_of(&self, name: &str) -> Option<i64> {
        let mut path = DefaultHasher::new();
        path.write(name.as_bytes());
        self.by_name.get(&path.finish()).copied()
    }

    fn add_children(&mut self, nested: &mut Value, path: &DefaultHasher, parent: Field) -> Result<()> {
        match nested.string("type")? {
            "list" => LIST.check("type", nested)?,
            "map" => MAP.check("type", nested)?,
            name => {
                ensure!(name == "struct", "The type {name} is invalid");
                STRUCT.check("type", nested)?;
                for child in nested.items_mut("fields") {
                    let id = child.integer("id")?;
                    let path = self.add_name(id, path, child.string("name")?)?;
                    let is_required = child.is_true("required");
                    let primitive = self.add(id, child.get_mut("type"), is_required, &path, parent)?;
                    self.check_defaults(id, child, primitive)?;
                }
            }
        }
        for name in inner_types(nested) {
            let id = nested.integer(&format!("{name}-id"))?;
            let path = self.add_name(id, path, name)?;
            let is_required = *name == "key" || nested.is_true(&format!("{name}-required"));
            self.add(id, nested.get_mut(name), is_required, &path, Field { is_repeated: true, ..parent })?;
        }
        Ok(())
    }

    /// Indexes the field by the hash of its dotted name. Returns the hasher that is the `parent` of its children.
    fn add_name(&mut self, id: i64, parent: &DefaultHasher, name: &str) -> Result<DefaultHasher> {
        let mut path = parent.clone();
        path.write(name.as_bytes());
        ensure!(self.by_name.insert(path.finish(), id).is_none(), "The field name {name} occurs twice");
        path.write(b".");
        Ok(path)
    }

    fn add(
        &mut self,
        id: i64,
        field_type: Option<&mut Value>,
        is_required: bool,
        path: &DefaultHasher,
        parent: Field,
    ) -> Result<Option<Primitive>> {
        let mut field = Field { is_nullable: parent.is_nullable || !is_required, ..parent };
        match field_type {
            Some(Value::String(name)) => {
                let keyword = name.find('(').unwrap_or(name.len());
                name[..keyword].make_ascii_lowercase();
                field.primitive = Primitive::parse(name);
                if field.primitive.is_some_and(Primitive::needs_version_3) {
                    self.needing_version_3 = Some(name.clone());
                }
                match field.primitive {
                    Some(Primitive::Decimal { precision, scale }) => *name = format!("decimal({precision}, {scale})"),
                    Some(Primitive::Unknown) => ensure!(!is_required, "A field of the type unknown must be optional"),
                    primitive => ensure!(primitive.is_some(), "The type {name} is invalid"),
                }
            }
            nested => self.add_children(nested.unwrap_or(&mut Value::Null), path, field)?,
        }
        ensure!(self.by_id.insert(id, field).is_none(), "The field id {id} occurs twice");
        Ok(field.primitive)
    }

    fn check_defaults(&mut self, id: i64, field: &mut Value, primitive: Option<Primitive>) -> Result<()> {
        for name in ["initial-default", "write-default"] {
            let value = match (field.take(name), primitive) {
                (Value::Null, _) => continue,
                // The Java client requires a decimal point.
                (Value::Integer(integer), Some(Primitive::Float)) => Value::Number(format!("{integer}.0")),
                (value, _) => value,
            };
            let is_valid = primitive.is_some_and(|primitive| primitive.has_value(&value));
            ensure!(is_valid, "The {name} of the field {id} does not match its type: {:.100}", value.to_text());
            field.set(name, value);
        }
        if !field.get("initial-default").is_null() {
            self.needing_version_3 = Some("initial-default".to_owned());
        }
        Ok(())
    }
}
