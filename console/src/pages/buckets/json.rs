//! The items of a configuration, in the JSON form of the AWS CLI.
//!
//! Items are edited as JSON, so a request and its equivalent command are made from the same value, and elements that no form
//! knows are kept.

pub use cairn_s3_client::xml::{from_xml, to_xml};
use serde_json::{Map, Value};

pub type Object = Map<String, Value>;

/// A string or a number as text. A missing value is empty.
pub fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// The members of an object, or none.
pub fn members(value: &Value) -> Object {
    value.as_object().cloned().unwrap_or_default()
}

/// The elements of an array. Any other value, unless it is missing, is the only element.
pub fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(elements) => elements,
        other => std::slice::from_ref(other),
    }
}

/// Sets a member, or removes it.
pub fn set(object: &mut Object, name: &str, value: Option<impl Into<Value>>) {
    match value {
        Some(value) => object.insert(name.to_owned(), value.into()),
        None => object.remove(name),
    };
}
