//! Tests of the whole log, on simulated faulty disks and on real directories.

mod crashes;
mod drive_faults;
mod fixture;
mod model;
mod past;
mod real_disks;
mod reconfiguration;
mod recovery;
mod running;
mod tail;
mod witness;
