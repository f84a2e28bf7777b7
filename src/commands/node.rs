//! What `cairn node` prints of nodes, and how it asks.

use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::clock::SystemClock;
use serde::Serialize;
use tokio::time::Instant;

use crate::cli::{CanStopArgs, RemoveNodeArgs};
use crate::client::{self, AskError, Question, Target};
use crate::output::confirm::consent;
use crate::output::progress::Progress;
use crate::output::status;
use cairn_node::admin::STATUS_PATH;
use cairn_node::admin::node_lookup::{FindError, find};
use cairn_node::admin::node_removal::{REMOVE_PATH, Removal};
use cairn_node::admin::ok_to_stop::{CAN_STOP_PATH, Verdict};
use cairn_node::admin::status::{Drive, Node, Status};

/// How often it is asked again whether a node can be stopped.
const ASK_AGAIN: Duration = Duration::from_millis(500);

/// How long there may be nobody who could say it before waiting is given up. A node that is restarted reads its log first.
const SILENCE_MAX: Duration = Duration::from_secs(300);

/// One node with its drives.
#[derive(Debug, Clone, Serialize)]
pub struct Shown {
    /// The node.
    #[serde(flatten)]
    pub node: Node,
    /// Its drives. The node itself says how many under `drives`.
    #[serde(rename = "drives_in_detail")]
    pub drives: Vec<Drive>,
}

/// Picks one node out of a status.
pub fn pick(status: &Status, asked: &str) -> Result<Shown, FindError> {
    let node = find(&status.nodes, asked)?.clone();
    let drives = status.drives.iter().filter(|drive| drive.node == node.id).cloned().collect();
    Ok(Shown { node, drives })
}

/// One node for people.
pub fn one(shown: &Shown) -> String {
    let Shown { node, drives } = shown;
    let mut text = String::new();
    let mut line = |name: &str, value: &str| writeln!(text, "{name:<10}{value}").expect("a string takes every line");
    let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
    line("Node", &node.id);
    line("Standing", &node.standing);
    line("S3", &or_dash(&node.s3));
    line("Address", &or_dash(&node.address));
    line("Zone", if node.zone.is_empty() { "-" } else { &node.zone });
    let part = match (node.member, node.leads, node.votes) {
        (None, ..) => "takes no part".to_owned(),
        (Some(member), true, _) => format!("leads, as member {member}"),
        (Some(member), false, true) => format!("votes, as member {member}"),
        (Some(member), false, false) => format!("follows, as member {member}"),
    };
    line("Log", &part);
    text.push('\n');
    text.push_str(&status::drives(drives));
    text
}

/// Asks whether a node can be stopped; where that is wished, until it can.
pub async fn can_stop(args: &CanStopArgs) -> anyhow::Result<Verdict> {
    let (targets, clock) = (Target::find(&args.server)?, SystemClock::start());
    let query = client::query(&[("node", &args.node)]);
    judged(&async || client::one_of(&targets, Question::get(CAN_STOP_PATH, &query), &*clock).await, args.wait).await
}

async fn judged(ask: &impl AsyncFn() -> Result<Bytes, AskError>, wait: bool) -> anyhow::Result<Verdict> {
    let (mut progress, mut heard) = (Progress::shown(), Instant::now());
    loop {
        match ask().await {
            Ok(answer) => {
                let verdict: Verdict = serde_json::from_slice(&answer)?;
                if verdict.safe || !wait {
                    return Ok(verdict);
                }
                heard = Instant::now();
                progress.say(&format!("waiting: {}", verdict.reasons.join("; ")));
            }
            // A node that is being restarted is asked again.
            Err(error @ (AskError::Silent { .. } | AskError::Refused { status: 500.., .. }))
                if wait && heard.elapsed() < SILENCE_MAX =>
            {
                progress.say(&format!("waiting for somebody who can say: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(ASK_AGAIN).await;
    }
}

/// The verdict for people.
pub fn verdict(verdict: &Verdict) -> String {
    let mut text = match verdict.safe {
        true => format!("YES: everything stays readable and writable without node {}\n", verdict.name),
        false => format!("NO: node {} is needed\n", verdict.name),
    };
    verdict.reasons.iter().for_each(|reason| writeln!(text, "  - {reason}").expect("a string takes every line"));
    text
}

/// Has a node that is gone for good forgotten; where that is wished, waits until it is.
pub async fn remove(args: &RemoveNodeArgs) -> anyhow::Result<Removal> {
    let (targets, clock) = (Target::find(&args.server)?, SystemClock::start());
    let status: Status = serde_json::from_slice(&client::any(&targets, STATUS_PATH, &*clock).await?)?;
    let Shown { node, drives } = pick(&status, &args.node)?;
    let (chunks, bytes) =
        drives.iter().fold((0, 0), |(chunks, bytes), drive| (chunks + drive.chunks, bytes + drive.bytes));
    if args.gone && chunks > 0 {
        eprintln!(
            "node {} holds {chunks} chunks, {}: they are given up now and rebuilt on the other nodes. Its disks can never come back as what they were.",
            node.name(),
            status::bytes(bytes)
        );
        consent(args.yes, "Give them up?")?;
    }
    // The whole id: what was typed may be the beginning of another one by then.
    let gone = if args.gone { "yes" } else { "no" };
    let query = client::query(&[("gone", gone), ("node", &node.id)]);
    let question = Question::change(REMOVE_PATH, &query);
    let mut progress = Progress::shown();
    loop {
        let removal: Removal = serde_json::from_slice(&client::one_of(&targets, question, &*clock).await?)?;
        if removal.removed || !args.wait {
            return Ok(removal);
        }
        progress
            .left(removal.chunks_left, &format!("{} chunks are still to be rebuilt elsewhere", removal.chunks_left));
        tokio::time::sleep(ASK_AGAIN).await;
    }
}

/// How far a removal is, for people.
pub fn removal(removal: &Removal) -> String {
    let Removal { name: node, removed, chunks_left, .. } = removal;
    if *removed {
        return format!("node {node} is forgotten\n");
    }
    format!("{chunks_left} chunks of node {node} are still to be rebuilt elsewhere: say it again then, or --wait\n")
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_restart_is_waited_for_and_a_silence_without_end_is_not() {
        let silence = || AskError::Silent { endpoint: "http://10.0.0.1:9000".to_owned(), what: "refused".to_owned() };
        let (began, asked) = (Instant::now(), Cell::new(0));
        let starting = async || {
            asked.set(asked.get() + 1);
            let verdict =
                Verdict { node: "4f".to_owned(), name: "4f".to_owned(), safe: asked.get() > 20, reasons: Vec::new() };
            if asked.get() < 10 { Err(silence()) } else { Ok(Bytes::from(serde_json::to_vec(&verdict).unwrap())) }
        };
        assert!(judged(&starting, true).await.unwrap().safe);
        assert!(began.elapsed() < SILENCE_MAX);
        let nobody = async || Err::<Bytes, _>(silence());
        let began = Instant::now();
        assert!(judged(&nobody, false).await.is_err() && began.elapsed() < ASK_AGAIN);
        let error = judged(&nobody, true).await.unwrap_err().to_string();
        assert!(error.contains("10.0.0.1:9000") && began.elapsed() >= SILENCE_MAX, "{error}");
    }
}
