//! A client that uses the history of the workload's bucket, and checks it in each view that it opens:
//!
//! - Replaying the change feed reproduces the listing.
//! - Every readable index and every snapshot lists what the bucket listed then, and an alias returns the bytes.
//! - Atomic transfers between accounts keep their sum, also after each group in the feed.
//! - A rewind of the accounts, and a fork, end with the state that they were given.
//! - A restore brings back a deleted key.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::{BucketId, BucketName, LogIndex, ObjectKey, VersionId, WallTime};
use cairn_metadata::View;
use cairn_metadata::query::{self, ChangesError, ChangesRequest, ListEntry, ListRequest, Moment, MomentError};
use cairn_state_machine::operation::{
    Atomic, EtagCondition, HistoryChange, KeyRestore, NewContent, RestoreSource, VersionChoice,
};
use cairn_state_machine::rows::change::end_of;
use cairn_state_machine::rows::history::{HistoryRow, HistorySettings};
use cairn_state_machine::rows::job::{JobRow, JobState};
use cairn_state_machine::rows::object::{Attributes, Etag};
use cairn_state_machine::{Conditions, Operation, Row, RowError};
use md5::{Digest, Md5};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use super::machine::{Machine, RunningNode};
use super::trace::Trace;
use super::workload::{BUCKET, REQUEST_TIMEOUT};
use crate::coverage;

const PAUSE: Duration = Duration::from_millis(400);

/// Short, so that history expires during the faults, and the continuous checks have few rows to read.
const SETTINGS: HistorySettings = HistorySettings { window: 3, guaranteed: 3, limit: None, schedule: None };
const FEED_SECONDS: u64 = 8;

/// Simulated bank accounts. Each is an empty object whose ETag is its balance, and is deleted at a balance of zero.
const ACCOUNTS: [&str; 3] = ["accounts/a", "accounts/b", "accounts/c"];

/// Every transfer and rewind writes this key. A transfer is conditional on the key's revision, so a delayed transfer fails.
const FENCE: &str = "fence";

const FORK: &str = "fork";

/// The key that is deleted and restored.
const NOTE: &str = "note";

/// Stands for the ETag of an encrypted object, which the feed omits.
const ENCRYPTED: [u8; 16] = [0; 16];

/// The version and the ETag of each key.
type Listing = BTreeMap<String, (VersionId, [u8; 16])>;

fn listing(view: &View, bucket: BucketId) -> Result<Listing, RowError> {
    let page = query::list(view, &ListRequest { bucket, prefix: "", delimiter: None, start_after: None, limit: 1000 })?;
    assert_eq!(page.next, None);
    let entry = |entry| match entry {
        ListEntry::Object { key, row } => {
            let (attributes, _) = row.object().unwrap();
            let md5 = if attributes.encryption.is_some() { ENCRYPTED } else { attributes.etag.md5 };
            (key.as_str().to_owned(), (row.version, md5))
        }
        ListEntry::CommonPrefix(prefix) => panic!("{prefix} without a delimiter"),
    };
    Ok(page.entries.into_iter().map(entry).collect())
}

fn balances(listing: &Listing) -> [i128; 3] {
    ACCOUNTS.map(|account| listing.get(account).map_or(0, |(_, etag)| i128::from_le_bytes(*etag)))
}

fn assert_balanced(listing: &Listing) {
    assert_eq!(balances(listing).iter().sum::<i128>(), 0, "invariant 25 (part of a group is visible): {listing:?}");
}

fn bucket_id(view: &View, name: &str) -> Result<Option<BucketId>, RowError> {
    Ok(query::bucket_by_name(view, &BucketName::new(name).unwrap())?.map(|(id, _)| id))
}

/// An atomic group that moves one unit from account `from` to the next. If `is_rejected`, its middle operation fails.
fn transfer(
    bucket: BucketId,
    present: &Listing,
    from: usize,
    is_rejected: bool,
    put: impl Fn(&str, i128, Conditions) -> Operation,
) -> Vec<Operation> {
    let revision = if is_rejected { Some(end_of(LogIndex(1))) } else { present.get(FENCE).map(|it| it.0) };
    let if_none_match = revision.is_none().then_some(EtagCondition::Any);
    let fence = put(FENCE, 0, Conditions { revision, if_none_match, ..Conditions::default() });
    let [debit, credit] = [(from, -1), ((from + 1) % ACCOUNTS.len(), 1)].map(|(account, amount)| {
        let (key, conditions) = (ObjectKey::new(ACCOUNTS[account]).unwrap(), Conditions::default());
        match balances(present)[account] + amount {
            0 => Operation::DeleteObject { bucket, key, version: VersionChoice::Newest, conditions, bypass: None },
            balance => put(ACCOUNTS[account], balance, conditions),
        }
    });
    vec![Operation::Atomic(Atomic { bucket, members: 3, token: None }), debit, fence, credit]
}

fn delete_and_restore(bucket: BucketId, index: LogIndex) -> Vec<Operation> {
    let (key, conditions) = (ObjectKey::new(NOTE).unwrap(), Conditions::default());
    let restore =
        KeyRestore { key: key.clone(), source: RestoreSource::History(index), replaces: None, administrator: false };
    vec![
        Operation::DeleteObject { bucket, key, version: VersionChoice::Newest, conditions, bypass: None },
        Operation::History(bucket, HistoryChange::RestoreKey(restore)),
    ]
}

pub struct HistoryClient {
    rng: StdRng,
    /// The cursor in the change feed, and the listing that results from replaying the feed up to that cursor.
    replica: Option<(VersionId, Listing)>,
    /// The listing in each view in which no rewind was running.
    seen: BTreeMap<LogIndex, Listing>,
    verified_rewind: Option<VersionId>,
}

impl HistoryClient {
    pub fn new(seed: u64) -> Self {
        Self { rng: StdRng::seed_from_u64(seed), replica: None, seen: BTreeMap::new(), verified_rewind: None }
    }

    pub async fn run(&mut self, machines: &[Rc<Machine>], until: &Cell<Option<Instant>>, trace: &Trace) {
        coverage::declare(&["history: snapshot", "history: delete snapshots", "history: rewind", "history: fork"]);
        while until.get().is_none_or(|until| Instant::now() < until) {
            sleep(PAUSE).await;
            let Some(running) = machines.choose(&mut self.rng).unwrap().running() else { continue };
            let result = tokio::select! {
                biased;
                () = running.power.wait_until_off() => continue,
                result = timeout(REQUEST_TIMEOUT, Box::pin(self.turn(&running))) => result,
            };
            match result {
                Ok(Ok(summary)) => trace.note(&format!("history: {summary}")),
                // Ignore timeouts, and read errors that an injected disk fault can cause.
                Ok(Err(RowError::Storage(_) | RowError::Busy(_))) | Err(_) => {}
                Ok(Err(error)) => panic!("cannot read history: {error:?}"),
            }
        }
    }

    /// After the faults, repeats the checks until no rewind or fork is running.
    pub async fn finish(&mut self, machine: &Machine) {
        loop {
            if let Ok(view) = machine.wait_until_running().await.log.read().await
                && self.check(&view, bucket_id(&view, BUCKET).unwrap().unwrap()).unwrap()
            {
                return;
            }
            sleep(PAUSE).await;
        }
    }

    async fn turn(&mut self, running: &RunningNode) -> Result<String, RowError> {
        let Ok(view) = running.log.read().await else { return Ok("no view".into()) };
        let Some(bucket) = bucket_id(&view, BUCKET)? else { return Ok("no bucket".into()) };
        let on_bucket = |change| Operation::History(bucket, change);
        let (name, operations) = if HistoryRow::get(&view, &bucket)?.is_none() {
            let configure = HistoryChange::Configure { from: None, to: Some(SETTINGS), administrator: false };
            ("enable", vec![on_bucket(configure), on_bucket(HistoryChange::SetFeed(Some(FEED_SECONDS)))])
        } else {
            self.check(&view, bucket)?;
            let Some(present) = self.seen.get(&view.index()).cloned() else { return Ok("rewinding".into()) };
            let snapshots = query::snapshots(&view, bucket)?;
            let known = snapshots.iter().map(|(index, ..)| *index).filter(|index| self.seen.contains_key(index));
            let index = known.chain(self.seen.keys().rev().take(3).copied()).choose(&mut self.rng).unwrap();
            let (session, administrator) = (running.log.session(), false);
            let put = |key: &str, balance: i128, conditions| Operation::PutObject {
                bucket,
                key: ObjectKey::new(key).unwrap(),
                attributes: Attributes::new(0, Etag { md5: balance.to_le_bytes(), parts: None }),
                content: NewContent::Extents(Vec::new()),
                conditions,
                session,
            };
            match self.rng.random_range(0..12) {
                0 if snapshots.len() > 2 => {
                    let delete = |(_, name, _)| on_bucket(HistoryChange::DeleteSnapshot { name, administrator });
                    ("delete snapshots", snapshots.into_iter().take(2).map(delete).collect())
                }
                0 | 1 => {
                    let (name, index) = (format!("s{}", index.0), Some(index));
                    let (protected, scheduled) = (false, false);
                    let create = HistoryChange::CreateSnapshot { name, index, protected, administrator, scheduled };
                    ("snapshot", vec![on_bucket(create)])
                }
                2 => {
                    let rewind = HistoryChange::StartRewind { index, prefix: "accounts/".into(), administrator };
                    ("rewind", vec![put(FENCE, 0, Conditions::default()), on_bucket(rewind)])
                }
                3 if bucket_id(&view, FORK)?.is_none() => {
                    let (name, index) = (BucketName::new(FORK).unwrap(), Some(index));
                    ("fork", vec![on_bucket(HistoryChange::Fork { name, index, administrator })])
                }
                3..=5 => {
                    drop(view);
                    return Ok(self.read_through_alias(running, index).await);
                }
                7 if self.seen[&index].contains_key(NOTE) => ("restore", delete_and_restore(bucket, index)),
                7 => ("write the note", vec![put(NOTE, 1, Conditions::default())]),
                kind => {
                    let from = self.rng.random_range(0..ACCOUNTS.len());
                    // Every fifth transfer is rejected.
                    ("transfer", transfer(bucket, &present, from, kind == 6, put))
                }
            }
        };
        drop(view);
        let outcomes = running.log.propose(operations).await.ok();
        coverage::proposal(&format!("history: {name}"), outcomes.as_deref());
        Ok(format!("{name} -> {outcomes:?}"))
    }

    async fn read_through_alias(&mut self, running: &RunningNode, index: LogIndex) -> String {
        let written_by_clients = self.seen[&index].iter().filter(|(key, _)| key.starts_with('k'));
        let Some((key, (_, md5))) = written_by_clients.choose(&mut self.rng) else { return "nothing to read".into() };
        let path = format!("/{BUCKET}--{}-s3alias/{key}", Moment::Index(index));
        let (status, headers, body) = running.s3.exchange("GET", &path, "", Bytes::new()).await;
        coverage::request("history: read alias", Some(status));
        let digest = Md5::digest(&body);
        let matches_response = || headers["etag"] == format!("\"{}\"", hex::encode(digest));
        let is_correct = status == 200 && if *md5 == ENCRYPTED { matches_response() } else { digest[..] == md5[..] };
        assert!(is_correct || status == 410 || status >= 500, "GET {path}: {status} with {} bytes", body.len());
        format!("GET {path} -> {status}")
    }

    /// Checks the history in one view. Returns true if no rewind or fork is running.
    fn check(&mut self, view: &View, bucket: BucketId) -> Result<bool, RowError> {
        let present = listing(view, bucket)?;
        self.replay_feed(view, bucket, &present)?;
        let snapshots = query::snapshots(view, bucket)?.into_iter().map(|(index, ..)| (index, true));
        for (index, is_snapshot) in snapshots.chain(self.seen.keys().rev().nth(5).map(|index| (*index, false))) {
            match query::resolve_moment((view, view.index()), bucket, &Moment::Index(index), WallTime(0)) {
                Ok(_) => {
                    let past = listing(&view.at(bucket, index, false), bucket)?;
                    assert_balanced(&past);
                    assert_eq!(past, *self.seen.get(&index).unwrap_or(&past), "the past has changed at {index:?}");
                }
                Err(MomentError::Expired { .. }) if !is_snapshot => {}
                Err(MomentError::Rows(error)) => return Err(error),
                Err(error) => panic!("{index:?} is not readable: {error}"),
            }
        }
        if let Some(rewind) = JobRow::get(view, &bucket)?.filter(|job| self.verified_rewind != Some(job.id)) {
            if rewind.state == JobState::Running {
                return Ok(false);
            }
            assert_eq!(balances(&present), balances(&self.seen[&rewind.index]), "{rewind:?}");
            self.verified_rewind = Some(rewind.id);
        }
        assert_balanced(&present);
        self.seen.insert(view.index(), present);
        if let Some(fork) = bucket_id(view, FORK)? {
            let job = JobRow::get(view, &fork)?.unwrap();
            if job.state == JobState::Running {
                return Ok(false);
            }
            assert_eq!(listing(view, fork)?, self.seen[&job.index], "{job:?}");
        }
        Ok(true)
    }

    /// Applies the change feed to `self.replica`. Starts from `present` on the first call, or if the cursor has expired.
    fn replay_feed(&mut self, view: &View, bucket: BucketId, present: &Listing) -> Result<(), RowError> {
        if let Some((cursor, mut replica)) = self.replica.clone() {
            let request = ChangesRequest { bucket, after: Some(cursor), prefix: "", limit: usize::MAX };
            match query::changes((view, view.index()), &request) {
                Ok(page) => {
                    for group in page.changes.chunk_by(|one, next| one.1.group_at(one.0) == next.1.group_at(next.0)) {
                        for (_, change) in group {
                            let key = change.key.as_str().to_owned();
                            match change.current() {
                                Some(current) => {
                                    replica.insert(key, (current.version, current.etag.map_or(ENCRYPTED, |it| it.md5)))
                                }
                                None => replica.remove(&key),
                            };
                        }
                        if group[0].1.group.is_some() {
                            assert_balanced(&replica);
                        }
                    }
                    assert_eq!(replica, *present, "invariant 24 (the feed reproduces the listing) after {cursor}");
                }
                Err(ChangesError::Expired { .. }) => {}
                Err(ChangesError::Rows(error)) => return Err(error),
                Err(error) => panic!("cannot read the feed: {error}"),
            }
        }
        self.replica = Some((end_of(view.index()), present.clone()));
        Ok(())
    }
}
