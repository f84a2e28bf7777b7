//! The settings of a bucket, which MinIO stores as the documents of its S3 API.

use std::collections::BTreeMap;

use crate::error::{Result, unreadable};
use crate::msgpack::Value;
use crate::{Drives, Kind, SYSTEM_DIRECTORY};

type Settings = BTreeMap<&'static str, String>;

/// For each setting: its S3 subresource, its field in `.metadata.bin`, and the object that held it before May 2020.
const DOCUMENTS: [(&str, &str, &str); 9] = [
    ("policy", "PolicyConfigJSON", "policy.json"),
    ("versioning", "VersioningConfigXML", "versioning.xml"),
    ("object-lock", "ObjectLockConfigXML", "object-lock.xml"),
    ("lifecycle", "LifecycleConfigXML", "lifecycle.xml"),
    ("encryption", "EncryptionConfigXML", "bucket-encryption.xml"),
    ("tagging", "TaggingConfigXML", "tagging.xml"),
    ("notification", "NotificationConfigXML", "notification.xml"),
    ("replication", "ReplicationConfigXML", "replication.xml"),
    ("quota", "QuotaConfigJSON", "quota.json"),
];

const LOCK_ENABLED: &str =
    "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";
const VERSIONING_ENABLED: &str = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";

impl Drives {
    /// The bucket's configuration documents, keyed by the name of their S3 subresource. The quota is under `quota`.
    pub fn bucket_settings(&self, bucket: &str) -> Result<Settings> {
        self.check_bucket(bucket)?;
        let mut settings = Settings::new();
        if self.layout.kind == Kind::Plain {
            return Ok(settings);
        }
        let key = |name: &str| format!("buckets/{bucket}/{name}");
        let damaged = |name: &str| unreadable(format_args!("{SYSTEM_DIRECTORY}/{} is damaged; restore it", key(name)));
        let name = ".metadata.bin";
        if let Some(content) = self.system_object(&key(name))? {
            return parse(&content).ok_or_else(|| damaged(name));
        }
        if self.find(SYSTEM_DIRECTORY, &key(name))?.has_leftovers {
            return Err(damaged(name));
        }
        for (subresource, _, name) in DOCUMENTS {
            if let Some(content) = self.system_object(&key(name))? {
                settings.insert(subresource, String::from_utf8(content).map_err(|_| damaged(name))?);
            }
        }
        Ok(normalize(settings, self.system_object(&key("object-lock-enabled.json"))?.is_some()))
    }
}

pub(crate) fn parse(content: &[u8]) -> Option<Settings> {
    let map = Value::first(content.strip_prefix(&[1, 0, 1, 0])?)?;
    let documents = DOCUMENTS.iter().map(|&(name, field, _)| Some((name, map.fields([field])?[0].text()?.to_owned())));
    Some(normalize(documents.collect::<Option<_>>()?, map.fields(["LockEnabled"])?[0].is_true()))
}

/// Removes the empty documents that MinIO leaves behind for deleted settings, and adds the settings that Object Lock implies.
fn normalize(mut settings: Settings, is_lock_enabled: bool) -> Settings {
    let has_no_limit =
        |quota: serde_json::Value| ["quota", "size"].iter().all(|it| quota[it].is_null() || quota[it] == 0);
    settings.retain(|name, document| match *name {
        _ if document.is_empty() => false,
        "lifecycle" => document.contains("<Rule"),
        "notification" => document.contains("<Event"),
        "quota" => !serde_json::from_str(document).is_ok_and(has_no_limit),
        _ => true,
    });
    if let Some(document) = settings.get_mut("lifecycle")
        && let Some((before, rest)) = document.split_once("<ExpiryUpdatedAt>")
        && let Some((_, after)) = rest.split_once("</ExpiryUpdatedAt>")
    {
        *document = [before, after].concat();
    }
    if is_lock_enabled {
        settings.entry("object-lock").or_insert_with(|| LOCK_ENABLED.into());
    }
    if settings.contains_key("object-lock") {
        settings.entry("versioning").or_insert_with(|| VERSIONING_ENABLED.into());
    }
    settings
}
