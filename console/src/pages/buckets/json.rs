//! Converts the items of a configuration between the XML of S3 and the JSON of the AWS CLI.
//!
//! Items are edited as JSON, so a request and its equivalent command are made from the same value, and elements that no form
//! knows are kept.

use serde_json::{Map, Value};

use crate::xml::Element;

pub type Object = Map<String, Value>;

/// Elements that are repeated in XML, with their parent. In JSON they are an array whose name ends with `s`.
const REPEATED: [(&str, &str); 5] = [
    ("CORSRule", "AllowedHeader"),
    ("CORSRule", "AllowedMethod"),
    ("CORSRule", "AllowedOrigin"),
    ("CORSRule", "ExposeHeader"),
    ("And", "Tag"),
];

const NUMBERS_AND_BOOLEANS: [&str; 8] = [
    "Days",
    "DaysAfterInitiation",
    "ExpiredObjectDeleteMarker",
    "MaxAgeSeconds",
    "NewerNoncurrentVersions",
    "NoncurrentDays",
    "ObjectSizeGreaterThan",
    "ObjectSizeLessThan",
];

/// Elements that are objects even if they have no children.
const OBJECTS: [&str; 2] = ["Filter", "And"];

pub fn from_xml(element: &Element) -> Value {
    let (name, content) = (element.name.as_str(), element.content.as_str());
    if element.children.is_empty() && !OBJECTS.contains(&name) {
        let typed = NUMBERS_AND_BOOLEANS.contains(&name).then(|| content.parse().ok());
        return typed.flatten().unwrap_or_else(|| content.into());
    }
    let mut object = Object::new();
    for child in &element.children {
        if REPEATED.contains(&(name, &child.name)) {
            object
                .entry(format!("{}s", child.name))
                .or_insert_with(|| element.all(&child.name).map(from_xml).collect());
        } else {
            object.insert(child.name.clone(), from_xml(child));
        }
    }
    object.into()
}

pub fn to_xml(name: &str, value: &Value) -> Element {
    let mut element = Element { name: name.to_owned(), ..Element::default() };
    match value {
        Value::Object(members) => {
            for (name, member) in members {
                match (member, name.strip_suffix('s')) {
                    (Value::Array(items), Some(name)) => {
                        element.children.extend(items.iter().map(|it| to_xml(name, it)))
                    }
                    _ => element.children.push(to_xml(name, member)),
                }
            }
        }
        _ => element.content = text(value),
    }
    element
}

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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn items_round_trip() {
        let tag = json!({ "Key": "1", "Value": "" });
        for (name, item) in [
            ("Rule", json!({ "ID": "7", "Filter": {}, "Expiration": { "ExpiredObjectDeleteMarker": false } })),
            ("Rule", json!({ "Filter": { "Tag": tag }, "Expiration": { "Days": 7 } })),
            ("Rule", json!({ "Filter": { "And": { "Prefix": "", "Tags": [tag], "ObjectSizeLessThan": 5 } } })),
            ("CORSRule", json!({ "AllowedMethods": ["GET", "PUT"], "AllowedOrigins": ["*"], "MaxAgeSeconds": 0 })),
        ] {
            assert_eq!(from_xml(&to_xml(name, &item)), item);
        }
    }
}
