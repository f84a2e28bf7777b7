//! `cairn unreadable`: asks page by page, and prints each object as it is found.

use std::io::Write;

use cairn_core::clock::SystemClock;

use crate::cli::UnreadableArgs;
use crate::client::{self, Question, Target};
use crate::output::status;
use cairn_node::admin::unreadable::{Page, UNREADABLE_PATH, Unreadable};

/// Prints them, a line each; how many there are.
pub async fn run(args: &UnreadableArgs, out: &mut impl Write) -> anyhow::Result<u64> {
    let targets = Target::find(&args.server)?;
    let clock = SystemClock::start();
    let (mut count, mut after, mut at_least) = (0, String::new(), false);
    loop {
        let query = client::query(&[("after", &after), ("bucket", args.bucket.as_deref().unwrap_or_default())]);
        let answer = client::one_of(&targets, Question::get(UNREADABLE_PATH, &query), &*clock).await?;
        let page: Page = serde_json::from_slice(&answer)?;
        for found in &page.found {
            let text = if args.server.json { serde_json::to_string(found)? } else { line(found) };
            writeln!(out, "{text}")?;
        }
        count += page.found.len() as u64;
        at_least |= page.at_least;
        match page.next {
            Some(next) => after = next,
            None => break,
        }
    }
    if !args.server.json {
        let least = if at_least { "at least " } else { "" };
        match count {
            0 if !at_least => writeln!(out, "every object can be read")?,
            _ => writeln!(out, "{least}{count} versions cannot be read")?,
        }
    }
    Ok(count)
}

fn line(found: &Unreadable) -> String {
    let Unreadable { bucket, key, version, newest, bytes, why, .. } = found;
    let key: String = key.chars().flat_map(escaped).collect();
    let older = if *newest { String::new() } else { format!(" (version {version})") };
    format!("{why:<12} {:>10}  {bucket}/{key}{older}", status::bytes(*bytes))
}

/// Keys may hold what a terminal obeys.
fn escaped(char: char) -> impl Iterator<Item = char> {
    let escaped = char.is_control().then(|| char.escape_default());
    let plain = escaped.is_none().then_some(char);
    escaped.into_iter().flatten().chain(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_one_line_whatever_its_key_is() {
        let mut found = Unreadable {
            bucket: "photos".into(),
            key: "a\nb\u{1b}[31m".into(),
            version: "null".into(),
            newest: true,
            bytes: 2048,
            modified: String::new(),
            why: "lost".into(),
        };
        assert_eq!(line(&found), "lost            2.0 KiB  photos/a\\nb\\u{1b}[31m");
        found.newest = false;
        assert!(line(&found).ends_with(" (version null)"));
    }
}
