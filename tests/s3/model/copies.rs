//! CopyObject, within and between buckets.

use aws_sdk_s3::types::MetadataDirective;
use rand::RngExt;

use super::bucket::{Condition, ExpectedError, Object, PRECONDITION_FAILED};
use super::worker::{Worker, metadata};

impl Worker {
    pub async fn copy(&mut self, bucket_index: usize) {
        let from = usize::from(self.rng.random_ratio(1, 2));
        let (source, version) = self.key_and_version(from);
        let key = if self.rng.random_ratio(1, 10) { source.clone() } else { self.key() };
        let replaced = self.rng.random_ratio(1, 3).then(|| self.colour());
        let condition = self.condition(bucket_index, &key);
        let source_condition = match self.rng.random_range(0..10) {
            0 => Some((true, self.tag(from, &source))),
            1 => Some((false, self.tag(from, &source))),
            _ => None,
        };
        let found = self.source(from, &source, version.as_deref());
        // The result of a self-copy depends on the source version. Only the simple case is tested.
        let itself = from == bucket_index && source == key;
        if itself && (version.is_some() || found.is_err()) {
            return;
        }
        self.describe(bucket_index, (from, &source, &version, &key, &replaced, &condition, &source_condition));
        let mut expected = found;
        if let (Ok(object), Some((equal, tag))) = (&expected, &source_condition)
            && (object.etag == *tag) != *equal
        {
            expected = Err(PRECONDITION_FAILED);
        }
        if itself && replaced.is_none() && expected.is_ok() {
            expected = Err((400, "InvalidRequest"));
            if source_condition.is_some() || !matches!(condition, Condition::None) {
                return;
            }
        }
        let expected =
            expected.and_then(|object| self.buckets[bucket_index].check_condition(&key, &condition).map(|()| object));
        let mut copy = self.s3.copy_object().bucket(&self.buckets[bucket_index].name).key(&key);
        copy = copy.copy_source(copy_source(&self.buckets[from].name, &source, version.as_deref()));
        copy = match condition {
            Condition::None => copy,
            Condition::Absent => copy.if_none_match("*"),
            Condition::Tag(tag) => copy.if_match(tag),
        };
        copy = match source_condition {
            None => copy,
            Some((true, tag)) => copy.copy_source_if_match(tag),
            Some((false, tag)) => copy.copy_source_if_none_match(tag),
        };
        if let Some(colour) = &replaced {
            copy = copy.metadata_directive(MetadataDirective::Replace).set_metadata(metadata(colour.as_deref()));
        }
        let response = copy.send().await;
        let Some(done) =
            self.check_result(expected.as_ref().map(drop).map_err(|&expected_error| expected_error), response)
        else {
            return;
        };
        let mut object = expected.expect("the model expects success");
        if let Some(colour) = replaced {
            object.colour = colour;
        }
        let etag = done.copy_object_result().and_then(|result| result.e_tag()).unwrap_or_default();
        // A copy of a multipart object may get a new ETag. Any other copy keeps the MD5.
        if !object.etag.contains('-') {
            self.assert_same(object.etag.as_str(), etag);
        }
        etag.clone_into(&mut object.etag);
        self.buckets[bucket_index].put(&key, object, done.version_id());
    }

    pub fn source(&self, bucket_index: usize, key: &str, version: Option<&str>) -> Result<Object, ExpectedError> {
        let found = self.buckets[bucket_index].find(key, version).map(|(_, object)| object.clone());
        // A delete marker as the source is an invalid request.
        found.map_err(|expected_error| if expected_error.0 == 405 { (400, "InvalidRequest") } else { expected_error })
    }
}

/// The `x-amz-copy-source` value. The SDK leaves percent-encoding to the caller.
pub fn copy_source(bucket: &str, key: &str, version: Option<&str>) -> String {
    let encoded = key.bytes().map(|byte| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'/' | b'.' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    });
    let version = version.map(|id| format!("?versionId={id}")).unwrap_or_default();
    format!("{bucket}/{}{version}", encoded.collect::<String>())
}
