//! The items of a configuration, in the JSON form of the AWS CLI.
//!
//! Items are edited as JSON, so that the request and its equivalent CLI command are built from the same value, and so that
//! elements for which the form has no field are preserved.

pub use cairn_s3_client::xml::{from_xml, to_xml};
use serde_json::{Map, Value};

pub type Object = Map<String, Value>;

/// The most JSON values in one item. Parsed JSON can take over a hundred times the memory of its text.
const ITEM_VALUES_MAX: usize = 1000;

/// The longest name of a JSON member. XML repeats an array's name for each element, so a long name would multiply the size.
const NAME_BYTES_MAX: usize = 64;

/// Whether an item that a client has sent is small enough to be kept and converted to XML.
pub fn is_within_limits(item: &Value) -> bool {
    let mut pending = vec![item];
    for _ in 0..=ITEM_VALUES_MAX {
        match pending.pop() {
            None => return true,
            Some(Value::Object(members)) if members.keys().any(|name| name.len() > NAME_BYTES_MAX) => return false,
            Some(Value::Object(members)) => pending.extend(members.values()),
            Some(Value::Array(elements)) => pending.extend(elements),
            Some(_) => {}
        }
    }
    false
}

/// A string or a number as text. A missing value is empty.
pub fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// A copy of the members of an object. It is empty for any other value.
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn item_with_a_long_name_or_many_values_is_refused() {
        let item = |name: &str, count: usize| json!({ name: vec![0; count] });
        assert!(is_within_limits(&item("AllowedOrigins", 100)));
        assert!(!is_within_limits(&item("AllowedOrigins", ITEM_VALUES_MAX)));
        assert!(!is_within_limits(&item(&"s".repeat(NAME_BYTES_MAX + 1), 1)));
    }
}
