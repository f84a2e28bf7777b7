//! Applies the lifecycle rules of buckets, when the rules change and on each day on which a bucket has changed or something in it
//! is due. Expiration and transitions are separate jobs, because expiration must not wait while data moves.
//!
//! - `policy`: which buckets are due, and the rules and the time that apply to a page
//! - `versions`: pages through versions, and finds since when each is noncurrent
//! - `expiration`, `transition`: the two jobs

mod expiration;
mod policy;
mod transition;
mod versions;

use std::sync::Arc;

use cairn_jobs::{Runner, catalog};
use cairn_metadata_jobs::{BucketVisitor, BucketWalk};
use cairn_offsite::Offsite;
use cairn_repair::RewriteContext;

pub use crate::expiration::{ExpirationCursor, ExpirationPage};
pub use crate::policy::Policy;
pub use crate::versions::PAGE;

pub fn start(runner: &Runner, context: &RewriteContext, offsite: Arc<Offsite>) {
    runner.spawn(catalog::EXPIRATION, context, |context| walk(context, expiration::Expiration));
    runner.spawn(catalog::TRANSITION, context, move |context| {
        walk(context, |context| transition::Transition::new(context, offsite.clone()))
    });
}

fn walk<V: BucketVisitor>(context: RewriteContext, visitor: impl FnOnce(RewriteContext) -> V) -> BucketWalk<V> {
    BucketWalk::new(context.stripes.client.clone(), context.config.lifecycle_interval, visitor(context))
}
