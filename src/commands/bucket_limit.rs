//! `cairn bucket limit`: shows and sets how many buckets a user may own.

use cairn_core::clock::SystemClock;
use cairn_node::admin::bucket::limit::{BucketLimit, LIMIT_PATH};

use crate::cli::quota::BucketLimitArgs;
use crate::client::{self, Question, Target};
use crate::output;

/// Runs `cairn bucket limit`.
pub async fn run(args: &BucketLimitArgs) -> anyhow::Result<()> {
    let max = if args.reset { Some("default".to_owned()) } else { args.max.map(|max| max.to_string()) };
    let user = args.user.as_deref().map(|user| ("user", user));
    let pairs: Vec<_> = max.as_deref().map(|max| ("max", max)).into_iter().chain(user).collect();
    let query = client::query(&pairs);
    let request = if max.is_some() { Question::change(LIMIT_PATH, &query) } else { Question::get(LIMIT_PATH, &query) };
    let response = client::one_of(&Target::find(&args.server)?, request, &*SystemClock::start()).await?;
    let found: BucketLimit = serde_json::from_slice(&response)?;
    let limit = format!("{} buckets{}", found.limit, if found.inherited { " (the default)" } else { "" });
    let text = match found.user.as_ref().zip(found.buckets) {
        Some((user, buckets)) => format!("{user} may own {limit} and owns {buckets}\n"),
        None => format!("Users without a limit of their own may own {limit}\n"),
    };
    Ok(output::answer(args.server.json, &found, text)?)
}
