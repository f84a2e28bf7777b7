//! Multipart uploads: random parts, copied parts, and valid and invalid completions.

use aws_sdk_s3::types::{CompletedMultipartUpload, CompletedPart};
use bytes::Bytes;
use cairn_harness::seed;
use md5::{Digest, Md5};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::bucket::{Condition, ExpectedError, Object, Upload, etag};
use super::copies::copy_source;
use super::worker::{Worker, metadata};

/// The S3 minimum size of every part but the last.
const PART_BYTES_MIN: usize = 5 << 20;

/// Limits open uploads per bucket, to keep listings short.
const UPLOADS_MAX: usize = 12;

const NO_SUCH_UPLOAD: ExpectedError = (404, "NoSuchUpload");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Complete,
    /// Completes with a random subset of the parts, which may be too small.
    RandomParts,
    WrongTag,
    WrongOrder,
    Abort,
}

impl Worker {
    pub async fn create_upload(&mut self, bucket_index: usize) {
        if self.buckets[bucket_index].uploads.len() >= UPLOADS_MAX {
            return;
        }
        let (key, colour) = (self.key(), self.colour());
        self.describe(bucket_index, &key);
        let create = self.s3.create_multipart_upload().bucket(&self.buckets[bucket_index].name).key(&key);
        let response = create.set_metadata(metadata(colour.as_deref())).send().await;
        let done = self.check_result(Ok(()), response).expect("the request succeeds");
        let id = done.upload_id().unwrap().to_owned();
        self.buckets[bucket_index].uploads.push(Upload { key, id, colour, parts: Default::default() });
    }

    fn upload(&mut self, bucket_index: usize) -> Option<(usize, Upload)> {
        let count = self.buckets[bucket_index].uploads.len();
        (count > 0)
            .then(|| self.rng.random_range(0..count))
            .map(|at| (at, self.buckets[bucket_index].uploads[at].clone()))
    }

    pub async fn put_part(&mut self, bucket_index: usize) {
        let Some((at, upload)) = self.upload(bucket_index) else { return };
        let number = self.rng.random_range(1..=12);
        let body = if self.rng.random_ratio(1, 16) {
            let length = PART_BYTES_MIN + self.rng.random_range(0..100);
            seed::bytes(&mut self.rng, length)
        } else {
            self.body()
        };
        self.describe(bucket_index, (&upload.key, &upload.id, number, body.len()));
        let put = self.s3.upload_part().bucket(&self.buckets[bucket_index].name).key(&upload.key).upload_id(&upload.id);
        let response = put.part_number(number).body(body.clone().into()).send().await;
        let done = self.check_result(Ok(()), response).expect("the request succeeds");
        self.assert_same(Some(etag(&body).as_str()), done.e_tag());
        self.buckets[bucket_index].uploads[at].parts.insert(number, body);
    }

    pub async fn copy_part(&mut self, bucket_index: usize) {
        let Some((at, upload)) = self.upload(bucket_index) else { return };
        let from = usize::from(self.rng.random_ratio(1, 2));
        let (source, version) = self.key_and_version(from);
        let number = self.rng.random_range(1..=12);
        let found = self.source(from, &source, version.as_deref());
        let length = found.as_ref().map(|object| object.body.len()).unwrap_or_default();
        let range = (self.rng.random_ratio(1, 2) && length > 0).then(|| {
            let start = self.rng.random_range(0..length);
            (start, self.rng.random_range(start..length))
        });
        self.describe(bucket_index, (&upload.key, number, from, &source, &version, range));
        let body = found.map(|object| match range {
            None => object.body,
            Some((start, last)) => object.body.slice(start..=last),
        });
        let copy =
            self.s3.upload_part_copy().bucket(&self.buckets[bucket_index].name).key(&upload.key).upload_id(&upload.id);
        let copy =
            copy.copy_source(copy_source(&self.buckets[from].name, &source, version.as_deref())).part_number(number);
        let range = range.map(|(start, last)| format!("bytes={start}-{last}"));
        let response = copy.set_copy_source_range(range).send().await;
        let Some(done) = self.check_result(body.as_ref().map(drop).map_err(|&expected_error| expected_error), response)
        else {
            return;
        };
        let body = body.expect("the model expects success");
        self.assert_same(Some(etag(&body).as_str()), done.copy_part_result().and_then(|result| result.e_tag()));
        self.buckets[bucket_index].uploads[at].parts.insert(number, body);
    }

    pub async fn end_upload(&mut self, bucket_index: usize) {
        let Some((at, upload)) = self.upload(bucket_index) else { return };
        self.list_parts(bucket_index, &upload).await;
        let end = match self.rng.random_range(0..12) {
            0 => End::Abort,
            1..3 => End::RandomParts,
            3 => End::WrongTag,
            4 => End::WrongOrder,
            _ => End::Complete,
        };
        if end == End::Abort {
            self.describe(bucket_index, (&upload.key, &upload.id, end));
            self.abort(bucket_index, at).await;
            let gone =
                self.s3.list_parts().bucket(&self.buckets[bucket_index].name).key(&upload.key).upload_id(&upload.id);
            let response = gone.send().await;
            self.check_result(Err(NO_SUCH_UPLOAD), response);
            return;
        }
        let parts = self.chosen(end, &upload);
        if parts.is_empty() || (end == End::WrongOrder && parts.len() < 2) {
            return;
        }
        let condition = if self.rng.random_ratio(1, 8) { Condition::Absent } else { Condition::None };
        let sizes: Vec<_> = parts.iter().map(|(number, body)| (number, body.len())).collect();
        self.describe(bucket_index, (&upload.key, &upload.id, end, sizes, &condition));
        let mut expected = validate_parts(end, &parts);
        if expected.is_ok() {
            expected = self.buckets[bucket_index].check_condition(&upload.key, &condition);
        } else if matches!(condition, Condition::Absent) {
            // With two errors, S3 does not specify which is reported.
            return;
        }
        let sent = parts.iter().map(|(number, body)| {
            let tag = if end == End::WrongTag { etag(b"another part") } else { etag(body) };
            CompletedPart::builder().part_number(*number).e_tag(tag).build()
        });
        let sent = CompletedMultipartUpload::builder().set_parts(Some(sent.collect())).build();
        let complete = self.s3.complete_multipart_upload().bucket(&self.buckets[bucket_index].name).key(&upload.key);
        let mut complete = complete.upload_id(&upload.id).multipart_upload(sent);
        if matches!(condition, Condition::Absent) {
            complete = complete.if_none_match("*");
        }
        let response = complete.send().await;
        let Some(done) = self.check_result(expected, response) else { return };
        let mut tags = Md5::new();
        let mut body = Vec::new();
        for (_, part) in &parts {
            tags.update(Md5::digest(part));
            body.extend_from_slice(part);
        }
        let etag = format!("\"{}-{}\"", hex::encode(tags.finalize()), parts.len());
        self.assert_same(Some(etag.as_str()), done.e_tag());
        let object = Object { body: body.into(), etag, colour: upload.colour };
        self.buckets[bucket_index].put(&upload.key, object, done.version_id());
        self.buckets[bucket_index].uploads.remove(at);
    }

    /// The parts to list in the completion request.
    fn chosen(&mut self, end: End, upload: &Upload) -> Vec<(i32, Bytes)> {
        let all: Vec<_> = upload.parts.iter().map(|(number, body)| (*number, body.clone())).collect();
        match end {
            End::WrongOrder => all.into_iter().rev().collect(),
            End::RandomParts => all.into_iter().filter(|_| self.rng.random_ratio(2, 3)).collect(),
            End::Complete | End::WrongTag | End::Abort => {
                let Some((last, _)) = all.choose(&mut self.rng).cloned() else { return all };
                let fits = |(number, body): &(i32, Bytes)| *number < last && body.len() >= PART_BYTES_MIN;
                all.into_iter().filter(|part| part.0 == last || fits(part)).collect()
            }
        }
    }

    async fn list_parts(&mut self, bucket_index: usize, upload: &Upload) {
        let page = *[1, 2, 5, 1000].choose(&mut self.rng).expect("there are pages");
        let expected: Vec<_> =
            upload.parts.iter().map(|(number, body)| (*number, body.len() as i64, etag(body))).collect();
        let mut found = Vec::new();
        let mut marker = None;
        loop {
            let list =
                self.s3.list_parts().bucket(&self.buckets[bucket_index].name).key(&upload.key).upload_id(&upload.id);
            let response = list.max_parts(page).set_part_number_marker(marker).send().await;
            let listed = self.check_result(Ok(()), response).expect("the request succeeds");
            assert!(listed.parts().len() <= page as usize, "{}: too many on a page", self.context);
            found.extend(
                listed
                    .parts()
                    .iter()
                    .map(|part| (part.part_number().unwrap(), part.size().unwrap(), part.e_tag().unwrap().to_owned())),
            );
            if listed.is_truncated() != Some(true) {
                break;
            }
            marker = listed.next_part_number_marker;
        }
        self.assert_same(expected, found);
    }

    async fn abort(&mut self, bucket_index: usize, at: usize) {
        let upload = self.buckets[bucket_index].uploads.remove(at);
        let abort = self
            .s3
            .abort_multipart_upload()
            .bucket(&self.buckets[bucket_index].name)
            .key(upload.key)
            .upload_id(upload.id);
        let response = abort.send().await;
        self.check_result(Ok(()), response);
    }

    pub async fn abort_all(&mut self, bucket_index: usize) {
        while !self.buckets[bucket_index].uploads.is_empty() {
            self.abort(bucket_index, 0).await;
        }
    }
}

fn validate_parts(end: End, parts: &[(i32, Bytes)]) -> Result<(), ExpectedError> {
    let (_, early) = parts.split_last().expect("there are parts");
    match end {
        End::WrongTag => Err((400, "InvalidPart")),
        End::WrongOrder => Err((400, "InvalidPartOrder")),
        _ if early.iter().any(|(_, body)| body.len() < PART_BYTES_MIN) => Err((400, "EntityTooSmall")),
        _ => Ok(()),
    }
}
