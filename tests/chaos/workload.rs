//! A random write workload with a model of what each key may contain.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_harness::{S3, seed};
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub const BUCKET: &str = "chaos";

/// Background load: the number of writers, and the writes by each between verifications.
const BUSY_WRITERS: usize = 4;
const BUSY_WRITES: usize = 10;

/// The last acknowledged value of a key, and the writes whose outcome is unknown.
#[derive(Debug, Clone, Default)]
struct Expected {
    acknowledged: Option<Bytes>,
    maybe: Vec<Option<Bytes>>,
}

#[derive(Debug, Default)]
pub struct Model {
    keys: BTreeMap<String, Expected>,
}

impl Model {
    pub fn acknowledged(&self) -> usize {
        self.keys.values().filter(|expected| expected.acknowledged.is_some()).count()
    }

    /// The keys that a listing must return, in order. Valid after [`Self::verify`].
    pub fn keys(&self) -> Vec<String> {
        self.keys.iter().filter(|(_, expected)| expected.acknowledged.is_some()).map(|(key, _)| key.clone()).collect()
    }

    /// Runs concurrent writers on disjoint keys until they finish or the server stops responding. Returns the number of
    /// acknowledged writes.
    pub async fn write(&mut self, s3: &S3, generator: &mut StdRng, writers: usize, writes: usize) -> usize {
        self.write_through(std::slice::from_ref(s3), generator, writers, writes).await
    }

    /// Like [`Self::write`], with the writers spread over several gateways.
    pub async fn write_through(
        &mut self,
        gateways: &[S3],
        generator: &mut StdRng,
        writers: usize,
        writes: usize,
    ) -> usize {
        let jobs = (0..writers).map(|writer| {
            let s3 = &gateways[writer % gateways.len()];
            let mut own = StdRng::seed_from_u64(generator.random());
            async move {
                let mut outcomes = Vec::new();
                for _ in 0..writes {
                    let key = format!("w{writer}/{}", own.random_range(0..40));
                    let delete = own.random_ratio(1, 10);
                    let body = (!delete).then(|| {
                        let length = match own.random_range(0..20) {
                            0 => own.random_range(0..6 << 20),
                            1..4 => own.random_range(0..300_000),
                            _ => own.random_range(0..9000),
                        };
                        seed::bytes(&mut own, length)
                    });
                    let response = match &body {
                        Some(body) => s3.put(BUCKET, &key, body.clone()).await,
                        None => s3.delete(BUCKET, &key).await,
                    };
                    let succeeded = response.is_success();
                    let unknown = response.status().is_none();
                    outcomes.push((key, body, succeeded));
                    if unknown {
                        break;
                    }
                }
                outcomes
            }
        });
        let mut acknowledged = 0;
        for (key, body, succeeded) in join_all(jobs).await.into_iter().flatten() {
            let expected = self.keys.entry(key).or_default();
            if succeeded {
                acknowledged += 1;
                // Earlier writes with unknown outcomes may still take effect, so keep them.
                expected.acknowledged = body;
            } else {
                expected.maybe.push(body);
            }
        }
        acknowledged
    }

    /// Writes and verifies until `task` completes, and returns its result. No request may fail. `task` must not block,
    /// or no load would run: use `cli_async`, not `cli`.
    pub async fn with_load<T>(&mut self, gateways: &[S3], generator: &mut StdRng, task: impl Future<Output = T>) -> T {
        let (over, mut rounds) = (Cell::new(false), 0);
        let task = async {
            let done = task.await;
            over.set(true);
            done
        };
        let clients = async {
            while !over.get() {
                let acknowledged = self.write_through(gateways, generator, BUSY_WRITERS, BUSY_WRITES).await;
                assert_eq!(acknowledged, BUSY_WRITERS * BUSY_WRITES, "no request may fail");
                self.verify(&gateways[rounds % gateways.len()]).await;
                rounds += 1;
            }
        };
        let (done, ()) = tokio::join!(task, clients);
        assert!(rounds > 0, "the task finished before any load ran");
        eprintln!("the background load completed {rounds} write and verify rounds");
        done
    }

    /// Reads back every key. The value found resolves any unknown outcomes.
    pub async fn verify(&mut self, s3: &S3) {
        for (key, expected) in &mut self.keys {
            let response = s3.get(BUCKET, key).await;
            let found = match response.status() {
                Some(200) => Some(response.ok()),
                Some(404) => None,
                _ => panic!("{key}: {response:?}"),
            };
            let fits = found == expected.acknowledged || expected.maybe.contains(&found);
            assert!(
                fits,
                "{key}: found {:?} bytes, acknowledged {:?}, unknown outcomes {:?}",
                found.as_ref().map(Bytes::len),
                expected.acknowledged.as_ref().map(Bytes::len),
                expected.maybe.iter().map(|body| body.as_ref().map(Bytes::len)).collect::<Vec<_>>()
            );
            *expected = Expected { acknowledged: found, maybe: Vec::new() };
        }
    }
}
