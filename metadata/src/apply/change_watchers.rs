//! Wakes the readers that wait for a change in one bucket. Changes in other buckets do not wake them.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_core::BucketId;
use cairn_core::lock::Mutex;
use cairn_core::watch::{Receiver, Sender};
use cairn_state_machine::rows::change::ChangeRow;
use cairn_state_machine::{Row, Table};

#[derive(Debug, Default)]
pub(crate) struct ChangeWatchers(Mutex<BTreeMap<BucketId, Sender<()>>>);

impl ChangeWatchers {
    /// Returns a receiver that is woken whenever the bucket's change feed grows.
    pub(crate) fn subscribe(&self, bucket: BucketId) -> Receiver<()> {
        let mut senders = self.0.lock();
        senders.retain(|_, sender| sender.has_receivers());
        senders.entry(bucket).or_insert_with(|| Sender::new(())).subscribe()
    }

    /// Wakes the readers of the buckets whose change feeds grow in `effects`. Call it only once newly opened views include them.
    pub(crate) fn notify(&self, effects: &[(Bytes, Option<Bytes>)]) {
        let senders = self.0.lock();
        if senders.is_empty() {
            return;
        }
        let added =
            effects.iter().filter(|(key, value)| key.first() == Some(&(Table::Change as u8)) && value.is_some());
        let mut buckets: Vec<_> = added.filter_map(|(key, _)| Some(ChangeRow::read_key(&key[1..])?.0)).collect();
        buckets.dedup();
        buckets.iter().filter_map(|bucket| senders.get(bucket)).for_each(|sender| sender.replace(()));
    }

    /// Wakes all readers after a Raft snapshot is installed, because it is unknown which buckets changed.
    pub(crate) fn notify_all(&self) {
        self.0.lock().values().for_each(|sender| sender.replace(()));
    }
}
