//! Tests of the whole log, on simulated faulty disks and on real directories.

mod changes;
mod crashes;
mod fleet;
mod lapses;
mod real_disks;
mod running;
mod starting;
