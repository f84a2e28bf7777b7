//! A fair queue for background work on buckets. Accounts take turns, so an account gains nothing from having more buckets or jobs
//! than another.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use cairn_core::BucketId;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::history::DeletedBucketRow;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::{Row, RowError, RowSource};

/// `None` for work that has no bucket, or whose bucket is gone.
pub type Account = Option<EntityId>;

#[derive(Debug)]
pub struct RoundRobin<T> {
    /// No queue is empty.
    queues: BTreeMap<Account, VecDeque<T>>,
    last_served: Account,
}

impl<T> Default for RoundRobin<T> {
    fn default() -> Self {
        Self { queues: BTreeMap::new(), last_served: None }
    }
}

impl<T: Ord> RoundRobin<T> {
    /// Replaces the content of the queue with `tasks`. Those that were already queued keep their place, so that frequent
    /// refreshes cannot starve the tasks at the back.
    pub fn refresh(
        &mut self,
        rows: &impl RowSource,
        mut tasks: BTreeSet<T>,
        bucket_of: impl Fn(&T) -> Option<BucketId>,
    ) -> Result<(), RowError> {
        self.queues.retain(|_, queue| {
            queue.retain(|task| tasks.remove(task));
            !queue.is_empty()
        });
        for task in tasks {
            let account = bucket_of(&task).map_or(Ok(None), |bucket| account_of(rows, bucket))?;
            self.push_back(account, task);
        }
        Ok(())
    }

    pub fn push_back(&mut self, account: Account, task: T) {
        self.queues.entry(account).or_default().push_back(task);
    }

    /// Queues the task ahead of the account's other tasks, so that it continues when the account is next served.
    pub fn push_front(&mut self, account: Account, task: T) {
        self.queues.entry(account).or_default().push_front(task);
    }

    /// Removes the first task of the next account.
    pub fn pop(&mut self) -> Option<(Account, T)> {
        let later = self.queues.range((Bound::Excluded(self.last_served), Bound::Unbounded));
        let account = *later.chain(&self.queues).next()?.0;
        let queue = self.queues.get_mut(&account)?;
        let task = queue.pop_front()?;
        if queue.is_empty() {
            self.queues.remove(&account);
        }
        self.last_served = account;
        Some((account, task))
    }

    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }
}

fn account_of(rows: &impl RowSource, bucket: BucketId) -> Result<Account, RowError> {
    match BucketRow::get(rows, &bucket)? {
        Some(row) => Ok(Some(row.account())),
        None => Ok(DeletedBucketRow::get(rows, &bucket)?.map(|deleted| deleted.row.account())),
    }
}
