//! The parameters of a run, validated before the first request.

use std::fmt;
use std::num::NonZeroU32;
use std::time::Duration;

use cairn_core::units::{GIB, MIB, PARTS_MAX, PUT_BYTES_MAX};
use serde::Serialize;

use crate::quantity::format_size;

/// Above this, the client's ephemeral ports become the bottleneck.
pub const CONCURRENCY_MAX: usize = 4096;

/// The S3 minimum for every part except the last.
pub const PART_BYTES_MIN: u64 = 5 * MIB;

/// Object names have eight digits.
pub const OBJECTS_MAX: u64 = 99_999_999;

/// Default limits on the number and total size of the initial objects.
const PREPARED_OBJECTS: u64 = 2500;
const PREPARED_BYTES: u64 = GIB;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Workload {
    Put,
    Get,
    Mixed,
    Stat,
    List,
    Delete,
    Multipart,
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Mixed => "mixed",
            Self::Stat => "stat",
            Self::List => "list",
            Self::Delete => "delete",
            Self::Multipart => "multipart",
        })
    }
}

impl Workload {
    /// Whether objects must be uploaded before the measurement.
    pub fn needs_objects(self) -> bool {
        !matches!(self, Self::Put | Self::Multipart)
    }

    fn reads(self) -> bool {
        matches!(self, Self::Get | Self::Mixed)
    }
}

/// The relative weights of the operations in a mixed workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mix {
    pub get: u32,
    pub stat: u32,
    pub put: u32,
    pub delete: u32,
}

impl Default for Mix {
    fn default() -> Self {
        Self { get: 45, stat: 30, put: 15, delete: 10 }
    }
}

impl Mix {
    pub fn sum(self) -> u64 {
        [self.get, self.stat, self.put, self.delete].into_iter().map(u64::from).sum()
    }
}

impl std::str::FromStr for Mix {
    type Err = String;

    /// `45/30/15/10`: GET, HEAD, PUT, DELETE.
    fn from_str(text: &str) -> Result<Self, String> {
        let weights: Result<Vec<u32>, _> = text.split('/').map(str::parse).collect();
        match weights.as_deref() {
            Ok([get, stat, put, delete]) => Ok(Self { get: *get, stat: *stat, put: *put, delete: *delete }),
            _ => Err("expected four weights (GET/HEAD/PUT/DELETE) such as 45/30/15/10".to_owned()),
        }
    }
}

/// The options of `cairn bench`, which documents them. [`Plan::check`] validates them.
#[derive(Debug, Clone)]
pub struct Plan {
    pub workload: Workload,
    pub size: u64,
    pub concurrency: usize,
    pub duration: Duration,
    pub rate: Option<NonZeroU32>,
    pub objects: Option<u64>,
    pub part_size: Option<u64>,
    pub mix: Option<Mix>,
    pub verify: bool,
    /// `None` signs the bodies only without TLS, as the common clients do.
    pub sign_body: Option<bool>,
    pub bucket: Option<String>,
    pub keep: bool,
    pub timeout: Duration,
    pub region: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("--concurrency must be 1 to {CONCURRENCY_MAX}, not {0}")]
    Concurrency(usize),
    #[error("--duration must be at least 100 ms")]
    Duration,
    #[error("--timeout must be at least 100 ms")]
    Timeout,
    #[error("--size {} exceeds the S3 limit for one PUT ({}): use multipart", format_size(*.0), format_size(PUT_BYTES_MAX))]
    TooLarge(u64),
    #[error("--objects must be 1 to {OBJECTS_MAX}, not {0}")]
    Objects(u64),
    #[error("--objects {objects} is less than --concurrency {concurrency}: each connection needs an object")]
    FewObjects { objects: u64, concurrency: usize },
    #[error("{flag} does not apply to the {workload} workload")]
    Inapplicable { flag: &'static str, workload: Workload },
    #[error("--part-size must be {} to {}, not {}", format_size(PART_BYTES_MIN), format_size(PUT_BYTES_MAX), format_size(*.0))]
    PartSize(u64),
    #[error("--size {} in parts of {} makes {parts} parts: an upload has 1 to {PARTS_MAX}", format_size(*.size), format_size(*.part_size))]
    Parts { size: u64, part_size: u64, parts: u64 },
    #[error("--bucket {0} is not a valid bucket name (3 to 63 characters from a-z, 0-9, - and .)")]
    Bucket(String),
    #[error("--mix needs at least one weight above zero")]
    EmptyMix,
    #[error("--mix would run out of objects: the PUT weight must be at least the DELETE weight")]
    ShrinkingMix,
}

impl Plan {
    pub fn check(&self) -> Result<(), PlanError> {
        let workload = self.workload;
        let inapplicable = |flag| Err(PlanError::Inapplicable { flag, workload });
        if !(1..=CONCURRENCY_MAX).contains(&self.concurrency) {
            return Err(PlanError::Concurrency(self.concurrency));
        }
        if self.duration < Duration::from_millis(100) {
            return Err(PlanError::Duration);
        }
        if self.timeout < Duration::from_millis(100) {
            return Err(PlanError::Timeout);
        }
        if let Some(objects) = self.objects {
            if !(1..=OBJECTS_MAX).contains(&objects) {
                return Err(PlanError::Objects(objects));
            }
            if workload == Workload::Mixed && objects < self.concurrency as u64 {
                return Err(PlanError::FewObjects { objects, concurrency: self.concurrency });
            }
        }
        let letter = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
        if let Some(bucket) = &self.bucket
            && !((3..=63).contains(&bucket.len()) && bucket.bytes().all(letter))
        {
            return Err(PlanError::Bucket(bucket.clone()));
        }
        if self.verify && !workload.reads() {
            return inapplicable("--verify");
        }
        match (self.mix, workload) {
            (Some(mix), Workload::Mixed) if mix.sum() == 0 => return Err(PlanError::EmptyMix),
            (Some(mix), Workload::Mixed) if mix.delete > mix.put => return Err(PlanError::ShrinkingMix),
            (None, _) | (Some(_), Workload::Mixed) => {}
            (Some(_), _) => return inapplicable("--mix"),
        }
        if workload != Workload::Multipart {
            return match (self.part_size, self.size) {
                (Some(_), _) => inapplicable("--part-size"),
                (None, size) if size > PUT_BYTES_MAX => Err(PlanError::TooLarge(size)),
                (None, _) => Ok(()),
            };
        }
        let part_size = self.part_size();
        if !(PART_BYTES_MIN..=PUT_BYTES_MAX).contains(&part_size) {
            return Err(PlanError::PartSize(part_size));
        }
        let parts = self.size.div_ceil(part_size);
        if !(1..=u64::from(PARTS_MAX)).contains(&parts) {
            return Err(PlanError::Parts { size: self.size, part_size, parts });
        }
        Ok(())
    }

    /// The number of objects to upload before the measurement.
    pub fn prepared(&self) -> u64 {
        if !self.workload.needs_objects() {
            return 0;
        }
        let count_max = (PREPARED_BYTES / self.size.max(1)).clamp(1, PREPARED_OBJECTS);
        self.objects.unwrap_or(count_max.max(self.concurrency as u64))
    }

    pub fn part_size(&self) -> u64 {
        self.part_size.unwrap_or(PART_BYTES_MIN)
    }

    pub fn mix(&self) -> Mix {
        self.mix.unwrap_or_default()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn plan(workload: Workload) -> Plan {
        Plan {
            workload,
            size: 10 * MIB,
            concurrency: 20,
            duration: Duration::from_secs(60),
            rate: None,
            objects: None,
            part_size: None,
            mix: None,
            verify: false,
            sign_body: None,
            bucket: None,
            keep: false,
            timeout: Duration::from_secs(30),
            region: "us-east-1".into(),
        }
    }

    #[test]
    fn invalid_plans_are_rejected() {
        use Workload::{Get, Mixed, Multipart, Put, Stat};
        type Change = fn(&mut Plan);
        let cases: [(Workload, Change, PlanError); 16] = [
            (Put, |plan| plan.concurrency = 0, PlanError::Concurrency(0)),
            (Put, |plan| plan.concurrency = 5000, PlanError::Concurrency(5000)),
            (Put, |plan| plan.duration = Duration::ZERO, PlanError::Duration),
            (Put, |plan| plan.timeout = Duration::ZERO, PlanError::Timeout),
            (Put, |plan| plan.size = 6 * GIB, PlanError::TooLarge(6 * GIB)),
            (Get, |plan| plan.objects = Some(0), PlanError::Objects(0)),
            (Mixed, |plan| plan.objects = Some(3), PlanError::FewObjects { objects: 3, concurrency: 20 }),
            (Put, |plan| plan.bucket = Some("A/b".into()), PlanError::Bucket("A/b".into())),
            (Put, |plan| plan.verify = true, PlanError::Inapplicable { flag: "--verify", workload: Put }),
            (Stat, |plan| plan.mix = Some(Mix::default()), PlanError::Inapplicable { flag: "--mix", workload: Stat }),
            (Get, |plan| plan.part_size = Some(1), PlanError::Inapplicable { flag: "--part-size", workload: Get }),
            (Mixed, |plan| plan.mix = Some(Mix { get: 0, stat: 0, put: 0, delete: 0 }), PlanError::EmptyMix),
            (Mixed, |plan| plan.mix = Some(Mix { get: 0, stat: 0, put: 1, delete: 2 }), PlanError::ShrinkingMix),
            (Multipart, |plan| plan.part_size = Some(MIB), PlanError::PartSize(MIB)),
            (Multipart, |plan| plan.size = 0, PlanError::Parts { size: 0, part_size: PART_BYTES_MIN, parts: 0 }),
            (
                Multipart,
                |plan| plan.size = 100 * GIB,
                PlanError::Parts { size: 100 * GIB, part_size: PART_BYTES_MIN, parts: 20_480 },
            ),
        ];
        for (workload, change, error) in cases {
            let mut subject = plan(workload);
            assert_eq!(subject.check(), Ok(()), "{workload} without flags");
            change(&mut subject);
            assert_eq!(subject.check().unwrap_err(), error);
        }
    }

    #[test]
    fn initial_objects_are_bounded_in_count_and_size() {
        let mut subject = plan(Workload::Get);
        assert_eq!(subject.prepared(), 102);
        subject.size = 4096;
        assert_eq!(subject.prepared(), 2500);
        subject.size = 5 * GIB;
        assert_eq!(subject.prepared(), 20, "one for each connection");
        subject.objects = Some(7);
        assert_eq!(subject.prepared(), 7);
        assert_eq!(plan(Workload::Put).prepared(), 0);
    }

    #[test]
    fn mix_requires_four_weights() {
        assert_eq!("45/30/15/10".parse(), Ok(Mix::default()));
        assert_eq!(Mix::default().sum(), 100);
        for text in ["", "1/2/3", "1/2/3/4/5", "a/b/c/d", "-1/1/1/1"] {
            assert!(text.parse::<Mix>().is_err(), "{text}");
        }
    }
}
