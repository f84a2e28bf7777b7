//! Fair admission to a bounded number of slots, such as the connections of a listener.
//!
//! While slots are free, any client may take any number of them. When all are taken, a newcomer evicts an occupant. A newcomer is
//! not yet authenticated, so it belongs to the anonymous [`Share`] of its source address. Unless it has been idle for a while, an
//! occupant can be evicted only if its account holds the most slots, and its user or role the most in that account. With that
//! restriction, the victim is:
//!
//! 1. one that has been idle for a while, or a slow one of the newcomer's own share or of a share that holds more slots; among
//!    these, the one with the greatest product of that duration and the slots that its share holds;
//! 2. otherwise, the oldest occupant of the share that holds the most slots, if that is more than the newcomer's share holds. At
//!    the newcomer's own source it is the newest, so that a client that opens too many connections still completes requests.
//!
//! If there is no such occupant, the newcomer is rejected. A source that holds nothing is therefore always admitted.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{AbortHandle, Abortable};

use crate::lock::Mutex;
use crate::share::{Holdings, Share};

/// An occupant that has been idle for less than this is probably about to be used again.
const IDLE_MIN: Duration = Duration::from_secs(2);

/// The unit that limits apply to: an IPv4 address, or an IPv6 /64, because one host usually controls a whole /64.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Source(IpAddr);

impl From<IpAddr> for Source {
    fn from(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address => address,
        })
    }
}

/// What an occupant is doing with its slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Activity {
    /// The occupant is making progress, or is waiting for the server.
    #[default]
    Busy,
    /// The occupant has had no work for this long.
    Idle(Duration),
    /// The occupant is waiting for a slow peer, whose transfer has fallen behind by this much time.
    Slow(Duration),
}

/// The holder of a slot. Its methods are called with the table locked.
pub trait Occupant {
    fn activity(&self) -> Activity;
    /// The user or role that the occupant serves now. The table adds the source address.
    fn share(&self) -> Share {
        Share::ANONYMOUS
    }
    /// Terminates the occupant, whose slot has already been reassigned.
    fn evict(&self);
}

#[derive(Debug)]
pub struct Slots<T>(Arc<Mutex<Table<T>>>);

#[derive(Debug)]
struct Table<T> {
    free: usize,
    next_id: u64,
    sources: BTreeMap<Source, BTreeMap<u64, T>>,
}

/// One slot, which is released on drop.
#[derive(Debug)]
pub struct Slot<T> {
    table: Arc<Mutex<Table<T>>>,
    source: Source,
    id: u64,
    /// Whether another occupant was evicted to make room for this one.
    pub displaced: bool,
}

impl<T> Table<T> {
    fn remove(&mut self, source: Source, id: u64) -> Option<T> {
        let occupants = self.sources.get_mut(&source)?;
        let occupant = occupants.remove(&id)?;
        if occupants.is_empty() {
            self.sources.remove(&source);
        }
        self.free += 1;
        Some(occupant)
    }
}

impl<T: Occupant> Table<T> {
    fn victim(&self, incoming: Source) -> Option<(Source, u64)> {
        let newcomer = Share::ANONYMOUS.at(Some(incoming));
        let mut holdings = Holdings::default();
        // Group the occupants by share, so that each share is ranked only once. While the table is full, this runs for every
        // arrival.
        let mut groups = Vec::new();
        for (&source, occupants) in &self.sources {
            let mut by_share: BTreeMap<Share, Vec<(u64, &T)>> = BTreeMap::new();
            for (&id, occupant) in occupants {
                by_share.entry(occupant.share().at(None)).or_default().push((id, occupant));
            }
            for (share, members) in by_share {
                let share = share.at(Some(source));
                holdings.add(share, members.len() as u64);
                groups.push((source, share, members));
            }
        }
        let [account_max, entity_max, _] = holdings.rank(holdings.largest()?);
        let ranked = groups.into_iter().flat_map(|(source, share, members)| {
            let [of_account, of_entity, holds] = holdings.rank(share);
            let is_largest = of_account == account_max && of_entity == entity_max;
            let larger = is_largest && holdings.against(share, newcomer) > holdings.against(newcomer, share);
            members.into_iter().filter_map(move |(id, occupant)| {
                let activity = occupant.activity();
                let stale_for = match activity {
                    Activity::Idle(time) if time >= IDLE_MIN => Some(time),
                    Activity::Slow(time) if larger || (is_largest && share == newcomer) => Some(time),
                    _ if larger => None,
                    _ => return None,
                };
                let weight = stale_for.map(|time| time.as_millis() * u128::from(holds));
                let order = if source == incoming && stale_for.is_none() { id } else { u64::MAX - id };
                Some(((weight, holds, activity != Activity::Busy, order), (source, id)))
            })
        });
        ranked.max().map(|(_, victim)| victim)
    }
}

impl<T: Occupant> Slots<T> {
    /// A table of `capacity` slots, at least one.
    pub fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(Table { free: capacity.max(1), next_id: 0, sources: BTreeMap::new() })))
    }

    /// Takes a slot, evicting another occupant if necessary. Returns `None` if the newcomer is rejected.
    pub fn admit(&self, source: Source, occupant: T) -> Option<Slot<T>> {
        let mut table = self.0.lock();
        let displaced = table.free == 0;
        if displaced {
            let (source, id) = table.victim(source)?;
            table.remove(source, id).expect("the victim is in the table").evict();
        }
        let id = table.next_id;
        table.next_id += 1;
        table.free -= 1;
        table.sources.entry(source).or_default().insert(id, occupant);
        Some(Slot { table: Arc::clone(&self.0), source, id, displaced })
    }

    pub fn occupants(&self) -> Vec<T>
    where
        T: Clone,
    {
        self.0.lock().sources.values().flat_map(BTreeMap::values).cloned().collect()
    }
}

impl<T> Drop for Slot<T> {
    fn drop(&mut self) {
        let _dropped_after_unlocking = self.table.lock().remove(self.source, self.id);
    }
}

/// An abortable task that should be brief, such as a handshake. It always counts as slow: if such tasks fill the table, they are
/// not finishing as fast as they should.
impl Occupant for AbortHandle {
    fn activity(&self) -> Activity {
        Activity::Slow(Duration::ZERO)
    }

    fn evict(&self) {
        self.abort();
    }
}

impl Slots<AbortHandle> {
    /// Takes a slot at once, and holds it while `work` runs. If the table is full, evicts the oldest task of the source that has
    /// the most. The future yields `None` if this task is itself evicted.
    pub fn run<F: Future>(&self, source: Source, work: F) -> impl Future<Output = Option<F::Output>> + use<F> {
        let (handle, registration) = AbortHandle::new_pair();
        let (slot, work) = (self.admit(source, handle), Box::pin(work));
        async move {
            let _slot = slot?;
            Abortable::new(work, registration).await.ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::Activity::{Busy, Idle, Slow};
    use super::*;

    const LONG: Duration = Duration::from_secs(10);

    fn source(address: &str) -> Source {
        address.parse::<IpAddr>().unwrap().into()
    }

    fn host(number: u8) -> Source {
        IpAddr::from([10, 0, 0, number]).into()
    }

    impl Occupant for (Activity, AbortHandle) {
        fn activity(&self) -> Activity {
            self.0
        }

        fn evict(&self) {
            self.1.abort();
        }
    }

    /// Fills a table and returns the position of the occupant that a newcomer from this host displaces.
    fn displaced(occupants: &[(u8, Activity)], incoming: u8) -> Option<usize> {
        let slots = Slots::new(occupants.len());
        let admit = |&(number, activity): &(u8, Activity)| {
            let handle = AbortHandle::new_pair().0;
            (slots.admit(host(number), (activity, handle.clone())), handle)
        };
        let held: Vec<_> = occupants.iter().map(admit).collect();
        let (slot, _) = admit(&(incoming, Busy));
        let evicted = held.iter().position(|(_, handle)| handle.is_aborted());
        assert_eq!(slot.is_some(), evicted.is_some());
        assert_eq!(slots.occupants().len(), occupants.len());
        drop((held, slot));
        assert_eq!(slots.0.lock().free, occupants.len());
        evicted
    }

    #[test]
    fn an_ipv6_source_is_its_network_and_a_mapped_address_is_ipv4() {
        assert_eq!(source("2001:db8:0:1::1"), source("2001:db8:0:1:ffff::2"));
        assert_ne!(source("2001:db8:0:1::1"), source("2001:db8:0:2::1"));
        assert_eq!(source("::ffff:10.0.0.1"), host(1));
        assert_ne!(source("::ffff:10.0.0.1"), source("::ffff:10.0.0.2"));
    }

    #[test]
    fn the_oldest_occupant_of_the_largest_source_is_displaced() {
        assert_eq!(displaced(&[(1, Busy), (2, Busy), (2, Busy)], 3), Some(1));
        assert_eq!(displaced(&[(1, Busy), (2, Busy), (3, Busy)], 4), Some(0));
    }

    #[test]
    fn idle_and_slow_occupants_are_displaced_before_busy_ones() {
        assert_eq!(displaced(&[(1, Busy), (1, Busy), (2, Idle(LONG))], 1), Some(2));
        assert_eq!(displaced(&[(1, Busy), (1, Busy), (2, Slow(LONG)), (3, Slow(2 * LONG))], 4), Some(3));
    }

    #[test]
    fn the_largest_source_cannot_displace_work_in_progress() {
        assert_eq!(displaced(&[(1, Busy), (1, Busy), (2, Slow(LONG)), (3, Idle(Duration::ZERO))], 1), None);
        assert_eq!(displaced(&[(1, Busy), (1, Slow(LONG)), (2, Slow(LONG))], 1), Some(1));
    }

    impl Occupant for (Share, Activity, AbortHandle) {
        fn activity(&self) -> Activity {
            self.1
        }

        fn share(&self) -> Share {
            self.0
        }

        fn evict(&self) {
            self.2.abort();
        }
    }

    #[test]
    fn the_largest_account_is_displaced_however_many_users_and_sources_it_has() {
        let slots = Slots::new(5);
        let admit = |number, share, activity| {
            let handle = AbortHandle::new_pair().0;
            (slots.admit(host(number), (share, activity, handle.clone())).unwrap(), handle)
        };
        let small = [Busy, Slow(LONG)].map(|activity| admit(1, Share::new(1, 1), activity));
        let large = [1, 2, 3].map(|number| admit(number, Share::new(2, number.into()), Busy));
        admit(1, Share::ANONYMOUS, Busy);
        assert!(small.iter().all(|(_, handle)| !handle.is_aborted()));
        assert!(large.iter().any(|(_, handle)| handle.is_aborted()));
    }

    #[test]
    fn an_evicted_task_ends() {
        let slots = Slots::new(1);
        let first = slots.run(host(1), std::future::pending::<()>());
        let second = slots.run(host(1), async { 7 });
        assert_eq!((first.now_or_never(), second.now_or_never()), (Some(None), Some(Some(7))));
    }
}
