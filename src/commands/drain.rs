//! `cairn drive drain` and `cairn node drain`: the plan, the question, and the wait.

use std::fmt::Write;
use std::time::Duration;

use cairn_core::clock::SystemClock;
use cairn_repair::jobs::JobKind;

use crate::cli::DrainArgs;
use crate::client::{self, Question, Target};
use crate::output;
use crate::output::confirm::consent;
use crate::output::progress::Progress;
use crate::output::status::{self, bytes, counted};
use cairn_node::admin::STATUS_PATH;
use cairn_node::admin::drain::{Asked, DRAIN_PATH, DrainPlan};
use cairn_node::admin::status::Status;

/// How often it is looked whether the drives are empty.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Shows the plan, asks, and does it.
pub async fn run(args: &DrainArgs, node: bool) -> anyhow::Result<()> {
    let targets = Target::find(&args.server)?;
    let query = Asked { name: args.name.clone(), node, undo: args.undo }.to_query();
    let clock = SystemClock::start();
    let answer = client::one_of(&targets, Question::get(DRAIN_PATH, &query).about_everything(), &*clock).await?;
    let plan: DrainPlan = serde_json::from_slice(&answer)?;
    output::answer(args.server.json, &plan, show(&plan))?;
    consent(args.yes || args.undo, "Go on?")?;
    client::one_of(&targets, Question::change(DRAIN_PATH, &query), &*clock).await?;
    if args.wait {
        wait(&targets, &plan).await?;
    }
    if !args.server.json {
        println!("{}", done(&plan, args.wait, node));
    }
    Ok(())
}

/// The plan for a person.
pub fn show(plan: &DrainPlan) -> String {
    let mut text = String::new();
    let mut line = |said: String| writeln!(text, "{said}").expect("a string takes every line");
    let names = names(plan);
    if plan.undo {
        line(format!("{names} is used again; {} chunks ({}) have not left", plan.chunks, bytes(plan.bytes)));
        return text;
    }
    line(format!("Draining {names}:"));
    let time =
        plan.seconds.map_or_else(String::new, |seconds| format!(", which takes {}", status::jobs::about(seconds)));
    line(format!(
        "  {} ({}) move to {}{time}",
        counted(plan.chunks, "chunk"),
        bytes(plan.bytes),
        counted(plan.drives_left, "other drive")
    ));
    line(format!("  there is room for {}", bytes(plan.room_bytes)));
    line(format!(
        "  meanwhile and afterwards data survives the loss of {}, as now",
        counted(plan.survives_drives, "drive")
    ));
    let (now, then) = (plan.survives_nodes_now, plan.survives_nodes_then);
    if now > 0 {
        line(format!("  it survives the loss of {} now, and of {then} afterwards", counted(now, "node")));
    }
    text
}

fn names(plan: &DrainPlan) -> String {
    let mut labels: Vec<&str> = plan.drives.values().map(String::as_str).collect();
    labels.sort_unstable_by_key(|label| (label.len(), *label));
    labels.join(", ")
}

fn done(plan: &DrainPlan, waited: bool, node: bool) -> String {
    let names = names(plan);
    if plan.undo {
        return format!("{names} takes data again");
    }
    if waited && node {
        return format!("nothing is left on {names}; the node serves and votes until it leaves the cluster");
    }
    if waited {
        return format!("nothing is left on {names}: it can be unplugged, and left out at the next start");
    }
    format!("{names} is being drained: `cairn status` says how far it is, --undo takes it back")
}

/// Returns when the cluster counts on none of the drives any more.
async fn wait(targets: &[Target], plan: &DrainPlan) -> anyhow::Result<()> {
    let (clock, mut progress) = (SystemClock::start(), Progress::shown());
    loop {
        let answer = client::any(targets, STATUS_PATH, &*clock).await?;
        let status: Status = serde_json::from_slice(&answer)?;
        let left: Vec<_> = status.drives.iter().filter(|drive| plan.drives.contains_key(&drive.id)).collect();
        // A machine that is alone has its log on some of its drives, which leaves a moment after the data.
        let alone = status.nodes.len() == 1;
        let logged = alone && status.metadata.roster.iter().any(|drive| plan.drives.contains_key(drive));
        if left.is_empty() && !logged {
            return Ok(());
        }
        if let Some(drive) = left.iter().find(|drive| drive.state != "draining") {
            anyhow::bail!(
                "{} is {}: somebody else changed it, and it is not drained any more",
                drive.label,
                drive.state
            );
        }
        let job = status.repair.jobs.iter().find(|job| job.kind == JobKind::Drain && job.chunks_left > 0);
        match job {
            Some(job) => progress.left(job.chunks_left, &status::jobs::sentence(job)),
            None if left.is_empty() => progress.say("the operation log leaves it"),
            None => progress.say("looking at what is left"),
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_plan_says_what_moves_and_what_is_survived() {
        let plan = DrainPlan {
            drives: BTreeMap::from([("a1".to_owned(), "disk-3".to_owned())]),
            undo: false,
            chunks: 1200,
            bytes: 3 << 30,
            drives_left: 6,
            room_bytes: 40 << 30,
            seconds: Some(60),
            survives_drives: 2,
            survives_nodes_now: 1,
            survives_nodes_then: 0,
        };
        let text = show(&plan);
        for said in
            ["disk-3", "1200 chunks (3.0 GiB) move to 6 other", "about 60 s", "room for 40.0 GiB", "of 0 afterwards"]
        {
            assert!(text.contains(said), "{said:?} is missing in: {text}");
        }
        let alone = show(&DrainPlan { survives_nodes_now: 0, ..plan.clone() });
        assert!(alone.contains("2 drives, as now") && !alone.contains("nodes"), "{alone}");
        assert!(done(&plan, true, false).contains("unplugged") && !done(&plan, true, true).contains("unplugged"));
        let undone = show(&DrainPlan { undo: true, ..plan });
        assert!(undone.contains("used again") && !undone.contains("move"), "{undone}");
    }
}
