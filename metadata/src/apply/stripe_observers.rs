//! Reports every change of a stripe's rows to observers in this process.

use std::sync::Weak;

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_state_machine::Table;

/// Follows the stripe rows of one member. The methods delay the applying of entries, so they must not wait.
pub trait StripeObserver: Send + Sync {
    /// A row was written, or deleted if `value` is `None`. New views include the change already, and a linearizable read
    /// that must include it has not returned yet.
    fn changed(&self, _key: &[u8], _value: Option<&Bytes>) {}

    /// Like [`Self::changed`], for the row that counts a stripe's live data.
    fn live_changed(&self, _key: &[u8], _value: Option<&Bytes>) {}

    /// A snapshot has replaced all rows.
    fn replaced(&self);
}

#[derive(Debug, Default)]
pub(crate) struct StripeObservers(Mutex<Vec<Weak<dyn StripeObserver>>>);

impl StripeObservers {
    pub(crate) fn add(&self, observer: Weak<dyn StripeObserver>) {
        let mut observers = self.0.lock();
        observers.retain(|observer| observer.strong_count() > 0);
        observers.push(observer);
    }

    pub(crate) fn notify(&self, effects: &[(Bytes, Option<Bytes>)]) {
        for (key, value) in effects.iter().filter(|(key, _)| key.first() == Some(&(Table::Stripe as u8))) {
            self.0.lock().iter().filter_map(Weak::upgrade).for_each(|it| it.changed(key, value.as_ref()));
        }
        for (key, value) in effects.iter().filter(|(key, _)| key.first() == Some(&(Table::StripeLive as u8))) {
            self.0.lock().iter().filter_map(Weak::upgrade).for_each(|it| it.live_changed(key, value.as_ref()));
        }
    }

    pub(crate) fn notify_replaced(&self) {
        self.0.lock().iter().filter_map(Weak::upgrade).for_each(|observer| observer.replaced());
    }
}
