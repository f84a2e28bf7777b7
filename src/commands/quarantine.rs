//! `cairn repair quarantine`: lists and purges quarantined chunks.

use std::fmt::Write as _;

use cairn_core::clock::SystemClock;
use cairn_node::admin::quarantine::{PURGE_PATH, QUARANTINE_PATH, Quarantine, Session};
use comfy_table::{Table, presets};

use crate::cli::repair::QuarantineCommand;
use crate::client::{self, Question, Target};
use crate::output;
use crate::output::confirm::consent;
use crate::output::status;

/// Runs `cairn repair quarantine`.
pub async fn run(command: &QuarantineCommand) -> anyhow::Result<()> {
    let (QuarantineCommand::Ls(server) | QuarantineCommand::Purge { server, .. }) = command;
    let (targets, clock) = (Target::find(server)?, SystemClock::start());
    let shown: Quarantine = serde_json::from_slice(&client::any(&targets, QUARANTINE_PATH, &*clock).await?)?;
    output::answer(server.json, &shown, render(&shown))?;
    let QuarantineCommand::Purge { yes, token, .. } = command else { return Ok(()) };
    anyhow::ensure!(
        token.as_ref().is_none_or(|token| *token == shown.token),
        "the quarantine has changed since that token was listed; nothing was purged"
    );
    if shown.chunks == 0 {
        return Ok(());
    }
    consent(*yes, "Delete these chunks? Newer metadata that references them will be unable to read its objects.")?;
    let query = client::query(&[("token", &shown.token)]);
    client::one_of(&targets, Question::change(PURGE_PATH, &query), &*clock).await?;
    output::aside(format_args!("purged {} chunks; garbage collection will free their space", shown.chunks));
    Ok(())
}

fn render(quarantine: &Quarantine) -> String {
    let mut text = "Nothing is quarantined\n".to_owned();
    if quarantine.chunks > 0 {
        let mut table = Table::new();
        table.load_preset(presets::NOTHING).set_header(["SESSION", "CHUNKS", "SIZE", "REASON"]);
        for Session { id, reason, chunks, bytes } in &quarantine.sessions {
            table.add_row([id.clone(), chunks.to_string(), status::bytes(*bytes), reason.clone()]);
        }
        text = format!("{}\n\n", quarantine.summary());
        for line in table.lines() {
            writeln!(text, "{}", line.trim_end()).expect("writing to a string cannot fail");
        }
    }
    if !quarantine.complete {
        text.push_str(
            "The count is incomplete: a census is under way, a drive is unreachable, or there is too much to list\n",
        );
    }
    text
}
