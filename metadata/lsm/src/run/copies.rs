//! The replicas of a run. A failed read falls back to the next copy, and the failure is reported for repair.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use cairn_journal::files::File;

use super::format::RunFileError;
use crate::error::BadCopy;
use crate::run_set::RunId;

/// A bad copy usually fails many reads, so a few reports are enough.
const REPORTS_MAX: usize = 64;

#[derive(Debug, Clone)]
pub struct RunCopy {
    pub path: PathBuf,
    pub file: Arc<dyn File>,
}

/// Corruption that a read bypassed by using another copy.
#[derive(Debug)]
pub struct RunDamage {
    pub run: RunId,
    /// `None` if the whole copy is unusable.
    pub block: Option<usize>,
    pub copy: BadCopy,
}

#[derive(Debug, Default)]
pub struct DamageReports {
    reports: Mutex<VecDeque<RunDamage>>,
}

impl DamageReports {
    /// Logs and queues a report, dropping the oldest if the queue is full.
    pub fn report(&self, damage: RunDamage) {
        tracing::warn!(run = %damage.run, block = ?damage.block, copy = %damage.copy, "a copy of a run is damaged");
        let mut reports = self.reports.lock().unwrap_or_else(PoisonError::into_inner);
        if reports.len() == REPORTS_MAX {
            reports.pop_front();
        }
        reports.push_back(damage);
    }

    pub fn take(&self) -> Vec<RunDamage> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner).drain(..).collect()
    }
}

/// The copies of one run, and the one that reads try first.
#[derive(Debug)]
pub struct RunCopies {
    all: RwLock<Arc<[RunCopy]>>,
    preferred: AtomicUsize,
}

impl RunCopies {
    pub fn new(all: Vec<RunCopy>) -> Self {
        assert!(!all.is_empty(), "a run that is open has a copy");
        Self { all: RwLock::new(all.into()), preferred: AtomicUsize::new(0) }
    }

    pub fn all(&self) -> Arc<[RunCopy]> {
        self.all.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn replace(&self, all: Vec<RunCopy>) {
        assert!(!all.is_empty(), "a run that is open has a copy");
        *self.all.write().unwrap_or_else(PoisonError::into_inner) = all.into();
        self.preferred.store(0, Ordering::Relaxed);
    }

    /// Tries `read` on each copy until it succeeds. Also returns the copies that failed.
    pub fn read<T>(&self, mut read: impl FnMut(&dyn File) -> Result<T, RunFileError>) -> (Option<T>, Vec<BadCopy>) {
        let all = self.all();
        let first = self.preferred.load(Ordering::Relaxed);
        let mut bad = Vec::new();
        for attempt in 0..all.len() {
            let number = (first + attempt) % all.len();
            let copy = &all[number];
            match read(copy.file.as_ref()) {
                Ok(value) => {
                    if attempt > 0 {
                        // Failing devices are slow, so start with this copy next time.
                        self.preferred.store(number, Ordering::Relaxed);
                    }
                    return (Some(value), bad);
                }
                Err(reason) => bad.push(BadCopy { path: copy.path.clone(), reason }),
            }
        }
        (None, bad)
    }
}
