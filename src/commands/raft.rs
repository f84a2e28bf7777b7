//! `cairn raft`: asks the member that knows most, and prints what it says.

use std::fmt::Write;

use cairn_core::clock::SystemClock;

use crate::cli::AdminArgs;
use crate::client::{self, Failover, Question, Target};
use cairn_node::admin::raft::{Change, RAFT_PATH, RaftStatus};

/// Locks that end so much later than the calendar says are worth a line.
const UNSURE_MS_SHOWN: u64 = 60_000;

/// What the leader sees; where it cannot be asked, what anybody does.
pub async fn status(args: &AdminArgs) -> anyhow::Result<RaftStatus> {
    let targets = Target::find(args)?;
    Ok(leader(&targets).await?.1)
}

/// Has a change made, by the leader where it can be asked: a change of lead by nobody else.
pub async fn change(
    args: &AdminArgs,
    change: impl FnOnce(&RaftStatus) -> anyhow::Result<Change>,
) -> anyhow::Result<RaftStatus> {
    let targets = Target::find(args)?;
    let (target, status) = leader(&targets).await?;
    let change = change(&status)?;
    anyhow::ensure!(
        status.leads() || !matches!(change, Change::Lead(_)),
        "member {} does not lead: ask the node that does, see `cairn raft status`",
        status.member
    );
    let query = change.to_query();
    let answer = client::ask(target, Question::change(RAFT_PATH, &query), &*SystemClock::start()).await?;
    Ok(serde_json::from_slice(&answer)?)
}

/// The server that leads, or else one that answers.
async fn leader(targets: &[Target]) -> anyhow::Result<(&Target, RaftStatus)> {
    let clock = SystemClock::start();
    let (mut failover, mut follower, mut last) = (Failover::new(targets), None, None);
    let exhausted = loop {
        let target = match failover.next().await {
            Ok(target) => target,
            Err(error) => break error,
        };
        match client::ask(target, Question::get(RAFT_PATH, ""), &*clock).await {
            Ok(answer) => {
                let status: RaftStatus = serde_json::from_slice(&answer)?;
                if status.leads() {
                    return Ok((target, status));
                }
                follower.get_or_insert((target, status));
            }
            Err(error) if error.is_worth_another_node() => last = Some(error),
            Err(error) => return Err(error.into()),
        }
    };
    follower.ok_or_else(|| last.unwrap_or(exhausted).into())
}

/// The members for a person.
pub fn show(status: &RaftStatus) -> String {
    let mut text = String::new();
    let mut line = |said: String| writeln!(text, "{said}").expect("a string takes every line");
    let leader = status.leader.map_or_else(|| "nobody".to_owned(), |leader| format!("member {leader}"));
    line(format!("{leader} leads in term {}, as member {} sees it", status.term, status.member));
    line(format!(
        "log {} to {}, entries of version {}, applied {}, in runs {}",
        status.purged_index + 1,
        status.last_index,
        status.function,
        status.applied_index,
        status.run_index
    ));
    if status.unsure_ms > UNSURE_MS_SHOWN {
        let seconds = status.unsure_ms / 1000;
        line(format!(
            "locks end {seconds} s late: this machine was off or asleep, or its clock was set; if it is right now: cairn raft believe-clock"
        ));
    }
    line(format!("{:>12}  {:<21}  {:<8} {:>10} {:>8} {:>10}", "MEMBER", "NODE", "PART", "MATCHED", "LACKS", "HEARD"));
    let or_dash = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
    for member in &status.members {
        let heard = member.heard_ms_ago.map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms ago"));
        let (matched, lag) = (or_dash(member.matched_index), or_dash(member.lag));
        let (id, node, part) = (member.member, member.address.as_ref().unwrap_or(&member.node), &member.part);
        line(format!("{id:>12}  {node:<21}  {part:<8} {matched:>10} {lag:>8} {heard:>10}"));
    }
    for astray in status.members.iter().filter(|member| member.astray) {
        let (id, leader) = (astray.member, status.member);
        line(format!(
            "member {id} has other rows than member {leader} at the same entry of the log: one of them is wrong"
        ));
    }
    for kept in status.members.iter().filter(|member| member.kept_from_voting) {
        let id = kept.member;
        line(match kept.part.as_str() {
            "follows" => format!("member {id} was removed: it does not vote until `cairn raft add {id}`"),
            _ => format!("member {id} was removed: it votes until another node can take its seat"),
        });
    }
    text
}
