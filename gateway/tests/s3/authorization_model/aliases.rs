//! Compares each read through an alias with a direct read of the same version. The reference evaluator is not used.

use std::cell::Cell;

use super::explore;
use super::generate::Scope;
use super::run::{Findings, Run};
use super::world::{BUCKETS, Condition, KEYS, LOCKED, List, Place, Request, Statement, Who};

const READS: &str = "GetObject HeadObject GetObjectAttributes GetObjectTagging GetObjectAcl CopyObject";

/// How often a read was served both directly and through the alias, and how often the direct read was denied.
#[derive(Default)]
struct Comparisons {
    served: Cell<usize>,
    denied: Cell<usize>,
}

impl Run {
    async fn change_as_root(&mut self, operation: &'static str, place: &Place, findings: &mut Findings) {
        let base = Request { place: place.clone(), ..Request::default() };
        let tags = self.generator.request(&self.world, operation, &base, None).unwrap().tags;
        self.step(&Request { operation, tags, ..base }, findings).await;
    }

    /// A read of `place` by a caller in the bucket's account. Other accounts cannot use the bucket's aliases.
    fn random_read(&self, operation: &'static str, place: &Place) -> Request {
        let owner = self.world.buckets[place.bucket].stored.acl.owner;
        let is_local = |caller: &usize| self.world.credentials[*caller].who.account() == Some(owner);
        let caller = self.generator.pick((1..self.world.credentials.len()).filter(is_local)).unwrap();
        let destination = Place { bucket: place.bucket, key: Some("copy"), ..Place::default() };
        reading(&Request { operation, caller, place: destination, ..Request::default() }, place)
    }

    /// In half of the cases, returns a `Deny` statement whose condition key might get another value in a read through an alias
    /// than in a direct read.
    fn random_deny(&self, place: &Place) -> Option<Statement> {
        let (key, value) = match self.generator.below(6) {
            0 => ("s3:ExistingObjectTag/level", self.generator.word("red blue").to_owned()),
            1 => ("s3:VersionId", place.version.clone()?),
            2 => ("s3:x-amz-copy-source", format!("{}/{}", BUCKETS[place.bucket], place.key?)),
            _ => return None,
        };
        let everything = || List { negated: false, items: vec!["*".to_owned()] };
        Some(Statement {
            allow: false,
            principals: List { negated: false, items: vec![Who::Anyone] },
            actions: everything(),
            resources: everything(),
            conditions: vec![Condition {
                quantifier: "",
                operator: "StringEquals",
                if_exists: false,
                key,
                values: vec![value],
            }],
        })
    }

    async fn compare_aliases(&mut self, current: &Place, counts: &Comparisons, findings: &mut Findings) {
        let alias = Place { past: true, ..current.clone() };
        let Some(version) = self.world.object(&alias).map(|it| it.identity.version_id.clone()) else { return };
        let by_id = Place { version: Some(version), ..current.clone() };
        self.change_as_root("PutObjectTagging", current, findings).await;
        // First send each read directly, under a random policy, and record the result. Later, replace the version and repeat each
        // read through the alias, under the same policy.
        let mut cases = Vec::new();
        for operation in [READS; 2].into_iter().flat_map(str::split_whitespace) {
            let read = self.random_read(operation, current);
            let focus = reading(&read, if self.generator.one_in(2) { &by_id } else { current });
            let policy = self.generator.policy(&self.world, Scope::Bucket(current.bucket), Some(&focus));
            let policy = Vec::from_iter(policy.iter().cloned().chain(self.random_deny(&by_id))).into();
            let place = Place { key: None, ..current.clone() };
            let change = Request { operation: "PutBucketPolicy", place, policy, ..Request::default() };
            self.step(&change, findings).await;
            let mut is_denied = self.send(&read, async {}).await.status == 403;
            self.compare(&reading(&read, &alias), is_denied, counts, findings).await;
            let response = self.send(&reading(&read, &by_id), async {}).await;
            let is_version_denied = response.status == 403;
            // In the unversioned bucket, a read through the alias needs no permission to read versions. A denied read by version
            // id therefore predicts a denial there only if an explicit `Deny` caused it.
            let is_explicit = response.xml("Message").is_some_and(|message| message.contains("denies it"));
            is_denied |= is_version_denied && (current.bucket == LOCKED || is_explicit);
            cases.push((change, read, is_denied, is_version_denied));
        }
        self.change_as_root("PutObject", current, findings).await;
        if current.bucket == LOCKED && self.generator.one_in(2) {
            let place = by_id.clone();
            self.step(&Request { operation: "DeleteObject", place, bypass: true, ..Request::default() }, findings)
                .await;
        }
        for (change, read, is_denied, is_version_denied) in cases {
            self.step(&change, findings).await;
            self.compare(&reading(&read, &alias), is_denied, counts, findings).await;
            let named = reading(&read, &Place { past: true, ..by_id.clone() });
            self.compare(&named, is_version_denied, counts, findings).await;
        }
    }

    async fn compare(&self, request: &Request, is_denied: bool, counts: &Comparisons, findings: &mut Findings) {
        let response = self.send(request, async {}).await;
        match (is_denied, response.status.is_success()) {
            (true, true) => {
                let problem = "was served through an alias, but denied directly";
                findings.failures.push(self.describe(problem, &self.world, request, &response));
            }
            (true, false) => counts.denied.update(|count| count + 1),
            (false, true) => counts.served.update(|count| count + 1),
            (false, false) => {}
        }
    }
}

/// Returns `request`, changed to read `place`. A copy replaces the tags, so that it writes the same tags whatever its source is.
fn reading(request: &Request, place: &Place) -> Request {
    match request.operation {
        "CopyObject" => Request { source: Some(place.clone()), tags: Some(Vec::new()), ..request.clone() },
        _ => Request { place: place.clone(), ..request.clone() },
    }
}

#[test]
fn no_alias_serves_what_is_denied_directly() {
    let counts = Comparisons::default();
    explore("aliases", 4, async |run, findings| {
        for bucket in 0..BUCKETS.len() {
            for key in KEYS {
                run.compare_aliases(&Place { bucket, key: Some(key), ..Place::default() }, &counts, findings).await;
            }
        }
    });
    let [served, denied] = [counts.served.get(), counts.denied.get()];
    let is_replay = std::env::var_os("CAIRN_SEED").is_some();
    assert!(is_replay || served.min(denied) >= 50, "too few comparisons: {served} served, {denied} denied");
}
