//! The table of background jobs. It has its own page, because each refresh sends a request to every node.

use cairn_admin_api::api::jobs::{JobState, JobStatus};
use cairn_admin_api::format::background;
use cairn_admin_api::{Empty, endpoints};
use maud::html;

use crate::context::Context;
use crate::error::Result;
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, Command, Tone, text};

const TITLE: &str = "Background jobs";
const REFRESH_SECONDS: u32 = 5;

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    let list = cx.admin(endpoints::LIST_JOBS, &Empty {}).await?;
    let missing: Vec<_> = list.missing_nodes.iter().map(background::missing).collect();
    let rows = html! {
        @for job in &list.jobs {
            tr {
                td { strong { (job.status.name) } br; small { (ui::message(&job.description)) } }
                td { (ui::badge(tone(&job.status), background::state(&job.status))) }
                td.wide.job-node { (text(&background::location(job))) }
                td.number.wide { (ui::number(job.status.failures)) }
                td { (ui::message(background::detail(&job.status))) }
            }
        }
    };
    let body = html! {
        (ui::header(TITLE, "The work that Cairn does besides serving requests.", html! {}))
        @if !missing.is_empty() { (ui::notice(Tone::Warning, super::list(&missing))) }
        (ui::table(TITLE, &["Job", "State", "Node|wide", "Failures|number wide", "Detail"], rows))
        (Command::new("cairn jobs"))
    };
    Ok(Page::new(Section::Cluster, TITLE, body).live(REFRESH_SECONDS).into())
}

fn tone(status: &JobStatus) -> Tone {
    match status.state {
        _ if status.stuck => Tone::Danger,
        JobState::Standby | JobState::Idle => Tone::Neutral,
        JobState::Running => Tone::Good,
        JobState::Blocked | JobState::Paused | JobState::Failing => Tone::Warning,
    }
}
