//! A compact bitmap of drives. Recovery keeps one per group, for possibly millions of groups.

use core::fmt;

/// The most drives that can be passed to one log. A node may have more.
pub const DRIVES_MAX: usize = 128;

/// A set of drives, identified by their positions in the list passed to the log.
#[derive(Clone, Copy, PartialEq, Eq, Default, Hash)]
pub struct DriveMask(u128);

impl DriveMask {
    pub const EMPTY: Self = Self(0);

    /// `position` must be less than [`DRIVES_MAX`].
    pub fn insert(&mut self, position: usize) {
        assert!(position < DRIVES_MAX, "drive position out of range");
        self.0 |= 1 << position;
    }

    pub fn remove(&mut self, position: usize) {
        assert!(position < DRIVES_MAX, "drive position out of range");
        self.0 &= !(1 << position);
    }

    pub fn contains(self, position: usize) -> bool {
        position < DRIVES_MAX && self.0 & (1 << position) != 0
    }

    pub const fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    #[must_use]
    pub const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// The positions in ascending order.
    pub fn iter(self) -> impl Iterator<Item = usize> {
        let mut remaining = self.0;
        core::iter::from_fn(move || {
            let position = remaining.trailing_zeros() as usize;
            (remaining != 0).then(|| {
                remaining &= remaining - 1;
                position
            })
        })
    }
}

impl FromIterator<usize> for DriveMask {
    fn from_iter<I: IntoIterator<Item = usize>>(positions: I) -> Self {
        let mut set = Self::EMPTY;
        positions.into_iter().for_each(|position| set.insert(position));
        set
    }
}

impl fmt::Debug for DriveMask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn insert_remove_and_intersect() {
        let mut set: DriveMask = [0, 5, DRIVES_MAX - 1].into_iter().collect();
        assert_eq!(set.iter().collect::<Vec<_>>(), [0, 5, DRIVES_MAX - 1]);
        assert_eq!(set.len(), 3);
        set.remove(5);
        assert!(!set.contains(5));
        assert_eq!(set.intersection([0, 5].into_iter().collect()).iter().collect::<Vec<_>>(), [0]);
        assert!(DriveMask::EMPTY.is_empty());
        assert!(!set.contains(DRIVES_MAX));
    }
}
