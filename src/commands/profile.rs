//! `cairn profile`: shows what it means, asks, and has it done.

use std::fmt::Write as _;
use std::time::Duration;

use cairn_core::clock::SystemClock;
use comfy_table::{Table, presets};
use serde::de::DeserializeOwned;

use crate::cli::AdminArgs;
use crate::client::{self, Question, Target};
use crate::output::confirm::consent;
use crate::output::status;
use cairn_node::admin::profile::{BUCKET_PATH, PLAN_PATH, PROFILES_PATH, Plan, Profiles};

async fn asked<T: DeserializeOwned>(args: &AdminArgs, question: Question<'_>) -> anyhow::Result<T> {
    let answer = client::one_of(&Target::find(args)?, question, &*SystemClock::start()).await?;
    Ok(serde_json::from_slice(&answer)?)
}

/// All profiles.
pub async fn list(args: &AdminArgs) -> anyhow::Result<Profiles> {
    asked(args, Question::get(PROFILES_PATH, "")).await
}

/// Adds a profile, or changes what one asks for; the latter is shown first.
pub async fn put(args: &AdminArgs, class: &str, geometry: &str, yes: bool) -> anyhow::Result<Profiles> {
    let known = list(args).await?.profiles.into_iter().find(|profile| profile.class == class);
    if let Some(known) = known.filter(|known| known.geometry != geometry) {
        eprintln!("{class} is {} now, and would be {geometry}.", known.geometry);
        eprintln!(
            "What is written from then on survives the losses that {geometry} does. What is there stays as it is, but where"
        );
        eprintln!(
            "{geometry} is wider, stripes that are narrower are coded anew once the drives have stood for a day."
        );
        consent(yes, "Go on?")?;
    }
    let query = client::query(&[("class", class), ("geometry", geometry), ("lowers", "1")]);
    asked(args, Question::change(PROFILES_PATH, &query)).await
}

/// Gives a bucket a profile, and has what it holds written anew.
pub async fn apply(args: &AdminArgs, bucket: &str, class: &str, yes: bool) -> anyhow::Result<Plan> {
    let query = client::query(&[("bucket", bucket), ("class", class)]);
    let plan: Plan = asked(args, Question::get(PLAN_PATH, &query)).await?;
    eprint!("{}", show_plan(&plan));
    if let Some(refused) = &plan.refused {
        anyhow::bail!("{refused}");
    }
    consent(yes, "Go on?")?;
    let query = client::query(&[("bucket", bucket), ("class", class), ("lowers", "1")]);
    asked(args, Question::change(BUCKET_PATH, &query)).await
}

/// The plan for a person.
pub fn show_plan(plan: &Plan) -> String {
    let mut text = String::new();
    let mut line = |said: String| writeln!(text, "{said}").expect("a string takes every line");
    let Plan { bucket, class, geometry, now, .. } = plan;
    line(format!("{bucket} has {now} now, and gets {class} ({geometry})"));
    let (bytes, written, free) =
        (status::bytes(plan.bytes), status::bytes(plan.written_bytes), status::bytes(plan.free_bytes));
    line(format!(
        "  at most {bytes} are written anew as {written}; {free} are free, and the old bytes come back after"
    ));
    let time = status::exposure::age(Duration::from_secs(plan.seconds));
    line(format!("  that takes about {time} where the drives have nothing else to do"));
    let less = if plan.lowers { ", which is LESS THAN STANDARD PROMISES" } else { "" };
    line(format!(
        "  an object survives what it does now until it is written anew, and {} losses then{less}",
        plan.survives
    ));
    text
}

/// Profiles for a person.
pub fn show(found: &Profiles) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_header(["CLASS", "GEOMETRY", "SURVIVES", "A BYTE TAKES"]);
    for profile in &found.profiles {
        let survives = format!("{} drives", profile.survives);
        let takes = format!("{:.2}", profile.overhead);
        table.add_row([profile.class.clone(), profile.geometry.clone(), survives, takes]);
    }
    let mut text: String = table.lines().map(|line| format!("{}\n", line.trim_end())).collect();
    for of in &found.buckets {
        let state = if of.recoded {
            ""
        } else {
            "; what was put before is written anew, and what was on its way is waited for"
        };
        writeln!(text, "bucket {} has {}{state}", of.bucket, of.class).expect("a string takes every line");
    }
    if let Some(proposed) = &found.proposed {
        writeln!(
            text,
            "for as many drives as there are STANDARD would be {proposed}: `cairn profile set-default {proposed}`"
        )
        .expect("a string takes every line");
    }
    text
}
