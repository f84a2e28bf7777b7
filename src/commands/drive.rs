//! `cairn scrub` and `cairn drive identify`: ask, and print.

use std::fmt::Write;

use cairn_core::clock::SystemClock;
use comfy_table::{Table, presets};

use crate::cli::AdminArgs;
use crate::client::{self, Question, Target};
use crate::output::status;
use cairn_node::admin::calendar;
use cairn_node::admin::drive::{Answers, IDENTIFY_PATH, OnSite, SCRUB_PATH};
use cairn_node::drives::device::{Disk, Hardware};

/// How far all scrubs are.
pub async fn scrubs(args: &AdminArgs) -> anyhow::Result<Answers> {
    asked(args, Question::get(SCRUB_PATH, "")).await
}

/// Has a pass begun on one drive, or on all.
pub async fn scrub(args: &AdminArgs, drive: Option<&str>, bytes_per_second: u64) -> anyhow::Result<Answers> {
    let query =
        client::query(&[("bytes_per_second", &bytes_per_second.to_string()), ("drive", drive.unwrap_or_default())]);
    asked(args, Question::change(SCRUB_PATH, &query)).await
}

/// Which disk a drive is.
pub async fn identify(args: &AdminArgs, drive: &str) -> anyhow::Result<OnSite> {
    let answers = asked(args, Question::get(IDENTIFY_PATH, &client::query(&[("drive", drive)]))).await?;
    match (answers.drives.into_iter().next(), answers.silent.into_iter().next()) {
        (Some(found), _) => Ok(found),
        (None, Some((node, why))) => anyhow::bail!("its node {node} cannot be asked: {why}"),
        (None, None) => anyhow::bail!("no node says that it has {drive}: it is not here"),
    }
}

async fn asked(args: &AdminArgs, question: Question<'_>) -> anyhow::Result<Answers> {
    let answer = client::one_of(&Target::find(args)?, question, &*SystemClock::start()).await?;
    Ok(serde_json::from_slice(&answer)?)
}

/// Scrubs for a person.
pub fn show_scrubs(answers: &Answers) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_header(["DRIVE", "PASS", "BEGAN", "READ", "OF", "DAMAGED", "NODE"]);
    for said in &answers.drives {
        let scrub = said.scrub.as_ref();
        let number =
            |of: &dyn Fn(&cairn_node::admin::status::engine::Scrub) -> String| scrub.map_or_else(|| "-".to_owned(), of);
        table.add_row([
            named(said),
            number(&|scrub| format!("{}{}", scrub.pass, if scrub.finished { ", done" } else { "" })),
            number(&|scrub| calendar::moment(cairn_core::WallTime(scrub.began_ms))),
            number(&|scrub| status::bytes(scrub.bytes)),
            status::bytes(said.live_bytes),
            number(&|scrub| scrub.damaged.to_string()),
            said.node.clone(),
        ]);
    }
    let mut text: String = table.lines().map(|line| format!("{}\n", line.trim_end())).collect();
    for (node, why) in &answers.silent {
        writeln!(text, "node {node} does not answer: {why}").expect("a string takes every line");
    }
    text
}

/// A disk for a person.
pub fn show_disk(said: &OnSite) -> String {
    let mut text = String::new();
    let mut line = |name: &str, what: String| {
        writeln!(text, "{name:<11} {what}").expect("a string takes every line");
    };
    line("Drive", format!("{} ({})", named(said), said.drive));
    line("Node", said.node.clone());
    let Some(Disk { directory, problem, mount, disks }) = &said.disk else { return text };
    let no_disk = if problem.is_some() { "not identified" } else { "the system does not tell" };
    let problem = problem.as_ref().map_or_else(String::new, |problem| format!(": {problem}"));
    line("Directory", format!("{}{problem}", directory.display()));
    if let Some(mount) = mount {
        line("Filesystem", format!("{} of {}, mounted at {}", mount.kind, mount.device, mount.at.display()));
    }
    for Hardware { name, model, serial, bytes } in disks {
        let model = model.as_ref().map_or_else(String::new, |model| format!(", {model}"));
        let serial = serial.as_ref().map_or_else(|| ", no serial number told".to_owned(), |s| format!(", serial {s}"));
        line(
            "Disk",
            format!("{name}{model}{serial}{}", bytes.map_or_else(String::new, |b| format!(", {}", status::bytes(b)))),
        );
    }
    if disks.is_empty() {
        line("Disk", no_disk.to_owned());
    }
    text
}

fn named(said: &OnSite) -> String {
    if said.label.is_empty() { said.drive.clone() } else { said.label.clone() }
}
