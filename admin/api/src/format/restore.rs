//! The plan and the result of restoring deleted objects, in words.

use super::{counted, counted_phrase, duration};
use crate::api::history::{ObjectSource, RestorePlan, RestoredObjects};

/// What happens to the objects that the bucket has now.
pub fn consequence(plan: &RestorePlan) -> String {
    if plan.replace == 0 {
        return "No existing object is changed or deleted.".to_owned();
    }
    let kept = match plan.replaced_kept_seconds {
        Some(seconds) => format!("in its history for at least {}", duration::exact(seconds)),
        None => "as an older version".to_owned(),
    };
    let replaced = counted_phrase(plan.replace, "existing object is", "existing objects are");
    format!("{replaced} replaced. The bucket keeps what is replaced {kept}.")
}

/// Where the objects come from. Versions that have been removed leave no trace, so the others may not be those of the moment.
pub fn source(plan: &RestorePlan) -> &'static str {
    match plan.source {
        ObjectSource::History => "history",
        ObjectSource::Versions => "the remaining versions",
        ObjectSource::Both => "history and versions",
    }
}

/// A warning if the plan leaves keys out.
pub fn unsearched(plan: &RestorePlan) -> Option<String> {
    (!plan.unsearched.is_empty()).then(|| {
        format!(
            "Some keys have too many delete markers or later versions to be searched, and are left out, such as {:?}. If history has a moment \
             at which they existed, restore that moment. Otherwise copy the versions that you need by their ids.",
            plan.unsearched
        )
    })
}

pub fn summary(result: &RestoredObjects) -> String {
    let mut text = format!("Restored {}.", counted(result.restored, "object"));
    if result.skipped > 0 {
        text += &format!(" Skipped {}, which clients have written since the plan.", counted(result.skipped, "key"));
    }
    if result.refused > 0 {
        text += &format!(" {} refused.", counted_phrase(result.refused, "object was", "objects were"));
    }
    text
}
