//! Declares the JSON types of the known fields of an element.

use super::json::Value;
use crate::error::Result;

pub enum Shape {
    Bool,
    /// The smallest and the largest value.
    Integer(i64, i64),
    Text,
    TextWhere(fn(&str) -> bool),
    TextMap,
    List(&'static Shape),
    Object(&'static [(&'static str, Shape)]),
    Optional(&'static Shape),
}

pub const ID: Shape = Shape::Integer(0, i32::MAX as i64);
pub const INT: Shape = Shape::Integer(i32::MIN as i64, i32::MAX as i64);
pub const LONG: Shape = Shape::Integer(i64::MIN, i64::MAX);
pub const UNSIGNED: Shape = Shape::Integer(0, i64::MAX);

impl Shape {
    /// Checks that `value` has this shape. Also removes known fields that are null, which some clients send and others cannot
    /// read.
    pub fn check(&self, name: &str, value: &mut Value) -> Result<()> {
        let is_valid = match (self, &mut *value) {
            (Self::Optional(_), Value::Null) | (Self::Bool, Value::Bool(_)) | (Self::Text, Value::String(_)) => true,
            (Self::Optional(shape), _) => return shape.check(name, value),
            (Self::Integer(min, max), Value::Integer(integer)) => (*min..=*max).contains(integer),
            (Self::TextWhere(is_valid), Value::String(text)) => is_valid(text),
            (Self::TextMap, Value::Object(members)) => {
                members.iter().all(|member| matches!(member.1, Value::String(_)))
            }
            (Self::List(shape), Value::Array(items)) => {
                return items.iter_mut().try_for_each(|item| shape.check(name, item));
            }
            (Self::Object(fields), Value::Object(_)) => {
                for (name, shape) in *fields {
                    match value.get_mut(name) {
                        None | Some(Value::Null) => shape.check(name, &mut value.take(name))?,
                        Some(field) => shape.check(name, field)?,
                    }
                }
                true
            }
            _ => false,
        };
        ensure!(is_valid || !value.is_null(), "The field {name} is missing");
        ensure!(is_valid, "The field {name} has an invalid value: {:.100}", value.to_text());
        Ok(())
    }
}
