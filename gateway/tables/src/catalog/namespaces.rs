//! Creates, changes and drops namespaces.
//!
//! A commit cannot require that a prefix is empty, so each namespace has a guard object that every addition rewrites. A drop
//! reads the guard's revision, checks that the namespace is empty, and commits only if that revision is unchanged.

use super::Catalog;
use crate::batch::{Action, Batch, Expected};
use crate::error::{Error, Result};
use crate::names::Namespace;
use crate::records::{self, NamespaceRecord, Properties, RECORD_BYTES_MAX};
use crate::store::Depth;

fn encode(properties: Properties) -> Result<String> {
    let document = records::encode(&NamespaceRecord { properties });
    if document.len() as u64 > RECORD_BYTES_MAX {
        return Err(Error::Invalid(format!("The properties of a namespace have at most {RECORD_BYTES_MAX} bytes")));
    }
    Ok(document)
}

fn missing(namespace: &Namespace) -> Error {
    Error::NoSuchNamespace(namespace.to_string())
}

impl Catalog<'_> {
    pub async fn namespace_properties(&self, namespace: &Namespace) -> Result<Properties> {
        Ok(self.store.namespace(namespace).await?.content.ok_or_else(|| missing(namespace))??.properties)
    }

    pub(crate) async fn has_guard(&self, namespace: &Namespace) -> Result<bool> {
        Ok(self.store.expected(&namespace.guard_key()).await? != Expected::Absent)
    }

    pub(crate) async fn require_namespace(&self, namespace: &Namespace) -> Result<()> {
        if self.has_guard(namespace).await? { Ok(()) } else { Err(missing(namespace)) }
    }

    /// Creates a namespace and its missing parents.
    pub(crate) async fn create_namespace(&self, namespace: &Namespace, properties: &Properties) -> Result<()> {
        let document = encode(properties.clone())?;
        self.retry(&|| Box::pin(self.try_create_namespace(namespace, &document))).await
    }

    async fn try_create_namespace(&self, namespace: &Namespace, document: &str) -> Result<()> {
        if self.store.expected(&namespace.key()).await? != Expected::Absent {
            return Err(Error::AlreadyExists(format!("Namespace already exists: {namespace}")));
        }
        let mut batch = Batch::default();
        batch.put_namespace(namespace, Expected::Absent, document.to_owned());
        for parent in namespace.ancestors().skip(1) {
            if self.has_guard(&parent).await? {
                break;
            }
            batch.put_namespace(&parent, Expected::Absent, encode(Properties::new())?);
        }
        self.store.commit(&batch).await.map(drop)
    }

    /// Returns the former properties.
    pub(crate) async fn update_namespace(
        &self,
        namespace: &Namespace,
        updates: &Properties,
        removals: &[String],
    ) -> Result<Properties> {
        if let Some(name) = removals.iter().find(|name| updates.contains_key(*name)) {
            return Err(Error::ConflictingProperty(name.clone()));
        }
        let attempt = async || {
            let stored = self.store.namespace(namespace).await?;
            let former = stored.content.ok_or_else(|| missing(namespace))??.properties;
            let mut properties = former.clone();
            properties.extend(updates.clone());
            for name in removals {
                properties.remove(name);
            }
            self.store.commit(&Batch::of(namespace.key(), stored.expected, Action::Put(encode(properties)?))).await?;
            Ok(former)
        };
        self.retry(&|| Box::pin(attempt())).await
    }

    pub(crate) async fn drop_namespace(&self, namespace: &Namespace) -> Result<()> {
        self.retry(&|| Box::pin(self.try_drop_namespace(namespace))).await
    }

    async fn try_drop_namespace(&self, namespace: &Namespace) -> Result<()> {
        let mut batch = Batch::default();
        for key in [namespace.guard_key(), namespace.key()] {
            let expected = self.store.expected(&key).await?;
            batch.add(key, expected, Action::Delete);
        }
        if batch.0.values().all(|(expected, _)| *expected == Expected::Absent) {
            return Err(missing(namespace));
        }
        let mut token = None;
        loop {
            let keys_max = batch.0.len() + 1;
            let page = self.store.list(&namespace.prefix(), Depth::Recursive, token.as_deref(), keys_max).await?;
            if let Some(file) = page.files.into_iter().find(|file| !batch.0.contains_key(&file.key)) {
                return Err(Error::NamespaceNotEmpty { namespace: namespace.to_string(), key: file.key });
            }
            token = page.next;
            if token.is_none() {
                return self.store.commit(&batch).await.map(drop);
            }
        }
    }
}
