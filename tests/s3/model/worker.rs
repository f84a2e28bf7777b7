//! Selects random operations, and provides their shared helpers.

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use aws_sdk_s3::Client;
use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};
use bytes::Bytes;
use cairn_harness::seed;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::bucket::{Bucket, Condition, ExpectedError};
use crate::sdk;

/// Keys that share prefixes, that other stores mishandle, or that sort differently as text and as bytes.
const KEYS: [&str; 30] = [
    "a",
    "a/",
    "a/b",
    "a//b",
    "a/b/c",
    "a/b/d",
    "a0",
    "./y",
    "../x",
    "/",
    "//",
    "b/1",
    "b/2",
    "b/3/4",
    "ü",
    "ü/ö",
    "u\u{308}",
    "z z",
    "z+z",
    "z%20z",
    "\u{ff5e}",
    "\u{1f600}",
    "<&>\"'",
    "tab\tkey",
    "C",
    "c",
    "d=1,e=2",
    "d=1,e=3",
    "d=2",
    "ends ",
];

const STEPS: [(Step, u32); 15] = [
    (Step::Put, 22),
    (Step::Get, 18),
    (Step::Head, 5),
    (Step::Delete, 9),
    (Step::DeleteMany, 2),
    (Step::Copy, 9),
    (Step::Versioning, 1),
    (Step::ListObjects, 3),
    (Step::ListObjectsV2, 5),
    (Step::ListVersions, 4),
    (Step::CreateUpload, 3),
    (Step::PutPart, 8),
    (Step::CopyPart, 3),
    (Step::ListUploads, 4),
    (Step::EndUpload, 4),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    Put,
    Get,
    Head,
    Delete,
    DeleteMany,
    Copy,
    Versioning,
    ListObjects,
    ListObjectsV2,
    ListVersions,
    CreateUpload,
    PutPart,
    CopyPart,
    ListUploads,
    EndUpload,
}

/// Per operation: the number of requests, and of expected errors.
#[derive(Debug, Default)]
pub struct Tally(BTreeMap<Step, (u32, u32)>);

impl Tally {
    pub fn add(&mut self, other: &Self) {
        for (step, (done, rejected)) in &other.0 {
            let own = self.0.entry(*step).or_default();
            *own = (own.0 + done, own.1 + rejected);
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each = self.0.iter().map(|(step, (done, rejected))| format!("{step:?} {done}, {rejected} refused"));
        f.write_str(&each.collect::<Vec<_>>().join("; "))
    }
}

#[derive(Debug)]
pub struct Worker {
    pub s3: Client,
    pub rng: StdRng,
    /// The first is never versioned.
    pub buckets: [Bucket; 2],
    /// Describes the current operation, for failure messages.
    pub context: String,
    tally: Tally,
    step: Step,
}

impl Worker {
    pub fn new(number: usize, s3: Client, rng: StdRng) -> Self {
        let buckets = ["plain", "kept"].map(|name| Bucket::new(format!("worker-{number}-{name}")));
        Self { s3, rng, buckets, context: String::new(), tally: Tally::default(), step: Step::Put }
    }

    /// Runs the operations, then verifies and deletes everything.
    pub async fn run(mut self, operations: usize) -> Tally {
        for bucket in &self.buckets {
            self.s3.create_bucket().bucket(&bucket.name).send().await.unwrap();
        }
        for number in 0..operations {
            self.step = STEPS.choose_weighted(&mut self.rng, |step| step.1).expect("there are steps").0;
            self.context = format!("operation {number}");
            self.tally.0.entry(self.step).or_default().0 += 1;
            let bucket_index = usize::from(self.rng.random_ratio(2, 3));
            match self.step {
                Step::Put => self.put(bucket_index).await,
                Step::Get => self.get(bucket_index).await,
                Step::Head => self.head(bucket_index).await,
                Step::Delete => self.delete(bucket_index).await,
                Step::DeleteMany => self.delete_many(bucket_index).await,
                Step::Copy => self.copy(bucket_index).await,
                Step::Versioning => self.switch_versions().await,
                Step::ListObjects => self.list_objects(bucket_index).await,
                Step::ListObjectsV2 => self.list_objects_v2(bucket_index).await,
                Step::ListVersions => self.list_versions(bucket_index).await,
                Step::CreateUpload => self.create_upload(bucket_index).await,
                Step::PutPart => self.put_part(bucket_index).await,
                Step::CopyPart => self.copy_part(bucket_index).await,
                Step::ListUploads => self.list_uploads(bucket_index).await,
                Step::EndUpload => self.end_upload(bucket_index).await,
            }
        }
        for bucket_index in 0..self.buckets.len() {
            self.clear(bucket_index).await;
        }
        self.tally
    }

    /// Adds details of the current operation to failure messages.
    pub fn describe(&mut self, bucket_index: usize, what: impl fmt::Debug) {
        self.context = format!("{} {:?} {} {what:?}", self.context, self.step, self.buckets[bucket_index].name);
    }

    pub fn count_error(&mut self) {
        self.tally.0.entry(self.step).or_default().1 += 1;
    }

    pub fn assert_same<T: PartialEq + fmt::Debug>(&self, expected: T, found: T) {
        assert!(expected == found, "{}\n expected {expected:?}\n found    {found:?}", self.context);
    }

    /// Compares a result with the expected one. Returns the output if both are successes.
    pub fn check_result<T: fmt::Debug, E>(
        &mut self,
        expected: Result<(), ExpectedError>,
        found: Result<T, SdkError<E>>,
    ) -> Option<T>
    where
        E: ProvideErrorMetadata + std::error::Error + 'static,
    {
        match (expected, found) {
            (Ok(()), Ok(found)) => Some(found),
            (Err((status, code)), Err(error)) => {
                self.count_error();
                self.assert_same((status, code.to_owned()), sdk::status_and_code(error));
                None
            }
            (Ok(()), Err(error)) => {
                panic!("{}\n expected a success\n found    {:?}", self.context, sdk::status_and_code(error))
            }
            (Err(expected_error), Ok(found)) => {
                panic!("{}\n expected {expected_error:?}\n found    {found:?}", self.context)
            }
        }
    }

    pub fn key(&mut self) -> String {
        (*KEYS.choose(&mut self.rng).expect("there are keys")).to_owned()
    }

    pub fn key_of(&mut self, bucket_index: usize) -> String {
        if self.rng.random_ratio(1, 5) || self.buckets[bucket_index].keys.is_empty() {
            return self.key();
        }
        let nth = self.rng.random_range(0..self.buckets[bucket_index].keys.len());
        self.buckets[bucket_index].keys.keys().nth(nth).expect("the index is in range").clone()
    }

    /// A key and an optional version id, which is occasionally a deleted one.
    pub fn key_and_version(&mut self, bucket_index: usize) -> (String, Option<String>) {
        let key = self.key_of(bucket_index);
        if self.rng.random_ratio(1, 12)
            && let Some(gone) = self.buckets[bucket_index].gone.choose(&mut self.rng)
        {
            return (gone.0.clone(), Some(gone.1.clone()));
        }
        let version = if self.rng.random_ratio(1, 2) {
            let versions = self.buckets[bucket_index].keys.get(&key).map(Vec::as_slice).unwrap_or_default();
            versions.choose(&mut self.rng).map(|version| version.id.clone())
        } else {
            None
        };
        (key, version)
    }

    /// A random body: usually small, sometimes near a size where the storage layout changes.
    pub fn body(&mut self) -> Bytes {
        const MIB: usize = 1 << 20;
        let length = match self.rng.random_range(0..100) {
            0..10 => 0,
            10..80 => self.rng.random_range(1..5000),
            80..97 => self.rng.random_range(5000..100_000),
            97..99 => MIB + self.rng.random_range(0..3) - 1,
            _ => self.rng.random_range(MIB..3 * MIB),
        };
        seed::bytes(&mut self.rng, length)
    }

    pub fn colour(&mut self) -> Option<String> {
        ["blue", "green"].choose(&mut self.rng).filter(|_| self.rng.random_ratio(1, 2)).map(|&c| c.to_owned())
    }

    /// A random precondition, usually none.
    pub fn condition(&mut self, bucket_index: usize, key: &str) -> Condition {
        match self.rng.random_range(0..10) {
            0 => Condition::Absent,
            1 => Condition::Tag(self.tag(bucket_index, key)),
            _ => Condition::None,
        }
    }

    pub fn tag(&mut self, bucket_index: usize, key: &str) -> String {
        match self.buckets[bucket_index].find(key, None) {
            Ok((_, object)) if self.rng.random_ratio(2, 3) => object.etag.clone(),
            _ => super::bucket::etag(b"something else"),
        }
    }
}

pub fn metadata(colour: Option<&str>) -> Option<HashMap<String, String>> {
    colour.map(|colour| HashMap::from([("colour".to_owned(), colour.to_owned())]))
}
