//! The XML of S3 for its clients: a tree, and the conversion of bucket configurations to and from the JSON of the AWS CLI.

mod scan;

use core::fmt;

use quick_xml::Reader;
use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::Event;
use serde_json::{Map, Value};

pub use self::scan::{text, texts};

/// Elements that are repeated in XML, with their parent. In JSON they are an array whose name ends with `s`.
const REPEATED: [(&str, &str); 15] = [
    ("CORSRule", "AllowedHeader"),
    ("CORSRule", "AllowedMethod"),
    ("CORSRule", "AllowedOrigin"),
    ("CORSRule", "ExposeHeader"),
    ("And", "Tag"),
    ("CORSConfiguration", "CORSRule"),
    ("LifecycleConfiguration", "Rule"),
    ("RoutingRules", "RoutingRule"),
    ("Rule", "NoncurrentVersionTransition"),
    ("Rule", "Transition"),
    ("TagSet", "Tag"),
    ("CloudFunctionConfiguration", "Event"),
    ("QueueConfiguration", "Event"),
    ("TopicConfiguration", "Event"),
    ("S3Key", "FilterRule"),
];

const NUMBERS_AND_BOOLEANS: [&str; 14] = [
    "BlockPublicAcls",
    "BlockPublicPolicy",
    "BucketKeyEnabled",
    "Days",
    "DaysAfterInitiation",
    "ExpiredObjectDeleteMarker",
    "IgnorePublicAcls",
    "MaxAgeSeconds",
    "NewerNoncurrentVersions",
    "NoncurrentDays",
    "ObjectSizeGreaterThan",
    "ObjectSizeLessThan",
    "Priority",
    "RestrictPublicBuckets",
];

/// Elements that become JSON objects even if they have no children.
const OBJECTS: [&str; 3] = ["Filter", "And", "SimplePrefix"];

/// The deepest nesting that is parsed. A tree is dropped recursively, so a very deep one would overflow the stack.
const DEPTH_MAX: usize = 64;

/// An element without its attributes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Element {
    pub name: String,
    pub content: String,
    pub children: Vec<Element>,
}

impl Element {
    /// Returns the root element, or `None` if the document is malformed or nested too deeply.
    pub fn parse(document: &[u8]) -> Option<Self> {
        let mut reader = Reader::from_str(str::from_utf8(document).ok()?);
        reader.config_mut().expand_empty_elements = true;
        let mut open = vec![Self::default()];
        loop {
            match reader.read_event().ok()? {
                Event::Start(_) if open.len() > DEPTH_MAX => return None,
                Event::Start(start) => {
                    open.push(Self { name: start.local_name().as_ref().to_owned(), ..Self::default() })
                }
                Event::End(_) => {
                    let closed = open.pop()?;
                    open.last_mut()?.children.push(closed);
                }
                Event::Text(text) => open.last_mut()?.content.push_str(&text),
                Event::CData(text) => open.last_mut()?.content.push_str(&text),
                Event::GeneralRef(reference) => match reference.resolve_char_ref().ok()? {
                    Some(character) => open.last_mut()?.content.push(character),
                    None => open.last_mut()?.content.push_str(resolve_xml_entity(&reference)?),
                },
                Event::Eof if open.len() == 1 => return open.pop()?.children.pop(),
                Event::Eof => return None,
                _ => {}
            }
        }
    }

    /// The children with this name.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// The first descendant at a path such as `Rule/Filter`.
    pub fn get(&self, path: &str) -> Option<&Self> {
        path.split('/').try_fold(self, |parent, name| parent.children.iter().find(|child| child.name == name))
    }

    /// The content of the first descendant at a path.
    pub fn text(&self, path: &str) -> Option<&str> {
        self.get(path).map(|element| element.content.as_str())
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{}>{}", self.name, escape(&self.content))?;
        self.children.iter().try_for_each(|child| child.fmt(f))?;
        write!(f, "</{}>", self.name)
    }
}

/// Escapes text. Control characters are escaped too, because a parser would normalize line ends.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() || matches!(character, '&' | '<' | '>') {
            escaped.push_str(&format!("&#{};", u32::from(character)));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// The JSON form of an element.
pub fn from_xml(element: &Element) -> Value {
    let (name, content) = (element.name.as_str(), element.content.as_str());
    if element.children.is_empty() && !OBJECTS.contains(&name) {
        let typed = NUMBERS_AND_BOOLEANS.contains(&name).then(|| content.parse().ok());
        return typed.flatten().unwrap_or_else(|| content.into());
    }
    let mut object = Map::new();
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

/// The inverse of [`from_xml`]. The names of members are not escaped.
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
        Value::Null => {}
        Value::String(text) => element.content.clone_from(text),
        other => element.content = other.to_string(),
    }
    element
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn documents_round_trip() {
        let root = Element::parse(b"<?xml version='1.0'?><A xmlns='x'><B><C> a&amp;&#13;</C></B><B/></A>").unwrap();
        assert_eq!((root.text("B/C"), root.all("B").count(), root.text("C")), (Some(" a&\r"), 2, None));
        assert_eq!(Element::parse(root.to_string().as_bytes()), Some(root));
        assert_eq!(escape("a<&>"), "a&#60;&#38;&#62;");
        assert_eq!(Element::parse(b"<A><B></B>"), None);
        assert_eq!(Element::parse(("<A>".repeat(100) + &"</A>".repeat(100)).as_bytes()), None);
    }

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
