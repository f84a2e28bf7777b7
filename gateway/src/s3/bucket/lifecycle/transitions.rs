//! The `Transition` and `NoncurrentVersionTransition` elements of lifecycle rules.

use std::mem::discriminant;

use cairn_core::units::KIB;
use cairn_metadata::query;
use cairn_state_machine::rows::lifecycle::{Expiration, LifecycleRule, Transition, TransitionTime};
use cairn_state_machine::rows::profile::INSTANT_ACCESS_CLASSES;
use s3s::dto::{
    NoncurrentVersionTransition, Transition as S3Transition, TransitionDefaultMinimumObjectSize as MinimumSize,
    TransitionStorageClass,
};
use s3s::{S3Result, s3_error};

use super::{midnight, period, positive};
use crate::authz::decision::Decision;
use crate::protocol::error::GatewayError;
use crate::protocol::names;

/// A rule names a class once for current and once for noncurrent versions, and there are at most 64 classes.
const TRANSITIONS_MAX: usize = 128;

pub(super) fn parse(
    current: Option<Vec<S3Transition>>,
    noncurrent: Option<Vec<NoncurrentVersionTransition>>,
) -> S3Result<Option<Vec<Transition>>> {
    let days = |days, what| if days == 0 { Ok(0) } else { period(days, what) };
    let to = |class: Option<TransitionStorageClass>, time| {
        let class = class.ok_or_else(|| s3_error!(MalformedXML))?.as_str().to_owned();
        Ok(Transition { class, time, bytes_min: 0 })
    };
    let current = current.into_iter().flatten().map(|sent| match (sent.days, sent.date) {
        (Some(sent_days), None) => {
            to(sent.storage_class, TransitionTime::Days(days(sent_days, "'Days' for Transition action")?))
        }
        (None, Some(date)) => to(sent.storage_class, TransitionTime::Date(midnight(date)?)),
        _ => Err(s3_error!(MalformedXML)),
    });
    let noncurrent = noncurrent.into_iter().flatten().map(|sent| {
        let sent_days = sent.noncurrent_days.ok_or_else(|| s3_error!(MalformedXML))?;
        let days = days(sent_days, "'NoncurrentDays' for NoncurrentVersionTransition action")?;
        let newer_versions = sent.newer_noncurrent_versions.map(|count| positive(count, "'NewerNoncurrentVersions'"));
        to(sent.storage_class, TransitionTime::Noncurrent { days, newer_versions: newer_versions.transpose()? })
    });
    let all = current.chain(noncurrent).collect::<S3Result<Vec<_>>>()?;
    if all.len() > TRANSITIONS_MAX {
        return Err(s3_error!(InvalidRequest, "A rule can have at most {TRANSITIONS_MAX} transitions."));
    }
    Ok((!all.is_empty()).then_some(all))
}

/// Checks that the transitions of a rule have distinct classes and times, and precede its expiration.
pub(super) fn validate_order(rule: &LifecycleRule) -> S3Result<()> {
    let is_noncurrent = |time| matches!(time, TransitionTime::Noncurrent { .. });
    let rank = |time| match time {
        TransitionTime::Days(days) | TransitionTime::Noncurrent { days, .. } => u64::from(days),
        TransitionTime::Date(date) => date.0,
    };
    let mixed =
        || s3_error!(InvalidRequest, "Found mixed 'Date' and 'Days' based Expiration and Transition actions in a rule");
    for (at, Transition { class, time, .. }) in rule.transitions().iter().enumerate() {
        for other in rule.transitions()[..at].iter().filter(|other| is_noncurrent(other.time) == is_noncurrent(*time)) {
            if discriminant(&other.time) != discriminant(time) {
                return Err(mixed());
            } else if other.class == *class {
                return Err(s3_error!(
                    InvalidRequest,
                    "'StorageClass' must be different for the transitions of a rule"
                ));
            } else if rank(other.time) == rank(*time) {
                return Err(s3_error!(InvalidArgument, "The transitions of a rule must be due at different times"));
            }
        }
        let expiry = match (time, rule.expiration) {
            (TransitionTime::Noncurrent { .. }, _) => rule.noncurrent.and_then(|it| it.days).map(u64::from),
            (TransitionTime::Days(_), Some(Expiration::Days(days))) => Some(days.into()),
            (TransitionTime::Date(_), Some(Expiration::Date(date))) => Some(date.0),
            (_, Some(Expiration::Days(_) | Expiration::Date(_))) => return Err(mixed()),
            _ => None,
        };
        if expiry.is_some_and(|expiry| expiry <= rank(*time)) {
            return Err(s3_error!(InvalidArgument, "The expiration of a rule must be later than its transitions"));
        }
    }
    Ok(())
}

/// Checks that each transition names a class that PutObject accepts. In a bucket with Object Lock, the class must also be as
/// durable as STANDARD.
pub(super) fn validate_classes(rules: &[LifecycleRule], decision: &Decision) -> Result<(), GatewayError> {
    let profiles = query::storage_classes(decision.view())?;
    for Transition { class, .. } in rules.iter().flat_map(LifecycleRule::transitions) {
        let Some((_, profile)) = profiles.iter().find(|(_, row)| row.class == *class) else {
            if INSTANT_ACCESS_CLASSES.contains(&class.as_str()) {
                continue;
            }
            let defined = profiles.iter().map(|(_, row)| row.class.as_str()).chain(INSTANT_ACCESS_CLASSES);
            let (class, defined) = (names::xml_text(class.clone()), Vec::from_iter(defined).join(", "));
            return Err(s3_error!(InvalidStorageClass, "The storage class {class} is not one of {defined}.").into());
        };
        // A transition to a remote class needs `allow-remote` on the bucket. A bucket that already moved data to such a class in
        // release 0.2.0 (`has_offloaded`) is exempt.
        let bucket = &decision.target().row;
        if profile.is_remote() && bucket.allows_remote.or(bucket.has_offloaded) != Some(true) {
            let remedy = format!("An administrator can allow that with `cairn profile allow-remote {}`", bucket.name);
            return Err(s3_error!(
                AccessDenied,
                "{class} keeps the only copy of an object at the backup location. {remedy}."
            )
            .into());
        }
        if bucket.lock.is_some() && !profile.suits_object_lock(decision.view())? {
            let reason = if profile.is_remote() {
                "is in a backup that is not locked"
            } else {
                "tolerates fewer failures than STANDARD"
            };
            return Err(
                s3_error!(InvalidRequest, "{class} {reason}, so a bucket with Object Lock cannot use it.").into()
            );
        }
    }
    Ok(())
}

/// Small objects are stored in shared stripes and are cheap to move, so a minimum size applies only if the client asks for one.
pub(super) fn set_minimum_size(rules: &mut [LifecycleRule], requested: Option<&MinimumSize>) {
    if requested.is_some_and(|size| size.as_str() == MinimumSize::ALL_STORAGE_CLASSES_128K) {
        rules.iter_mut().flat_map(|rule| rule.transitions.iter_mut().flatten()).for_each(|it| it.bytes_min = 128 * KIB);
    }
}

/// The minimum size setting that these rules imply. Rules without transitions give AWS's default, 128 KiB.
pub(super) fn minimum_size(rules: &[LifecycleRule]) -> MinimumSize {
    let has_minimum = rules.iter().flat_map(LifecycleRule::transitions).all(|transition| transition.bytes_min > 0);
    MinimumSize::from_static(if has_minimum {
        MinimumSize::ALL_STORAGE_CLASSES_128K
    } else {
        MinimumSize::VARIES_BY_STORAGE_CLASS
    })
}

pub(super) fn to_s3(
    transitions: &[Transition],
) -> (Option<Vec<S3Transition>>, Option<Vec<NoncurrentVersionTransition>>) {
    let number = |number: u32| i32::try_from(number).expect("the value was parsed from this type");
    let (mut current, mut noncurrent) = (Vec::new(), Vec::new());
    for Transition { class, time, .. } in transitions {
        let storage_class = Some(class.clone().into());
        match *time {
            TransitionTime::Days(days) => {
                current.push(S3Transition { date: None, days: Some(number(days)), storage_class })
            }
            TransitionTime::Date(date) => {
                current.push(S3Transition { date: Some(names::timestamp(date)), days: None, storage_class })
            }
            TransitionTime::Noncurrent { days, newer_versions } => noncurrent.push(NoncurrentVersionTransition {
                newer_noncurrent_versions: newer_versions.map(number),
                noncurrent_days: Some(number(days)),
                storage_class,
            }),
        }
    }
    ((!current.is_empty()).then_some(current), (!noncurrent.is_empty()).then_some(noncurrent))
}
