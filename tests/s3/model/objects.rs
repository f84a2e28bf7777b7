//! Put, get, head, delete, and changes of the versioning state.

use aws_sdk_s3::types::{BucketVersioningStatus, Delete, ObjectIdentifier, VersioningConfiguration};
use bytes::Bytes;
use rand::RngExt;
use std::collections::BTreeSet;

use super::bucket::{Condition, ExpectedError, Object, PRECONDITION_FAILED, Versioning};
use super::worker::{Worker, metadata};

/// The range or condition of a GET.
#[derive(Debug)]
enum Query {
    Whole,
    From(usize),
    Between(usize, usize),
    Last(usize),
    IfTag(String),
    IfNotTag(String),
}

impl Query {
    fn expected_body(&self, object: &Object) -> Result<Bytes, ExpectedError> {
        let (body, length) = (&object.body, object.body.len());
        let range = match *self {
            Self::From(start) => (start < length).then_some((start, length)),
            Self::Between(start, last) => (start < length).then_some((start, length.min(last + 1))),
            Self::Last(count) => (count > 0).then_some((length.saturating_sub(count), length)),
            Self::IfTag(ref tag) if *tag != object.etag => return Err(PRECONDITION_FAILED),
            // A 304 has no body and therefore no error code.
            Self::IfNotTag(ref tag) if *tag == object.etag => return Err((304, "")),
            Self::Whole | Self::IfTag(_) | Self::IfNotTag(_) => Some((0, length)),
        };
        let (start, end) = range.ok_or((416, "InvalidRange"))?;
        Ok(body.slice(start..end))
    }
}

impl Worker {
    pub async fn put(&mut self, bucket_index: usize) {
        let (key, body, colour) = (self.key(), self.body(), self.colour());
        let condition = self.condition(bucket_index, &key);
        self.describe(bucket_index, (&key, body.len(), &condition));
        let expected = self.buckets[bucket_index].check_condition(&key, &condition);
        let mut put = self.s3.put_object().bucket(&self.buckets[bucket_index].name).key(&key).body(body.clone().into());
        put = match condition {
            Condition::None => put,
            Condition::Absent => put.if_none_match("*"),
            Condition::Tag(tag) => put.if_match(tag),
        };
        put = put.set_metadata(metadata(colour.as_deref()));
        let response = put.send().await;
        if let Some(done) = self.check_result(expected, response) {
            let object = Object::new(body, colour);
            self.assert_same(Some(object.etag.as_str()), done.e_tag());
            self.buckets[bucket_index].put(&key, object, done.version_id());
        }
    }

    pub async fn get(&mut self, bucket_index: usize) {
        let (key, version) = self.key_and_version(bucket_index);
        let found = self.buckets[bucket_index].find(&key, version.as_deref());
        let (length, etag) = found.map(|(_, object)| (object.body.len(), object.etag.clone())).unwrap_or_default();
        let query = match self.rng.random_range(0..12) {
            0..2 => Query::From(self.rng.random_range(0..=length)),
            2..5 => {
                let start = self.rng.random_range(0..=length);
                Query::Between(start, start + self.rng.random_range(0..=length))
            }
            5 if length > 0 => Query::Last(self.rng.random_range(0..=2 * length)),
            6 => Query::IfTag(self.tag(bucket_index, &key)),
            7 => Query::IfNotTag(if self.rng.random_ratio(1, 2) { etag } else { self.tag(bucket_index, &key) }),
            _ => Query::Whole,
        };
        self.describe(bucket_index, (&key, &version, &query));
        self.get_and_check(bucket_index, &key, version, &query).await;
    }

    async fn get_and_check(&mut self, bucket_index: usize, key: &str, version: Option<String>, query: &Query) {
        let bucket = &self.buckets[bucket_index];
        let reports_version = bucket.versioning != Versioning::Never || version.is_some();
        let found = bucket.find(key, version.as_deref());
        let expected =
            found.and_then(|(version, object)| Ok((query.expected_body(object)?, version.clone(), object.clone())));
        let mut get = self.s3.get_object().bucket(&bucket.name).key(key).set_version_id(version);
        get = match query {
            Query::Whole => get,
            Query::From(start) => get.range(format!("bytes={start}-")),
            Query::Between(start, last) => get.range(format!("bytes={start}-{last}")),
            Query::Last(count) => get.range(format!("bytes=-{count}")),
            Query::IfTag(tag) => get.if_match(tag),
            Query::IfNotTag(tag) => get.if_none_match(tag),
        };
        let response = get.send().await;
        let Some(done) =
            self.check_result(expected.as_ref().map(drop).map_err(|&expected_error| expected_error), response)
        else {
            return;
        };
        let (body, version, object) = expected.expect("the model expects success");
        self.assert_same(Some(object.etag.as_str()), done.e_tag());
        self.assert_same(object.colour.as_ref(), done.metadata().and_then(|metadata| metadata.get("colour")));
        self.assert_same(reports_version.then_some(version.id.as_str()), done.version_id());
        let found = done.body.collect().await.unwrap().into_bytes();
        assert!(found == body, "{}: wrong body: expected {} bytes, got {}", self.context, body.len(), found.len());
    }

    pub async fn head(&mut self, bucket_index: usize) {
        let (key, version) = self.key_and_version(bucket_index);
        self.describe(bucket_index, (&key, &version));
        let bucket = &self.buckets[bucket_index];
        let reports_version = bucket.versioning != Versioning::Never || version.is_some();
        let found = bucket.find(&key, version.as_deref());
        let expected = found.map(|(version, object)| (version.clone(), object.clone()));
        let response = self.s3.head_object().bucket(&bucket.name).key(&key).set_version_id(version).send().await;
        match (expected, response) {
            (Ok((version, object)), Ok(done)) => {
                self.assert_same(Some(object.body.len() as i64), done.content_length());
                self.assert_same(Some(object.etag.as_str()), done.e_tag());
                self.assert_same(object.colour.as_ref(), done.metadata().and_then(|metadata| metadata.get("colour")));
                self.assert_same(reports_version.then_some(version.id.as_str()), done.version_id());
            }
            // A HEAD response has only a status.
            (Err((status, _)), Err(error)) => {
                self.count_error();
                self.assert_same(status, crate::sdk::status_and_code(error).0);
            }
            (expected, found) => panic!("{}\n expected {expected:?}\n found    {found:?}", self.context),
        }
    }

    pub async fn delete(&mut self, bucket_index: usize) {
        let (key, version) = self.key_and_version(bucket_index);
        let condition = match self.rng.random_range(0..8) {
            0 if version.is_none() => Condition::Tag(self.tag(bucket_index, &key)),
            _ => Condition::None,
        };
        self.describe(bucket_index, (&key, &version, &condition));
        let bucket = &mut self.buckets[bucket_index];
        let expected = match bucket.check_condition(&key, &condition) {
            // A delete marker does not match any ETag.
            Err(_) if bucket.keys.contains_key(&key) => Err(PRECONDITION_FAILED),
            result => result,
        };
        let mut delete = self.s3.delete_object().bucket(&bucket.name).key(&key).set_version_id(version.clone());
        if let Condition::Tag(tag) = condition {
            delete = delete.if_match(tag);
        }
        let response = delete.send().await;
        if let Some(done) = self.check_result(expected, response) {
            let expected = self.buckets[bucket_index].delete(&key, version.as_deref(), done.version_id());
            self.assert_same(
                (expected.marker, expected.version),
                (done.delete_marker().unwrap_or(false), done.version_id),
            );
        }
    }

    pub async fn delete_many(&mut self, bucket_index: usize) {
        let targets = (0..self.rng.random_range(1..8)).map(|_| self.key_and_version(bucket_index)).collect::<Vec<_>>();
        // Deduplicate, so that each result can be matched by key.
        let mut seen = BTreeSet::new();
        let targets: Vec<_> = targets.into_iter().filter(|(key, _)| seen.insert(key.clone())).collect();
        self.describe(bucket_index, &targets);
        self.delete_and_check(bucket_index, targets).await;
    }

    async fn delete_and_check(&mut self, bucket_index: usize, targets: Vec<(String, Option<String>)>) {
        let name = self.buckets[bucket_index].name.clone();
        let objects = targets.iter().map(|(key, version)| {
            ObjectIdentifier::builder().key(key).set_version_id(version.clone()).build().unwrap()
        });
        let delete = Delete::builder().set_objects(Some(objects.collect())).build().unwrap();
        let response = self.s3.delete_objects().bucket(name).delete(delete).send().await;
        let done = self.check_result(Ok(()), response).expect("the batch request succeeds");
        self.assert_same(0, done.errors().len());
        self.assert_same(targets.len(), done.deleted().len());
        for (key, version) in targets {
            let same = |deleted: &&aws_sdk_s3::types::DeletedObject| {
                deleted.key() == Some(&key) && deleted.version_id() == version.as_deref()
            };
            let deleted =
                done.deleted().iter().find(same).unwrap_or_else(|| panic!("{}: no result for {key}", self.context));
            let expected =
                self.buckets[bucket_index].delete(&key, version.as_deref(), deleted.delete_marker_version_id());
            self.assert_same(expected.marker, deleted.delete_marker().unwrap_or(false));
            let marker = if expected.marker { expected.version } else { None };
            self.assert_same(marker.as_deref(), deleted.delete_marker_version_id());
        }
    }

    pub async fn switch_versions(&mut self) {
        // The first bucket stays unversioned.
        let bucket = &mut self.buckets[1];
        let (versioning, status) = match bucket.versioning {
            Versioning::On => (Versioning::Suspended, BucketVersioningStatus::Suspended),
            Versioning::Never | Versioning::Suspended => (Versioning::On, BucketVersioningStatus::Enabled),
        };
        bucket.versioning = versioning;
        let wanted = VersioningConfiguration::builder().status(status.clone()).build();
        let name = bucket.name.clone();
        self.describe(1, &status);
        let put = self.s3.put_bucket_versioning().bucket(&name).versioning_configuration(wanted).send().await;
        self.check_result(Ok(()), put);
        let response = self.s3.get_bucket_versioning().bucket(&name).send().await;
        let found = self.check_result(Ok(()), response).expect("the request succeeds");
        self.assert_same(Some(&status), found.status());
        let response = self.s3.get_bucket_versioning().bucket(&self.buckets[0].name).send().await;
        let found = self.check_result(Ok(()), response).expect("the request succeeds");
        self.assert_same(None, found.status());
    }

    /// Verifies and deletes every version, aborts all uploads, and deletes the bucket.
    pub async fn clear(&mut self, bucket_index: usize) {
        "at the end".clone_into(&mut self.context);
        self.list_objects_v2(bucket_index).await;
        self.list_versions(bucket_index).await;
        self.list_uploads(bucket_index).await;
        let mut all = Vec::new();
        for (key, versions) in &self.buckets[bucket_index].keys {
            all.extend(versions.iter().map(|version| (key.clone(), version.id.clone())));
        }
        for (key, version) in &all {
            self.context = format!("at the end {key} {version}");
            self.get_and_check(bucket_index, key, Some(version.clone()), &Query::Whole).await;
        }
        let targets: Vec<_> = all.into_iter().map(|(key, version)| (key, Some(version))).collect();
        for targets in targets.chunks(1000) {
            self.delete_and_check(bucket_index, targets.to_vec()).await;
        }
        self.assert_same(0, self.buckets[bucket_index].keys.len());
        self.list_versions(bucket_index).await;
        self.abort_all(bucket_index).await;
        let response = self.s3.delete_bucket().bucket(&self.buckets[bucket_index].name).send().await;
        self.check_result(Ok(()), response);
    }
}
