//! The numbered lists of schemas, partition specs, sort orders and view versions, in which equal elements share an id.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::file::{Reader, Writer};
use super::json::Value;
use super::shape::ID;
use crate::error::{Error, Result};

/// In an update, this id stands for the definition that the same request added last.
const LAST_ADDED: i64 = -1;

pub struct Format {
    pub noun: &'static str,
    pub list_field: &'static str,
    pub id_field: &'static str,
    pub first_id: i64,
    /// Two definitions are equal if these fields are. `check` requires at least one of them.
    pub compared: &'static [&'static str],
    /// Validates and normalizes a definition, apart from its id.
    pub check: fn(&mut Value) -> Result<()>,
}

/// A definition as two non-empty JSON objects: the fields that decide equality, and the remaining fields.
struct Definition {
    compared: Arc<str>,
    rest: String,
}

impl Definition {
    fn parts(&self) -> [&str; 3] {
        [&self.rest[..self.rest.len() - 1], ",", &self.compared[1..]]
    }
}

pub struct Definitions {
    format: &'static Format,
    by_id: BTreeMap<i64, Definition>,
    by_content: BTreeMap<Arc<str>, i64>,
    pub last_added: Option<i64>,
    pub current: i64,
}

impl Definitions {
    pub fn new(format: &'static Format) -> Self {
        Self { format, by_id: BTreeMap::new(), by_content: BTreeMap::new(), last_added: None, current: 0 }
    }

    pub fn read(&mut self, file: &mut Reader) -> Result<()> {
        file.list(self.format.list_field, &mut |mut value| {
            let compared = self.split(&mut value)?;
            self.insert(value.integer(self.format.id_field)?, compared, value)
        })
    }

    pub fn write(&self, file: &mut Writer) {
        file.field(self.format.list_field, "[");
        self.by_id.values().for_each(|definition| file.element(&definition.parts()));
        file.push("]");
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// In ascending order.
    pub fn ids(&self) -> Vec<i64> {
        self.by_id.keys().copied().collect()
    }

    pub fn contains(&self, id: i64) -> bool {
        self.by_id.contains_key(&id)
    }

    pub fn get(&self, id: i64) -> Result<Value> {
        ensure!(self.contains(id), "There is no {} with the id {id}", self.format.noun);
        Value::parse(&self.by_id[&id].parts().concat())
    }

    pub fn get_current(&self) -> Result<Value> {
        self.get(self.current)
    }

    /// Returns the id of an equal definition if there is one. Otherwise adds `value`, under `fixed_id` or else the next free id.
    pub fn add(&mut self, mut value: Value, fixed_id: Option<i64>) -> Result<i64> {
        let compared = self.split(&mut value)?;
        let id = match self.by_content.get(&compared) {
            Some(id) => *id,
            None => {
                let next = self.by_id.last_key_value().map_or(self.format.first_id, |(id, _)| id + 1);
                let id = fixed_id.unwrap_or(next);
                self.insert(id, compared, value)?;
                id
            }
        };
        self.last_added = Some(id);
        Ok(id)
    }

    pub fn resolve(&self, id: i64) -> Result<i64> {
        let noun = self.format.noun;
        let id = if id == LAST_ADDED { self.last_added } else { Some(id) };
        let id = id.ok_or_else(|| Error::Invalid(format!("The id -1 is invalid, because no {noun} has been added")))?;
        ensure!(self.contains(id), "There is no {noun} with the id {id}");
        Ok(id)
    }

    pub fn remove(&mut self, ids: &[i64]) -> Result<()> {
        for id in ids {
            ensure!(*id != self.current, "Cannot remove the current {}", self.format.noun);
            if let Some(definition) = self.by_id.remove(id) {
                self.by_content.remove(&definition.compared);
            }
        }
        Ok(())
    }

    /// Validates the definition, removes the fields that decide equality from it, and returns them as JSON text.
    fn split(&self, value: &mut Value) -> Result<Arc<str>> {
        (self.format.check)(value)?;
        let mut compared = Value::Object(Vec::new());
        for name in self.format.compared {
            match value.take(name) {
                Value::Null => {}
                field => compared.set(name, field),
            }
        }
        Ok(compared.to_text().into())
    }

    fn insert(&mut self, id: i64, compared: Arc<str>, mut rest: Value) -> Result<()> {
        ID.check(self.format.id_field, &mut Value::Integer(id))?;
        ensure!(!self.contains(id), "The {} {id} occurs twice", self.format.id_field);
        rest.set(self.format.id_field, Value::Integer(id));
        self.by_content.entry(compared.clone()).or_insert(id);
        self.by_id.insert(id, Definition { compared, rest: rest.to_text() });
        drop(rest);
        // Read the definition back, because normalization may have made it exceed the limits of an element.
        self.get(id).map(drop)
    }
}
