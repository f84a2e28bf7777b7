//! The members of one atomic commit.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::error::{Error, Result};
use crate::names::Namespace;

/// The most members that the gateway accepts in one atomic commit.
pub const MEMBERS_MAX: usize = 100;

/// The condition on a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expected {
    Any,
    Absent,
    Present,
    Revision(String),
    /// The object has no revision, because it is still at the source of a migration.
    Remote,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Put(String),
    /// Copies the same key from another bucket or alias.
    Copy {
        bucket: String,
        storage_class: String,
    },
    Delete,
    Check,
}

/// The members of an atomic commit, by key. A later member replaces an earlier one with the same key.
#[derive(Debug, Clone, Default)]
pub struct Batch(pub BTreeMap<String, (Expected, Action)>);

impl Batch {
    pub fn add(&mut self, key: String, expected: Expected, action: Action) {
        self.0.insert(key, (expected, action));
    }

    pub fn of(key: String, expected: Expected, action: Action) -> Self {
        Self(BTreeMap::from([(key, (expected, action))]))
    }

    /// Adds a write of the namespace's guard object. It fails if the namespace does not exist, and makes a concurrent drop of the
    /// namespace fail. Two commits that both add to the namespace do not conflict.
    pub fn add_to_namespace(&mut self, namespace: &Namespace) {
        self.0.entry(namespace.guard_key()).or_insert((Expected::Present, Action::Put(String::new())));
    }

    /// Creates or replaces a namespace. Its parent must exist, or be put in the same batch.
    pub fn put_namespace(&mut self, namespace: &Namespace, expected: Expected, document: String) {
        self.add(namespace.key(), expected, Action::Put(document));
        self.add(namespace.guard_key(), Expected::Any, Action::Put(String::new()));
        if let Some(parent) = namespace.parent() {
            self.add_to_namespace(&parent);
        }
    }

    pub fn document(&self) -> Result<String> {
        let members = self.0.iter().map(|(key, (expected, action))| member(key, expected, action));
        Ok(json!({ "members": members.collect::<Result<Value>>()? }).to_string())
    }
}

fn member(key: &str, expected: &Expected, action: &Action) -> Result<Value> {
    let mut member = match action {
        Action::Put(text) => json!({ "op": "put", "text": text, "content_type": "application/json" }),
        Action::Copy { bucket, storage_class } => {
            json!({ "op": "copy", "source": key, "source_bucket": bucket, "storage_class": storage_class })
        }
        Action::Delete => json!({ "op": "delete" }),
        Action::Check => json!({ "op": "check" }),
    };
    member["key"] = key.into();
    match expected {
        Expected::Any => {}
        Expected::Absent => member["if_none_match"] = "*".into(),
        Expected::Present => member["if_match"] = "*".into(),
        Expected::Revision(revision) => member["if_revision"] = revision.as_str().into(),
        Expected::Remote => {
            return Err(Error::Invalid(format!("{key} cannot be changed until the bucket's migration has copied it")));
        }
    }
    Ok(member)
}
