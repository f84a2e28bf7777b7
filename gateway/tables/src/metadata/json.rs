//! JSON as slices of a document (`Raw`) and as trees of bounded size (`Value`). serde_json checks the syntax and decodes strings.
//! Its own tree is not used, because that rounds numbers, accepts duplicate keys, and has no limit on its size.

use serde::de::IgnoredAny;

use crate::error::{Error, Result};

const TREE_BYTES_MAX: usize = 2 << 20;
const TREE_VALUES_MAX: usize = 100_000;
/// The deepest nesting within one element. The metadata file adds two more levels around it.
const TREE_DEPTH_MAX: usize = 62;
/// The JSON parser of the Java client refuses longer keys and numbers.
pub const KEY_BYTES_MAX: usize = 50_000;
const NUMBER_BYTES_MAX: usize = 1000;

pub fn quote(text: &str) -> String {
    serde_json::to_string(text).expect("a string can be serialized")
}

fn malformed(error: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("Malformed JSON: {error}"))
}

fn unquote(token: &str) -> Result<String> {
    serde_json::from_str(token).map_err(malformed)
}

fn unquote_key(token: &str) -> Result<String> {
    let key = unquote(token)?;
    ensure!(key.len() <= KEY_BYTES_MAX, "A key has more than {KEY_BYTES_MAX} bytes");
    Ok(key)
}

/// The unread rest of a JSON document. The syntax was validated before, so commas and colons can be skipped like white space.
pub struct Cursor<'a>(&'a str);

impl<'a> Cursor<'a> {
    /// Moves to the next token, and returns whether it begins a value.
    fn has_value(&mut self) -> bool {
        let separators = self.0.bytes().take_while(|byte| matches!(byte, 0..=b' ' | b',' | b':')).count();
        self.0 = &self.0[separators..];
        !matches!(self.0.as_bytes(), [] | [b']' | b'}', ..])
    }

    fn token(&mut self) -> &'a str {
        self.has_value();
        let bytes = self.0.as_bytes();
        let length = match bytes {
            [b'[' | b']' | b'{' | b'}', ..] => 1,
            [b'"', ..] => {
                let mut end = 1;
                while bytes[end] != b'"' {
                    end += if bytes[end] == b'\\' { 2 } else { 1 };
                }
                end + 1
            }
            _ => bytes.iter().take_while(|byte| !matches!(byte, 0..=b' ' | b',' | b']' | b'}')).count(),
        };
        let (token, rest) = self.0.split_at(length);
        self.0 = rest;
        token
    }

    pub fn next_member(&mut self) -> Result<Option<(String, Raw<'a>)>> {
        match (self.next(), self.next()) {
            (Some(key), Some(value)) => Ok(Some((unquote_key(key.0)?, value))),
            _ => Ok(None),
        }
    }

    fn tree(&mut self, depth: usize, values: &mut usize) -> Result<Value> {
        *values += 1;
        ensure!(*values <= TREE_VALUES_MAX, "An element has more than {TREE_VALUES_MAX} values");
        ensure!(depth < TREE_DEPTH_MAX, "An element has more than {TREE_DEPTH_MAX} levels of nesting");
        Ok(match self.token() {
            "[" => {
                let mut items = Vec::new();
                while self.has_value() {
                    items.push(self.tree(depth + 1, values)?);
                }
                self.token();
                items.shrink_to_fit();
                Value::Array(items)
            }
            "{" => {
                let mut members = Vec::new();
                while self.has_value() {
                    members.push((unquote_key(self.token())?, self.tree(depth + 1, values)?));
                }
                self.token();
                members.shrink_to_fit();
                members.sort_unstable_by(|left, right| left.0.cmp(&right.0));
                for pair in members.windows(2) {
                    ensure!(pair[0].0 != pair[1].0, "The key {} occurs twice", pair[0].0);
                }
                Value::Object(members)
            }
            "null" => Value::Null,
            "true" => Value::Bool(true),
            "false" => Value::Bool(false),
            token if token.starts_with('"') => Value::String(unquote(token)?),
            token => {
                ensure!(token.len() <= NUMBER_BYTES_MAX, "A number has more than {NUMBER_BYTES_MAX} digits");
                match token.parse() {
                    Ok(integer) if token != "-0" => Value::Integer(integer),
                    _ => Value::Number(token.to_owned()),
                }
            }
        })
    }
}

impl<'a> Iterator for Cursor<'a> {
    type Item = Raw<'a>;

    fn next(&mut self) -> Option<Raw<'a>> {
        let start = self.has_value().then_some(self.0)?;
        let mut depth = 0_usize;
        loop {
            match self.token().as_bytes() {
                [b'[' | b'{'] => depth += 1,
                [b']' | b'}'] => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                return Some(Raw(&start[..start.len() - self.0.len()]));
            }
        }
    }
}

/// The text of exactly one value with valid syntax. A missing value is `null`, which also counts as an empty array or object.
#[derive(Debug, Clone, Copy)]
pub struct Raw<'a>(&'a str);

impl<'a> Raw<'a> {
    pub const NULL: Self = Self("null");

    pub fn new(document: &'a [u8]) -> Result<Self> {
        let text = str::from_utf8(document).map_err(malformed)?;
        serde_json::from_str::<IgnoredAny>(text).map_err(malformed)?;
        Ok(Self(text.trim_ascii()))
    }

    pub fn text(self) -> Option<&'a str> {
        (self.0 != "null").then_some(self.0)
    }

    pub fn items(self) -> Result<Cursor<'a>> {
        let text = self.text().unwrap_or("[]");
        ensure!(text.starts_with('['), "Expected an array: {text:.40}");
        Ok(Cursor(&text[1..]))
    }

    pub fn members(self) -> Result<Cursor<'a>> {
        let text = self.text().unwrap_or("{}");
        ensure!(text.starts_with('{'), "Expected an object: {text:.40}");
        Ok(Cursor(&text[1..]))
    }

    pub fn get(self, name: &str) -> Result<Self> {
        let mut members = self.members()?;
        let mut found = None;
        while let Some((key, value)) = members.next_member()? {
            ensure!(key != name || found.replace(value).is_none(), "The key {name} occurs twice");
        }
        Ok(found.unwrap_or(Self::NULL))
    }

    pub fn string(self, name: &str) -> Result<String> {
        unquote(self.get(name)?.0).map_err(|_| expected(name, "a string"))
    }

    pub fn integer(self, name: &str) -> Result<i64> {
        self.get(name)?.0.parse().map_err(|_| expected(name, "an integer"))
    }

    pub fn tree(self) -> Result<Value> {
        ensure!(self.0.len() <= TREE_BYTES_MAX, "An element has more than {TREE_BYTES_MAX} bytes");
        Cursor(self.0).tree(0, &mut 0)
    }
}

fn expected(name: &str, what: &str) -> Error {
    Error::Invalid(format!("The field {name} must be {what}"))
}

pub enum Value {
    Null,
    Bool(bool),
    Integer(i64),
    /// Any other number, as it was written.
    Number(String),
    String(String),
    Array(Vec<Value>),
    /// Sorted by key, so that equal objects have the same text.
    Object(Vec<(String, Value)>),
}

impl Value {
    pub fn parse(text: &str) -> Result<Self> {
        Raw::new(text.as_bytes())?.tree()
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    pub fn as_integer(&self, name: &str) -> Result<i64> {
        if let Self::Integer(integer) = self { Ok(*integer) } else { Err(expected(name, "an integer")) }
    }

    pub fn as_string(&self, name: &str) -> Result<&str> {
        if let Self::String(text) = self { Ok(text) } else { Err(expected(name, "a string")) }
    }

    pub fn members(&self) -> &[(String, Self)] {
        if let Self::Object(members) = self { members } else { &[] }
    }

    fn position(&self, name: &str) -> Result<usize, usize> {
        self.members().binary_search_by(|(key, _)| key.as_str().cmp(name))
    }

    pub fn get(&self, name: &str) -> &Self {
        self.position(name).map_or(&Self::Null, |position| &self.members()[position].1)
    }

    pub fn get_mut(&mut self, name: &str) -> Option<&mut Self> {
        match (self.position(name), self) {
            (Ok(position), Self::Object(members)) => Some(&mut members[position].1),
            _ => None,
        }
    }

    pub fn take(&mut self, name: &str) -> Self {
        match (self.position(name), self) {
            (Ok(position), Self::Object(members)) => members.remove(position).1,
            _ => Self::Null,
        }
    }

    /// Has no effect unless this is an object.
    pub fn set(&mut self, name: &str, value: Self) {
        match (self.position(name), self) {
            (Ok(position), Self::Object(members)) => members[position].1 = value,
            (Err(position), Self::Object(members)) => members.insert(position, (name.to_owned(), value)),
            _ => {}
        }
    }

    pub fn integer(&self, name: &str) -> Result<i64> {
        self.get(name).as_integer(name)
    }

    pub fn string(&self, name: &str) -> Result<&str> {
        self.get(name).as_string(name)
    }

    pub fn is_true(&self, name: &str) -> bool {
        matches!(self.get(name), Self::Bool(true))
    }

    pub fn items(&self, name: &str) -> &[Self] {
        if let Self::Array(items) = self.get(name) { items } else { &[] }
    }

    pub fn items_mut(&mut self, name: &str) -> &mut [Self] {
        if let Some(Self::Array(items)) = self.get_mut(name) { items } else { &mut [] }
    }

    pub fn integers(&self, name: &str) -> Result<Vec<i64>> {
        let Self::Array(items) = self.get(name) else { return Err(expected(name, "an array")) };
        items.iter().map(|item| item.as_integer(name)).collect()
    }

    /// The result is never longer than the text from which the tree was parsed.
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        self.write(&mut text);
        text.shrink_to_fit();
        text
    }

    fn write(&self, text: &mut String) {
        match self {
            Self::Null => text.push_str("null"),
            Self::Bool(value) => text.push_str(if *value { "true" } else { "false" }),
            Self::Integer(integer) => text.push_str(&integer.to_string()),
            Self::Number(number) => text.push_str(number),
            Self::String(string) => text.push_str(&quote(string)),
            Self::Array(items) => {
                text.push('[');
                for (position, item) in items.iter().enumerate() {
                    text.push_str(if position == 0 { "" } else { "," });
                    item.write(text);
                }
                text.push(']');
            }
            Self::Object(members) => {
                text.push('{');
                for (position, (key, value)) in members.iter().enumerate() {
                    text.extend([if position == 0 { "" } else { "," }, &quote(key), ":"]);
                    value.write(text);
                }
                text.push('}');
            }
        }
    }
}
