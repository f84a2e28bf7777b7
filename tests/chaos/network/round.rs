//! The checkers. The workload moves to a new set of keys every few seconds, so that each history stays short.
//!
//! Each set of keys is a round. It has registers, which clients read, write and delete, and accounts, between which they move
//! amounts with atomic commits. A listing counts as a read of every key, so the linearizability check covers list-after-write. An
//! account's balance is encoded in its object's size, so one listing shows whether a commit was applied in part.

use cairn_harness::History;
use cairn_harness::history::{OpResult, OperationId, Request};

use crate::checked_client::Listed;
use crate::timeline::Failure;

const REGISTERS: usize = 6;
pub const ACCOUNTS: usize = 3;

/// The initial size of each account.
pub const ACCOUNT_BYTES: usize = 1000;

pub struct Round {
    pub prefix: String,
    /// The accounts, and then the registers.
    pub keys: Vec<String>,
    pub history: History,
}

impl Round {
    pub fn new(number: u64) -> Self {
        let prefix = format!("{number}/");
        let accounts = (0..ACCOUNTS).map(|account| format!("{prefix}account-{account}"));
        let keys = accounts.chain((0..REGISTERS).map(|register| format!("{prefix}register-{register}"))).collect();
        Self { prefix, keys, history: History::new() }
    }

    pub fn end_write(&self, operation: OperationId, result: &Result<(), Failure>) {
        let result = match result {
            Ok(()) => OpResult::Done,
            Err(Failure::Condition) => OpResult::ConditionFailed,
            Err(Failure::Rejected(_)) => OpResult::Rejected,
            Err(Failure::Unknown(_)) => OpResult::Unknown,
        };
        self.history.end(operation, result);
    }

    pub fn begin_listing(&self, client: u64) -> Vec<OperationId> {
        self.keys.iter().map(|key| self.history.begin(client, key, Request::Get)).collect()
    }

    /// Records a listing as a read of every key, and makes the checks that need only the listing itself.
    pub fn end_listing(&self, reads: Vec<OperationId>, listing: &[Listed]) -> Result<(), String> {
        for (read, key) in reads.into_iter().zip(&self.keys) {
            let found = listing.iter().find(|entry| entry.key == *key);
            self.history.end(read, OpResult::Found(found.map(|entry| entry.etag.clone())));
        }
        if !listing.is_sorted_by(|a, b| a.key < b.key) || listing.iter().any(|entry| !self.keys.contains(&entry.key)) {
            return Err(format!("a listing is out of order, or has a key that was never written: {listing:#?}"));
        }
        let accounts = listing.iter().filter(|entry| self.keys[..ACCOUNTS].contains(&entry.key));
        match accounts.fold((0, 0), |(count, sum), entry| (count + 1, sum + entry.size)) {
            (0, _) => Ok(()),
            (ACCOUNTS, sum) if sum == ACCOUNTS * ACCOUNT_BYTES => Ok(()),
            _ => Err(format!("a listing shows a part of an atomic commit: {listing:#?}")),
        }
    }
}

fn entry(key: &str, size: usize) -> Listed {
    Listed { key: format!("0/{key}"), etag: "a".into(), size }
}

#[test]
fn listing_that_contradicts_an_acknowledged_write_is_found() {
    let is_accepted = |result: Result<(), Failure>, listing: &[Listed]| {
        let round = Round::new(0);
        round.end_write(round.history.begin(0, "0/register-0", Request::Put("a".into())), &result);
        round.end_listing(round.begin_listing(1), listing).unwrap();
        round.history.check().is_ok()
    };
    let (written, unknown) = ([entry("register-0", 1)], Err(Failure::from_response(503, "SlowDown", "")));
    assert!(is_accepted(Ok(()), &written) && !is_accepted(Ok(()), &[]));
    assert!(is_accepted(unknown.clone(), &written) && is_accepted(unknown, &[]));
    assert!(!is_accepted(Err(Failure::from_response(507, "InsufficientCapacity", "")), &written));
}

#[test]
fn partial_commit_and_malformed_listing_are_found() {
    let is_accepted = |listing: &[Listed]| {
        let round = Round::new(0);
        round.end_listing(round.begin_listing(0), listing).is_ok()
    };
    let accounts = |sizes: &[usize]| {
        Vec::from_iter(sizes.iter().enumerate().map(|(number, size)| entry(&format!("account-{number}"), *size)))
    };
    assert!(is_accepted(&[]) && is_accepted(&accounts(&[900, 1100, 1000])));
    assert!(!is_accepted(&accounts(&[900, 1000, 1000])) && !is_accepted(&accounts(&[1000, 2000])));
    assert!(!is_accepted(&[entry("register-0", 1), entry("register-0", 1)]) && !is_accepted(&[entry("other", 1)]));
}
